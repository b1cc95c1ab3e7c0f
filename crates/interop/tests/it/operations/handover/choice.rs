//! Which server takes over, and which ones a Sentinel takes for the same.

use std::time::Duration;

use quorate_interop::cluster::EVEN;
use quorate_interop::router::{Directory, Discovery, Limits};
use quorate_interop::writers::{Pace, Plan, Writers};
use quorate_interop::{Hosts, Make, Server, TIMEOUT, await_that, is_redis_installed, skip_unless};

use super::{SERVER, hand_over, pair, replica_of, sentinel_of, try_hand_over};

#[test]
fn the_priorities_of_replicas_decide() {
    let primary = Server::configured(Make::Ours, SERVER);
    try_hand_over(&primary, 60).require(1, "has no replica that could take its place");
    let excluded = replica_of(&primary, "replica-priority 0");
    try_hand_over(&primary, 60).require(1, "replica-priority 0");
    assert!(primary.is_primary());
    let others = ["replica-priority 100", "replica-priority 10", ""].map(|line| replica_of(&primary, line));
    try_hand_over(&others[0], 60).require(0, "has nothing to hand over: it can be stopped");
    try_hand_over(&primary, 60).require(0, "is no longer a primary: it can be stopped");
    drop(primary);
    assert!(others[1].is_primary() && others[0].is_linked(), "the other replicas must follow at once");
    for replica in [&excluded, &others[0]] {
        assert_eq!(replica.info("master_port"), others[1].port().to_string());
    }
}

#[test]
fn a_sentinel_knows_a_priority_that_has_just_changed() {
    let [primary, usual] = pair("");
    let preferred = replica_of(&primary, "replica-priority 1");
    let _sentinel = sentinel_of(&primary, Make::Ours, "");
    preferred.order("CONFIG SET replica-priority 0");
    try_hand_over(&primary, 60).require(0, "SENTINEL FAILOVER mymaster");
    assert!(usual.is_primary());
}

#[test]
fn the_tool_asks_only_a_replica_of_a_cluster_that_may_fail_over_and_fails_without_a_server() {
    let mut nodes = Hosts::of_make(Make::Ours, &EVEN).unwrap();
    nodes[3].order("CONFIG SET cluster-replica-no-failover yes");
    await_that("the primary knows it", || nodes[0].ask("CLUSTER NODES").contains("nofailover"));
    try_hand_over(&nodes[0], 60).require(1, "cluster-replica-no-failover");
    try_hand_over(&nodes[1], 60).require(0, "CLUSTER FAILOVER");
    assert_eq!(nodes[1].info("role"), "slave");
    nodes.kill(1);
    try_hand_over(&nodes[1], 60).require(1, "connection refused");

    // As `del-node` leaves it.
    nodes[3].order("CLUSTER RESET SOFT");
    assert_eq!(nodes[3].ask("GET b"), format!("MOVED 3300 {}", nodes[0].address()));
    nodes[3].order("CLUSTER ADDSLOTS 1");
    assert!(nodes[3].ask("GET b").starts_with("CLUSTERDOWN"));
}

#[test]
fn a_server_with_a_name_and_an_address_is_one_server() {
    let [first, second] = pair("replica-announce-ip localhost");
    // The Sentinel knows the first server by its address, and learns its name when it has become a replica.
    let sentinel = sentinel_of(&first, Make::Ours, "sentinel resolve-hostnames yes");
    for (old, new) in [(&first, &second), (&second, &first), (&first, &second)] {
        hand_over(old);
        await_that("the Sentinel names the new primary", || sentinel.named_primary() == Some(new.port()));
        assert!(new.is_primary());
    }
    assert_eq!(sentinel.log().matches("+try-failover").count(), 3);
    assert_eq!(sentinel.field("num-slaves").as_deref(), Some("1"));
}

#[test]
fn failover_accepts_the_address_of_a_replica_that_announces_a_name() {
    let [primary, replica] = pair("replica-announce-ip localhost");
    primary.order(&format!("FAILOVER TO 127.0.0.1 {}", replica.port()));
    await_that("the replica leads", || replica.is_primary());
    assert_eq!(primary.info("master_host"), "localhost");
}

#[test]
fn a_primary_of_redis_is_paused_until_it_follows() {
    skip_unless!(is_redis_installed());
    let primary = Server::configured(Make::Redis, "repl-diskless-sync-delay 0");
    let replica = replica_of(&primary, "");
    let _sentinel = sentinel_of(&primary, Make::Redis, "");
    let plan = Plan::new(Directory::of(Discovery::Pinned, [&primary]), "n");
    let pace = Pace::Pause(Duration::from_millis(2));
    let mut writers = Writers::start([Plan { limits: Limits::of(TIMEOUT), pace, ..plan }]);
    writers.await_more(1);
    hand_over(&primary);
    writers.require_at(&replica);
    assert_eq!(replica.ask("SCARD n"), writers.acknowledged().to_string());
}

#[test]
fn a_primary_that_loads_its_data_is_not_taken_for_empty() {
    let [mut primary, mut replica] = pair("appendonly yes");
    let sentinel = sentinel_of(&primary, Make::Ours, "");
    for key in 0..20 {
        assert_eq!(primary.ask(&format!("SET {key} 1; WAIT 1 0")), "OK; 1");
    }
    let has_offset = || !sentinel.ask("SENTINEL REPLICAS mymaster").contains("slave-repl-offset 0 ");
    await_that("the Sentinel knows that the replica has data", has_offset);
    replica.kill();
    primary.ask("CONFIG SET shutdown-handover-timeout 0");
    primary.shut_down();
    primary.configure("key-load-delay 100000\nloading-process-events-interval-bytes 1024");
    primary.restart();
    await_that("the Sentinel confirms the primary", || primary.info("tenure") == "confirmed");
    let explained = sentinel.ask("SENTINEL EXPLAIN mymaster");
    assert!(sentinel.log().contains("+reboot") && !explained.contains("without the data"), "{explained}");
    assert_eq!(sentinel.log().matches("+sdown master").count(), 1);
}

#[test]
fn a_primary_writes_again_as_soon_as_an_attempt_to_replace_it_has_failed() {
    // Sentinels that know no replica wait for this time, also if the primary refuses connections.
    let lines = "sentinel down-after-milliseconds mymaster 3000";
    let mut deployment = Hosts::watched(&[Make::Ours], &[Make::Ours; 3], lines).unwrap();
    let primary = &mut deployment.servers[0];
    await_that("all Sentinels confirm the primary", || primary.info("tenure_monitors") == "3");
    for sentinel in &deployment.sentinels {
        sentinel.order("SENTINEL DEBUG ELECTION-TIMEOUT 300000");
    }
    primary.kill();
    let aborted = |why: &str| {
        let event = format!("-failover-abort-{why}");
        deployment.sentinels.iter().filter(|sentinel| sentinel.log().contains(&event)).count()
    };
    // Sentinels that know no replica don't stand again after a split vote.
    await_that("the attempt has failed", || aborted("no-good-slave") > 0 || aborted("not-elected") == 3);
    primary.restart();
    await_that("all Sentinels confirm it again", || primary.info("tenure_monitors") == "3");
    primary.order("SET key value");
}
