//! Tests client libraries in Sentinel mode: redis-py, ioredis and redis-rs go on writing after the primary is killed.
//!
//! If a library is not installed, its test is skipped with a message. `cargo xtask peers` installs them.

use std::process::Command;
use std::time::{Duration, Instant};

use quorate_interop::Make::Ours;
use quorate_interop::deployment::{Deployment, NAME};
use quorate_interop::peers::{self, BackgroundWriter};
use quorate_interop::{Server, TIMEOUT, assert_in_time, await_data, await_that};
use redis::Commands as _;
use redis::sentinel::{Sentinel, SentinelNodeConnectionInfo};

fn ride_through(program: Command, key: &str) {
    let mut deployment = Deployment::start(&[Ours; 3], &[Ours; 3], "").unwrap();
    let writer = BackgroundWriter::start(program, deployment.sentinels.iter().map(Server::port));
    if writer.writes() {
        let next = deployment.kill_primary();
        let count = || deployment.servers[next].try_ask(&format!("GET {key}")).parse().unwrap_or(0_u64);
        let before = count();
        await_that("the client writes to the new primary", || count() > before + 10);
        deployment.servers[0].restart();
        deployment.await_links();
    }
    writer.end();
}

#[test]
fn redis_py_rides_through_a_failover() {
    let Some(program) = peers::python("redis", "sentinel_redis_py.py") else { return };
    ride_through(program, "redis-py");
}

#[test]
fn ioredis_rides_through_a_failover() {
    let Some(program) = peers::node("ioredis", "sentinel_ioredis.js") else { return };
    ride_through(program, "ioredis");
}

#[test]
fn redis_rs_rides_through_a_failover() {
    let mut deployment = Deployment::start(&[Ours; 3], &[Ours; 3], "").unwrap();
    let urls: Vec<String> =
        deployment.sentinels.iter().map(Server::address).map(|address| format!("redis://{address}/")).collect();
    let mut sentinel = Sentinel::build(urls).unwrap();
    let deadline = Instant::now() + 2 * TIMEOUT;
    let old = deployment.servers[0].port();
    let (mut last, mut killed_at, mut errors, mut failed) = (0_u64, None, 0, 0);
    while killed_at.is_none_or(|killed| last < killed + 50) {
        assert_in_time!(Instant::now() < deadline, "{last} writes, {errors} errors");
        let found = sentinel.master_for(NAME, None::<&SentinelNodeConnectionInfo>);
        let Some(mut connection) = found.ok().and_then(|client| client.get_connection_with_timeout(TIMEOUT).ok())
        else {
            errors += 1;
            continue;
        };
        connection.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        while let Ok(count) = connection.incr::<_, _, u64>("redis-rs", 1) {
            // An INCR that has failed may have run all the same.
            assert!((last + 1..=last + 1 + failed).contains(&count), "{count} follows {last}");
            (last, failed) = (count, 0);
            if last == 100 && killed_at.is_none() {
                await_data("the replicas have all writes", || {
                    deployment.servers[1..].iter().all(|replica| replica.ask("GET redis-rs") == "100")
                });
                deployment.servers[0].kill();
                killed_at = Some(last);
            }
            if killed_at.is_some_and(|killed| last >= killed + 50) {
                break;
            }
        }
        failed += 1;
    }
    let next = deployment.await_successor(old);
    assert_eq!(deployment.servers[next].ask("GET redis-rs"), last.to_string());
}
