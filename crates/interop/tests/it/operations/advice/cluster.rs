//! The advice for clusters.

use std::net::SocketAddr;

use quorate_advice::{Advice, THIS_SERVER};
use quorate_interop::cluster::{keys_in, lone, shares};
use quorate_interop::harness::fault::Fault;
use quorate_interop::{Hosts, Make, Server, await_data, await_that, tool};

use super::{await_advice, await_healthy, await_status, cure, follow, obey};

pub(super) const ONE_SHARD: &str =
    "--cluster-shards 1 --cluster-replicas 2 --cluster-vote always --cluster-balance yes";
const OPTIONS: [&str; 6] = ["--cluster-node-timeout", "2000", "--network-threads", "1", "--save", "3600 1"];

/// The primaries come first.
fn form(primaries: usize, count: usize) -> Hosts {
    Hosts::join((0..count).map(|_| lone(&OPTIONS)).collect(), &shares(primaries))
}

/// `status` names the node with the lowest address.
fn first_address(nodes: &[Server]) -> String {
    nodes.iter().map(Server::address).min().unwrap().to_string()
}

/// Restarts a node at its address with a new ID, and returns the old one.
fn restart_blank(node: &mut Server) -> String {
    let id = node.id();
    node.restart_without("nodes.conf");
    id
}

/// Only a node that joins by itself waits for its replica without a limit. Others give their advice for 2 s.
fn restart_with_seed(node: &mut Server, seed: SocketAddr) {
    let bus = node.bus_port().to_string();
    let seed = seed.to_string();
    let own = ["--cluster-enabled", "yes", "--cluster-port", &bus, "--cluster-join", &seed];
    node.restart_as(Make::Ours, &[own, OPTIONS].concat());
}

/// Adds a node that has no slots and no primary.
fn add_idle_node(nodes: &mut Vec<Server>) {
    let new = lone(&OPTIONS);
    new.meet(&nodes[0]);
    await_that("the new node knows the cluster", || new.is_cluster_ok());
    nodes.push(new);
}

/// Gives a primary the replica that a healthy cluster needs.
fn add_replica(nodes: &mut Vec<Server>, primary: usize) {
    add_idle_node(nodes);
    nodes[nodes.len() - 1].replicate(&nodes[primary]);
}

/// A primary that has lost its keys, and its replica that has saved one.
fn pair_with_a_saved_replica() -> Hosts {
    let nodes = form(1, 2);
    assert_eq!(nodes[0].ask("SET kept 1; WAIT 1 0"), "OK; 1");
    nodes[1].order("SAVE");
    await_that("the primary knows of the saved keys", || nodes[0].read("nodes.conf").contains("savers"));
    nodes
}

pub(super) fn a_lost_majority_is_recovered() -> Advice {
    let mut cluster = Hosts::joined(3, ONE_SHARD);
    cluster.write(0..10);
    let (primaries, replicas) = cluster.owners_and_others();
    let lost = [primaries[0], replicas[0]];
    cluster.kill_together(&lost);
    let last = &mut cluster[replicas[1]];
    let advice = Advice::RecoverMajority { entry: last.address().to_string() };
    await_advice([&*last], &advice);
    follow(&advice, last);
    for host in lost {
        cluster.strike(&Fault::LostDirectory(host));
    }
    await_healthy(cluster.running());
    cluster.require_keys(0..10);
    advice
}

pub(super) fn a_shard_without_any_node_is_recovered() -> Advice {
    let mut nodes = form(3, 5);
    let mut lost = nodes.remove(2);
    restart_blank(&mut lost);
    cure(Advice::RecoverShard { entry: first_address(&nodes) }, &mut nodes, 0)
}

pub(super) fn an_awaited_replica_is_deleted() -> Advice {
    let mut nodes = pair_with_a_saved_replica();
    let advice = Advice::DeleteAwaitedReplica { entry: nodes[0].address().to_string(), id: nodes[1].id() };
    let seed = nodes.remove(1).address();
    restart_with_seed(&mut nodes[0], seed);
    obey(&advice, &mut nodes, 0);
    add_replica(&mut nodes, 0);
    await_healthy(&nodes);
    advice
}

pub(super) fn a_replaced_node_is_deleted() -> Advice {
    let mut nodes = form(1, 3);
    let mut lost = nodes.remove(2);
    cure(Advice::DeleteReplacedNode { entry: first_address(&nodes), id: restart_blank(&mut lost) }, &mut nodes, 0)
}

pub(super) fn a_replica_with_more_data_is_promoted() -> Advice {
    let mut nodes = pair_with_a_saved_replica();
    nodes[1].order("CONFIG SET cluster-replica-no-failover yes");
    let seed = nodes[1].address();
    restart_with_seed(&mut nodes[0], seed);
    let advice = cure(Advice::PromoteReplica { replica: nodes[1].address().to_string() }, &mut nodes, 0);
    assert_eq!(nodes[1].ask("GET kept"), "1");
    advice
}

pub(super) fn an_idle_node_takes_slots() -> Advice {
    let mut nodes = form(1, 2);
    add_idle_node(&mut nodes);
    await_healthy(&nodes);
    let advice = Advice::TakeSlots { entry: nodes[2].address().to_string() };
    obey(&advice, &mut nodes, 2);
    assert_eq!(nodes[2].own_slots().len(), 8192);
    add_replica(&mut nodes, 2);
    await_healthy(&nodes);
    advice
}

pub(super) fn an_idle_node_becomes_a_replica() -> Advice {
    let mut nodes = form(2, 3);
    add_idle_node(&mut nodes);
    cure(Advice::FollowPrimary { id: nodes[1].id() }, &mut nodes, 3)
}

/// Replaces the snapshot of a stopped node by one with this key.
fn give_key(directory: &std::path::Path, key: &str) {
    let other = Server::start(&[]);
    other.order(&format!("SET {key} 1; SAVE"));
    std::fs::copy(other.directory().join("dump.rdb"), directory.join("dump.rdb")).unwrap();
}

pub(super) fn stray_keys_reach_their_owner() -> Advice {
    let mut nodes = form(2, 2);
    let key = keys_in(9000..16384).next().unwrap();
    nodes[0].order("CLUSTER SAVECONFIG");
    nodes[0].kill();
    give_key(nodes[0].directory(), &key);
    nodes[0].restart();
    let advice = Advice::MoveStrayKeys { entry: nodes[0].address().to_string() };
    nodes[0].await_log(&advice.to_string());
    await_that("the restart is over", || nodes.iter().all(Server::is_cluster_ok));
    await_that("the owner takes writes", || nodes[1].ask(&format!("SET {key} newer")) == "OK");
    tool(&format!("cluster fix --yes {}", nodes[0].address())).require_refusal("BUSYKEY");
    assert_eq!(nodes[1].ask(&format!("GETDEL {key}")), "newer");
    follow(&advice, &mut nodes[0]);
    await_data("the owner has the key", || nodes[1].ask(&format!("GET {key}")) == "1");
    add_replica(&mut nodes, 0);
    add_replica(&mut nodes, 1);
    await_healthy(&nodes);
    advice
}

/// Three nodes. The first two have forgotten the third one.
fn with_a_forgotten_replica() -> Hosts {
    let mut nodes = form(1, 3);
    for node in &nodes {
        node.await_log("This node belongs to cluster");
    }
    let id = nodes[2].id();
    nodes[2].order("CLUSTER SAVECONFIG");
    nodes[2].kill();
    nodes[0].order(&format!("CLUSTER FORGET {id}"));
    await_that("both have forgotten it", || !nodes[1].ask("CLUSTER NODES").contains(&id));
    nodes[2].restart();
    nodes
}

pub(super) fn a_forgotten_node_joins_again() -> Advice {
    let mut nodes = with_a_forgotten_replica();
    let advice =
        Advice::MeetMember { ip: "127.0.0.1".to_owned(), port: nodes[0].port(), bus_port: nodes[0].bus_port() };
    cure(advice, &mut nodes, 2)
}

pub(super) fn an_unknown_node_is_added() -> Advice {
    let mut nodes = with_a_forgotten_replica();
    let entry = nodes[0].address().max(nodes[1].address()).to_string();
    let advice = Advice::AddUnknownNode { entry, node: nodes[2].address().to_string() };
    obey(&advice, &mut nodes, 2);
    await_status(&nodes[..1], "3 nodes are healthy", |report| report.is_ok() && report.out.contains("3 nodes"));
    advice
}

pub(super) fn a_node_with_keys_founds_a_cluster_without_them() -> Advice {
    let mut cluster = Hosts::with_seeds(3, ONE_SHARD);
    cluster.start(0);
    cluster.kill(0);
    give_key(cluster[0].directory(), "old");
    cluster.start(0);
    let advice = Advice::DropKeys { node: THIS_SERVER.to_owned() };
    cluster[0].await_log(&advice.to_string());
    follow(&advice, &mut cluster[0]);
    cluster.start_all([1, 2]);
    await_healthy(cluster.running());
    advice
}

pub(super) fn an_unknown_node_leads_with_its_keys() -> Advice {
    let mut nodes = pair_with_a_saved_replica();
    let mut emptied = nodes.remove(0);
    restart_blank(&mut emptied);
    await_that("the primary has lost its address", || nodes[0].ask("CLUSTER NODES").contains("noaddr"));
    let mut others = form(1, 3);
    let advice = Advice::LeadWithKeys { node: nodes[0].address().to_string() };
    await_advice(nodes.iter().chain(&others), &advice);
    others.truncate(1);
    follow(&advice, &mut others[0]);
    add_replica(&mut nodes, 0);
    await_healthy(&nodes);
    assert_eq!(nodes[0].ask("GET kept"), "1");
    advice
}
