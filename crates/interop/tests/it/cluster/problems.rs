//! Tests that a cluster which waits or fails names the node, the reason and the remedy.

use quorate_interop::{Hosts, Talk, await_that};

use super::load_function;

const ALONE: &str = "--cluster-shards 1 --cluster-replicas 0";

#[track_caller]
fn await_text(cluster: &Hosts, host: usize, words: &str, text: &str) {
    await_that(&format!("quorate {words} says: {text}"), || cluster[host].tool(words).said().contains(text));
}

#[test]
fn a_node_that_waits_for_others_names_them() {
    let mut cluster = Hosts::with_seeds(3, "");
    cluster.start(0);
    await_text(&cluster, 0, "status @", "1 of 6 expected nodes are there. No node answers at 127.0.0.1:");
}

#[test]
fn a_wrong_secret_is_named_on_both_sides() {
    let mut cluster = Hosts::joined(1, &format!("{ALONE} --cluster-secret one-long-secret-for-all"));
    cluster.start_with(1, "--cluster-secret a-long-secret-with-a-typo");
    await_text(&cluster, 0, "status @", "cluster-secret differs");
    await_text(&cluster, 1, "status @", "compare cluster-secret");
    cluster[0].tool(&format!("cluster add-node {} @", cluster[1].address())).require_refusal("cluster-secret differs");
}

#[test]
fn status_warns_of_idle_nodes_and_of_differences_between_nodes() {
    let mut cluster = Hosts::joined(2, "--cluster-shards 2 --cluster-replicas 0");
    cluster.start_with(2, "--maxmemory-policy allkeys-lru");
    assert_eq!(cluster[1].ask("ACL SETUSER reports"), "OK");
    load_function(&mut cluster[1].connect(), "one", 1);
    for text in ["is idle", "has other users", "has other functions", "has maxmemory-policy 'allkeys-lru'"] {
        await_text(&cluster, 0, "status @", text);
    }
}

#[test]
fn a_password_without_a_secret_gets_a_warning() {
    let cluster = Hosts::joined(1, ALONE);
    let mut client = cluster[0].connect();
    let mut warns_after = |line: &str| {
        client.order(line);
        client.ask("INFO cluster").contains("Set cluster-secret")
    };
    assert!(warns_after("CONFIG SET requirepass example"));
    assert!(!warns_after("CONFIG SET cluster-secret one-long-secret-for-all"));
}

#[test]
fn an_operator_can_pause_the_balance_at_any_node_which_shows_it_at_once() {
    let cluster = Hosts::joined(4, "--cluster-shards 2 --cluster-replicas 1 --cluster-balance yes");
    for host in 0..4 {
        await_text(&cluster, host, "cluster balance @", "coordinates the balance");
        cluster[host].tool("cluster balance @ --pause").require(0, "It is paused");
        assert!(!cluster[host].tool("cluster balance @ --resume").must().contains("is paused"));
    }
    let replica = &cluster[cluster.owners_and_others().1[0]];
    for (order, state) in [("PAUSE", "paused"), ("RESUME", "balanced")] {
        replica.order(&format!("CLUSTER SETBALANCE {order}"));
        await_that(state, || (0..4).any(|host| cluster[host].cluster_info("cluster_balance_state") == state));
    }
    assert!(replica.ask("CLUSTER SETBALANCE FORBID everything").starts_with("ERR Unknown kind"));
}

#[test]
fn the_balance_tells_why_its_change_fails_and_why_a_node_cannot_leave() {
    let mut cluster = Hosts::joined(1, &format!("{ALONE} --cluster-balance yes"));
    cluster.start(1);
    assert_eq!(cluster[1].ask("ACL SETUSER default -cluster|syncslots"), "OK");
    await_text(&cluster, 1, "cluster balance @", "has failed: The target node refuses: NOPERM");
    await_text(&cluster, 1, "status @", "can't balance the cluster");
    cluster.write(0..10);
    assert_eq!(cluster[0].ask("SETRANGE large 8000000 x"), "8000001");
    cluster[1].order("CONFIG SET maxmemory 1; ACL SETUSER default +@all");
    await_text(&cluster, 0, "cluster leave @ --timeout 1", "don't fit on the other primaries");
    cluster.require_keys(0..10);
}
