//! A server gives an operator a snapshot in each state in which it refuses replicas.

use quorate_interop::{Hosts, Make, Server, await_that, free_port};

use super::download;
use crate::durable::{ALWAYS, set, shard};

#[test]
fn a_replica_without_its_primary_gives_a_snapshot_and_keeps_its_history() {
    for lines in ["", "replica-serve-stale-data no", "repl-diskless-sync no"] {
        let server = Server::configured(Make::Ours, &format!("repl-diskless-sync-delay 0\n{lines}"));
        server.order(&format!("MSET a 1 b 2; REPLICAOF 127.0.0.1 {}", free_port()));
        let lineage = server.info("lineage");
        assert!(download(server.address()).contains(" 2 keys"), "{lines}");
        assert_eq!(server.info("lineage"), lineage);
        assert!(server.ask("PSYNC ? -1").contains("MASTER"), "a replica must not follow it");
    }
}

#[test]
fn each_member_of_a_sync_set_gives_a_snapshot_when_it_restarts_alone() {
    let mut servers = Hosts::of(shard::<3>(ALWAYS).into());
    set(&servers[0], "a", "1");
    set(&servers[0], "b", "2");
    await_that("the replica has both keys", || servers[1].info("db0").starts_with("keys=2,"));
    servers.kill_all();
    for server in &mut servers[..2] {
        server.spawn();
        await_that("it has loaded", || server.info("db0").starts_with("keys=2,") && server.info("loading") == "0");
        assert!(download(server.address()).contains(" 2 keys"));
        server.kill();
    }
}

#[test]
fn each_node_of_a_cluster_gives_a_snapshot_when_it_restarts_alone() {
    let mut cluster = Hosts::joined(3, super::cluster::ONE_SHARD);
    cluster.write(0..5);
    for node in cluster.running() {
        node.order("SAVE");
    }
    cluster.kill_together(&[0, 1, 2]);
    for host in 0..3 {
        cluster.start(host);
        assert!(download(cluster[host].address()).contains(" 5 keys"));
        cluster.kill(host);
    }
}
