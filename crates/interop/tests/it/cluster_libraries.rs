//! Tests redis-py and ioredis in cluster mode: they go on writing while slots move to another node and back, and after
//! a primary is killed. `cluster_clients` tests redis-rs.
//!
//! If a library is not installed, its test is skipped with a message. `cargo xtask peers` installs them.

use std::process::Command;

use quorate_interop::peers::{self, BackgroundWriter};
use quorate_interop::{Nodes, Server, await_that};

fn migrate(cluster: &Nodes, from: usize, to: usize) {
    cluster.node(from).migrate_slots(1000, 3000, cluster.node(to));
    await_that("the slots have moved", || !cluster.node(from).own_slots().contains(&1000));
    let all = || cluster.running().map(writes).sum::<u64>();
    let before = all();
    await_that("the client continues to write", || all() > before + 200);
}

fn writes(node: &Server) -> u64 {
    let stats = node.ask("INFO commandstats");
    // A library sends either INCR or INCRBY.
    let calls = stats.split("cmdstat_incr").nth(1).and_then(|rest| rest.split(['=', ',']).nth(1));
    calls.map_or(0, |calls| calls.parse().unwrap())
}

fn ride_through(program: Command) {
    let mut cluster = Nodes::form(3, 1, &["--network-threads", "1"]);
    let writer = BackgroundWriter::start(program, cluster.running().map(Server::port));
    if writer.writes() {
        migrate(&cluster, 0, 1);
        migrate(&cluster, 1, 0);
        cluster.nodes[2] = None;
        await_that("its replica leads", || cluster.node(5).is_primary());
        let before = writes(cluster.node(5));
        await_that("the client writes to it", || writes(cluster.node(5)) > before + 10);
        migrate(&cluster, 0, 1);
    }
    writer.end();
}

#[test]
fn redis_py_rides_through_slots_that_move_and_a_failover() {
    let Some(program) = peers::python("redis", "cluster_redis_py.py") else { return };
    ride_through(program);
}

#[test]
fn ioredis_rides_through_slots_that_move_and_a_failover() {
    let Some(program) = peers::node("ioredis", "cluster_ioredis.js") else { return };
    ride_through(program);
}
