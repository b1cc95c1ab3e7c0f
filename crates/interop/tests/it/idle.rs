//! Tests that an idle server sleeps. `cargo xtask cluster idle` measures how much that saves.

use std::fs;
use std::time::Duration;

use quorate_interop::idle::cpu;
use quorate_interop::{Nodes, Server, Talk, await_that, is_measurement, memory_of};

fn sleeps(pid: u32) -> u64 {
    let of_thread = |status: String| {
        let line = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:").map(str::to_owned));
        line.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
    };
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    tasks.map(|task| of_thread(fs::read_to_string(task.path().join("status")).unwrap_or_default())).sum()
}

#[test]
fn a_server_of_which_nobody_wants_anything_is_seldom_awake() {
    const SECOND: Duration = Duration::from_secs(1);
    let server = Server::start(&["--network-threads", "2", "--maxmemory", "1gb", "--appendonly", "yes"]);
    // Each thread would wake ten times a second if it polled without backing off.
    await_that("the server wakes fewer than 25 times per second", || {
        let before = sleeps(server.pid());
        std::thread::park_timeout(SECOND);
        sleeps(server.pid()) - before < 25
    });
}

#[test]
fn an_empty_server_has_no_huge_page() {
    let server = Server::start(&[]);
    let memory = fs::read_to_string(format!("/proc/{}/smaps_rollup", server.pid())).unwrap();
    assert_eq!(memory.lines().find_map(|line| line.strip_prefix("AnonHugePages:")).map(str::trim), Some("0 kB"));
}

#[test]
fn an_idle_server_is_small_and_an_idle_durable_node_takes_little_of_a_core() {
    const TIME: Duration = Duration::from_secs(20);
    if !is_measurement() {
        return;
    }
    let (server, nodes) = (Server::start(&[]), Nodes::cluster(3, 1, &["--sync-replication", "yes"]));
    await_that("the shards take writes", || nodes.connect(0).ask("MSET k{a} 1 k{b} 1 k{c} 1") == "OK");
    let used = || Vec::from_iter((0..6).map(|node| nodes.node(node).pid()).map(|pid| (cpu(pid), sleeps(pid))));
    std::thread::park_timeout(TIME / 2);
    let before = used();
    std::thread::park_timeout(TIME);
    let grown = Vec::from_iter(used().iter().zip(before).map(|(now, then)| (now.0 - then.0, now.1 - then.1)));
    let (time, woken) = grown.into_iter().max().unwrap();
    let percent = 100.0 * time.div_duration_f64(TIME);
    let megabytes = memory_of(server.pid(), "VmRSS") as f64 / 1e6;
    println!("the busiest durable node: {percent:.2} % of a core, {} wake-ups a second", woken / TIME.as_secs());
    println!("a server: {megabytes:.1} MB resident");
    assert!(percent <= 0.7 && megabytes <= 16.0);
}
