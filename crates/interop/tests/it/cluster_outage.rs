//! Measures what clients see when a primary of a cluster is killed: how long its slots and the other slots take no
//! writes, and whether acknowledged writes are lost.
//!
//! A normal run kills once. For figures:
//! `OUTAGE_RUNS=20 cargo test -p quorate-interop --test it cluster_outage:: -- --nocapture`

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_interop::{Nodes, Server, TIMEOUT, assert_in_time, await_that};

const PRIMARIES: usize = 3;
const SLOTS: usize = 16384;
const AROUND: Duration = Duration::from_secs(2);

fn form() -> Vec<Server> {
    Nodes::form(PRIMARIES, 1, &["--network-threads", "1"]).nodes.into_iter().flatten().collect()
}

struct Seen {
    times: Vec<Instant>,
    acknowledged: BTreeSet<u64>,
}

fn write(key: &str, addresses: &[SocketAddr], stop: &AtomicBool) -> Seen {
    let mut seen = Seen { times: Vec::new(), acknowledged: BTreeSet::new() };
    let (mut at, mut client, mut number) = (0, None::<Client>, 0u64);
    while !stop.load(Ordering::Acquire) {
        let connect = || Client::connect(addresses[at], Duration::from_millis(500)).ok();
        let Some(connected) = client.take().or_else(connect) else {
            at = (at + 1) % addresses.len();
            continue;
        };
        let mut connected = connected;
        match connected.call(&["RPUSH", key, &number.to_string()]) {
            Ok(Reply::Int(_)) => {
                seen.times.push(Instant::now());
                seen.acknowledged.insert(number);
                number += 1;
                client = Some(connected);
            }
            Ok(Reply::Error(text)) if text.starts_with(b"MOVED ") => {
                let port =
                    text.rsplit(|&byte| byte == b':').next().map(|port| String::from_utf8_lossy(port).into_owned());
                let is_there = |address: &SocketAddr| Some(address.port().to_string()) == port;
                let told = addresses.iter().position(is_there).unwrap();
                // The redirection may be out of date, so the client never asks the same node twice in a row.
                at = if told == at { (at + 1) % addresses.len() } else { told };
            }
            Ok(Reply::Error(_)) => client = Some(connected),
            Ok(other) => panic!("{other:?}"),
            Err(_) => at = (at + 1) % addresses.len(),
        }
    }
    seen
}

fn longest_gap(seen: &Seen, from: Instant) -> Duration {
    let times: Vec<Instant> = seen.times.iter().copied().filter(|time| *time >= from).collect();
    let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.chain(times.first().map(|first| *first - from)).max().unwrap_or(Duration::MAX)
}

const SLOW: Duration = Duration::from_millis(500);

fn print_decisions(node: &Server) {
    let is_decision =
        |line: &&str| ["failing", "FAIL", "lection", "gone", "auth"].iter().any(|word| line.contains(word));
    for line in node.log().lines().filter(is_decision) {
        println!("{}: {line}", node.port());
    }
}

struct Outcome {
    outage: Duration,
    others: Duration,
    lost: usize,
}

fn kill_once() -> Outcome {
    let mut nodes = form();
    let addresses: Vec<SocketAddr> = nodes.iter().map(Server::address).collect();
    let key = |index: usize| {
        (0..).map(|n| format!("list:{n}")).find(|key| {
            let slot: usize = nodes[0].ask(&format!("CLUSTER KEYSLOT {key}")).parse().unwrap();
            slot * PRIMARIES / SLOTS == index
        })
    };
    let keys: Vec<String> = (0..PRIMARIES).map(|index| key(index).unwrap()).collect();
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = keys
        .iter()
        .map(|key| {
            let (key, addresses, stop) = (key.clone(), addresses.clone(), Arc::clone(&stop));
            std::thread::spawn(move || write(&key, &addresses, &stop))
        })
        .collect();
    let began = Instant::now();
    while began.elapsed() < AROUND {
        std::thread::park_timeout(AROUND - began.elapsed());
    }
    let killed = Instant::now();
    drop(nodes.remove(1));
    let settled = || nodes.iter().all(|node| node.ask("CLUSTER INFO").contains("cluster_slots_ok:16384"));
    while !settled() {
        assert_in_time!(killed.elapsed() < TIMEOUT, "{}", nodes[0].ask("CLUSTER NODES"));
    }
    let rest = Instant::now();
    while rest.elapsed() < AROUND {
        std::thread::park_timeout(AROUND - rest.elapsed());
    }
    stop.store(true, Ordering::Release);
    let seen: Vec<Seen> = writers.into_iter().map(|writer| writer.join().unwrap()).collect();
    let mut lost = 0;
    for (key, seen) in keys.iter().zip(&seen) {
        let found = nodes.iter().find_map(|node| match node.connect().call(&["LRANGE", key, "0", "-1"]) {
            Ok(Reply::Array(items)) => Some(items),
            _ => None,
        });
        let number = |item: &Reply| match item {
            Reply::Bulk(text) => String::from_utf8_lossy(text).parse().unwrap(),
            other => panic!("{other:?}"),
        };
        let held: BTreeSet<u64> = found.unwrap().iter().map(number).collect();
        lost += seen.acknowledged.difference(&held).count();
    }
    let outage = longest_gap(&seen[1], killed);
    if outage > SLOW {
        nodes.iter().for_each(print_decisions);
    }
    let others = longest_gap(&seen[0], killed).max(longest_gap(&seen[2], killed));
    Outcome { outage, others, lost }
}

#[test]
fn a_killed_primary_is_replaced_within_moments_and_nothing_acknowledged_is_lost() {
    let runs = std::env::var("OUTAGE_RUNS").ok().and_then(|runs| runs.parse().ok()).unwrap_or(1);
    let mut outages = Vec::new();
    let (mut worst_other, mut lost) = (Duration::ZERO, 0);
    for run in 0..runs {
        let outcome = kill_once();
        println!("run {run}: outage {:?}, others {:?}, lost {}", outcome.outage, outcome.others, outcome.lost);
        outages.push(outcome.outage);
        worst_other = worst_other.max(outcome.others);
        lost += outcome.lost;
    }
    outages.sort();
    println!("outage: median {:?}, worst {:?}", outages[outages.len() / 2], outages[outages.len() - 1]);
    println!("longest time without a write elsewhere: {worst_other:?}; acknowledged writes lost: {lost}");
    assert_eq!(lost, 0);
    // The limit is a tenth of the node timeout of 15 s. A failover by timeout takes far longer, and this one far less.
    assert!(outages[outages.len() / 2] < Duration::from_millis(1500));
}

/// The first load may end with an error, and would then remove the keys of the second one.
#[test]
fn a_replica_whose_primary_is_replaced_during_a_full_sync_loads_one_snapshot_at_a_time() {
    let mut nodes = Nodes::form(1, 2, &["--key-load-delay", "4000", "--save", ""]);
    let fill = "for i = 1, 500 do redis.call('SET', KEYS[1] .. i, i) end return 1";
    assert_eq!(nodes.node(0).call(&["EVAL", fill, "1", "{a}"]), Some(Reply::Int(1)));
    nodes.await_all("each node has the keys", |node| node.call(&["DBSIZE"]) == Some(Reply::Int(500)));
    nodes.restart(2);
    let (successor, replica) = (nodes.node(1), nodes.node(2));
    let loads = || replica.log().matches("Loading DB in memory").count();
    await_that("the replica loads a snapshot", || loads() >= 2);
    successor.ask("CLUSTER FAILOVER TAKEOVER");
    await_that("it follows the successor", || replica.info("master_port") == successor.port().to_string());
    replica.await_link();
    assert!(!replica.log().contains("already exists"), "{}", replica.log());
    assert_eq!(replica.call(&["DBSIZE"]), Some(Reply::Int(500)));
}
