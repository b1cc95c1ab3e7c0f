//! Tests redis-py and ioredis in cluster mode: they go on writing while slots move to another node and back, and after
//! a primary is killed. `cluster_clients` tests redis-rs.
//!
//! If a library is not installed, it is left out with a message. `cargo xtask peers` installs them.

use quorate_interop::peers::{self, BackgroundWriter};
use quorate_interop::{Hosts, Server, await_that};

/// Waits until these nodes have got `more` calls of each command.
fn await_calls(nodes: &[&Server], commands: &[&str], more: u64) {
    for command in commands {
        let calls = || nodes.iter().map(|node| node.calls(command)).sum::<u64>();
        let before = calls();
        await_that(&format!("the client goes on with {command}"), || calls() > before + more);
    }
}

#[test]
fn redis_py_and_ioredis_ride_through_slots_that_move_and_a_failover() {
    let mut cluster = Hosts::form(3, 1, &["--network-threads", "1"]);
    let python = peers::python("redis", "cluster_redis_py.py").zip(Some("incrby"));
    let node = peers::node("ioredis", "cluster_ioredis.js").zip(Some("incr"));
    let start = |(program, command)| (BackgroundWriter::start(program, cluster.running().map(Server::port)), command);
    let (writers, commands): (Vec<_>, Vec<_>) = python.into_iter().chain(node).map(start).unzip();
    let migrate = |cluster: &Hosts, from: usize, to: usize| {
        cluster.node(from).migrate_slots(1000, 3000, cluster.node(to));
        await_that("the slots have moved", || !cluster.node(from).own_slots().contains(&1000));
        await_calls(&Vec::from_iter(cluster.running()), &commands, 200);
    };
    if writers.iter().all(BackgroundWriter::writes) {
        migrate(&cluster, 0, 1);
        migrate(&cluster, 1, 0);
        cluster.kill(2);
        cluster.node(5).await_info("role", "master");
        await_calls(&[cluster.node(5)], &commands, 10);
        migrate(&cluster, 0, 1);
    }
    for writer in writers {
        writer.end();
    }
}
