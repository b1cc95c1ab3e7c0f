//! Tests the start of a cluster, and `quorate cluster create` with nodes that are not new.

use std::collections::BTreeSet;

use quorate_interop::cluster::{addresses, lone, node, start_all};
use quorate_interop::{Make, Server, Talk, assert_in_time, await_that, cluster, side_by_side, tool};

/// The config epochs of all nodes, as this node sees them.
fn epochs(node: &Server) -> Vec<String> {
    let lines = node.ask("CLUSTER NODES");
    lines.lines().map(|line| line.split(' ').nth(6).unwrap().to_owned()).collect()
}

#[test]
fn a_node_of_either_make_that_was_removed_from_a_cluster_can_join_a_new_one() {
    side_by_side([Make::Ours, Make::Redis], |make| {
        let Some(nodes) = start_all(&[make; 3], &[]) else { return };
        // del-node sends CLUSTER RESET SOFT, which keeps the epoch. The first new node must not get the same one.
        nodes[1].order("CLUSTER SET-CONFIG-EPOCH 1");
        cluster::create(&nodes, 0);
        await_that("all nodes have different epochs", || BTreeSet::from_iter(epochs(&nodes[0])).len() == 3);
        assert!(epochs(&nodes[1]).contains(&"1".to_owned()));
    });
}

#[test]
fn a_node_with_slots_is_refused_before_any_node_is_changed() {
    let nodes = [0; 3].map(|_| node(Make::Ours).unwrap());
    nodes[2].order("CLUSTER ADDSLOTS 16000");
    tool(&format!("cluster create --yes {}", addresses(&nodes).join(" "))).require_refusal("is not empty");
    assert!(nodes[0].ask("CLUSTER INFO").contains("cluster_slots_assigned:0\r"));
}

#[test]
fn a_node_accepts_writes_as_soon_as_it_reports_a_working_cluster() {
    let node = lone(&["--enable-debug-command", "yes"]);
    node.order("CLUSTER ADDSLOTSRANGE 0 16383");
    // A new node waits for 2 s. No new map can be published during the transaction in which that time ends.
    let mut client = node.begin("MULTI; DEBUG SLEEP 3; CLUSTER INFO; EXEC; SET key value");
    let [.., exec, set] = [(); 5].map(|()| client.hear());
    assert!(exec.starts_with("[OK cluster_state:fail") || set == "OK", "{exec}; {set}");
    assert_in_time!(set == "OK", "the request must wait for the map that is due: {set}");
}
