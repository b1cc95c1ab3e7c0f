//! Tests client libraries in Sentinel mode: redis-py and ioredis go on writing after the primary is killed.
//! `compatibility/applications.rs` does the same with redis-rs.
//!
//! If a library is not installed, it is left out with a message. `cargo xtask peers` installs them.

use quorate_interop::Make::Ours;
use quorate_interop::peers::{self, BackgroundWriter};
use quorate_interop::{Hosts, Server, await_that};

#[test]
fn libraries_ride_through_a_failover() {
    let mut deployment = Hosts::watched(&[Ours; 3], &[Ours; 3], "").unwrap();
    let python = peers::python("redis", "sentinel_redis_py.py").zip(Some("redis-py"));
    let node = peers::node("ioredis", "sentinel_ioredis.js").zip(Some("ioredis"));
    let start = |(program, key)| (BackgroundWriter::start(program, deployment.sentinels.iter().map(Server::port)), key);
    let writers = Vec::from_iter(python.into_iter().chain(node).map(start));
    let next = deployment.kill_primary();
    let value = |key: &str| deployment.servers[next].try_ask(&format!("GET {key}")).parse().unwrap_or(0_u64);
    for (writer, key) in &writers {
        let before = value(key);
        await_that("the client writes to the new primary", || !writer.writes() || value(key) > before + 10);
    }
    deployment.servers[0].restart();
    deployment.await_agreement();
    for (writer, _) in writers {
        writer.end();
    }
}
