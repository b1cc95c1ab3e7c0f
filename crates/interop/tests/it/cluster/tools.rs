//! Tests `redis-cli --cluster` on our nodes, and the errors that such tools must understand.

use quorate_interop::cluster::{lone, slot, start_all};
use quorate_interop::peers::has_program;
use quorate_interop::{Hosts, Make, Server, await_that};

use super::{KEYS, await_clean_check, filled, order_all, redis_cli, reshard};

/// Three primaries with keys. `None` without redis-cli.
fn form(replicas: usize) -> Option<Hosts> {
    has_program("redis-cli").then(|| filled(Hosts::form(3, replicas, &[])))
}

fn join(cluster: &mut Hosts) -> usize {
    let new = lone(&[]);
    for node in cluster.running() {
        node.meet(&new);
    }
    cluster.push(new);
    cluster.await_agreement();
    cluster.len() - 1
}

fn knows(node: &Server, id: &str) -> bool {
    node.ask("CLUSTER NODES").contains(id)
}

#[test]
fn redis_cli_removes_nodes_without_and_with_replicas() {
    let Some(mut cluster) = form(1) else { return };
    for with_replica in [false, true, false] {
        let spare = join(&mut cluster);
        let id = cluster.id(spare);
        if with_replica {
            let replica = join(&mut cluster);
            cluster.node(replica).order(&format!("CLUSTER REPLICATE {id}"));
            cluster.await_agreement();
        }
        let ran = redis_cli(&format!("del-node {} {id}", cluster.node(1).address()));
        assert!(ran.is_ok() && !ran.said().contains("ERR"), "{}", ran.said());
        cluster.kill(spare);
        cluster.await_all("no node knows the removed one", |node| !knows(node, &id));
    }

    // A node that gossip has removed can be forgotten again.
    let spare = join(&mut cluster);
    let id = cluster.id(spare);
    cluster.node(0).order(&format!("CLUSTER FORGET {id}"));
    await_that("gossip removes the node elsewhere", || (1..3).all(|index| !knows(cluster.node(index), &id)));
    order_all(&cluster[..3], &format!("CLUSTER FORGET {id}"));
    let unknown = "0123456789012345678901234567890123456789";
    assert_eq!(cluster.node(0).ask(&format!("CLUSTER FORGET {unknown}")), format!("ERR Unknown node {unknown}"));
    cluster.require_keys(0..KEYS);
}

#[test]
fn redis_cli_moves_the_last_slots_of_a_node_away() {
    let Some(cluster) = form(1) else { return };
    // Each slot takes redis-cli a write of every nodes.conf, so it gets only the last 160.
    cluster.node(2).migrate_slots(10922, 16223, cluster.node(1));
    cluster.await_all("most slots have moved", |node| node.ask("CLUSTER NODES").contains(" 16224-16383"));
    let text = redis_cli(&reshard(cluster.node(2), cluster.node(0), 160)).said();
    assert!(!text.contains("ERR") && !text.contains("failed"), "{text}");
    await_clean_check(cluster.node(0));
    assert!(cluster.node(2).own_slots().is_empty(), "{text}");
    cluster.require_keys(0..KEYS);
}

#[test]
fn redis_cli_finishes_what_was_broken_off() {
    let Some(cluster) = form(0) else { return };
    // One slot with keys is moving, one is marked on one side only, and one has no owner.
    let used = Vec::from_iter((0..KEYS).map(|number| slot(format!("key:{number}").as_bytes())));
    cluster.node(0).open_slot(*used.iter().find(|slot| **slot < 5000).unwrap(), cluster.node(1));
    let empty: Vec<u16> = (0..5000).filter(|slot| !used.contains(slot)).collect();
    cluster.node(0).order(&format!("CLUSTER SETSLOT {} MIGRATING {}", empty[0], cluster.id(1)));
    order_all(&cluster, &format!("CLUSTER DELSLOTS {}", empty[1]));
    // As with Redis nodes, keys can't move before every slot is served again, so this takes more than one call.
    let entry = cluster.node(0).address();
    await_that("redis-cli finds nothing wrong", || {
        redis_cli(&format!("fix {entry} --cluster-yes"));
        redis_cli(&format!("check {entry}")).is_ok()
    });
    cluster.require_keys(0..KEYS);
}

/// If these errors begin with the texts that redis-cli knows, it goes on or explains them.
#[test]
fn errors_that_tools_compare_are_those_of_redis() {
    const BOTH: [Make; 2] = [Make::Ours, Make::Redis];
    for source in Server::each(&BOTH, &[]) {
        assert_eq!(source.ask("CLUSTER INFO"), "ERR This instance has cluster support disabled");
        assert!(source.ask("DEBUG DIGEST-VALUE k").starts_with("ERR DEBUG command not allowed."));
        for target in Server::each(&BOTH, &[]) {
            order_all([&source, &target], "SET k v");
            let port = target.port().to_string();
            let text = source.ask_words(&["MIGRATE", "127.0.0.1", &port, "", "0", "5000", "KEYS", "k"]);
            assert_eq!(text, "ERR Target instance replied with error: BUSYKEY Target key name already exists.");
        }
    }
    for nodes in BOTH.into_iter().filter_map(|make| start_all(&[make; 2], &[])) {
        nodes[1].meet(&nodes[0]);
        nodes[1].replicate(&nodes[0]);
        let text = nodes[1].ask(&format!("CLUSTER SETSLOT 0 NODE {}", nodes[0].id()));
        assert_eq!(text, "ERR Please use SETSLOT only with masters.");
    }
}
