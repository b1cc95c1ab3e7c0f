//! Tests which writes a cluster's primary accepts while other nodes are silent, and after it stood still itself.
//! Stopped processes stand for nodes that are cut off.

use quorate_client::{Client, Reply};
use quorate_interop::cluster::slot;
use quorate_interop::{Nodes, Server, Talk, await_that, signal};

/// A key in the slots of the first of three primaries.
fn key() -> String {
    (0..).map(|number| format!("key:{number}")).find(|key| slot(key.as_bytes()) < 5000).unwrap()
}

/// Sends a write, and does not wait for the reply.
fn begin_to_write(node: &Server, value: &str) -> Client {
    let mut client = node.connect();
    client.push(&["SET", &key(), value]);
    client.flush().unwrap();
    client
}

#[test]
fn writes_wait_only_if_the_other_primaries_are_as_silent_as_the_replica() {
    let cluster = Nodes::form(3, 1, &[]);
    let (primary, replica, others) = (cluster.node(0), cluster.node(3), [cluster.node(1), cluster.node(2)]);
    let mut client = primary.connect();
    let ok = || Reply::Simple(b"OK".to_vec());
    // So it does not count the others as failed, however long this test takes.
    assert_eq!(client.ask("CONFIG SET cluster-node-timeout 60000"), "OK");
    assert_eq!(client.ask(&format!("SET {} one", key())), "OK");
    assert_eq!(client.ask("WAIT 1 0"), "1");

    signal(replica.pid(), "-STOP");
    assert_eq!(client.ask(&format!("SET {} two", key())), "OK");
    let is_old = || primary.info("unreplicated_age_ms").parse::<u64>().is_ok_and(|millis| millis > 1000);
    await_that("the write is far older than the limit", is_old);
    assert_eq!(begin_to_write(primary, "three").receive().unwrap(), ok());

    others.iter().for_each(|other| signal(other.pid(), "-STOP"));
    await_that("writes are held back", || primary.info("unreplicated_writes_held") == "1");
    let mut writer = begin_to_write(primary, "four");
    await_that("the write waits", || primary.info("blocked_clients") == "1");
    assert_eq!(client.ask(&format!("GET {}", key())), "three");
    signal(others[0].pid(), "-CONT");
    assert_eq!(writer.receive().unwrap(), ok());

    signal(others[0].pid(), "-STOP");
    await_that("writes are held back again", || primary.info("unreplicated_writes_held") == "1");
    let mut writer = begin_to_write(primary, "five");
    assert_eq!(client.ask("CONFIG SET max-unreplicated-age 0"), "OK");
    assert_eq!(writer.receive().unwrap(), ok());
}

#[test]
fn a_primary_that_stood_still_while_it_was_replaced_accepts_no_write() {
    let cluster = Nodes::form(3, 1, &["--cluster-node-timeout", "1000"]);
    let (primary, replica) = (cluster.node(0), cluster.node(3));
    let mut client = primary.connect();
    assert_eq!(client.ask(&format!("SET {} one", key())), "OK");
    assert_eq!(client.ask("WAIT 1 0"), "1");
    signal(primary.pid(), "-STOP");
    await_that("the replica leads", || replica.info("role") == "master");
    client.push(&["SET", &key(), "two"]);
    client.flush().unwrap();
    signal(primary.pid(), "-CONT");
    let reply = client.receive().unwrap();
    assert!(matches!(reply, Reply::Error(_)), "the old primary accepts a write: {reply:?}");
    assert_eq!(replica.ask(&format!("GET {}", key())), "one");
}
