//! Tests that slots move as a whole with large values that clients keep changing, and with the functions that their keys need.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorate_interop::cluster::slot;
use quorate_interop::{Hosts, Server, Talk, Traffic, await_that, is_measurement, size, tool};
use quorate_stdx::Rng;

use super::load_function;

/// The node that has the keys `{t}...`, and the other one.
fn source_and_target(options: &str) -> [Server; 2] {
    let mut cluster =
        Hosts::joined(2, &format!("--cluster-shards 2 --cluster-replicas 0 --proto-max-bulk-len 1mb {options}"));
    cluster.sort_by_key(|node| node.ask("EXISTS {t}") != "0");
    cluster.servers.try_into().unwrap()
}

/// Moves the slot of `{t}`. The migration must end in this state.
fn migrate(source: &Server, target: &Server, state: &str) {
    source.migrate_slots(slot(b"t"), slot(b"t"), target);
    source.await_log("has ended");
    assert!(source.log().lines().find(|line| line.contains("has ended")).unwrap().contains(state), "not {state}");
}

/// Moves the slot while a client sends drawn requests. A single server gets the same requests, and must give the same replies, also
/// to `reads` in the end. The target may begin at most `copies` copies in pieces. Returns the longest wait for a reply.
fn move_under_load(
    fill: &[String],
    draw: impl Fn(&mut Rng, u64) -> String + Sync,
    reads: &str,
    copies: u64,
) -> Duration {
    let [source, target] = source_and_target("");
    let model = Server::start(&[]);
    let mut model = model.connect();
    source.connect().fill(500, fill.iter().cloned());
    model.fill(500, fill.iter().cloned());
    let clients = Mutex::new((source.router(), model));
    let compare = |line: &str| {
        let (router, model) = &mut *clients.lock().unwrap();
        let words = line.split(' ').map(str::as_bytes).collect::<Vec<_>>();
        let begun = Instant::now();
        let reply = router.call(b"t", &words);
        let took = begun.elapsed();
        assert!(reply == model.reply(line), "another reply to {line}");
        took
    };
    let client = |_, traffic: &Traffic| {
        let mut rng = Rng::new(1);
        let begun = Instant::now();
        let numbers = (1_000_000..3_000_000).take_while(|_| traffic.goes_on());
        let waits: Vec<Duration> = numbers.map(|number| compare(&draw(&mut rng, number))).collect();
        println!("{:.0} requests a second during the move", waits.len() as f64 / begun.elapsed().as_secs_f64());
        waits.into_iter().max().unwrap_or_default()
    };
    let longest = Traffic::during(0..1, client, |_| migrate(&source, &target, "success"));
    for line in reads.split("; ") {
        compare(line);
    }
    let deletions = target.calls("del");
    // Each copy in pieces begins with a DEL.
    assert!(deletions <= copies, "copies have begun again: {deletions}");
    longest[0]
}

#[test]
fn a_large_queue_is_copied_once_while_clients_use_both_of_its_ends() {
    let count = size(8000, 300_000);
    let text = "x".repeat(1000);
    let fill: Vec<String> = (0..count).map(|number| format!("RPUSH {{t}}queue {number}{text}")).collect();
    let draw = |rng: &mut Rng, number: u64| match rng.below(10) {
        0..3 => format!("RPUSH {{t}}queue {number}"),
        3 => format!("LPUSH {{t}}queue {number} more"),
        4 => "LPOP {t}queue".to_owned(),
        5 => "RPOP {t}queue 2".to_owned(),
        6 => "LTRIM {t}queue 1 -2".to_owned(),
        7 => format!("LSET {{t}}queue {} {number}", rng.below(2000) as i64 - 1000),
        8 => "RPOPLPUSH {t}queue {t}working".to_owned(),
        _ => "LPOP {t}working 2".to_owned(),
    };
    // The client parses a reply anew after each read, so one of 300 MB would take minutes.
    let pages = (0..2 * count).step_by(500).map(|first| format!("LRANGE {{t}}queue {first} {}; ", first + 499));
    let reads = String::from_iter(pages) + "LLEN {t}queue; LRANGE {t}working 0 -1";
    let longest = move_under_load(&fill, draw, &reads, 3);
    println!("the longest wait of a write: {longest:.1?}");
    assert!(!is_measurement() || longest < Duration::from_millis(100));
}

#[test]
fn values_above_the_limit_of_an_argument_move_while_clients_change_them() {
    let text = "x".repeat(10_000);
    let mut fill: Vec<String> = (1..=400).map(|number| format!("XADD {{t}}stream {number}-0 f {text}")).collect();
    fill.extend((0..200).map(|number| format!("HSET {{t}}hash f{number} {text}")));
    fill.extend((0..60).map(|_| format!("APPEND {{t}}text {text}")));
    fill.extend((0..3000).map(|number| format!("ZADD {{t}}zset {number} m{number}")));
    // Some entries are pending, although they are trimmed or deleted.
    let groups = "XGROUP CREATE {t}stream g 0; XREADGROUP GROUP g one COUNT 50 STREAMS {t}stream >; \
                  XGROUP CREATECONSUMER {t}stream g idle; XTRIM {t}stream MINID 10; XDEL {t}stream 20 300";
    fill.extend(groups.split("; ").map(str::to_owned));
    let draw = |rng: &mut Rng, number: u64| match rng.below(11) {
        0 | 1 => format!("XADD {{t}}stream {number}-0 f v"),
        2 => "XREADGROUP GROUP g two COUNT 1 STREAMS {t}stream >".to_owned(),
        3 => format!("XACK {{t}}stream g {}", 30 + rng.below(400)),
        4 => format!("XDEL {{t}}stream {}", 2 * rng.below(100)),
        5 => format!("HSET {{t}}hash f{} {number}", rng.below(20)),
        6 => format!("SETRANGE {{t}}text {} {number}", rng.below(600_000)),
        7 => format!("ZINCRBY {{t}}zset 1 m{}", rng.below(3010)),
        8 => "HINCRBY {t}hash total 1".to_owned(),
        9 => format!("HSET {{t}}hash new{number} 1"),
        _ => "APPEND {t}text more".to_owned(),
    };
    let reads = "XRANGE {t}stream - +; XPENDING {t}stream g; XINFO GROUPS {t}stream; GET {t}text; HLEN {t}hash; \
                 XREADGROUP GROUP g one STREAMS {t}stream 0; HMGET {t}hash f0 f7 f19 f199 total; ZRANGE {t}zset 0 -1 WITHSCORES";
    move_under_load(&fill, draw, reads, 4);
}

#[test]
fn functions_move_with_a_slot_and_a_script_loses_no_write_to_a_key_that_it_does_not_declare() {
    let [source, target] = source_and_target("");
    for (node, name, result) in [(&source, "a", 1), (&source, "b", 2), (&target, "b", 3)] {
        load_function(&mut node.connect(), name, result);
    }
    let mut client = source.connect();
    let mut count = move || client.ask("EVAL return(redis.call('INCR','{t}count')) 0").parse::<u64>().ok();
    let first = count().unwrap();
    let acknowledged = std::thread::scope(|scope| {
        let load = scope.spawn(|| (0..1_000_000).map_while(|_| count()).last());
        migrate(&source, &target, "success");
        load.join().unwrap().unwrap_or(first)
    });
    await_that("the target serves the slot", || target.ask("EXISTS {t}") == "0");
    assert_eq!(target.ask("GET {t}count"), acknowledged.to_string());
    assert_eq!(target.ask("FCALL a 1 {t}; FCALL b 1 {t}"), "1; 3", "the target keeps its own library");
}

#[test]
fn a_node_that_takes_part_in_the_balance_evicts_no_keys_for_an_import() {
    let [source, target] = source_and_target("--cluster-balance yes --maxmemory-policy allkeys-lru");
    let text = "x".repeat(10_000);
    source.connect().fill(500, (0..4000).map(|number| format!("SET {{t}}{number} {text}")));
    assert_eq!(target.ask("CONFIG SET maxmemory 32mb"), "OK");
    migrate(&source, &target, "failed");
    assert!(target.ask("INFO stats").contains("evicted_keys:0\r"));
}

#[test]
fn a_full_cache_can_shrink_if_it_may_evict_for_slots() {
    let cache = "--cluster-balance yes --maxmemory 48mb --maxmemory-policy allkeys-lru --cluster-balance-evicts yes";
    let [source, target] = source_and_target(cache);
    let text = "x".repeat(10_000);
    for node in [&source, &target] {
        // Keys of the other node are refused.
        let mut client = node.connect();
        for number in 0..11_000 {
            drop(client.call(&["SET", &number.to_string(), &text]).unwrap());
        }
        assert!(node.figure("evicted_keys") > 0);
    }
    // The keys of one node don't fit into the other at once.
    assert_eq!(target.ask("CONFIG SET maxmemory 16mb"), "OK");
    tool(&format!("cluster --yes leave {} --timeout 60", source.address())).must();
    assert!(!source.log().contains("OOM"));
    assert!(target.ask("DBSIZE").parse::<u32>().unwrap() > 500);
}
