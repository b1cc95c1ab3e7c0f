//! Tests clusters of our nodes with those of Valkey 9 and Redis 8: heartbeats, failovers, addresses for clients, and slots that
//! move.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::Command;

use quorate_client::Reply;
use quorate_interop::cluster::{EVEN, join, slot};
use quorate_interop::{Make, Server, await_data, await_that, binary, cluster, is_redis_installed};

use quorate_interop::Make::Ours;

const NEWER: [Make; 2] = [Make::Valkey, Make::Redis86];

fn start(make: Make, options: &[&str]) -> Option<(Server, u16)> {
    cluster::start(make, &[&["--cluster-node-timeout", "2000", "--repl-diskless-sync-delay", "0"], options].concat())
}

/// Forms a cluster in which the first three nodes have a third of the slots each. `None` if a server is not installed.
fn form(makes: Vec<(Make, Vec<&str>)>) -> Option<Vec<Server>> {
    let started = makes.into_iter().map(|(make, options)| start(make, &options)).collect::<Option<_>>()?;
    Some(join(started, &EVEN))
}

/// Numbers whose slots are in the range.
fn tags(slots: Range<u16>) -> impl Iterator<Item = String> {
    (0_u32..).map(|number| number.to_string()).filter(move |tag| slots.contains(&slot(tag.as_bytes())))
}

#[test]
fn clients_learn_the_addresses_that_valkey_nodes_announce_for_them() {
    let announced = vec![
        "--cluster-announce-human-nodename",
        "rack:7/b\u{fc}ro",
        "--cluster-announce-client-ipv4",
        "127.0.0.7",
        "--cluster-announce-client-port",
        "7777",
    ];
    let makes = vec![(Ours, Vec::new()), (Make::Valkey, announced), (Ours, Vec::new())];
    let Some(nodes) = form(makes) else { return };
    let slots = |node: &Server| node.connect().call(&["CLUSTER", "SLOTS"]).unwrap();
    await_that("both makes of nodes tell clients the same", || slots(&nodes[0]) == slots(&nodes[1]));
    let tag = tags(5461..10923).next().unwrap();
    assert_eq!(nodes[0].ask(&format!("GET {tag}")), format!("MOVED {} 127.0.0.7:7777", slot(tag.as_bytes())));
    let lines = nodes[0].ask("CLUSTER NODES");
    assert!(lines.contains(" 127.0.0.7:7777@"), "{lines}");
}

#[test]
fn replicas_of_each_make_take_over_from_primaries_of_the_other() {
    for newer in NEWER {
        let makes = [newer, Ours, newer, Ours, newer];
        let Some(nodes) = form(makes.map(|make| (make, Vec::new())).to_vec()) else { continue };
        // The first two nodes get a replica of the other make each.
        let keys = [0..5461, 5461..10923].map(|slots| tags(slots).next().unwrap());
        for (index, key) in keys.iter().enumerate() {
            assert_eq!(nodes[index].ask(&format!("SET {key} kept")), "OK");
            let order = format!("CLUSTER REPLICATE {}", nodes[index].ask("CLUSTER MYID"));
            assert_eq!(nodes[index + 3].ask(&order), "OK");
        }
        await_data("the replicas have the keys", || {
            let follows = |node: &Server| node.ask("INFO replication").contains("master_link_status:up");
            nodes[3..].iter().all(|node| follows(node) && node.ask("DBSIZE") == "1")
        });
        let mut nodes: Vec<Option<Server>> = nodes.into_iter().map(Some).collect();
        for (index, key) in keys.iter().enumerate() {
            nodes[index] = None;
            let replica = nodes[index + 3].as_ref().unwrap();
            await_that("the replica leads", || replica.ask("INFO replication").contains("role:master"));
            await_that("the cluster works again", || replica.ask(&format!("GET {key}")) == "kept");
        }
    }
}

fn reshard(from: &Server, to: &Server, slots: usize) -> String {
    let (from, to, slots) = (from.address().to_string(), to.address().to_string(), slots.to_string());
    let words = ["cluster", "reshard", &from, "--from", &from, "--to", &to, "--slots", &slots, "--yes"];
    let output = Command::new(binary()).args(words).output().unwrap();
    let (told, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{words:?}\n{told}{errors}");
    told.into_owned()
}

/// Sends a request to the node that takes it.
fn route(nodes: &[Server], line: &str) -> Reply {
    let words: Vec<&str> = line.split(' ').collect();
    let mut taken = None;
    await_that("a node takes the request", || {
        let replies = nodes.iter().map(|node| node.connect().call(&words).unwrap());
        let is_elsewhere = |reply: &Reply| match reply {
            Reply::Error(text) => text.starts_with(b"MOVED") || text.starts_with(b"CLUSTERDOWN"),
            _ => false,
        };
        taken = replies.into_iter().find(|reply| !is_elsewhere(reply));
        taken.is_some()
    });
    taken.unwrap()
}

/// Writes keys of all types, also large ones, into slots below 50.
fn fill(nodes: &[Server]) -> Vec<String> {
    let tags: Vec<String> = tags(0..50).take(5).collect();
    let numbers = |count: u32| (0..count).map(|number| format!(" {number}")).collect::<String>();
    for tag in &tags {
        for line in [
            format!("SET {{{tag}}}string {tag} EX 10000"),
            format!("RPUSH {{{tag}}}list{}", numbers(10)),
            format!("SADD {{{tag}}}set{}", numbers(2000)),
            format!("ZADD {{{tag}}}zset{}", numbers(10)),
            format!("HSET {{{tag}}}hash{}", numbers(10)),
            format!("HPEXPIRE {{{tag}}}hash 10000000 FIELDS 1 2"),
            format!("XADD {{{tag}}}stream 1-1 a b"),
        ] {
            assert!(!matches!(route(nodes, &line), Reply::Error(_)), "{line}");
        }
    }
    tags
}

fn contents(nodes: &[Server], tags: &[String]) -> BTreeMap<String, Reply> {
    let requests = [
        "GET %string",
        "LRANGE %list 0 -1",
        "SORT %set",
        "ZRANGE %zset 0 -1 WITHSCORES",
        "HPEXPIRETIME %hash FIELDS 2 2 4",
        "HMGET %hash 0 2 4 6 8",
        "XRANGE %stream - +",
    ];
    let lines = tags.iter().flat_map(|tag| requests.map(|request| request.replace('%', &format!("{{{tag}}}"))));
    lines.map(|line| (line.clone(), route(nodes, &line))).collect()
}

#[test]
fn slots_move_to_newer_nodes_and_back_with_all_their_keys() {
    for newer in NEWER {
        let Some(nodes) = form([Ours, newer, Ours].map(|make| (make, Vec::new())).to_vec()) else { continue };
        let tags = fill(&nodes);
        let before = contents(&nodes, &tags);
        let told = reshard(&nodes[0], &nodes[1], 50);
        let how = if newer == Make::Valkey { "as a whole" } else { "key by key" };
        assert!(told.lines().any(|line| line.starts_with("[1/1]") && line.ends_with(how)), "{newer:?}: {told}");
        assert_eq!(contents(&nodes, &tags), before, "{newer:?}");
        await_data("the keys are only there", || nodes[0].ask("DBSIZE") == "0");
        reshard(&nodes[1], &nodes[0], 50);
        assert_eq!(contents(&nodes, &tags), before, "{newer:?}, and back");
        let ttl = |tag: &String| route(&nodes, &format!("TTL {{{tag}}}string"));
        assert!(tags.iter().all(|tag| matches!(ttl(tag), Reply::Int(9000..=10000))), "{newer:?}");
        await_data("the keys are only here", || nodes[1].ask("DBSIZE") == "0");
    }
}

#[test]
fn redis_7_0_reads_our_nodes_conf() {
    if !is_redis_installed() {
        return;
    }
    let host = vec!["--cluster-announce-hostname", "a.example"];
    let named = vec!["--cluster-announce-hostname", "b.example", "--cluster-announce-human-nodename", "b"];
    let mut nodes = form(vec![(Ours, host.clone()), (Ours, named), (Ours, Vec::new())]).unwrap();
    let places = |node: &Server| -> BTreeMap<String, String> {
        let lines = node.ask("CLUSTER NODES");
        let words = lines.lines().map(|line| line.split(' ').collect::<Vec<&str>>());
        words.map(|words| (words[0].to_owned(), words[1].to_owned())).collect()
    };
    await_that("the first node knows the host name of the second", || {
        let file = std::fs::read_to_string(nodes[0].directory().join("nodes.conf")).unwrap();
        file.contains("b.example") && file.contains("nodename=b")
    });
    let before = places(&nodes[0]);
    // Otherwise they would tell the name again.
    nodes.truncate(1);
    let bus = before.values().find_map(|place| place.strip_suffix(",a.example")?.split('@').nth(1)).unwrap();
    let mut options = vec!["--cluster-enabled", "yes", "--cluster-port", bus];
    options.extend(host);
    nodes[0].restart_as(Make::Redis, &options);
    assert_eq!(places(&nodes[0]), before);
}
