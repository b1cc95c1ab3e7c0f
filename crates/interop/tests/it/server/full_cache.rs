//! Tests a cache at its `maxmemory`: evictions stay in proportion to the writes, and the resident memory stays near the limit.

use std::ops::Range;
use std::time::{Duration, Instant};

use quorate_interop::{Hosts, Talk, await_data, await_that, memory_of};

const LIMIT: u64 = 32 << 20;
const CACHE: &str = "--maxmemory 32mb --maxmemory-policy allkeys-lru --rdbcompression no --network-threads 1";

fn start(replicas: usize, more: &str) -> Hosts {
    Hosts::replicated(replicas, &Vec::from_iter(CACHE.split(' ').chain(more.split_whitespace())))
}

/// Sets the keys with these numbers. Names and values have about the given lengths.
fn write(cache: &Hosts, numbers: Range<u64>, name: usize, value: usize) {
    let value = "v".repeat(value);
    cache.node(0).connect().fill(20, numbers.map(|number| format!("SET {number:0name$} {value}")));
}

/// Fills the cache, and returns the number of its keys.
fn fill(cache: &Hosts, name: usize, value: usize) -> usize {
    write(cache, 0..LIMIT / (name + value) as u64, name, value);
    await_that("the cache is at its limit", || {
        cache.figure(0, "used_memory") < LIMIT + (1 << 20) + cache.figure(0, "mem_not_counted_for_evict")
    });
    cache[0].key_count()
}

fn assert_keeps(cache: &Hosts, keys: usize) {
    let left = cache[0].key_count();
    assert!(left * 10 >= keys * 9, "{left} of {keys} keys are left");
}

#[test]
fn a_replica_that_stalls_in_its_full_sync_and_then_leaves_costs_no_keys() {
    let cache = start(0, "--repl-backlog-size 16kb");
    let keys = fill(&cache, 8, 10_000);
    let mut replica = cache.node(0).connect();
    replica.order("REPLCONF capa eof");
    replica.send("PSYNC ? -1");
    await_that("the snapshot has begun", || cache.figure(0, "sync_full") > 0);
    write(&cache, 100_000..102_000, 8, 10_000);
    assert_keeps(&cache, keys);

    // Other threads free the copies and the log, while a client goes on writing.
    drop(replica);
    write(&cache, 102_000..104_000, 8, 10_000);
    assert_keeps(&cache, keys);
    await_that("all memory counts again", || cache.figure(0, "mem_not_counted_for_evict") < 1 << 20);
}

#[test]
fn a_backlog_as_large_as_the_limit_leaves_most_keys() {
    let cache = start(1, "--repl-backlog-size 32mb");
    assert!(fill(&cache, 8, 10_000) as u64 > LIMIT / 10_000 / 2);
}

#[test]
fn the_names_that_a_slow_snapshot_remembers_cost_no_keys() {
    for order in ["BGSAVE", "BGREWRITEAOF"] {
        let cache = start(0, "--rdb-key-save-delay 1000000");
        let keys = fill(&cache, 4000, 1);
        assert!(cache.node(0).ask(order).contains("started"));
        write(&cache, 100_000..102_000, 4000, 1);
        assert_keeps(&cache, keys);
    }
}

#[test]
fn the_resident_memory_stays_near_the_limit_when_values_change_their_size() {
    for (first, second) in [(20_000, 6000), (20_000, 100_000), (1000, 20_000)] {
        let cache = start(0, "--maxmemory-policy allkeys-random");
        let resident = || memory_of(cache.node(0).pid(), "RssAnon");
        let before = resident();
        fill(&cache, 8, first);
        // A third of the first values survive, scattered over their pages.
        write(&cache, 100_000..100_000 + LIMIT / second as u64, 8, second);
        let began = Instant::now();
        await_that(&format!("the memory of {first} bytes serves {second}"), || resident() < before + LIMIT * 13 / 10);
        assert!(began.elapsed() < Duration::from_secs(30), "only the allocator's timer has returned the memory");
    }
}

#[test]
fn it_also_does_while_small_values_are_replaced_as_fast_as_possible() {
    let cache = start(0, "--maxmemory-policy allkeys-random");
    let before = cache.node(0).peak_memory();
    fill(&cache, 8, 200);
    write(&cache, 1_000_000..1_000_000 + LIMIT / 2000, 8, 2000);
    let grown = cache.node(0).peak_memory() - before;
    assert!(grown < LIMIT * 13 / 10, "{grown} bytes");
}

#[test]
fn and_while_such_writes_are_replayed_from_the_append_only_file() {
    let mut cache = start(1, "--maxmemory-policy allkeys-random --appendonly yes --auto-aof-rewrite-percentage 0");
    let before = cache.node(0).peak_memory();
    fill(&cache, 8, 20_000);
    for (first, size) in [(100_000, 6000), (200_000, 12_000), (300_000, 8000)] {
        write(&cache, first..first + LIMIT / 2 / size, 8, size as usize);
    }
    cache.start(0);
    assert!(cache.figure(0, "repl_backlog_histlen") > 9 << 20);
    let grown = cache.node(0).peak_memory() - before;
    assert!(grown < LIMIT * 13 / 10, "{grown} bytes");
}

#[test]
fn a_replica_that_falls_behind_leaves_the_stream_at_its_primary() {
    let cache = start(1, "");
    let unapplied = || cache.figure(1, "slave_read_repl_offset") - cache.figure(1, "slave_repl_offset");
    cache.node(1).order("CLIENT PAUSE 60000 WRITE");
    write(&cache, 0..1000, 8, 10_000);
    await_that("the replica has read ahead", || unapplied() >= LIMIT / 32);
    // This request is longer than all that the replica reads ahead.
    write(&cache, 1000..1001, 8, 3 << 20);
    assert!(unapplied() < LIMIT / 16, "{} bytes wait", unapplied());
    cache.node(1).order("CLIENT UNPAUSE");
    await_data("the replica has all keys", || cache.node(1).ask("DBSIZE") == "1001");
}
