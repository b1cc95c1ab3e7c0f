//! Tests clusters of our nodes with those of Valkey 9 and Redis 8: heartbeats, failovers, addresses for clients, and slots that
//! move.

use std::collections::BTreeMap;

use quorate_client::Reply;
use quorate_interop::Make::Ours;
use quorate_interop::cluster::{EVEN, join, keys_in};
use quorate_interop::{Make, Server, Talk, await_data, await_that, cluster, is_redis_installed, tool};

const NEWER: [Make; 2] = [Make::Valkey, Make::Redis86];

/// Forms a cluster in which the first three nodes have a third of the slots each. A further node follows the one three places before
/// it. `options` are those of the first nodes. `None` if a server is not installed.
fn form(makes: &[Make], options: &[&str]) -> Option<Vec<Server>> {
    let start = |(index, make): (usize, &Make)| {
        let options = format!("--cluster-node-timeout 2000 {}", options.get(index).unwrap_or(&""));
        cluster::start(*make, &Vec::from_iter(options.split_whitespace()))
    };
    Some(join(makes.iter().enumerate().map(start).collect::<Option<_>>()?, &EVEN))
}

#[test]
fn clients_learn_the_addresses_that_valkey_nodes_announce_for_them() {
    let announced = "--cluster-announce-human-nodename rack:7/b\u{fc}ro --cluster-announce-client-ipv4 127.0.0.7 \
                     --cluster-announce-client-port 7777";
    let Some(nodes) = form(&[Ours, Make::Valkey, Ours], &["", announced]) else { return };
    let slots = |node: &Server| node.connect().reply("CLUSTER SLOTS");
    await_that("both makes of nodes tell clients the same", || slots(&nodes[0]) == slots(&nodes[1]));
    assert_eq!(nodes[0].ask("GET c"), "MOVED 7365 127.0.0.7:7777");
    let lines = nodes[0].ask("CLUSTER NODES");
    assert!(lines.contains(" 127.0.0.7:7777@"), "{lines}");
}

#[test]
fn replicas_of_each_make_take_over_from_primaries_of_the_other() {
    for mut nodes in NEWER.into_iter().filter_map(|newer| form(&[newer, Ours, newer, Ours, newer], &[])) {
        // These keys belong to the first two nodes, which have a replica of the other make each.
        let keys = ["b", "c"];
        nodes.iter().zip(keys).for_each(|(node, key)| node.order(&format!("SET {key} kept")));
        await_data("the replicas have the keys", || {
            nodes[3..].iter().all(|node| node.is_linked() && node.ask("DBSIZE") == "1")
        });
        for (index, key) in keys.iter().enumerate() {
            nodes[index].kill();
            nodes[index + 3].await_info("role", "master");
            await_data("the new primary has the key", || nodes[index + 3].ask(&format!("GET {key}")) == "kept");
        }
    }
}

fn reshard(from: &Server, to: &Server, slots: usize) -> String {
    tool(&format!("cluster reshard {0} --from {0} --to {1} --slots {slots} --yes", from.address(), to.address())).must()
}

/// Sends a request to the owner of its key.
fn route(nodes: &[Server], line: &str) -> Reply {
    let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
    nodes[0].router().call(words[1], &words)
}

/// Writes keys of all types, also large ones, into slots below 50.
fn fill(nodes: &[Server]) -> Vec<String> {
    let tags: Vec<String> = keys_in(0..50).take(5).collect();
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
        let Some(nodes) = form(&[Ours, newer, Ours], &[]) else { continue };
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
    let named = "--cluster-announce-hostname b.example --cluster-announce-human-nodename b";
    let mut nodes = form(&[Ours; 3], &["--cluster-announce-hostname a.example", named]).unwrap();
    let places = |node: &Server| -> BTreeMap<String, String> {
        let lines = node.ask("CLUSTER NODES");
        let words = lines.lines().map(|line| line.split(' ').collect::<Vec<&str>>());
        words.map(|words| (words[0].to_owned(), words[1].to_owned())).collect()
    };
    await_that("the first node knows the host name of the second", || {
        let file = nodes[0].read("nodes.conf");
        file.contains("b.example") && file.contains("nodename=b")
    });
    let before = places(&nodes[0]);
    // Otherwise they would tell the name again.
    nodes.truncate(1);
    let bus = before.values().find_map(|place| place.strip_suffix(",a.example")?.split('@').nth(1)).unwrap();
    let options = ["--cluster-enabled", "yes", "--cluster-port", bus, "--cluster-announce-hostname", "a.example"];
    nodes[0].restart_as(Make::Redis, &options);
    assert_eq!(places(&nodes[0]), before);
}
