//! Tests the leader lease of a primary: which writes it takes while its Sentinels are silent, gone, or those of Redis.

use std::time::{Duration, Instant};

use quorate_client::Reply;
use quorate_interop::Make::{Ours, Redis};
use quorate_interop::{Hosts, Server, Talk, assert_contains, await_that};

use super::{ID, observer};

#[test]
fn writes_wait_while_a_majority_and_a_replica_are_silent_and_reads_do_not() {
    let deployment = Hosts::watched(&[Ours; 2], &[Ours; 3], "").unwrap();
    let primary = &deployment.servers[0];
    // A Sentinel that stops before its first confirmation is not counted as silent.
    await_that("all Sentinels confirm it", || primary.info("tenure_monitors") == "3");
    primary.order("SET key one");
    deployment.servers[1].signal("-STOP");
    deployment.sentinels[0].signal("-STOP");
    deployment.sentinels[1].signal("-STOP");
    primary.await_info("tenure", "held");
    let mut writer = primary.begin("SET key two");
    await_that("the write waits", || primary.info("blocked_clients") == "1");
    assert_eq!(primary.ask("GET key"), "one");
    deployment.sentinels[0].signal("-CONT");
    assert_eq!(writer.hear(), "OK");
    assert_eq!(primary.ask("GET key"), "two");
    deployment.sentinels[0].signal("-STOP");
    primary.await_info("tenure", "held");
    let mut writer = primary.begin("SET key three");
    primary.order("CONFIG SET primary-lease no");
    assert_eq!(writer.hear(), "OK");
}

#[test]
fn a_primary_needs_no_sentinel_while_all_replicas_follow_it() {
    let deployment = Hosts::watched(&[Ours; 3], &[Ours], "").unwrap();
    let primary = &deployment.servers[0];
    primary.await_info("tenure", "confirmed");
    deployment.sentinels[0].signal("-STOP");
    primary.await_info("tenure", "held");
    primary.order("SET key value");
    deployment.servers[1].order("REPLICAOF NO ONE");
    primary.await_info("tenure", "held");
}

#[test]
fn sentinels_that_end_are_missed_by_nobody() {
    let mut deployment = Hosts::watched(&[Ours; 2], &[Ours; 3], "").unwrap();
    deployment.servers[0].await_info("tenure", "confirmed");
    for sentinel in &mut deployment.sentinels {
        sentinel.kill();
    }
    deployment.servers[0].await_info("tenure", "unwatched");
    deployment.servers[0].order("SET key value");
}

#[test]
fn a_primary_that_its_sentinel_has_removed_restarts_without_a_wait() {
    let mut deployment = Hosts::watched(&[Ours], &[Ours], "").unwrap();
    let primary = &mut deployment.servers[0];
    let record = primary.directory().join("primary.tenure");
    await_that("the primary knows its Sentinel", || record.exists());
    deployment.sentinels[0].order("SENTINEL REMOVE mymaster");
    await_that("the primary forgets its Sentinel", || !record.exists());
    primary.restart();
    assert_eq!(primary.info("tenure"), "unwatched");
}

#[test]
fn servers_that_restart_in_their_old_roles_lose_no_write() {
    let lines = "appendonly yes\nshutdown-on-sigterm failover";
    let mut deployment = Hosts::watched_with(&[Ours; 2], lines, &[Ours], "").unwrap();
    let files = Vec::from_iter(deployment.servers.iter().map(|server| std::fs::read(server.file()).unwrap()));
    deployment.servers[0].await_info("tenure", "confirmed");
    assert!(deployment.servers[0].shut_down());
    deployment.await_successor(deployment.servers[0].port());
    deployment.servers[1].order("SET key value");
    assert!(deployment.servers[1].shut_down());
    for (server, file) in deployment.servers.iter_mut().zip(files) {
        std::fs::write(server.file(), file).unwrap();
        server.restart();
    }
    deployment.await_agreement();
    assert_eq!(deployment[deployment.primary()].ask("GET key"), "value");
}

#[test]
fn under_other_sentinels_nothing_is_held_back_but_after_a_freeze() {
    let quick = "sentinel down-after-milliseconds mymaster 30000";
    let Some(deployment) = Hosts::watched(&[Ours; 2], &[Redis; 3], quick) else { return };
    let primary = &deployment.servers[0];
    // Redis' Sentinels know no leases, so their silence means nothing.
    deployment.sentinels[1].signal("-STOP");
    deployment.sentinels[2].signal("-STOP");
    assert_eq!(primary.info("tenure"), "unwatched");
    primary.order("SET key one");
    let frozen = Instant::now();
    primary.signal("-STOP");
    await_that("the primary was stopped for 2 s", || frozen.elapsed() >= Duration::from_secs(2));
    primary.signal("-CONT");
    // The running Sentinel still names this primary, so the write goes through.
    primary.order("SET key two");
    primary.await_log("Writes go on");
    assert_contains(&primary.log(), &["Writes are held back"]);
}

#[test]
fn confirmations_with_invalid_arguments_are_refused() {
    let server = Server::configured(Ours, "");
    let confirm = |words: &str| server.connect().reply(&format!("LEASE CONFIRM {}", words.replace("ID", ID)));
    for words in
        ["x 3 100 500 0", "ID -1 100 500 0", "ID 3 x 500 0", "ID 3 100 99999999999999999999 0", "ID 3 100 500 -7"]
    {
        assert!(matches!(confirm(words), Reply::Error(_)), "{words}");
    }
    // This stamp lies in the server's future, so it confirms nothing.
    assert!(matches!(confirm(&format!("ID 1 100 500 {}", i64::MAX)), Reply::Int(_)));
    assert_eq!(server.info("tenure"), "unwatched");
    server.order("SET key value");
}

#[test]
fn lease_and_tenure_are_the_same_command() {
    let server = Server::configured(Ours, "");
    let answers = ["LEASE", "TENURE"].map(|name| {
        // The thread for Sentinels notices when their connections close.
        let mut sentinel = observer(&server);
        let mut stamp = "0".to_owned();
        for _ in 0..2 {
            let reply = sentinel.call(&[name, "CONFIRM", ID, "1", "10000", "10000", &stamp]).unwrap();
            let Reply::Int(next) = reply else { panic!("{name} returns {reply:?} instead of a stamp") };
            stamp = next.to_string();
        }
        server.await_info("tenure", "confirmed");
        drop(sentinel);
        server.await_info("tenure", "unwatched");
        let Some(Reply::Array(help)) = server.call(&[name, "HELP"]) else { panic!("{name} HELP returns no lines") };
        let heading = format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
        assert_eq!(help[0], Reply::Simple(heading.into_bytes()));
        (help[1..].to_vec(), server.call(&[name, "CONFIRM", "x", "1", "100", "500", "0"]))
    });
    assert_eq!(answers[0], answers[1]);
}
