//! Tests clusters of our nodes with those of Valkey 9 and Redis 8: heartbeats, failovers, and addresses for clients.
//! `migration.rs` moves slots between them.

use std::collections::BTreeMap;

use quorate_interop::Make::Ours;
use quorate_interop::cluster::EVEN;
use quorate_interop::{
    Hosts, Make, Server, Talk, assert_contains, await_data, await_that, cluster, is_redis_installed, side_by_side,
    skip_unless,
};

use crate::cluster::{filled, has_all_keys};

/// Forms a cluster in which the first three nodes have a third of the slots each. A further node follows the one three places before
/// it. `options` are those of the first nodes. `None` if a server is not installed.
fn form(makes: &[Make], options: &[&str]) -> Option<Hosts> {
    let start = |(index, make): (usize, &Make)| {
        let options = format!("--cluster-node-timeout 2000 {}", options.get(index).unwrap_or(&""));
        cluster::start(*make, &Vec::from_iter(options.split_whitespace()))
    };
    Some(Hosts::join(makes.iter().enumerate().map(start).collect::<Option<_>>()?, &EVEN))
}

#[test]
fn clients_learn_the_addresses_that_valkey_nodes_announce_for_them() {
    let announced = "--cluster-announce-human-nodename rack:7/b\u{fc}ro --cluster-announce-client-ipv4 127.0.0.7 \
                     --cluster-announce-client-port 7777";
    let Some(nodes) = form(&[Ours, Make::Valkey, Ours], &["", announced]) else { return };
    let slots = |node: &Server| node.connect().reply("CLUSTER SLOTS");
    await_that("both makes of nodes tell clients the same", || slots(&nodes[0]) == slots(&nodes[1]));
    assert_eq!(nodes[0].ask("GET c"), "MOVED 7365 127.0.0.7:7777");
    assert_contains(&nodes[0].ask("CLUSTER NODES"), &[" 127.0.0.7:7777@"]);
}

#[test]
fn replicas_of_each_make_take_over_from_primaries_of_the_other() {
    side_by_side([Make::Valkey, Make::Redis86], |newer| {
        let Some(mut nodes) = form(&[newer, Ours, newer, Ours, newer, Ours], &[]).map(filled) else { return };
        for primary in 0..2 {
            nodes.kill(primary);
            nodes[primary + 3].await_info("role", "master");
            await_data("the cluster has all keys", || has_all_keys(&nodes));
        }
    });
}

#[test]
fn redis_7_0_reads_our_nodes_conf() {
    skip_unless!(is_redis_installed());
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
