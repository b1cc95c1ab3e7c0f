//! A handover that can't succeed ends, and the primary accepts writes again.

use std::process::{Command, Stdio};

use quorate_interop::{Make, Server, await_that, is_redis_installed};

use super::{ask, leads, ok, pair, run, sentinel_of, tool};

/// A primary, and a replica that answers but applies nothing.
fn stuck_pair(lines: &str) -> [Server; 2] {
    let [primary, replica] = pair(lines);
    assert_eq!(ask(&replica, "CLIENT PAUSE 600000 WRITE"), "OK");
    assert_eq!(ask(&primary, "SET key 1"), "OK");
    [primary, replica]
}

fn await_hold(primary: &Server) {
    await_that("the primary holds writes", || primary.info("master_failover_state") == "waiting-for-sync");
}

fn assert_writes(primary: &Server) {
    assert_eq!(ask(primary, "SET key 2"), "OK");
    assert!(leads(primary));
}

fn await_idle(sentinel: &Server) {
    await_that("the Sentinel has ended its failover", || sentinel.field("flags").as_deref() == Some("master"));
}

/// Interrupts the tool while the primary holds writes for it.
fn interrupt_tool(primary: &Server, signal: &str, within: u32) {
    let mut tool = tool(&primary.address(), within).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    await_hold(primary);
    assert!(Command::new("kill").args([signal, &tool.id().to_string()]).status().unwrap().success());
    assert!(!tool.wait().unwrap().success());
}

#[test]
fn writes_go_on_after_the_tool_has_given_up_or_was_ended() {
    let [primary, _replica] = stuck_pair("");
    let (is_done, said) = run(&mut tool(&primary.address(), 1));
    assert!(!is_done && said.contains("did not finish within 1 s"), "{said}");
    assert_writes(&primary);
    interrupt_tool(&primary, "-INT", 600);
    assert_writes(&primary);
    interrupt_tool(&primary, "-KILL", 3);
    assert_writes(&primary);
}

#[test]
fn writes_go_on_under_our_sentinel_whoever_gives_up() {
    let [primary, mut replica] = stuck_pair("");
    let sentinel = sentinel_of(&primary, Make::Ours, "");
    interrupt_tool(&primary, "-TERM", 600);
    assert_writes(&primary);
    await_idle(&sentinel);

    assert_eq!(ask(&sentinel, "SENTINEL FAILOVER mymaster COORDINATED"), "OK");
    await_hold(&primary);
    replica.kill();
    assert_writes(&primary);
    await_idle(&sentinel);
}

#[test]
fn a_sentinel_of_redis_is_not_asked_while_its_replica_lacks_writes() {
    if !is_redis_installed() {
        return;
    }
    let [primary, replica] = pair("");
    let sentinel = sentinel_of(&primary, Make::Redis, "");
    assert_eq!(ask(&replica, "CLIENT PAUSE 600000 WRITE"), "OK");
    assert_eq!(ask(&primary, "SET key 1"), "OK");
    interrupt_tool(&primary, "-INT", 600);
    assert_writes(&primary);
    assert!(!sentinel.log().contains("+try-failover"));
}

#[test]
fn no_write_waits_for_a_sentinel_of_redis_in_tilt_mode() {
    if !is_redis_installed() {
        return;
    }
    let [primary, _replica] = pair("");
    let sentinel = sentinel_of(&primary, Make::Redis, "sentinel down-after-milliseconds mymaster 60000");
    assert_eq!(ask(&sentinel, "SENTINEL DEBUG TILT-TRIGGER 1"), "OK");
    await_that("the Sentinel is in TILT mode", || sentinel.log().contains("+tilt"));
    let (is_done, said) = run(&mut tool(&primary.address(), 3));
    assert!(!is_done && !primary.log().contains("FAILOVER HOLD"), "{said}");
    assert_writes(&primary);
}

#[test]
fn a_sentinel_replaces_a_primary_that_dies_in_its_handover() {
    let [mut primary, replica] = stuck_pair("");
    let sentinel = sentinel_of(&primary, Make::Ours, "");
    assert_eq!(ask(&sentinel, "SENTINEL FAILOVER mymaster COORDINATED"), "OK");
    await_hold(&primary);
    primary.kill();
    // The promotion closes the connections of clients, and may come within milliseconds.
    await_that("the pause ends", || replica.connect().call(&["CLIENT", "UNPAUSE"]).is_ok_and(|reply| reply == ok()));
    await_that("the replica is promoted", || sentinel.named_primary() == Some(replica.port()));
}

#[test]
fn shutdown_abort_calls_the_handover_off() {
    let [primary, _replica] = stuck_pair("shutdown-handover-timeout 600");
    let mut operator = primary.connect();
    operator.push(&["SHUTDOWN", "FAILOVER"]);
    operator.flush().unwrap();
    await_hold(&primary);
    assert_eq!(ask(&primary, "SHUTDOWN ABORT"), "OK");
    assert_writes(&primary);
}

#[test]
fn a_hold_ends_with_its_time_or_with_a_new_primary() {
    let [primary, replica] = pair("");
    assert!(ask(&primary, "FAILOVER HOLD").contains("requires a timeout"));
    assert_eq!(ask(&primary, "FAILOVER HOLD TIMEOUT 600000; FAILOVER HOLD TIMEOUT 50"), "OK; OK");
    assert_writes(&primary);

    assert_eq!(ask(&primary, "FAILOVER HOLD TIMEOUT 600000"), "OK");
    let mut writer = primary.connect();
    writer.push(&["SET", "key", "3"]);
    writer.flush().unwrap();
    let offset = |server: &Server| server.info("master_repl_offset");
    await_that("the replica has all writes", || offset(&replica) == offset(&primary));
    assert_eq!(ask(&replica, "GET key; REPLICAOF NO ONE"), "2; OK");
    assert_eq!(ask(&primary, &format!("REPLICAOF 127.0.0.1 {}", replica.port())), "OK");
    assert_eq!(writer.receive().unwrap(), ok());
    assert_eq!(ask(&replica, "GET key"), "3");
}
