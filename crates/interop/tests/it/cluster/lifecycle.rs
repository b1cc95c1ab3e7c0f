//! Tests the events in the life of a cluster that could lose its data or keep it down: power failures, replaced disks, lost
//! majorities, and nodes that return after they were forgotten.

use quorate_interop::{Hosts, await_data, await_that};

const PAIR: &str = "--cluster-shards 1 --cluster-replicas 1";
const THREE_VOTERS: &str = "--cluster-shards 1 --cluster-replicas 2 --cluster-vote always";

/// The primary returns first, and is a majority by itself.
#[test]
fn an_empty_primary_waits_for_the_replica_that_has_its_keys() {
    let mut cluster = Hosts::joined(2, &format!("{PAIR} --appendonly yes --appendfsync always"));
    let primary = cluster.owners_and_others().0[0];
    let replica = cluster.owners_and_others().1[0];
    cluster.write(0..50);
    await_that("the primary knows of the copy", || cluster[primary].read("nodes.conf").contains("savers"));
    cluster.kill_together(&[0, 1]);
    cluster.lose_data(primary);
    cluster.start(primary);
    await_that("the primary has waited for 3 s", || {
        assert!(cluster[primary].ask("SET new 1").starts_with("CLUSTERDOWN"));
        cluster[primary].figure("uptime_in_seconds") > 3
    });
    let status = cluster[primary].tool("status @").said();
    assert!(status.contains("waits for its replica"), "{status}");
    cluster.start(replica);
    cluster.await_agreement();
    assert_eq!((cluster.owners_and_others().0, cluster.count(0..50)), (vec![replica], 50));
}

#[test]
fn a_replica_that_has_seen_the_crash_replaces_a_primary_with_an_old_snapshot() {
    let mut cluster = Hosts::joined(3, THREE_VOTERS);
    let (primaries, replicas) = cluster.owners_and_others();
    cluster.write(0..50);
    assert_eq!(cluster[primaries[0]].ask("SAVE"), "OK");
    cluster.write(50..60);
    // The replicas stand still, so that none takes over before the primary is back.
    for replica in &replicas {
        cluster.signal(*replica, "STOP");
    }
    cluster.kill_together(&primaries);
    cluster.start(primaries[0]);
    for replica in &replicas {
        cluster.signal(*replica, "CONT");
    }
    cluster.await_agreement();
    assert_eq!(cluster.count(0..60), 60);
}

#[test]
fn a_replica_with_keys_follows_an_empty_primary_that_an_operator_names() {
    let mut cluster = Hosts::joined(2, PAIR);
    let replica = cluster.owners_and_others().1[0];
    cluster.write(0..10);
    cluster.start(2);
    cluster[replica].replicate(&cluster[2]);
    await_data("it has the new primary's data", || cluster[replica].ask("DBSIZE") == "0");
}

#[test]
fn the_votes_of_replaced_nodes_do_not_add_up() {
    let mut cluster = Hosts::joined(3, THREE_VOTERS);
    cluster.write(0..20);
    let (primaries, replicas) = cluster.owners_and_others();
    for (host, keeps_address) in [(replicas[0], false), (primaries[0], true)] {
        cluster.kill(host);
        cluster.lose_directory(host);
        if !keeps_address {
            cluster.lose_address(host);
        }
        cluster.start(host);
        await_that("the new node follows the primary", || {
            let Some(primary) = cluster.owners_and_others().0.pop() else { return false };
            cluster[host].ask(&format!("CLUSTER REPLICATE {}", cluster[primary].ask("CLUSTER MYID"))) == "OK"
        });
        cluster.await_agreement();
    }
    assert_eq!(cluster.count(0..20), 20);
}

#[test]
fn recover_works_when_the_lost_majority_includes_replicas_and_they_join_again_later() {
    let mut cluster = Hosts::joined(3, THREE_VOTERS);
    cluster.write(0..20);
    // First the primary is left alone, then a replica.
    for is_primary in [true, false] {
        let (primaries, replicas) = cluster.owners_and_others();
        let left = if is_primary { primaries[0] } else { replicas[0] };
        let lost: Vec<usize> = (0..3).filter(|host| *host != left).collect();
        cluster.kill_together(&lost);
        await_that("it misses both", || cluster[left].ask("CLUSTER NODES").matches("fail").count() == 2);
        let said = cluster[left].tool("cluster recover @ --yes").must();
        assert!(cluster.check_whole().is_ok() && cluster[left].tool("cluster check @").is_ok(), "{said}");
        assert_eq!(cluster.count(0..20), 20);
        if is_primary {
            cluster.start_all(lost);
            cluster.await_agreement();
        }
    }
}

#[test]
fn recover_lets_a_durable_shard_go_on_without_its_lost_voters() {
    let mut cluster = Hosts::joined(3, &format!("{THREE_VOTERS} --sync-replication yes"));
    let (primaries, replicas) = cluster.owners_and_others();
    let left = replicas[0];
    await_that("all are members", || cluster[primaries[0]].ask("INFO replication").contains("sync_repl_members:3"));
    cluster.write(0..20);
    cluster.kill_together(&[primaries[0], replicas[1]]);
    await_that("it misses both", || cluster[left].ask("CLUSTER NODES").matches("fail").count() == 2);
    let said = cluster[left].tool("cluster recover @ --yes").must();
    assert_eq!(cluster[left].ask("SET order paid"), "OK", "{said}");
    assert_eq!(cluster.count(0..20), 20);
}

#[test]
fn seeds_without_their_directories_join_the_cluster_that_lives() {
    let mut cluster = Hosts::joined(2, PAIR);
    cluster.write(0..20);
    cluster.start(2);
    cluster[2].replicate(&cluster[cluster.owners_and_others().0[0]]);
    cluster.await_agreement();
    cluster[0].tool(&format!("cluster failover @ {}", cluster[2].ask("CLUSTER MYID"))).must();
    cluster.kill_together(&[0, 1]);
    for host in 0..2 {
        cluster.lose_directory(host);
    }
    cluster.start_all(0..2);
    await_that("the seeds have a cluster", || (0..2).all(|host| cluster[host].cluster_info("cluster_state") == "ok"));
    assert_eq!(cluster.count(0..20), 20);
}

#[test]
fn a_dead_node_can_be_deleted_and_joins_again_if_it_returns() {
    let mut cluster = Hosts::joined(3, THREE_VOTERS);
    let primary = cluster.owners_and_others().0[0];
    let replica = cluster.owners_and_others().1[0];
    let id = cluster[replica].ask("CLUSTER MYID");
    cluster.kill(replica);
    await_that("both miss it", || {
        cluster.hosts().into_iter().all(|host| cluster[host].ask("CLUSTER NODES").contains("fail"))
    });
    cluster[primary].tool(&format!("cluster del-node @ {}", &id[..8])).must();
    cluster.await_agreement();
    cluster.start(replica);
    cluster.await_agreement();
    assert_eq!(cluster[replica].ask("CLUSTER MYID"), id);
}
