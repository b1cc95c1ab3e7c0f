//! Tests which writes a cluster's primary accepts while other nodes are silent, and after it stood still itself.
//! Stopped processes stand for nodes that are cut off. The key `b` belongs to the first of three primaries.

use quorate_client::Reply;
use quorate_interop::{Hosts, Talk, await_that};

#[test]
fn writes_wait_only_if_the_other_primaries_are_as_silent_as_the_replica() {
    let cluster = Hosts::form(3, 1, &[]);
    let primary = cluster.node(0);
    let replica = cluster.node(3);
    let others = [cluster.node(1), cluster.node(2)];
    let mut client = primary.connect();
    // So it does not count the others as failed, however long this test takes.
    client.order("CONFIG SET cluster-node-timeout 60000");
    assert_eq!(client.ask("SET b one; WAIT 1 0"), "OK; 1");

    replica.signal("-STOP");
    client.order("SET b two");
    let is_old = || primary.info("unreplicated_age_ms").parse::<u64>().is_ok_and(|millis| millis > 1000);
    await_that("the write is far older than the limit", is_old);
    primary.order("SET b three");

    for other in &others {
        other.signal("-STOP");
    }
    primary.await_info("unreplicated_writes_held", "1");
    let mut writer = primary.begin("SET b four");
    primary.await_info("blocked_clients", "1");
    assert_eq!(client.ask("GET b"), "three");
    others[0].signal("-CONT");
    assert_eq!(writer.hear(), "OK");

    others[0].signal("-STOP");
    primary.await_info("unreplicated_writes_held", "1");
    let mut writer = primary.begin("SET b five");
    client.order("CONFIG SET max-unreplicated-age 0");
    assert_eq!(writer.hear(), "OK");
}

#[test]
fn a_primary_that_stood_still_while_it_was_replaced_accepts_no_write() {
    let cluster = Hosts::form(3, 1, &["--cluster-node-timeout", "1000"]);
    let primary = cluster.node(0);
    let replica = cluster.node(3);
    let mut client = primary.connect();
    assert_eq!(client.ask("SET b one; WAIT 1 0"), "OK; 1");
    primary.signal("-STOP");
    replica.await_info("role", "master");
    client.send("SET b two");
    primary.signal("-CONT");
    let reply = client.receive().unwrap();
    assert!(matches!(reply, Reply::Error(_)), "the old primary accepts a write: {reply:?}");
    assert_eq!(replica.ask("GET b"), "one");
}
