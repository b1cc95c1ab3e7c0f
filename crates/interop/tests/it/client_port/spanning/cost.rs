//! Measures the time of requests on several shards, against one Redis in the same run.
//! Without `QUORATE_MEASURE`, it uses a light load, and checks only the replies.

use std::process::Command;
use std::time::Instant;

use quorate_client::{Client, Reply};
use quorate_interop::{Hosts, Make, Ran, Server, Talk, await_that, is_measurement, median, side_by_side, size};

use super::{Words, exchange, pipeline};

const READ_ALL: &str = "local sum = 0 for n = 1, ARGV[1] do sum = sum + redis.call('get', 'key:' .. n) end return sum";
const DURABLE: [&str; 4] = ["--network-threads", "1", "--sync-replication", "yes"];

fn script(keys: usize) -> Vec<Words> {
    vec![["EVAL", READ_ALL, "0", &size(keys / 100, keys).to_string()].map(str::to_owned).into()]
}

fn each(count: usize, form: &str) -> String {
    (1..=count).map(|n| form.replace('#', &n.to_string())).collect()
}

/// The median time of requests that are sent together, in milliseconds, and their last replies.
fn time(client: &mut Client, requests: &[Words], runs: usize) -> (f64, Vec<Reply>) {
    let mut replies = Vec::new();
    let run = |_| {
        let began = Instant::now();
        replies = exchange(client, requests);
        assert!(!replies.iter().any(|reply| matches!(reply, Reply::Error(_))));
        began.elapsed().as_secs_f64() * 1000.0
    };
    (median((0..size(1, runs)).map(run).collect()), replies)
}

fn filled(mut client: Client) -> Client {
    await_that("the shards take writes", || client.ask("MSET k{a} 0 k{b} 0 k{c} 0") == "OK");
    time(&mut client, &pipeline(&format!("{}PING", each(size(1000, 100_000), "SET key:# 1; "))), 1);
    client
}

#[test]
fn requests_on_three_shards_keep_their_times() {
    let Some(redis) = Server::of(Make::Redis88, &[]) else { return };
    let clusters = side_by_side([(1, 2), (3, 1)], |(shards, replicas)| Hosts::cluster(shards, replicas, &DURABLE));
    let mut clients = [redis.connect(), clusters[0].connect(1), clusters[1].connect(0)].map(filled);
    let (get, _) = time(&mut clients[0], &pipeline("GET key:1"), 5000);
    println!("A GET takes {get:.3} ms on Redis.\nrequest: Redis, one shard at a replica, three shards");
    let mut missed = Vec::new();
    // The last number is the most that three shards may take, in GETs of Redis.
    for (name, requests, runs, most) in [
        ("GET", pipeline("GET key:1"), 2000, 5.0),
        ("MGET of 50", pipeline(&format!("MGET{}", each(50, " key:#"))), 2000, 35.0),
        ("MULTI on 2 keys", pipeline("MULTI; INCR k{b}; DECR k{a}; EXEC"), 2000, 40.0),
        ("pipeline of 1,000 SETs", pipeline(each(1000, "SET key:# 1; ").trim_end_matches("; ")), 100, 560.0),
        ("script that reads 100 keys", script(100), 100, 700.0),
        ("script that reads 10,000 keys", script(10_000), 5, 52_000.0),
        ("script that reads 100,000 keys", script(100_000), 1, 550_000.0),
    ] {
        let timed = clients.each_mut().map(|client| time(client, &requests, runs));
        assert!(timed.iter().all(|(_, replies)| *replies == timed[0].1), "{name}: Redis has other replies");
        let [redis, one, three] = timed.map(|(time, _)| time);
        println!("{name}: {redis:.2}, {one:.2}, {three:.2} ms");
        if three > most * get {
            missed.push(name);
        }
    }
    let share = share_with_a_common_key(clusters[1].plain_ports[0]);
    println!("With a shared key, 50 clients reach {:.0} % of their rate", share * 100.0);
    assert!(!is_measurement() || (missed.is_empty() && share >= 0.8), "{missed:?}");
}

/// The rate of reads that share a key, as a part of the rate of other reads. They must not take turns.
fn share_with_a_common_key(port: u16) -> f64 {
    let time = |first: &str| {
        let line =
            format!("-p {port} -c 50 -n {} -r 100000 MGET {first} a:__rand_int__ b:__rand_int__", size(200, 20_000));
        let began = Instant::now();
        Ran::of(Command::new("redis-benchmark").args(line.split(' '))).must();
        began.elapsed()
    };
    median((0..size(1, 5)).map(|_| time("c:__rand_int__").div_duration_f64(time("key:1"))).collect())
}
