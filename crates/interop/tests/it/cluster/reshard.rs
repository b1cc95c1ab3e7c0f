//! Tests slots that an operator moves key by key while a primary fails or the tool dies. Also tests shards that join
//! another one just before its primary fails. No key may be lost, and every slot must be served.

use quorate_interop::cluster::keys_in;
use quorate_interop::harness::fault::Fault;
use quorate_interop::{Hosts, Make, Server, Talk, await_data, await_that, shown, side_by_side};

use super::{SLOT, line_of, order_all};

const KEYS: [&str; 4] = ["{b}1", "{b}2", "{b}3", "{b}4"];

/// Reads a key as a client that asks this node first.
fn get(node: &Server, key: &str) -> String {
    let replies = node.router().follow(key.as_bytes(), &[vec!["GET".to_owned(), key.to_owned()]]);
    replies.map_or_else(|why| format!("{why:?}"), |replies| shown(&replies[0]))
}

fn migrate(source: &Server, keys: &[&str], target: &Server) {
    for key in keys {
        source.order(&format!("MIGRATE 127.0.0.1 {} {key} 0 5000", target.port()));
    }
}

/// Moves half of the keys from the first node to the second.
fn begin_to_move(cluster: &Hosts) {
    for key in &KEYS {
        cluster[0].order(&format!("SET {key} {key}"));
    }
    cluster[0].open_slot(SLOT, &cluster[1]);
    migrate(&cluster[0], &KEYS[..2], &cluster[1]);
}

fn find_all(cluster: &Hosts) {
    for (start, node) in cluster.running().enumerate() {
        for key in KEYS {
            await_data(&format!("{key} is found by way of node {start}"), || get(node, key) == key);
        }
    }
}

#[test]
fn clients_find_keys_that_have_moved_after_a_failover_of_their_old_or_their_new_primary() {
    side_by_side([(0, true), (1, true), (1, false)], |(primary, dies)| {
        let mut cluster = Hosts::form(3, 1, &["--cluster-node-timeout", "2000"]);
        let replica = primary + 3;
        begin_to_move(&cluster);
        await_data("the replica has half of the keys", || cluster.node(replica).key_count() == 2);
        match dies {
            true => cluster.kill(primary),
            false => cluster.node(replica).order("CLUSTER FAILOVER"),
        }
        // Only the two nodes of a move report it, so the nodes don't agree in full.
        cluster.node(replica).await_info("role", "master");
        cluster.await_all("all nodes know that the replica leads", |node| {
            let line = line_of(node, &cluster.id(replica));
            line.contains("master") && line.contains('-') && node.is_cluster_ok()
        });
        find_all(&cluster);
        assert_eq!(cluster.node(replica).key_count(), 2, "node {replica}");
        // A primary that imports one slot must still serve the others.
        assert!(primary == 1 || cluster.node(1).is_cluster_ok());
    });
}

#[test]
fn a_restart_keeps_keys_that_have_moved_although_their_move_was_called_off() {
    let mut cluster = Hosts::form(2, 0, &["--appendonly", "yes", "--appendfsync", "always"]);
    begin_to_move(&cluster);
    let has_migration = || cluster.node(1).read("nodes.conf").contains("-<-");
    await_that("nodes.conf has the migration", has_migration);
    order_all(cluster.running(), &format!("CLUSTER SETSLOT {SLOT} STABLE"));
    await_that("nodes.conf has no migration", || !has_migration());
    cluster.start(1);
    cluster.node(1).await_log("It keeps the keys");
    assert_eq!(cluster.node(1).ask("DBSIZE"), "2");
    assert!(cluster.node(1).ask("CLUSTER NODES").contains(&format!("[{SLOT}-<-")));
}

#[test]
fn a_slot_whose_old_owner_alone_was_told_is_served_by_the_new_one() {
    let cluster = Hosts::form(2, 0, &[]);
    begin_to_move(&cluster);
    migrate(cluster.node(0), &KEYS[2..], cluster.node(1));
    cluster.node(0).order(&format!("CLUSTER SETSLOT {SLOT} NODE {}", cluster.id(1)));
    find_all(&cluster);
}

#[test]
fn a_slot_goes_to_a_node_with_a_lower_epoch_when_both_are_told() {
    let cluster = Hosts::form(2, 0, &[]);
    // The second node owns this slot and has the greater epoch.
    let slot = 9000;
    cluster.node(0).order(&format!("CLUSTER SETSLOT {slot} NODE {}", cluster.id(0)));
    // The old owner still claims the slot, with the greater epoch. The new one must hear that before the old one is told.
    let count_heard = || cluster.node(0).cluster_info("cluster_stats_messages_received").parse::<u64>().unwrap();
    let before = count_heard();
    await_that("the nodes have exchanged messages", || count_heard() >= before + 3);
    cluster.node(1).order(&format!("CLUSTER SETSLOT {slot} NODE {}", cluster.id(0)));
    let knows = |node: &Server| line_of(node, &cluster.id(0)).split(' ').any(|word| word == slot.to_string());
    cluster.await_all("all know the new owner", knows);
}

/// A shard with many writes joins one with few, whose primary fails before the new replicas have synced. Their offsets
/// are greater, but they belong to other data.
#[test]
fn a_replica_with_another_shards_data_does_not_take_over_from_a_primary_that_dies_or_stands_still() {
    side_by_side([Fault::Kill(0), Fault::Pause(0)], |fault| {
        let mut nodes = Hosts::of_make(Make::Ours, &["0 5460", "5461 10922", "10923 16382", "16383 16383"]).unwrap();
        let few = "{b}few";
        let many = keys_in(16383..16384).next().unwrap();
        nodes[0].order(&format!("SET {few} 1"));
        nodes[3].connect().fill(100, (0..2000).map(|number| format!("SET {many} {number}")));
        order_all(&nodes, "CONFIG SET cluster-replica-validity-factor 0");
        // No replica gets a full sync during the test.
        nodes[0].order("CONFIG SET repl-diskless-sync-delay 600");
        nodes[3].open_slot(16383, &nodes[0]);
        migrate(&nodes[3], &[&many], &nodes[0]);
        nodes[0].order(&format!("CLUSTER SETSLOT 16383 NODE {}", nodes[0].id()));
        // The last shard follows the first.
        for node in [3, 7] {
            nodes[node].await_info("master_port", &nodes[0].port().to_string());
        }
        await_data("the replica has the key", || nodes[4].ask("DBSIZE") == "2");
        nodes.cause(&fault);
        let known = &nodes[1..];
        await_that("a replica leads the first shard", || known.iter().filter(|node| node.is_primary()).count() == 3);
        assert!(nodes[4].is_primary(), "a replica without the shard's data took over");
        await_that("the cluster works", || known.iter().all(|node| node.is_cluster_ok()));
        assert_eq!((get(&nodes[1], few), get(&nodes[1], &many)), ("1".to_owned(), "1999".to_owned()));
        for node in [3, 7] {
            let log = nodes[node].log();
            let elections: Vec<&str> = log.lines().filter(|line| line.contains("Start of election")).collect();
            assert!(elections.iter().all(|line| line.contains("offset 0")), "{elections:?}");
        }
    });
}
