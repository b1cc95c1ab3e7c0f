//! Tests client libraries in Sentinel mode: redis-py, ioredis and redis-rs go on writing after the primary is killed.
//!
//! If a library is not installed, it is left out with a message. `cargo xtask peers` installs them.

use quorate_interop::Make::Ours;
use quorate_interop::peers::{self, BackgroundWriter};
use quorate_interop::sentinels::NAME;
use quorate_interop::{Hosts, Server, TIMEOUT, Traffic, await_that, pause};
use redis::Commands as _;
use redis::sentinel::Sentinel;

/// Counts with redis-rs. Returns the last number that it has seen.
fn count(urls: Vec<String>, traffic: &Traffic) -> u64 {
    let mut sentinel = Sentinel::build(urls).unwrap();
    let mut last = 0;
    let mut failed = 0;
    while traffic.goes_on() {
        pause();
        let found = sentinel.master_for(NAME, None).and_then(|client| client.get_connection_with_timeout(TIMEOUT));
        let Ok(mut connection) = found else { continue };
        connection.set_read_timeout(Some(TIMEOUT)).unwrap();
        while traffic.goes_on()
            && let Ok(count) = connection.incr::<_, _, u64>("redis-rs", 1)
        {
            // An INCR that has failed may have run all the same.
            assert!((last + 1..=last + 1 + failed).contains(&count), "{count} follows {last}");
            last = count;
            failed = 0;
            traffic.step();
        }
        failed += 1;
    }
    last
}

#[test]
fn three_libraries_ride_through_a_failover() {
    let mut deployment = Hosts::watched(&[Ours; 3], &[Ours; 3], "").unwrap();
    let mut next = 0;
    let python = peers::python("redis", "sentinel_redis_py.py").zip(Some("redis-py"));
    let node = peers::node("ioredis", "sentinel_ioredis.js").zip(Some("ioredis"));
    let start = |(program, key)| (BackgroundWriter::start(program, deployment.sentinels.iter().map(Server::port)), key);
    let writers = Vec::from_iter(python.into_iter().chain(node).map(start));
    let urls = Vec::from_iter(deployment.sentinels.iter().map(|sentinel| format!("redis://{}/", sentinel.address())));
    let counter = |_, traffic: &Traffic| count(urls.clone(), traffic);
    let last = Traffic::during(1, counter, |traffic| {
        traffic.await_steps(100);
        next = deployment.kill_primary();
        traffic.await_steps(50);
    });
    let value = |key: &str| deployment.servers[next].try_ask(&format!("GET {key}")).parse().unwrap_or(0_u64);
    assert_eq!(value("redis-rs"), last[0]);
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
