//! Tests when Sentinels, ours and Redis', replace a primary of ours. They must not do so while it is busy but alive.
//! They must do so when its data plane is stuck for good.
//!
//! `QUORATE_STALL_SECONDS` sets how long the primary is busy (default: 4, with `down-after-milliseconds` at 1 s).
//! `QUORATE_SYNC_MB` sets the MiB that a new replica copies (default: 64).

use std::time::{Duration, Instant};

use quorate_interop::Make::{Ours, Redis};
use quorate_interop::sentinels::QUICK;
use quorate_interop::{
    Hosts, Talk, assert_contains, assert_in_time, await_that, is_redis_installed, pause, setting, tests,
};

use super::observer;

/// The script uses a key that it did not declare, so it runs exclusively and blocks all other requests.
const ENDLESS: &str = "redis.call('get', 'undeclared') while true do end";

fn stall() -> Duration {
    Duration::from_secs(setting("QUORATE_STALL_SECONDS", 4))
}

fn deploy(server_lines: &str) -> Hosts {
    let lines = format!("busy-reply-threshold 500\n{server_lines}");
    let sentinels = if is_redis_installed() { [Ours, Redis, Redis] } else { [Ours; 3] };
    Hosts::watched_with(&[Ours; 2], &lines, &sentinels, QUICK).unwrap()
}

fn nobody_minds(deployment: &Hosts, mut is_over: impl FnMut() -> bool) {
    // A sync of gigabytes takes longer than the usual wait.
    let deadline = Instant::now() + stall() + Duration::from_secs(600);
    while !is_over() {
        for sentinel in &deployment.sentinels {
            assert_eq!(sentinel.field("flags").as_deref(), Some("master"), "port {}", sentinel.port());
        }
        assert_in_time!(Instant::now() < deadline, "the primary stays busy");
        pause();
    }
    for sentinel in &deployment.sentinels {
        assert!(!sentinel.log().contains("+sdown master") && !sentinel.log().contains("+odown"), "{}", sentinel.log());
    }
}

fn for_a_while() -> impl FnMut() -> bool {
    let until = Instant::now() + stall();
    move || Instant::now() >= until
}

fn a_script_that_runs_for_long_is_no_reason(server_lines: &str) {
    let deployment = deploy(server_lines);
    let mut observer = observer(&deployment.servers[0]);
    let mut script = deployment.servers[0].saying(&format!("EVAL \"{ENDLESS}\" 0"));
    await_that("the script blocks all clients", || deployment.servers[0].try_ask("GET any").starts_with("BUSY"));
    nobody_minds(&deployment, for_a_while());
    assert_eq!(observer.ask("PING"), "PONG");
    assert_contains(&observer.ask("INFO"), &["role:master", "data_plane:ok"]);
    observer.order("SCRIPT KILL");
    script.expect("-");
    nobody_minds(&deployment, || deployment[0].try_ask("GET any") == "nil");
}

tests! {
    a_script_that_runs_for_long_on_many_threads_is_no_reason =>
        a_script_that_runs_for_long_is_no_reason("network-threads 4");
    a_script_that_runs_for_long_on_the_only_thread_is_no_reason =>
        a_script_that_runs_for_long_is_no_reason("network-threads 1");
}

#[test]
fn one_thread_that_is_stuck_is_no_reason() {
    let deployment = deploy("network-threads 2");
    let mut sleep = deployment.servers[0].saying(&format!("DEBUG SLEEP-THREAD {}", stall().as_secs()));
    let is_served = |_| deployment[0].begin("PING").hear_within(Duration::from_millis(500)).as_deref() == Some("PONG");
    await_that("the other thread serves new clients", || (0..4).all(is_served));
    nobody_minds(&deployment, || !sleep.is_silent());
    sleep.expect("+OK\r\n");
}

#[test]
fn a_data_plane_that_is_stuck_is_a_reason() {
    let deployment = deploy("network-threads 2");
    let mut observer = observer(&deployment.servers[0]);
    assert_eq!(observer.ask("PING"), "PONG");
    // The server assigns connections to its two threads in turn, so four requests block both.
    let sleeps = [(); 4].map(|()| deployment.servers[0].begin("DEBUG SLEEP-THREAD 600"));
    let begun = Instant::now();
    await_that("the server reports the hanging threads", || observer.ask("PING").starts_with("HUNG"));
    deployment.await_successor(deployment[0].port());
    println!("replaced {} ms after its threads hung", begun.elapsed().as_millis());
    // The blocked requests end only with the process.
    drop(deployment);
    assert_eq!(sleeps.map(|mut sleep| sleep.hear()), ["closed"; 4]);
}

#[test]
fn a_burst_of_connections_and_a_full_synchronisation_are_no_reasons() {
    let deployment = deploy("maxclients 3000");
    let has_lasted = for_a_while();
    let mut clients = Vec::from_iter((0..1000).map(|_| deployment.servers[0].connect()));
    for client in &mut clients {
        assert_eq!(client.ask("PING"), "PONG");
    }

    let size = setting("QUORATE_SYNC_MB", 64);
    let value = "x".repeat(1 << 20);
    deployment.servers[0].connect().fill(1, (0..size).map(|number| format!("SET key:{number} {value}")));
    let newcomer = deployment.servers[0].replica("");
    let begun = Instant::now();
    nobody_minds(&deployment, || newcomer.is_linked());
    println!("copied {size} MB in {} ms", begun.elapsed().as_millis());
    assert_eq!(newcomer.key_count() as u64, size);
    nobody_minds(&deployment, has_lasted);
}
