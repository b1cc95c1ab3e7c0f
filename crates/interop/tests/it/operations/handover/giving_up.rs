//! A handover that can't succeed ends, and the primary accepts writes again.

use std::process::Stdio;

use quorate_interop::{Make, Process, Server, Talk, await_that, is_redis_installed, skip_unless};

use super::{pair, sentinel_of, tool, try_hand_over};

/// A primary, and a replica that answers but applies nothing.
fn stuck_pair(lines: &str) -> [Server; 2] {
    let [primary, replica] = pair(lines);
    replica.order("CLIENT PAUSE 600000 WRITE");
    primary.order("SET key 1");
    [primary, replica]
}

fn assert_writes(primary: &Server) {
    primary.order("SET key 2");
    assert!(primary.is_primary());
}

fn await_idle(sentinel: &Server) {
    await_that("the Sentinel has ended its failover", || sentinel.field("flags").as_deref() == Some("master"));
}

/// Interrupts the tool while the primary holds writes for it.
fn interrupt_tool(primary: &Server, signal: &str, within: u32) {
    let mut tool = Process::start(tool(primary.address(), within).stdout(Stdio::null()).stderr(Stdio::null()));
    primary.await_info("master_failover_state", "waiting-for-sync");
    tool.signal(signal);
    assert_ne!(tool.await_end(), Some(0));
}

#[test]
fn writes_go_on_after_the_tool_has_given_up_or_was_ended_and_after_shutdown_abort() {
    let [primary, _replica] = stuck_pair("shutdown-handover-timeout 600");
    try_hand_over(&primary, 1).require(1, "did not finish within 1 s");
    assert_writes(&primary);
    interrupt_tool(&primary, "-INT", 600);
    assert_writes(&primary);
    interrupt_tool(&primary, "-KILL", 3);
    assert_writes(&primary);

    let _operator = primary.begin("SHUTDOWN FAILOVER");
    primary.await_info("master_failover_state", "waiting-for-sync");
    primary.order("SHUTDOWN ABORT");
    assert_writes(&primary);
}

#[test]
fn writes_go_on_under_our_sentinel_whoever_gives_up() {
    let [primary, mut replica] = stuck_pair("");
    let sentinel = sentinel_of(&primary, Make::Ours, "");
    interrupt_tool(&primary, "-TERM", 600);
    assert_writes(&primary);
    await_idle(&sentinel);

    sentinel.order("SENTINEL FAILOVER mymaster COORDINATED");
    primary.await_info("master_failover_state", "waiting-for-sync");
    replica.kill();
    assert_writes(&primary);
    await_idle(&sentinel);
}

#[test]
fn a_sentinel_of_redis_is_not_asked_while_its_replica_lacks_writes() {
    skip_unless!(is_redis_installed());
    let [primary, replica] = pair("");
    let sentinel = sentinel_of(&primary, Make::Redis, "");
    replica.order("CLIENT PAUSE 600000 WRITE");
    primary.order("SET key 1");
    interrupt_tool(&primary, "-INT", 600);
    assert_writes(&primary);
    assert!(!sentinel.log().contains("+try-failover"));
}

#[test]
fn no_write_waits_for_a_sentinel_of_redis_in_tilt_mode() {
    skip_unless!(is_redis_installed());
    let [primary, _replica] = pair("");
    let sentinel = sentinel_of(&primary, Make::Redis, "sentinel down-after-milliseconds mymaster 60000");
    sentinel.order("SENTINEL DEBUG TILT-TRIGGER 1");
    sentinel.await_log("+tilt");
    let handover = try_hand_over(&primary, 3);
    assert!(!handover.is_ok() && !primary.log().contains("FAILOVER HOLD"), "{handover}");
    assert_writes(&primary);
}

#[test]
fn a_sentinel_replaces_a_primary_that_dies_in_its_handover() {
    let [mut primary, replica] = stuck_pair("");
    let sentinel = sentinel_of(&primary, Make::Ours, "");
    sentinel.order("SENTINEL FAILOVER mymaster COORDINATED");
    primary.await_info("master_failover_state", "waiting-for-sync");
    primary.kill();
    // The promotion closes the connections of clients, and may come within milliseconds.
    await_that("the pause ends", || replica.try_ask("CLIENT UNPAUSE") == "OK");
    await_that("the replica is promoted", || sentinel.named_primary() == Some(replica.port()));
}

#[test]
fn a_hold_ends_with_its_time_or_with_a_new_primary() {
    let [primary, replica] = pair("");
    assert!(primary.ask("FAILOVER HOLD").contains("requires a timeout"));
    assert_eq!(primary.ask("FAILOVER HOLD TIMEOUT 600000; FAILOVER HOLD TIMEOUT 50"), "OK; OK");
    assert_writes(&primary);

    primary.order("FAILOVER HOLD TIMEOUT 600000");
    let mut writer = primary.begin("SET key 3");
    let offset = |server: &Server| server.info("master_repl_offset");
    await_that("the replica has all writes", || offset(&replica) == offset(&primary));
    assert_eq!(replica.ask("GET key; REPLICAOF NO ONE"), "2; OK");
    primary.order(&replica.replicaof());
    assert_eq!(writer.hear(), "OK");
    assert_eq!(replica.ask("GET key"), "3");
}
