//! Tests that redis-py, ioredis and redis-rs go on while slots move, and after a primary is killed. The first two also do so under
//! Sentinels, and `compatibility/applications.rs` has redis-rs there.
//!
//! If a library is not installed, it is left out with a message. `cargo xtask peers` installs them.

use std::process::Command;
use std::time::{Duration, Instant};

use quorate_interop::peers::{self, BackgroundWriter};
use quorate_interop::{Hosts, Make, Server, await_result, await_that};
use redis::Commands;
use redis::cluster::ClusterClient;

use crate::cluster::{form, redis_cli, reshard};
use crate::compatibility::applications::redis_rs::retry;

/// Starts the counting script of each library in a mode. Also returns the commands with which they count.
fn start_counters(mode: &str, servers: &[Server]) -> (Vec<BackgroundWriter>, Vec<&'static str>) {
    let python = peers::python("redis", "failover_redis_py.py").zip(Some("incrby"));
    let node = peers::node("ioredis", "failover_ioredis.js").zip(Some("incr"));
    let start = |(mut program, command): (Command, _)| {
        program.arg(mode);
        (BackgroundWriter::start(program, servers.iter().map(Server::port)), command)
    };
    python.into_iter().chain(node).map(start).unzip()
}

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
    let (writers, commands) = start_counters("cluster", &cluster);
    let migrate = |cluster: &Hosts, from: usize, to: usize| {
        cluster.node(from).migrate_slots(1000, 3000, cluster.node(to));
        await_that("the slots have moved", || !cluster.node(from).own_slots().contains(&1000));
        await_calls(&Vec::from_iter(cluster.running()), &commands, 200);
    };
    migrate(&cluster, 0, 1);
    migrate(&cluster, 1, 0);
    cluster.kill(2);
    cluster.node(5).await_info("role", "master");
    await_calls(&[cluster.node(5)], &commands, 10);
    migrate(&cluster, 0, 1);
    for writer in writers {
        println!("{}", writer.end());
    }
}

#[test]
fn redis_py_and_ioredis_ride_through_a_failover_under_sentinels() {
    let mut deployment = Hosts::watched(&[Make::Ours; 3], &[Make::Ours; 3], "").unwrap();
    let (writers, commands) = start_counters("sentinel", &deployment.sentinels);
    let next = deployment.kill_primary();
    await_calls(&[deployment.node(next)], &commands, 10);
    deployment.start(0);
    deployment.await_agreement();
    for writer in writers {
        println!("{}", writer.end());
    }
}

#[test]
fn redis_rs_rides_through_a_failover_and_through_slots_that_move() {
    let Some(mut nodes) = form(&[Make::Ours; 6], &["--network-threads", "1"]) else { return };
    let urls: Vec<String> = nodes.running().map(|node| format!("redis://{}/", node.address())).collect();
    let limit = Duration::from_secs(2);
    let client = ClusterClient::builder(urls).connection_timeout(limit).response_timeout(limit).retries(3);
    let client = client.build().unwrap();
    let mut connection = client.get_connection().unwrap();
    let keys: Vec<String> = (0..200).map(|number| format!("key:{number}")).collect();
    for key in &keys {
        let _: () = connection.set(key, key).unwrap();
    }
    let _: () = connection.set("{a}1", "one").unwrap();
    let both: Vec<Option<String>> = redis::cmd("MGET").arg("{a}1").arg("{a}2").query(&mut connection).unwrap();
    assert_eq!(both, [Some("one".to_owned()), None]);

    let line = reshard(nodes.node(0), nodes.node(1), 500);
    let moving = std::thread::spawn(move || redis_cli(&line));
    while !moving.is_finished() {
        for key in &keys {
            assert_eq!(&connection.get::<_, String>(key).unwrap(), key);
            let _: () = connection.set(key, key).unwrap();
        }
    }
    moving.join().unwrap().must();

    nodes.kill(1);
    let killed = Instant::now();
    // A connection of redis-rs keeps trying the node that it knows, so its user has to open a new one.
    let mut kept = Some(connection);
    for key in &keys {
        let read = || retry(&mut kept, || client.get_connection(), |it| it.get::<_, Option<String>>(key));
        assert_eq!(await_result("the key can be read", read, Result::is_ok).unwrap().as_ref(), Some(key));
    }
    println!("all keys were read again {:?} after the kill", killed.elapsed());
}
