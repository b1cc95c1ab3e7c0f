//! Tests the start of a cluster, and `quorate cluster create` with nodes that are not new.

use std::collections::BTreeSet;
use std::process::{Command, Output};

use quorate_client::Reply;
use quorate_interop::cluster::node;
use quorate_interop::{Make, Server, assert_in_time, await_that, binary, free_port};

fn create(nodes: &[Server]) -> Output {
    let addresses = nodes.iter().map(|node| node.address().to_string());
    Command::new(binary()).args(["cluster", "create", "--yes"]).args(addresses).output().unwrap()
}

/// The config epochs of all nodes, as this node sees them.
fn epochs(node: &Server) -> Vec<String> {
    let lines = node.ask("CLUSTER NODES");
    lines.lines().map(|line| line.split(' ').nth(6).unwrap().to_owned()).collect()
}

fn create_from_a_removed_node(make: Make) {
    let Some(nodes) = (0..3).map(|_| node(make)).collect::<Option<Vec<_>>>() else { return };
    let nodes: Vec<Server> = nodes.into_iter().map(|(node, _)| node).collect();
    // del-node sends CLUSTER RESET SOFT, which keeps the epoch. The first new node must not get the same one.
    assert_eq!(nodes[1].ask("CLUSTER SET-CONFIG-EPOCH 1"), "OK");
    let output = create(&nodes);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    await_that("all nodes have different epochs", || epochs(&nodes[0]).iter().collect::<BTreeSet<_>>().len() == 3);
    assert!(epochs(&nodes[1]).contains(&"1".to_owned()));
}

#[test]
fn a_node_that_was_removed_from_a_cluster_can_join_a_new_one() {
    create_from_a_removed_node(Make::Ours);
}

#[test]
fn a_real_node_that_was_removed_from_a_cluster_can_join_a_new_one() {
    create_from_a_removed_node(Make::Redis);
}

#[test]
fn a_node_with_slots_is_refused_before_any_node_is_changed() {
    let nodes = [0; 3].map(|_| node(Make::Ours).unwrap().0);
    assert_eq!(nodes[2].ask("CLUSTER ADDSLOTS 16000"), "OK");
    let output = create(&nodes);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && errors.contains("is not empty"), "{errors}");
    assert!(nodes[0].ask("CLUSTER INFO").contains("cluster_slots_assigned:0\r"));
}

#[test]
fn a_node_accepts_writes_as_soon_as_it_reports_a_working_cluster() {
    let bus = free_port().to_string();
    let node = Server::start(&["--cluster-enabled", "yes", "--cluster-port", &bus, "--enable-debug-command", "yes"]);
    assert_eq!(node.ask("CLUSTER ADDSLOTSRANGE 0 16383"), "OK");
    // A new node waits for 2 s. No new map can be published during the transaction in which that time ends.
    let mut client = node.connect();
    for line in ["MULTI", "DEBUG SLEEP 3", "CLUSTER INFO", "EXEC", "SET key value"] {
        client.push(&Vec::from_iter(line.split(' ')));
    }
    client.flush().unwrap();
    let [.., exec, set] = [(); 5].map(|()| client.receive().unwrap());
    let Reply::Array(replies) = exec else { panic!("{exec:?}") };
    let Reply::Bulk(info) = &replies[1] else { panic!("{replies:?}") };
    let is_done = set == Reply::Simple(b"OK".to_vec());
    assert!(info.starts_with(b"cluster_state:fail") || is_done, "{set:?}");
    assert_in_time!(is_done, "the request must wait for the map that is due: {set:?}");
}
