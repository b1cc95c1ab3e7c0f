//! Tests that an idle server sleeps. `cargo xtask cluster idle` measures how much that saves.

use std::fs;
use std::time::{Duration, Instant};

use quorate_interop::idle::cpu;
use quorate_interop::{Hosts, Server, Talk, await_that, field, is_measurement, memory_of, size};

const SECOND: Duration = Duration::from_secs(1);

fn sleeps(pid: u32) -> u64 {
    let of_thread = |status: String| field(&status, "voluntary_ctxt_switches").trim().parse().unwrap_or(0);
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    tasks.map(|task| of_thread(fs::read_to_string(task.path().join("status")).unwrap_or_default())).sum()
}

/// Each process must take less than this percentage of a core. CI has a slower build and a busy machine, so it waits for one second
/// with less than ten times as much.
pub(crate) fn require_idle(pids: &[u32], percent: f64) {
    let is_idle = || {
        let before = Vec::from_iter(pids.iter().map(|pid| (*pid, cpu(*pid), sleeps(*pid))));
        let start = Instant::now();
        std::thread::park_timeout(size(1, 20) * SECOND);
        before.into_iter().all(|(pid, time, slept)| {
            let share = 100.0 * cpu(pid).saturating_sub(time).div_duration_f64(start.elapsed());
            println!("{share:.2} % of a core, {} wake-ups a second", sleeps(pid).saturating_sub(slept) / size(1, 20));
            share < size(10.0, 1.0) * percent
        })
    };
    if is_measurement() {
        std::thread::park_timeout(10 * SECOND);
        assert!(is_idle());
    } else {
        await_that("the processes are idle", is_idle);
    }
}

#[test]
fn a_server_of_which_nobody_wants_anything_is_seldom_awake() {
    let server = Server::start(&["--network-threads", "2", "--maxmemory", "1gb", "--appendonly", "yes"]);
    // Each thread would wake ten times a second if it polled without backing off.
    await_that("the server wakes fewer than 25 times per second", || {
        let before = sleeps(server.pid());
        std::thread::park_timeout(SECOND);
        sleeps(server.pid()) - before < 25
    });
}

#[test]
fn an_idle_server_is_small_and_an_idle_durable_node_takes_little_of_a_core() {
    let server = Server::start(&[]);
    let nodes = Hosts::cluster(3, 1, &["--sync-replication", "yes"]);
    await_that("the shards take writes", || nodes.connect(0).ask("MSET k{a} 1 k{b} 1 k{c} 1") == "OK");
    require_idle(&Vec::from_iter(nodes.running().map(Server::pid)), 0.7);
    let megabytes = memory_of(server.pid(), "VmRSS") as f64 / 1e6;
    println!("a server: {megabytes:.1} MB resident");
    assert!(megabytes <= size(48.0, 16.0));
}
