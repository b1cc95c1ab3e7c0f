//! Measures how long slots take to move while clients write to them, and how long the clients wait.
//!
//! A normal run moves few keys, and only checks that no write is lost. This command prints figures, also for redis-cli
//! and two Redis nodes without load:
//! `MIGRATION_KEYS=300000 cargo test -p quorate-interop --test it cluster::migration_speed:: -- --nocapture`
//! `MIGRATION_RATE` sets the writes per second (default with figures: 30000).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_client::Reply;
use quorate_interop::cluster::{keys_in, shares, slot};
use quorate_interop::router::{Directory, Discovery, Limits};
use quorate_interop::writers::{Plan, Writers};
use quorate_interop::{Hosts, Make, Server, TIMEOUT, Talk, await_data, await_that, setting};

use super::migration::await_state;
use super::{redis_cli, reshard};

const SLOTS: u16 = 1000;
const WRITERS: u32 = 4;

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
    node.connect().fill(1000, keys.iter().map(|key| format!("SADD {key} 0")));
}

#[test]
fn slots_move_under_load_and_no_write_is_lost() {
    let figures = figures();
    let rate = setting("MIGRATION_RATE", if figures.is_some() { 30_000 } else { 2000 }) as u32;
    let keys = keys(figures.unwrap_or(5000));
    let cluster = Hosts::form(2, 0, &["--network-threads", "1"]);
    fill(cluster.node(0), &keys);
    // No two writers share a key.
    let mut shares = keys.chunks(keys.len() / (2 * WRITERS as usize)).map(<[String]>::to_vec);
    let plan = |keys| Plan { keys, ..Plan::steady(&cluster[..1], rate / WRITERS, TIMEOUT) };
    let mut before = Writers::start(shares.by_ref().take(WRITERS as usize).map(plan));
    before.await_more(figures.map_or(1, |_| 3 * rate / WRITERS) as usize);
    before.finish();
    let mut meanwhile = Writers::start(shares.take(WRITERS as usize).map(plan));
    let begun = Instant::now();
    cluster.node(0).migrate_slots(0, SLOTS - 1, cluster.node(1));
    await_state(cluster.node(0), "success");
    let took = begun.elapsed();
    meanwhile.await_more(16);
    meanwhile.finish();
    assert_ne!(cluster.node(0).info("errorstat_MOVED"), "", "no writer was redirected");
    for writers in [&mut before, &mut meanwhile] {
        writers.require_at(cluster.node(1));
        assert_eq!(writers.take_notices(), [].into());
    }
    let mut client = cluster.node(1).connect();
    assert_eq!(keys.iter().find(|key| client.ask(&format!("SISMEMBER {key} 0")) != "1"), None);
    await_data("the source has deleted the keys", || cluster.node(0).ask("DBSIZE") == "0");
    println!("{} keys in {SLOTS} slots moved in {took:?}, at {rate} writes/s", keys.len());
    println!("before: {before}\nmeanwhile: {meanwhile}");
    if figures.is_some() {
        by_redis_cli(&keys, took);
    }
}

fn by_redis_cli(keys: &[String], ours: Duration) {
    let Some(nodes) = Hosts::mixed(&[Make::Redis; 2], &shares(2), &[]) else { return };
    fill(&nodes[0], keys);
    let begun = Instant::now();
    redis_cli(&reshard(&nodes[0], &nodes[1], SLOTS.into())).must();
    let took = begun.elapsed();
    assert_eq!(nodes[1].key_count(), keys.len());
    let factor = took.div_duration_f64(ours);
    println!("redis-cli between two real nodes without load: {took:?}, {factor:.1} times as long");
}

/// Gives the calling thread and its later threads real-time priority, if this process may do that. Without it, the client would also
/// measure how long it waits for a core itself.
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
    let huge = format!("{}huge", keys[0]);
    let number = slot(huge.as_bytes());
    let pairs = |first: usize| (first..first + 1000).map(|field| format!(" {field} value")).collect::<String>();
    cluster[0].connect().fill(1, (0..fields).step_by(1000).map(|first| format!("HSET {huge}{}", pairs(first))));
    if figures.is_some() {
        go_first();
    }
    let keys = keys.into_iter().filter(|key| slot(key.as_bytes()) != number).collect();
    let plan = Plan::new(Directory::of(Discovery::Pinned, &cluster[..1]), "");
    let mut writer = Writers::start([Plan { keys, limits: Limits::of(TIMEOUT), ..plan }]);
    writer.await_more(1);
    let begun = Instant::now();
    cluster.node(0).migrate_slots(number, number, cluster.node(1));
    await_state(cluster.node(0), "success");
    let took = begun.elapsed();
    writer.await_more(50);
    writer.require_at(cluster.node(0));
    assert_eq!(writer.take_notices(), [].into());
    assert_eq!(cluster.node(1).ask(&format!("HLEN {huge}")), fields.to_string());
    println!("a hash of {fields} fields moved in {took:?}; other keys: {writer}");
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
    await_state(cluster.node(0), "success");
    assert!(source.ask("SET {b} late").starts_with("MOVED"));
}
