//! Measures what clients see when a primary of a cluster is killed: how long its slots and the other slots take no
//! writes, and whether acknowledged writes are lost.
//!
//! A normal run kills once. For figures:
//! `OUTAGE_RUNS=20 cargo test -p quorate-interop --test it cluster_outage:: -- --nocapture`

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_interop::cluster::ask_any;
use quorate_interop::{Nodes, Server, Traffic, await_data, await_that, setting};

/// The clients write for this time before the kill, and after the failover.
const AROUND: Duration = Duration::from_secs(2);
/// A key of each of the three primaries.
const KEYS: [&str; 3] = ["b", "c", "a"];

struct Seen {
    times: Vec<Instant>,
    acknowledged: BTreeSet<u64>,
}

fn write(key: &str, addresses: &[SocketAddr], traffic: &Traffic) -> Seen {
    let mut seen = Seen { times: Vec::new(), acknowledged: BTreeSet::new() };
    let (mut at, mut client, mut number) = (0, None::<Client>, 0u64);
    while traffic.goes_on() {
        let connect = || Client::connect(addresses[at], Duration::from_millis(500)).ok();
        let Some(mut connected) = client.take().or_else(connect) else {
            at = (at + 1) % addresses.len();
            continue;
        };
        match connected.call(&["RPUSH", key, &number.to_string()]) {
            Ok(Reply::Int(_)) => {
                seen.times.push(Instant::now());
                seen.acknowledged.insert(number);
                number += 1;
                client = Some(connected);
            }
            Ok(Reply::Error(text)) if text.starts_with(b"MOVED ") => {
                let told = addresses.iter().position(|address| text.ends_with(address.to_string().as_bytes())).unwrap();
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

fn let_clients_write() {
    let began = Instant::now();
    await_that("the clients have had their time", || began.elapsed() >= AROUND);
}

fn kill_once() -> Outcome {
    let mut nodes = Nodes::form(3, 1, &["--network-threads", "1"]);
    let (addresses, mut killed) = (Vec::from_iter(nodes.running().map(Server::address)), Instant::now());
    let writer = |number: usize, traffic: &Traffic| write(KEYS[number], &addresses, traffic);
    let seen = Traffic::during(KEYS.len(), writer, |_| {
        let_clients_write();
        killed = Instant::now();
        nodes.kill(1);
        nodes.await_all("all slots are served", |node| node.cluster_info("cluster_slots_ok") == "16384");
        let_clients_write();
    });
    let mut lost = 0;
    for (key, seen) in KEYS.iter().zip(&seen) {
        let list = ask_any(nodes.running(), &format!("LRANGE {key} 0 -1"));
        let held = BTreeSet::from_iter(list.split(['[', ' ', ']']).filter_map(|number| number.parse().ok()));
        lost += seen.acknowledged.difference(&held).count();
    }
    let outage = longest_gap(&seen[1], killed);
    if outage > SLOW {
        nodes.running().for_each(print_decisions);
    }
    let others = longest_gap(&seen[0], killed).max(longest_gap(&seen[2], killed));
    Outcome { outage, others, lost }
}

#[test]
fn a_killed_primary_is_replaced_within_moments_and_nothing_acknowledged_is_lost() {
    let runs = setting("OUTAGE_RUNS", 1);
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
    await_data("each node has the keys", || nodes.running().all(|node| node.ask("DBSIZE") == "500"));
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
