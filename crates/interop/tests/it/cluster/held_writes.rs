//! Tests the manual failover of a cluster. The replica takes over when it has exactly the data of its primary. So no
//! request may add to the replication stream while writes are held.

use std::time::Duration;

use quorate_interop::{Hosts, Make, Server, Talk, Traffic, await_that, side_by_side};

fn takes_writes(server: &Server) -> bool {
    server.begin("SET probe 1").hear_within(Duration::from_millis(200)).is_some_and(|reply| reply != "closed")
}

#[test]
fn the_stream_stands_still_and_nothing_is_evicted_while_writes_are_held() {
    let cluster = Hosts::form(1, 1, &["--repl-ping-replica-period", "1"]);
    let primary = cluster.node(0);
    let replica = cluster.node(1);
    let mut writer = primary.connect();
    let value = "x".repeat(10_000);
    writer.fill(100, (0..100).map(|key| format!("SET key:{key} {value}")));
    // A paused replica reads the stream but applies nothing, so it can't catch up.
    replica.order("CLIENT PAUSE 60000 WRITE");
    let expiring = "SET short 1 PX 2500; HSET hash field 1; HPEXPIRE hash 2000 FIELDS 1 field";
    assert_eq!(writer.ask(expiring), "OK; 1; [1]");
    replica.order("CLUSTER FAILOVER");
    await_that("writes are held", || !takes_writes(primary));
    // A second request must not end the pause.
    replica.order("CLUSTER FAILOVER");

    let offset = primary.info("master_repl_offset");
    assert_eq!(writer.ask("WAIT 1 100"), "0");
    writer.order("CONFIG SET maxmemory-policy allkeys-lru maxmemory 1");
    writer.fill(1, (0..100).map(|key| format!("EXISTS key:{key}")));
    writer.order("CONFIG SET maxmemory 0");
    let requests =
        ["PUBLISH channel text", "SPUBLISH channel text", "SCRIPT LOAD return(1)", "EVAL return(1) 0", "DEL short"];
    for request in requests {
        // The request may have to wait, but only the stream matters here.
        primary.begin(request).hear_within(Duration::from_millis(50));
    }
    // Expired keys, expired fields and PINGs must not enter the stream either.
    await_that("the key has expired", || primary.ask("GET short") == "nil");
    assert_eq!(primary.ask("HLEN hash"), "0");
    assert!(!takes_writes(primary), "the primary holds no writes, so this test shows nothing");
    assert_eq!(primary.info("master_repl_offset"), offset);

    replica.order("CLIENT UNPAUSE");
    await_that("the replica leads", || replica.is_primary());
    await_that("the old primary follows", || primary.is_linked());
    assert_eq!(replica.ask("EXISTS key:0"), "1", "a key was evicted");
}

/// The large writes make the replica lag, so that WAIT has to wait.
fn wait_on_and_on(node: &Server, key: usize, traffic: &Traffic) {
    let mut client = node.connect();
    let key = format!("key:{key}");
    let value = "x".repeat(200_000);
    while traffic.goes_on()
        && client.call(&["SET", &key, &value]).and_then(|_| client.call(&["WAIT", "1", "20"])).is_ok()
    {}
}

#[test]
fn a_real_replica_takes_over_while_clients_wait_for_it() {
    // A Redis node that takes over twice within seconds counts the first votes again, so each round has its own pair.
    let pairs = side_by_side(0..4, |_| Hosts::mixed(&[Make::Ours, Make::Redis], &["0 16383"], &[]));
    for (round, pair) in pairs.into_iter().flatten().enumerate() {
        // The primary ignores the wish for a failover before it knows its replica.
        pair.await_agreement();
        let [ours, real] = &pair[..] else { unreachable!() };
        let client = |key, traffic: &Traffic| wait_on_and_on(ours, key, traffic);
        Traffic::during(0..8, client, |_| {
            await_that("clients wait", || ours.ask("DBSIZE") == "8");
            real.order("CLUSTER FAILOVER");
            let has_timed_out = || real.log().contains("Manual failover timed out");
            await_that("the failover has ended", || real.is_primary() || has_timed_out());
        });
        assert_eq!(real.info("role"), "master", "round {round}: the real replica never caught up");
        await_that("our server follows", || ours.is_linked());
        assert_eq!(real.ask("DBSIZE"), "8");
    }
}
