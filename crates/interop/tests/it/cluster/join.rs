//! Tests nodes that form a cluster by themselves, and nodes that stay outside: those of another cluster, and those
//! without the secret. Also tests a cluster that has lost most of its primaries, and one with a witness.

use std::time::{Duration, Instant};

use quorate_interop::cluster::{ask_owner, node, slot};
use quorate_interop::harness::fault::Fault;
use quorate_interop::writers::{Plan, Writers};
use quorate_interop::{
    Hosts, Make, Server, assert_contains, assert_in_time, await_data, await_that, free_port, is_measurement, memory_of,
    side_by_side, size, tool,
};
use quorate_stdx::Rng;

use super::{KEYS, filled, order_all};

fn count_known(node: &Server) -> usize {
    node.cluster_info("cluster_known_nodes").parse().unwrap()
}

const OPTIONS: &str = "--appendonly yes --cluster-node-timeout 2000 --cluster-secret correct-horse";

/// Waits until the nodes are one cluster that works, with three primaries. Returns its ID.
fn await_cluster(nodes: &[Server]) -> String {
    let count = nodes.len().to_string();
    let expected = [("known_nodes", &*count), ("state", "ok"), ("slots_ok", "16384"), ("size", "3")];
    let is_whole =
        |node: &Server| expected.iter().all(|(name, it)| node.cluster_info(&format!("cluster_{name}")) == *it);
    await_that("the nodes form a cluster", || nodes.iter().all(is_whole));
    let mut ids: Vec<String> = nodes.iter().map(|node| node.cluster_info("cluster_id")).collect();
    ids.dedup();
    assert!(ids.len() == 1 && !ids[0].is_empty(), "{ids:?}");
    ids.remove(0)
}

#[test]
fn six_nodes_form_one_cluster_whatever_the_order_of_their_starts() {
    for seed in 0..size(2, 20) {
        let mut rng = Rng::new(seed);
        let mut nodes = Hosts::with_seeds(6, OPTIONS);
        let mut left = Vec::from_iter(0..6);
        while !left.is_empty() {
            nodes.start(left.swap_remove(rng.below(left.len() as u64) as usize));
        }
        let begun = Instant::now();
        await_cluster(&nodes);
        nodes[0].write_keys(0..KEYS);
        println!("order {seed}: all slots accept writes after {:.1?}", begun.elapsed());
        let limit = Duration::from_secs(size(10, 5));
        assert_in_time!(begun.elapsed() < limit, "the cluster has formed after {:?}", begun.elapsed());
        let count_replicas = || nodes[0].ask("CLUSTER NODES").lines().filter(|line| line.contains("slave")).count();
        await_that("each primary has a replica", || count_replicas() == 3);
    }
}

#[test]
fn nodes_find_each_other_again_when_all_have_new_addresses() {
    let mut nodes = Hosts::with_seeds(6, OPTIONS);
    nodes.start_all(0..6);
    let id = await_cluster(&nodes);
    nodes.start(6);
    assert_eq!(await_cluster(&nodes), id, "a later node joins the cluster");
    nodes[0].write_keys(0..KEYS);
    await_data("each replica is linked", || nodes[..6].iter().all(|node| node.is_primary() || node.is_linked()));

    nodes.kill_all();
    for host in 0..7 {
        nodes.cause(&Fault::NewAddress(host));
    }
    nodes.name_seeds(7);
    nodes.start_all(0..7);
    assert_eq!(await_cluster(&nodes), id);
    nodes.require_keys(0..KEYS);
}

#[test]
fn two_clusters_stay_apart_whoever_meets_whom() {
    let [one, other] = &[0; 2].map(|_| node(Make::Ours).unwrap());
    order_all([one, other], "CLUSTER ADDSLOTSRANGE 0 16383");
    await_that("both have an ID", || [one, other].iter().all(|node| !node.cluster_info("cluster_id").is_empty()));
    let ids = [one, other].map(|node| node.cluster_info("cluster_id"));
    assert_ne!(ids[0], ids[1]);

    one.meet(other);
    for (node, other) in [(one, &ids[1]), (other, &ids[0])] {
        node.await_log(&format!("it belongs to cluster {other}, and this node to"));
    }
    await_that("the handshake has ended", || count_known(one) == 1);
    assert_eq!((count_known(other), one.cluster_info("cluster_size").as_str()), (1, "1"));

    // An operator can move a node on purpose.
    other.order("CLUSTER RESET");
    one.meet(other);
    await_that("it has joined", || other.cluster_info("cluster_id") == ids[0]);
}

#[test]
fn a_replica_copies_nothing_from_another_node_at_the_address_of_its_primary() {
    let mut nodes = Hosts::of_make(Make::Ours, &["0 16383"]).unwrap();
    let replica = nodes.pop().unwrap();
    let primary = nodes.pop().unwrap();
    replica.order("CONFIG SET replica-refuse-empty-primary no");
    primary.order("SET ours 1");
    await_data("the replica has the key", || replica.ask("DBSIZE") == "1");

    let bus = free_port().to_string();
    let other = primary.replace(&["--cluster-enabled", "yes", "--cluster-port", &bus]);
    other.order("CLUSTER ADDSLOTSRANGE 0 16383");
    await_that("the other node has keys", || other.ask("SET theirs 1") == "OK" && other.ask("SET more 1") == "OK");
    let refusals = || replica.log().matches("The address of our master belongs to another node").count();
    let before = refusals();
    await_that("the replica tries again", || refusals() > before);
    assert_eq!(replica.key_count(), 1);
}

#[test]
fn a_node_joins_only_with_the_secret_unless_it_can_know_none() {
    let [member, other] = [0; 2].map(|_| node(Make::Ours).unwrap());
    member.order("CLUSTER ADDSLOTSRANGE 0 16383; CONFIG SET cluster-secret correct-horse");
    // A handshake without an answer lasts as long as this, and the next one can't begin before.
    other.order("CONFIG SET cluster-node-timeout 1000");
    other.meet(&member);
    member.await_log("it doesn't prove that it knows cluster-secret");
    other.order("CONFIG SET cluster-secret battery-staple");
    await_that("its secret is refused", || {
        other.meet(&member);
        member.log().contains("its cluster-secret differs from ours")
    });
    assert_eq!(count_known(&member), 1);
    other.order("CONFIG SET cluster-secret correct-horse");
    await_that("the node joins", || {
        other.meet(&member);
        other.cluster_info("cluster_slots_assigned") == "16384"
    });

    let Some(redis) = node(Make::Redis) else { return };
    redis.order("CONFIG SET cluster-node-timeout 1000");
    tool(&format!("cluster add-node --no-rebalance {} {}", redis.address(), member.address())).must();
    let nodes = [&redis, &member, &other];
    await_that("all nodes know the node of Redis", || nodes.iter().all(|node| count_known(node) == 3));
}

#[test]
fn one_command_recovers_a_cluster_that_has_lost_its_majority() {
    let options = "--cluster-node-timeout 1000 --cluster-allow-reads-when-down yes --network-threads 1";
    let mut nodes = filled(Hosts::form(3, 1, &options.split(' ').collect::<Vec<_>>()));

    // The first shard loses its replica, too.
    drop((nodes.remove(3), nodes.drain(..2)));
    nodes.await_all("the rest notices", |node| node.cluster_info("cluster_state") == "fail");
    let is_in_second = |key: &String| (5461..10922).contains(&slot(key.as_bytes()));
    let key = (0..50).map(|number| format!("key:{number}")).find(is_in_second).unwrap();
    assert_eq!(nodes[1].ask(&format!("READONLY; GET {key}")), format!("OK; {key}"));

    let recover = |option: &str| tool(&format!("cluster recover {option} {}", nodes[0].address()));
    await_that("each node misses the lost ones", || recover("--dry-run").is_ok());
    assert_contains(&recover("--dry-run").out, &[&format!("{} takes over", nodes[1].address()), "No replica answers"]);
    recover("--yes").must();

    let of_first = (0..KEYS).map(|number| format!("key:{number}")).filter(|key| slot(key.as_bytes()) < 5461);
    let lost = nodes[0].lost_keys(0..KEYS);
    let mut router = nodes[0].router();
    assert_eq!(lost, Vec::from_iter(of_first));
    for key in &lost {
        assert_eq!(ask_owner(&mut router, &format!("GET {key}")), "nil");
    }
    nodes[0].write_keys(0..KEYS);
}

/// A witness, a primary and a replica, in this order.
fn shard_with_witness() -> Hosts {
    let mut nodes =
        Hosts::with_seeds(3, &format!("{OPTIONS} --cluster-shards 1 --cluster-node-timeout 1000 --appendonly no"));
    for (host, vote) in ["witness", "always", "always"].iter().enumerate() {
        nodes.start_with(host, &format!("--cluster-vote {vote}"));
    }
    let works = |node: &Server| node.cluster_info("cluster_voters") == "3" && node.is_cluster_ok();
    await_that("all three nodes vote", || nodes.iter().all(works) && nodes.iter().any(Server::is_linked));
    nodes.sort_by_key(Server::is_linked);
    nodes
}

#[test]
fn two_nodes_and_a_witness_survive_the_loss_of_any_one() {
    // A stopped process is as silent as a dead machine.
    for (signal, limit) in [("-KILL", 500), ("-STOP", 1500)] {
        let shards = side_by_side(["witness", "primary", "replica"], |name| (name, shard_with_witness()));
        for (victim, (name, nodes)) in shards.into_iter().enumerate() {
            let mut client = Writers::start([Plan::steady(&nodes, 4000, Duration::from_millis(50))]);
            client.await_more(1000);
            nodes[victim].signal(signal);
            await_that("the others agree", || nodes[(victim + 1) % 3].ask("CLUSTER NODES").contains(",fail "));
            client.await_more(1000);
            client.require_at(&nodes[(victim + 1) % 3]);
            println!("kill {signal} of the {name}: {client}");
            assert!(!is_measurement() || client.latency(1.0) <= Duration::from_millis(limit));
        }
    }
}

#[test]
fn a_witness_takes_no_data_and_does_not_vote_beside_redis() {
    let nodes = shard_with_witness();
    let witness = &nodes[0];
    let primary = nodes[1].id();
    for order in [format!("REPLICATE {primary}"), "ADDSLOTS 1".to_owned(), format!("SETSLOT 1 IMPORTING {primary}")] {
        assert!(witness.ask(&format!("CLUSTER {order}")).contains("This node is a witness"), "{order}");
    }
    tool(&format!("status {}", witness.address())).must();
    tool(&format!("cluster rebalance --yes {}", witness.address())).must();
    println!("the witness has {} bytes resident", memory_of(witness.pid(), "VmRSS"));

    let Some(redis) = node(Make::Redis) else { return };
    witness.meet(&redis);
    await_that("only the primary votes", || nodes.iter().all(|node| node.cluster_info("cluster_voters") == "1"));
    witness.await_log("cluster-vote has no effect");
    await_that("Redis sees a cluster that works", || count_known(&redis) == 4 && redis.is_cluster_ok());
}
