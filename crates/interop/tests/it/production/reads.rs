//! Each host of a store answers reads from its own memory, and none is stale. `QUORATE_RUNS` repeats the histories.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use quorate_client::{Client, Reply};
use quorate_interop::harness::are_possible;
use quorate_interop::router::{Directory, Discovery, Limits, Router};
use quorate_interop::{Hosts, Talk as _, Traffic, await_that, pause, setting, shown, skip_unless};
use quorate_stdx::Rng;

const COUNTERS: usize = 16;

/// Whether the client's own host answers this request.
fn is_local(client: &mut Client, request: &str) -> bool {
    let before = client.figure("plain_replica_reads");
    client.reply(request);
    client.figure("plain_replica_reads") > before
}

#[track_caller]
fn await_local(client: &mut Client, request: &str) {
    await_that(&format!("a replica answers {request}"), || is_local(client, request));
}

#[test]
fn a_replica_answers_only_short_reads_that_the_primary_need_not_see() {
    let shop = Hosts::unencrypted();
    let [primary, replica, _] = shop.roles();
    let mut at_primary = shop.client_at(primary, 6379);
    let client = &mut shop.client_at(replica, 6379);
    client.ask("SET text 1 EX 1000; HSET hash field 1; ZADD scores 1 a");
    for request in ["GET text", "MGET text missing", "HGETALL hash", "ZRANGE scores 0 -1"] {
        await_local(client, request);
    }
    client.fill(200, vec![format!("RPUSH list {}", "v".repeat(10_000)); 200]);
    await_local(client, "LRANGE list 0 1");
    let before = client.figure("plain_replica_reads");
    for _ in 0..5 {
        assert_eq!(client.ask("LRANGE list 0 -1").len(), 200 * 10_001 + 1);
    }
    assert_eq!(client.figure("plain_replica_reads"), before, "the primary sends a long reply");
    client.ask(&format!("HSET wide field {0}; SADD names {0}", "v".repeat(100)));
    await_local(client, "HGET wide field");
    for request in ["HGETALL wide", "SMEMBERS names", "PTTL text", "HSCAN hash 0", "TOUCH text"] {
        assert!(!is_local(client, request), "{request}");
    }
    for (begin, end) in [("WATCH text", "UNWATCH"), ("CLIENT TRACKING ON", "CLIENT TRACKING OFF")] {
        client.order(begin);
        assert!(!is_local(client, "GET text"), "{begin}");
        client.order(end);
    }
    client.ask("SET brief 1 PX 900; HPEXPIRE hash 900 FIELDS 1 field");
    await_that("both expire, and only the primary says when", || {
        let is_any_local = is_local(client, "GET brief") && is_local(client, "HGET hash field");
        let is_gone = at_primary.ask("EXISTS brief hash") == "0";
        assert!(is_gone || !is_any_local);
        is_gone
    });
    for (name, value, before) in
        [("plain-replica-reads", "no", "yes"), ("maxmemory-policy", "allkeys-lru", "noeviction")]
    {
        client.order(&format!("CONFIG SET {name} {value}"));
        assert!(!is_local(client, "GET text"), "{name}");
        client.order(&format!("CONFIG SET {name} {before}"));
        await_local(client, "GET text");
    }

    client.fill(1, (0..50).map(|_| "STRLEN text".to_owned()));
    await_that("INFO counts all reads", || at_primary.ask("INFO commandstats").contains("strlen:calls=50,"));
    let mut monitor = shop.client_at(primary, 6379);
    monitor.order("MONITOR");
    client.order("SET other 1");
    client.ask("GET text");
    while !monitor.hear().ends_with(r#""GET" "text""#) {}
    drop(monitor);

    await_local(client, "GET text");
    at_primary.order("CLIENT SYNC-REPLICATION OFF");
    shop.client_at(replica, 6380).order("CLIENT PAUSE 50 WRITE");
    at_primary.order("SET text unconfirmed");
    assert_eq!(client.ask("GET text"), "unconfirmed");
}

#[test]
fn a_value_that_was_only_read_reaches_no_disk_and_a_healthy_store_frees_its_backlog() {
    let shop = Hosts::unencrypted();
    let hosts @ [primary, replica, _] = shop.roles();
    let mut client = shop.client_at(replica, 6379);
    let value = "v".repeat(1_000_000);
    client.ask_words(&["SET", "large", &value]);
    for _ in 0..50 {
        assert_eq!(client.ask("GETEX large EX 1000").len(), value.len());
    }
    assert!(shop.client_at(primary, 6380).figure("master_repl_offset") > 50_000_000);
    for host in hosts {
        let mut node = shop.client_at(host, 6380);
        assert!(node.figure("aof_current_size") < 2_000_000);
        await_that("the backlog shrinks", || node.figure("mem_replication_backlog") < 36_000_000);
    }
}

/// Clients at each host count and read. Each reply must be at least as great as all that had come before its request.
fn play_history(seed: u64) {
    let mut shop = Hosts::apart(6);
    shop.network_threads = "2";
    let mut shop = shop.found(3, "--no-tls");
    let lan = shop.lan();
    let ports = [1, 2, 3].map(|host| shop.socket_address(host, 6379));
    let password = shop.password();
    let shown_counts = [(); COUNTERS].map(|()| AtomicU64::new(0));
    let client = |number: usize, traffic: &Traffic| {
        let directory = Directory::new(Discovery::Pinned, vec![ports[number % 3]]);
        let mut router = Router::with(directory.into(), Limits::of(Duration::from_secs(2)));
        router.greeting = Some(vec!["AUTH".to_owned(), password.clone()]);
        let dice = Rng::new(seed * 100 + number as u64);
        lan.within(0, || count_and_read(traffic, router, dice, number < 3, &shown_counts));
    };
    let faults = |traffic: &Traffic| {
        let mut dice = Rng::new(seed);
        for kind in ["peers", "freeze", "handover", "peers", "add"] {
            shop.await_agreement();
            let mut hosts = [1, 2, 3];
            hosts.sort_by_cached_key(|host| !shop.leads(*host));
            let local_reads = || shop.client_at(hosts[1], 6380).figure("plain_replica_reads");
            let before = local_reads();
            await_that("a replica answers reads", || local_reads() > before + 20);
            let victim = hosts[dice.below(2) as usize];
            match kind {
                "handover" => drop(shop.client_at(hosts[2], 6380).ask("CLUSTER FAILOVER")),
                "add" => {
                    shop.init("--add #.4 #.5 #.6");
                    shop.start_all(4..=6);
                    shop.await_agreement();
                    let has_keys = |host| shop.client_at(host, 6380).ask("INFO keyspace").contains("db0");
                    await_that("counters have moved", || (1..=6).all(has_keys));
                }
                _ => shop.suffer(&shop.fault(kind, victim), || traffic.await_steps(60)),
            }
            traffic.await_steps(60);
        }
    };
    Traffic::during(0..9, client, faults);
}

/// A step is an acknowledged write. A read of an uncommitted count shows when a later reply is smaller.
fn count_and_read(traffic: &Traffic, mut router: Router, mut dice: Rng, writes: bool, shown_counts: &[AtomicU64]) {
    while traffic.goes_on() {
        pause();
        let counter = dice.below(COUNTERS as u64) as usize;
        let floor = shown_counts[counter].load(SeqCst) + u64::from(writes);
        let command = if writes { "INCR" } else { "GET" };
        let Ok((_, replies)) = router.send(b"", &[[command, &format!("count{counter}")]]) else { continue };
        let count = match &replies[0] {
            Reply::Error(_) => continue,
            Reply::Null => 0,
            reply => shown(reply).parse().unwrap(),
        };
        assert!(count >= floor, "{command} of counter {counter} shows {count}, and not at least {floor}");
        shown_counts[counter].fetch_max(count, SeqCst);
        if writes {
            traffic.step();
        }
    }
}

#[test]
fn no_host_shows_an_old_count_through_cuts_pauses_a_handover_and_a_new_shard() {
    skip_unless!(are_possible());
    for seed in 0..setting("QUORATE_RUNS", 1) {
        play_history(seed);
    }
}
