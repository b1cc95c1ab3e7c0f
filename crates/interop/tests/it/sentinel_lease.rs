//! Tests the leader lease of a primary: which writes it takes while its Sentinels are silent, gone, or those of Redis.

use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_interop::Make::{Ours, Redis};
use quorate_interop::deployment::Deployment;
use quorate_interop::{Server, TIMEOUT, await_that};

fn await_standing(server: &Server, wanted: &str) {
    await_that(wanted, || server.info("tenure") == wanted);
}

fn ok() -> Reply {
    Reply::Simple(b"OK".to_vec())
}

fn begin_to_write(server: &Server, value: &str) -> Client {
    let mut client = Client::connect(server.address(), 2 * TIMEOUT).unwrap();
    client.push(&["SET", "key", value]);
    client.flush().unwrap();
    client
}

#[test]
fn writes_wait_while_a_majority_is_silent_and_reads_do_not() {
    let deployment = Deployment::start(&[Ours; 2], &[Ours; 3], "").unwrap();
    let primary = &deployment.servers[0];
    // A Sentinel that stops before its first confirmation is not counted as silent.
    await_that("all Sentinels confirm it", || primary.info("tenure_monitors") == "3");
    assert_eq!(primary.call(&["SET", "key", "one"]), Some(ok()));
    deployment.sentinels[0].signal("-STOP");
    deployment.sentinels[1].signal("-STOP");
    await_standing(primary, "held");
    let mut writer = begin_to_write(primary, "two");
    await_that("the write waits", || primary.info("blocked_clients") == "1");
    assert_eq!(primary.call(&["GET", "key"]), Some(Reply::Bulk(b"one".to_vec())));
    deployment.sentinels[0].signal("-CONT");
    assert_eq!(writer.receive().unwrap(), ok());
    assert_eq!(primary.call(&["GET", "key"]), Some(Reply::Bulk(b"two".to_vec())));
    deployment.sentinels[0].signal("-STOP");
    await_standing(primary, "held");
    let mut writer = begin_to_write(primary, "three");
    assert_eq!(primary.call(&["CONFIG", "SET", "primary-lease", "no"]), Some(ok()));
    assert_eq!(writer.receive().unwrap(), ok());
}

#[test]
fn sentinels_that_end_are_missed_by_nobody() {
    let mut deployment = Deployment::start(&[Ours; 2], &[Ours; 3], "").unwrap();
    await_standing(&deployment.servers[0], "confirmed");
    deployment.sentinels.iter_mut().for_each(Server::kill);
    await_standing(&deployment.servers[0], "unwatched");
    assert_eq!(deployment.servers[0].call(&["SET", "key", "value"]), Some(ok()));
}

#[test]
fn under_other_sentinels_nothing_is_held_back_but_after_a_freeze() {
    let quick = "sentinel down-after-milliseconds mymaster 30000";
    let Some(deployment) = Deployment::start(&[Ours; 2], &[Redis; 3], quick) else { return };
    let primary = &deployment.servers[0];
    // Redis' Sentinels know no leases, so their silence means nothing.
    deployment.sentinels[1].signal("-STOP");
    deployment.sentinels[2].signal("-STOP");
    assert_eq!(primary.info("tenure"), "unwatched");
    assert_eq!(primary.call(&["SET", "key", "one"]), Some(ok()));
    let frozen = Instant::now();
    primary.signal("-STOP");
    await_that("the primary was stopped for 2 s", || frozen.elapsed() >= Duration::from_secs(2));
    primary.signal("-CONT");
    // The running Sentinel still names this primary, so the write goes through.
    let mut writer = begin_to_write(primary, "two");
    assert_eq!(writer.receive().unwrap(), ok());
    await_that("the log tells that writes go on", || primary.log().contains("Writes go on"));
    assert!(primary.log().contains("Writes are held back"), "{}", primary.log());
}

#[test]
fn confirmations_with_invalid_arguments_are_refused() {
    let server = Server::configured(Ours, "");
    let id = "0123456789012345678901234567890123456789";
    for words in [
        ["x", "3", "100", "500", "0"],
        [id, "-1", "100", "500", "0"],
        [id, "3", "x", "500", "0"],
        [id, "3", "100", "99999999999999999999", "0"],
        [id, "3", "100", "500", "-7"],
    ] {
        let asked: Vec<&str> = ["LEASE", "CONFIRM"].into_iter().chain(words).collect();
        assert!(matches!(server.call(&asked), Some(Reply::Error(_))), "{words:?}");
    }
    // This stamp lies in the server's future, so it confirms nothing.
    let stamp = i64::MAX.to_string();
    let asked = ["LEASE", "CONFIRM", id, "1", "100", "500", &stamp];
    assert!(matches!(server.call(&asked), Some(Reply::Int(_))));
    assert_eq!(server.info("tenure"), "unwatched");
    assert_eq!(server.call(&["SET", "key", "value"]), Some(ok()));
}

#[test]
fn both_names_of_the_directive_set_the_same_value() {
    for (name, other) in [("primary-lease", "primary-tenure"), ("primary-tenure", "primary-lease")] {
        let server = Server::configured(Ours, &format!("{name} no"));
        let values = || {
            [name, other].map(|name| {
                let Some(Reply::Array(pair)) = server.call(&["CONFIG", "GET", name]) else { panic!("no {name}") };
                pair.into_iter().nth(1)
            })
        };
        let both = |value: &str| [value; 2].map(|value| Some(Reply::Bulk(value.as_bytes().to_vec())));
        assert_eq!(values(), both("no"), "after {name} in the file");
        assert_eq!(server.call(&["CONFIG", "SET", other, "yes"]), Some(ok()));
        assert_eq!(values(), both("yes"), "after CONFIG SET {other}");
        assert_eq!(server.call(&["CONFIG", "REWRITE"]), Some(ok()));
        let file = std::fs::read_to_string(server.file()).unwrap();
        assert!(file.contains("primary-lease yes") && !file.contains("primary-tenure"), "{file}");
    }
}

#[test]
fn lease_and_tenure_are_the_same_command() {
    let id = "0123456789012345678901234567890123456789";
    let server = Server::configured(Ours, "");
    let answers = ["LEASE", "TENURE"].map(|name| {
        let mut sentinel = Client::connect(server.address(), TIMEOUT).unwrap();
        // The thread for Sentinels serves connections with such a name. It notices when they close.
        assert_eq!(sentinel.call(&["CLIENT", "SETNAME", "sentinel-0a1b2c3d-cmd"]).unwrap(), ok());
        let mut stamp = "0".to_owned();
        for _ in 0..2 {
            let reply = sentinel.call(&[name, "CONFIRM", id, "1", "10000", "10000", &stamp]).unwrap();
            let Reply::Int(next) = reply else { panic!("{name} returns {reply:?} instead of a stamp") };
            stamp = next.to_string();
        }
        await_standing(&server, "confirmed");
        drop(sentinel);
        await_standing(&server, "unwatched");
        let Some(Reply::Array(help)) = server.call(&[name, "HELP"]) else { panic!("{name} HELP returns no lines") };
        let heading = format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
        assert_eq!(help[0], Reply::Simple(heading.into_bytes()));
        (help[1..].to_vec(), server.call(&[name, "CONFIRM", "x", "1", "100", "500", "0"]))
    });
    assert_eq!(answers[0], answers[1]);
}
