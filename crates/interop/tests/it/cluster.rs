//! Tests clusters of our nodes and Redis', which redis-cli forms. This file also has the steps that the subjects share.

mod balance;
mod bus;
mod create;
pub(crate) mod databases;
mod held_writes;
mod isolation;
mod join;
mod large_values;
mod libraries;
mod lifecycle;
mod migration;
mod migration_speed;
mod operator;
mod problems;
mod reshard;
mod tools;
mod year;

use std::process::Command;
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_interop::Make::{Ours, Redis};
use quorate_interop::cluster::{EVEN, addresses, ask_any, lone, start_all};
use quorate_interop::peers::has_program;
use quorate_interop::{Hosts, Make, Ran, Server, TIMEOUT, Talk, assert_in_time, await_data, await_that};

const MIXED: [Make; 6] = [Ours, Redis, Ours, Redis, Ours, Redis];
const KEYS: usize = 300;
/// The slot of the tag `{b}`, which the first of up to three primaries owns.
pub(crate) const SLOT: u16 = 3300;
/// Nodes of Redis tell much of their news only with a heartbeat, which is due after half of the node timeout.
pub(crate) const QUICK_GOSSIP: [&str; 2] = ["--cluster-node-timeout", "5000"];

/// Runs `redis-cli --cluster`, and answers its question with yes.
pub(crate) fn redis_cli(line: &str) -> Ran {
    Ran::of(Command::new("sh").args(["-c", &format!("echo yes | redis-cli --cluster {line}")]))
}

/// The words with which redis-cli moves so many slots.
pub(crate) fn reshard(from: &Server, to: &Server, slots: usize) -> String {
    let entry = from.address();
    let from = from.id();
    let to = to.id();
    format!("reshard {entry} --cluster-from {from} --cluster-to {to} --cluster-slots {slots} --cluster-yes")
}

/// Three primaries, and a replica of each if there are six makes.
pub(crate) fn form(makes: &[Make], options: &[&str]) -> Option<Hosts> {
    let nodes = has_program("redis-cli").then(|| start_all(makes, options))??;
    let all = addresses(&nodes).join(" ");
    let replicas = makes.len() / 3 - 1;
    redis_cli(&format!("create {all} --cluster-replicas {replicas}")).require(0, "[OK] All 16384 slots covered.");
    let nodes = Hosts::of(nodes);
    // A Redis node gives a replica no vote before it knows that it is one.
    nodes.await_agreement();
    Some(nodes)
}

/// Writes keys, and waits until all replicas of the three primaries have them.
pub(crate) fn filled(nodes: Hosts) -> Hosts {
    nodes.node(0).write_keys(0..KEYS);
    let count = || nodes.running().map(Server::key_count).sum::<usize>();
    await_data("the replicas have the keys", || count() == KEYS * nodes.len() / 3);
    nodes
}

/// Sends the same requests to each node. All must be answered with `OK`.
#[track_caller]
pub(crate) fn order_all<'s>(nodes: impl IntoIterator<Item = &'s Server>, requests: &str) {
    for node in nodes {
        node.order(requests);
    }
}

/// Loads a library with one function of the same name, which returns `result`.
#[track_caller]
pub(crate) fn load_function(client: &mut Client, name: &str, result: u32) {
    let library = format!("#!lua name={name}\nredis.register_function('{name}', function() return {result} end)");
    assert_eq!(client.ask_words(&["FUNCTION", "LOAD", &library]), name);
}

/// Moves a range of slots as a whole. It repeats the order, because a migration fails while a node is not ready.
#[track_caller]
pub(crate) fn move_slots(source: &Server, first: u16, last: u16, target: &Server) {
    let order = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {}", target.id());
    await_that("the slots have moved", || {
        source.ask(&order);
        target.own_slots().contains(&last) && !source.own_slots().contains(&last)
    });
}

/// The line of CLUSTER NODES in which `node` describes the one with this ID; empty if it knows none.
fn line_of(node: &Server, id: &str) -> String {
    node.ask("CLUSTER NODES").lines().find(|line| line.starts_with(id)).unwrap_or_default().to_owned()
}

/// redis-cli asks one node after the other while gossip goes on, so a first check can fail.
pub(crate) fn await_clean_check(node: &Server) {
    await_that("redis-cli finds nothing wrong", || {
        let check = redis_cli(&format!("check {}", node.address()));
        check.is_ok() && check.out.contains("[OK] All 16384 slots covered") && !check.out.contains("[ERR]")
    });
}

pub(crate) fn has_all_keys(nodes: &Hosts) -> bool {
    (0..KEYS).map(|number| format!("key:{number}")).all(|key| ask_any(nodes.running(), &format!("GET {key}")) == key)
}

#[test]
fn our_nodes_and_real_ones_are_one_cluster_and_replace_each_other() {
    // redis-cli would choose the pairs by chance. Here each primary has a replica of the other make.
    let Some(mut nodes) = Hosts::mixed(&MIXED, &EVEN, &QUICK_GOSSIP).map(filled) else { return };
    nodes.await_agreement();
    // Our replica takes over before the node timeout. One of Redis can't show that it is complete, and waits for it.
    nodes.kill(1);
    let killed = Instant::now();
    nodes.node(4).await_info("role", "master");
    assert_in_time!(killed.elapsed() < Duration::from_secs(5), "took over after {:?}", killed.elapsed());
    nodes.kill(0);
    await_data("the cluster has all keys", || has_all_keys(&nodes));
    let all_answer = |request: &str, reply: &str| {
        (0..100).all(|number| ask_any(nodes.running(), &request.replace('#', &number.to_string())) == reply)
    };
    await_that("all slots take writes", || all_answer("SET key:# 2", "OK"));
    assert!(all_answer("GET key:#", "2"));
    assert_eq!(nodes.running().filter(|node| node.is_primary()).count(), 3);
    nodes.await_agreement();
}

/// However short its link was, the replica has every acknowledged write.
#[test]
fn a_replica_whose_primary_dies_as_soon_as_it_has_its_data_takes_over() {
    let Some(mut nodes) = form(&[Ours; 3], &[]).map(filled) else { return };
    nodes.push(lone(&[]));
    nodes.node(3).meet(nodes.node(0));
    nodes.await_all("all know each other", |node| node.cluster_info("cluster_known_nodes") == "4");
    let mut replica = nodes.node(3).connect();
    let deadline = Instant::now() + TIMEOUT;
    nodes.node(3).replicate(nodes.node(0));
    // With a pause, the link would be older when the primary dies.
    while replica.info("master_link_status") != "up" {
        assert_in_time!(Instant::now() < deadline, "{}", nodes.node(3).log());
    }
    nodes.kill(0);
    await_data("the cluster has all keys", || has_all_keys(&nodes));
}

/// The empty primary is back before a node has missed it. A full sync would then empty its replica.
#[test]
fn a_primary_that_is_back_at_once_with_nothing_yields_to_a_replica_that_has_everything() {
    let Some(mut nodes) = form(&[Ours; 6], &[]).map(filled) else { return };
    nodes.start(0);
    assert!(matches!(nodes.node(0).call(&["SET", "key:0", "2"]), Some(Reply::Error(_))), "the node must refuse writes");
    await_data("the cluster has all keys", || has_all_keys(&nodes));
    nodes.node(0).await_link();
    nodes.await_agreement();
}

#[test]
fn our_nodes_and_real_ones_exchange_slots_and_roles_and_lose_nothing() {
    let Some(nodes) = form(&MIXED, &QUICK_GOSSIP).map(filled) else { return };
    for (from, to) in [(0, 1), (1, 2), (2, 0)] {
        await_clean_check(nodes.node(from));
        let text = redis_cli(&reshard(nodes.node(from), nodes.node(to), 160)).must();
        assert!(!text.contains("ERR"), "{text}");
        nodes.await_agreement();
        assert!(has_all_keys(&nodes), "after {from} to {to}");
    }
    for replica in [3, 4] {
        nodes.node(replica).order("CLUSTER FAILOVER");
        nodes.node(replica).await_info("role", "master");
        nodes.await_agreement();
        assert!(has_all_keys(&nodes), "after the failover to {replica}");
    }
    await_clean_check(nodes.node(0));
}

#[test]
fn saveconfig_answers_when_the_file_is_written() {
    let node = lone(&[]);
    let mut client = node.connect();
    client.order("CLUSTER ADDSLOTS 0");
    for slot in 1..10 {
        client.order(&format!("CLUSTER ADDSLOTS {slot}"));
        client.order("CLUSTER SAVECONFIG");
        assert!(node.read("nodes.conf").contains(&format!(" 0-{slot}\n")));
    }
}
