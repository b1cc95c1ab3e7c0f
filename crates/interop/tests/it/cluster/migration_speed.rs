//! Measures how long slots take to move while clients write to them, and how long the clients wait.
//!
//! A normal run moves few keys, and only checks that no write is lost. This command prints figures, also for redis-cli
//! and two Redis nodes without load:
//! `MIGRATION_KEYS=300000 cargo test -p quorate-interop --test it cluster::migration_speed:: -- --nocapture`
//! `MIGRATION_RATE` sets the writes per second (default with figures: 30000).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_interop::cluster::{keys_in, shares, slot};
use quorate_interop::{
    Hosts, Make, Server, TIMEOUT, Talk, Traffic, assert_in_time, await_data, await_that, cluster, setting, shown,
};

const SLOTS: u16 = 1000;
const WRITERS: usize = 4;
const BATCH: usize = 16;

/// The number of keys of a run for figures.
fn figures() -> Option<usize> {
    std::env::var("MIGRATION_KEYS").ok().map(|value| value.parse().unwrap())
}

fn keys(count: usize) -> Vec<String> {
    let each = count.div_ceil(usize::from(SLOTS));
    let mut tags = BTreeMap::new();
    let mut candidates = keys_in(0..SLOTS);
    while tags.len() < usize::from(SLOTS) {
        let tag = candidates.next().unwrap();
        tags.entry(slot(tag.as_bytes())).or_insert(tag);
    }
    tags.values().flat_map(|tag| (0..each).map(move |number| format!("{{{tag}}}{number}"))).take(count).collect()
}

fn fill(node: &Server, keys: &[String]) {
    node.connect().fill(1000, keys.iter().map(|key| format!("SET {key} 0")));
}

#[derive(Default)]
struct Seen {
    counts: Vec<u32>,
    /// Each from when a batch was due until all of it was acknowledged.
    waits: Vec<Duration>,
    /// All slots move at once, so each redirection leads to the other node.
    redirected: usize,
}

/// The clock alone determines when a batch is due, and its wait counts from then. So a late batch also adds to the waits
/// of those after it.
fn write(places: [SocketAddr; 2], keys: &[String], seed: u64, rate: usize, traffic: &Traffic) -> Seen {
    let mut clients = places.map(|place| Client::connect(place, TIMEOUT).unwrap());
    let mut seen = Seen { counts: vec![0; keys.len()], ..Seen::default() };
    let mut rng = quorate_stdx::Rng::new(seed);
    let pause = Duration::from_secs_f64(BATCH as f64 / rate as f64);
    // The writers start one after the other, so that their batches are spread evenly.
    let mut due = Instant::now() + pause.mul_f64(seed as f64 / WRITERS as f64);
    while traffic.goes_on() {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let mut batch: Vec<usize> = (0..BATCH).map(|_| rng.below(keys.len() as u64) as usize).collect();
        while !batch.is_empty() {
            let client = &mut clients[seen.redirected % 2];
            let other = places[1 - seen.redirected % 2];
            for &key in &batch {
                client.push(&["INCR", &keys[key]]);
            }
            client.flush().unwrap();
            for key in std::mem::take(&mut batch) {
                match client.receive().unwrap() {
                    Reply::Int(_) => seen.counts[key] += 1,
                    reply if shown(&reply) == format!("MOVED {} {other}", slot(keys[key].as_bytes())) => {
                        batch.push(key)
                    }
                    reply => panic!("{}: {}", keys[key], shown(&reply)),
                }
            }
            seen.redirected += usize::from(!batch.is_empty());
        }
        traffic.step();
        seen.waits.push(due.elapsed());
        due += pause;
    }
    seen
}

fn percentiles(mut waits: Vec<Duration>) -> String {
    waits.sort_unstable();
    let at = |percent: usize| waits.get(waits.len().saturating_sub(1) * percent / 100).copied().unwrap_or_default();
    format!("p50 {:?}, p99 {:?}, longest {:?}", at(50), at(99), at(100))
}

fn has_succeeded(source: &Server) -> bool {
    let newest = source.migrations().remove(0);
    assert_ne!(newest["state"], "failed", "{newest:?}");
    newest["state"] == "success"
}

#[test]
fn slots_move_under_load_and_no_write_is_lost() {
    let figures = figures();
    let rate = setting("MIGRATION_RATE", if figures.is_some() { 30_000 } else { 2000 }) as usize;
    let keys = keys(figures.unwrap_or(5000));
    let cluster = Hosts::form(2, 0, &["--network-threads", "1"]);
    fill(cluster.node(0), &keys);
    let places = [cluster.node(0).address(), cluster.node(1).address()];
    let calm = Duration::from_secs(if figures.is_some() { 3 } else { 0 });
    let writer = |seed, traffic: &Traffic| write(places, &keys, seed as u64, rate / WRITERS, traffic);
    let before = Traffic::during(WRITERS, writer, |_| std::thread::park_timeout(calm));
    let mut took = Duration::ZERO;
    let seen = Traffic::during(WRITERS, writer, |traffic| {
        let begun = Instant::now();
        cluster.node(0).migrate_slots(0, SLOTS - 1, cluster.node(1));
        await_that("the migration succeeds", || has_succeeded(cluster.node(0)));
        took = begun.elapsed();
        // A writer must begin a batch after the move.
        traffic.await_steps(WRITERS as u64 + 1);
    });
    assert!(seen.iter().any(|seen| seen.redirected > 0));
    let mut client = cluster.node(1).connect();
    for (index, key) in keys.iter().enumerate() {
        let count: u32 = seen.iter().chain(&before).map(|seen| seen.counts[index]).sum();
        assert_eq!(client.ask(&format!("GET {key}")), count.to_string(), "{key}");
    }
    await_data("the source has deleted the keys", || cluster.node(0).ask("DBSIZE") == "0");
    let [before, during] = [before, seen].map(|all| Vec::from_iter(all.into_iter().flat_map(|seen| seen.waits)));
    let done = (during.len() * BATCH) as f64 / took.as_secs_f64();
    println!("{} keys in {SLOTS} slots, {rate} writes/s wanted, {done:.0} done\nmoved in {took:?}", keys.len());
    println!("a batch of {BATCH} writes before: {}\nmeanwhile: {}", percentiles(before), percentiles(during));
    if figures.is_some() {
        by_redis_cli(&keys, took);
    }
}

fn by_redis_cli(keys: &[String], ours: Duration) {
    let Some(started) = (0..2).map(|_| cluster::start(Make::Redis, &[])).collect() else { return };
    let nodes = cluster::join(started, &shares(2));
    fill(&nodes[0], keys);
    let begun = Instant::now();
    crate::cluster::redis_cli(&crate::cluster::reshard(&nodes[0], &nodes[1], SLOTS.into())).must();
    let took = begun.elapsed();
    assert_eq!(nodes[1].key_count(), keys.len());
    println!(
        "redis-cli between two real nodes without load: {took:?}, {:.1} times as long",
        took.div_duration_f64(ours)
    );
}

/// Gives the calling thread real-time priority, if this process may do that. Without it, the client would also measure
/// how long it waits for a core itself.
fn go_first() {
    let Ok(thread) = std::fs::read_link("/proc/thread-self") else { return };
    let number = thread.file_name().expect("the link names a thread");
    let _ = std::process::Command::new("chrt").args(["--fifo", "--pid", "1"]).arg(number).status();
}

#[test]
fn a_huge_value_moves_and_nobody_waits_for_it() {
    let figures = figures();
    let fields = if figures.is_some() { 3_000_000 } else { 20_000 };
    let cluster = Hosts::form(2, 0, &["--network-threads", "1"]);
    let keys = keys(1000);
    fill(cluster.node(0), &keys);
    let mut client = cluster.node(0).connect();
    let huge = format!("{}huge", keys[0]);
    let number = slot(huge.as_bytes());
    let others: Vec<&String> = keys.iter().filter(|key| slot(key.as_bytes()) != number).collect();
    let pairs = |first: usize| (first..first + 1000).map(|field| format!(" {field} value")).collect::<String>();
    client.fill(1, (0..fields).step_by(1000).map(|first| format!("HSET {huge}{}", pairs(first))));
    let mut waits = Vec::new();
    if figures.is_some() {
        go_first();
    }
    let begun = Instant::now();
    cluster.node(0).migrate_slots(number, number, cluster.node(1));
    for round in 1_usize.. {
        let at = Instant::now();
        let reply = client.ask(&format!("INCR {}", others[round % others.len()]));
        assert!(reply.parse::<u64>().is_ok(), "{reply}");
        waits.push(at.elapsed());
        if round.is_multiple_of(50) && has_succeeded(cluster.node(0)) {
            break;
        }
        assert_in_time!(begun.elapsed() < 3 * TIMEOUT, "the migration does not end");
    }
    let took = begun.elapsed();
    assert_eq!(cluster.node(1).ask(&format!("HLEN {huge}")), fields.to_string());
    println!("a hash of {fields} fields moved in {took:?}; another key's INCR: {}", percentiles(waits));
}

/// A source that took a refusal behind its grant for a failure would accept writes again, although the target owns the slots.
#[test]
fn keys_that_expire_while_their_slot_changes_hands_do_not_fail_the_move() {
    let cluster = Hosts::form(2, 0, &["--network-threads", "1", "--enable-debug-command", "yes"]);
    let mut source = cluster.node(0).connect();
    let number = slot(b"b");
    // The source must not hear of the target's claim.
    source.order("DEBUG SET-ACTIVE-EXPIRE 0; DEBUG DROP-CLUSTER-PACKET-FILTER -2");
    let fill = "for i = 0, 1999 do redis.call('SET', '{b}' .. i, 1, 'PX', 1) end return 0";
    assert_eq!(source.call(&["EVAL", fill, "1", "{b}"]).unwrap(), Reply::Int(0));
    cluster.node(0).migrate_slots(number, number, cluster.node(1));
    await_that("the target owns the slot", || cluster.node(1).ask("EXISTS {b}") == "0");
    // Each read removes a key.
    for key in 0..2000 {
        drop(source.ask(&format!("EXISTS {{b}}{key}")));
    }
    await_that("the migration succeeds", || has_succeeded(cluster.node(0)));
    assert!(source.ask("SET {b} late").starts_with("MOVED"));
}
