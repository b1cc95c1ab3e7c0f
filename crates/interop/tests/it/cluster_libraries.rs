//! Tests redis-py and ioredis in cluster mode: they go on writing while slots move to another node and back, and after
//! a primary is killed. `cluster_clients` tests redis-rs.
//!
//! If a library is not installed, its test is skipped with a message. `cargo xtask peers` installs them.

use std::process::Command;

use quorate_client::Reply;
use quorate_interop::cluster::slot;
use quorate_interop::peers::{self, BackgroundWriter};
use quorate_interop::{Nodes, Server, Talk, await_that};

fn migrate(cluster: &Nodes, from: usize, to: usize) {
    let mut client = cluster.node(from).connect();
    let order = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 1000 3000 NODE {}", cluster.id(to));
    assert_eq!(client.ask(&order), "OK");
    await_that("the slots have moved", || {
        let key = (0..).map(|number: u32| number.to_string()).find(|key| slot(key.as_bytes()) == 1000).unwrap();
        cluster.node(from).ask(&format!("EXISTS {key}")).starts_with("MOVED")
    });
    let all = || cluster.running().map(writes).sum::<u64>();
    let before = all();
    await_that("the client continues to write", || all() > before + 200);
}

fn writes(node: &Server) -> u64 {
    match node.connect().call(&["INFO", "commandstats"]).unwrap() {
        Reply::Bulk(text) | Reply::Verbatim(_, text) => {
            let text = String::from_utf8_lossy(&text).into_owned();
            // A library sends either INCR or INCRBY.
            let calls = text.split("cmdstat_incr").nth(1).and_then(|rest| rest.split(['=', ',']).nth(1));
            calls.and_then(|calls| calls.parse().ok()).unwrap_or(0)
        }
        other => panic!("{other:?}"),
    }
}

fn ride_through(program: Command) {
    let mut cluster = Nodes::form(3, 1, &["--network-threads", "1"]);
    let writer = BackgroundWriter::start(program, cluster.running().map(Server::port));
    if writer.writes() {
        migrate(&cluster, 0, 1);
        migrate(&cluster, 1, 0);
        cluster.nodes[2] = None;
        await_that("its replica leads", || cluster.node(5).ask("INFO replication").contains("role:master"));
        let before = writes(cluster.node(5));
        await_that("the client writes to it", || writes(cluster.node(5)) > before + 10);
        migrate(&cluster, 0, 1);
    }
    writer.end();
}

#[test]
fn redis_py_rides_through_slots_that_move_and_a_failover() {
    if let Some(program) = peers::python("redis", "cluster_redis_py.py") {
        ride_through(program);
    }
}

#[test]
fn ioredis_rides_through_slots_that_move_and_a_failover() {
    if let Some(program) = peers::node("ioredis", "cluster_ioredis.js") {
        ride_through(program);
    }
}
