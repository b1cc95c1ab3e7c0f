//! Tests the events in the life of a cluster that could lose its data or keep it down: crashes, power failures, replaced disks, lost
//! majorities, and nodes that return after they were forgotten.

use std::time::{Duration, Instant};

use quorate_client::Reply;
use quorate_interop::harness::fault::Fault;
use quorate_interop::router::{Directory, Discovery};
use quorate_interop::writers::{Plan, Writers};
use quorate_interop::{Hosts, assert_contains, await_data, await_that};

const PAIR: &str = "--cluster-shards 1 --cluster-replicas 1";
const THREE_VOTERS: &str = "--cluster-shards 1 --cluster-replicas 2 --cluster-vote always";

/// The primary of the only shard, and then the other hosts.
fn roles<const N: usize>(cluster: &Hosts) -> [usize; N] {
    let (primaries, replicas) = cluster.owners_and_others();
    [primaries, replicas].concat().try_into().unwrap()
}

/// Kills two of three nodes, and lets the third one recover. Returns the output of the command.
fn recover_without(cluster: &mut Hosts, lost: [usize; 2]) -> String {
    cluster.kill_together(&lost);
    cluster.await_all("it misses both", |left| left.ask("CLUSTER NODES").matches("fail").count() == 2);
    cluster[cluster.hosts()[0]].tool("cluster recover @ --yes").must()
}

/// The primary returns first, and is a majority by itself.
#[test]
fn an_empty_primary_waits_for_the_replica_that_has_its_keys() {
    let mut cluster = Hosts::joined(2, &format!("{PAIR} --appendonly yes --appendfsync always"));
    let [primary, replica] = roles(&cluster);
    cluster.write(0..50);
    await_that("the primary knows of the copy", || cluster[primary].read("nodes.conf").contains("savers"));
    cluster.kill_together(&[0, 1]);
    cluster.lose_data(primary);
    cluster.start(primary);
    await_that("the primary has waited for 3 s", || {
        assert!(cluster[primary].ask("SET new 1").starts_with("CLUSTERDOWN"));
        cluster[primary].figure("uptime_in_seconds") > 3
    });
    assert_contains(&cluster[primary].tool("status @").said(), &["waits for its replica"]);
    cluster.start(replica);
    cluster.await_agreement();
    assert_eq!(cluster.owners_and_others().0, [replica]);
    cluster.require_keys(0..50);
}

#[test]
fn a_replica_that_has_seen_the_crash_replaces_a_primary_with_an_old_snapshot() {
    let mut cluster = Hosts::joined(3, THREE_VOTERS);
    let [primary, replicas @ ..] = roles::<3>(&cluster);
    cluster.write(0..50);
    cluster[primary].order("SAVE");
    cluster.write(50..60);
    // The replicas stand still, so that none takes over before the primary is back.
    let pauses = replicas.map(Fault::Pause);
    for pause in &pauses {
        cluster.cause(pause);
    }
    cluster.start(primary);
    for pause in &pauses {
        cluster.heal(pause);
    }
    cluster.await_agreement();
    cluster.require_keys(0..60);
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
    for (host, fault) in [(replicas[0], Fault::Replacement as fn(_) -> _), (primaries[0], Fault::LostDirectory)] {
        cluster.strike(&fault(host));
        await_that("the new node follows the primary", || {
            let Some(primary) = cluster.owners_and_others().0.pop() else { return false };
            cluster[host].ask(&format!("CLUSTER REPLICATE {}", cluster[primary].id())) == "OK"
        });
        cluster.await_agreement();
    }
    cluster.require_keys(0..20);
}

#[test]
fn recover_works_when_the_lost_majority_includes_replicas_and_they_join_again_later() {
    let mut cluster = Hosts::joined(3, THREE_VOTERS);
    cluster.write(0..20);
    // First the primary is left alone, then a replica.
    for is_primary in [true, false] {
        let [primary, replica, other] = roles(&cluster);
        let (left, lost) = if is_primary { (primary, [replica, other]) } else { (replica, [primary, other]) };
        let said = recover_without(&mut cluster, lost);
        assert!(cluster.check_whole().is_ok() && cluster[left].tool("cluster check @").is_ok(), "{said}");
        cluster.require_keys(0..20);
        if is_primary {
            cluster.start_all(lost);
            cluster.await_agreement();
        }
    }
}

#[test]
fn recover_lets_a_durable_shard_go_on_without_its_lost_voters() {
    let mut cluster = Hosts::joined(3, &format!("{THREE_VOTERS} --sync-replication yes"));
    let [primary, left, other] = roles(&cluster);
    cluster[primary].await_info("sync_repl_members", "3");
    cluster.write(0..20);
    let said = recover_without(&mut cluster, [primary, other]);
    assert_eq!(cluster[left].ask("SET order paid"), "OK", "{said}");
    cluster.require_keys(0..20);
}

#[test]
fn seeds_without_their_directories_join_the_cluster_that_lives() {
    let mut cluster = Hosts::joined(2, PAIR);
    cluster.write(0..20);
    cluster.start(2);
    cluster[2].replicate(&cluster[cluster.owners_and_others().0[0]]);
    cluster.await_agreement();
    cluster[0].tool(&format!("cluster failover @ {}", cluster[2].id())).must();
    cluster.kill_together(&[0, 1]);
    for host in 0..2 {
        cluster.cause(&Fault::LostDirectory(host));
    }
    cluster.start_all(0..2);
    await_that("the seeds have a cluster", || (0..2).all(|host| cluster[host].cluster_info("cluster_state") == "ok"));
    cluster.require_keys(0..20);
}

#[test]
fn a_dead_node_can_be_deleted_and_joins_again_if_it_returns() {
    let mut cluster = Hosts::joined(3, THREE_VOTERS);
    let [primary, replica, _] = roles(&cluster);
    let id = cluster[replica].id();
    cluster.kill(replica);
    cluster.await_all("both miss it", |node| node.ask("CLUSTER NODES").contains("fail"));
    cluster[primary].tool(&format!("cluster del-node @ {}", &id[..8])).must();
    cluster.await_agreement();
    cluster.start(replica);
    cluster.await_agreement();
    assert_eq!(cluster[replica].id(), id);
}

#[test]
fn a_node_without_its_nodes_conf_takes_the_slots_of_its_keys() {
    let mut nodes = Hosts::form(1, 0, &[]);
    nodes.node(0).order("SET b 1; SAVE");
    nodes[0].restart_without("nodes.conf");
    await_that("it owns one slot", || nodes.node(0).cluster_info("cluster_slots_assigned") == "1");
}

#[test]
fn a_restarted_cluster_waits_for_a_late_primary() {
    let node_timeout = Duration::from_millis(500);
    let mut nodes = Hosts::form(3, 1, &["--save", "3600 1", "--cluster-node-timeout", "500"]);
    assert_eq!(nodes.node(0).ask("SET b old; WAIT 1 0"), "OK; 1");
    for index in 3..6 {
        assert!(nodes[index].shut_down());
    }
    await_that("the primary takes the write", || nodes.node(0).ask("SET b new") == "OK");
    for index in 0..3 {
        assert!(nodes[index].shut_down());
    }
    nodes.start_all(1..6);
    let began = Instant::now();
    await_that("all limited waits are over", || began.elapsed() > 10 * node_timeout);
    assert!(!nodes.node(3).is_primary());
    nodes.start(0);
    await_data("the last write is there", || nodes.node(0).try_ask("GET b") == "new");
}

#[test]
fn a_flushed_primary_does_not_wait_for_its_dead_replica() {
    let mut nodes = Hosts::cluster(1, 1, &["--save", "3600 1"]);
    assert_eq!(nodes.node(0).ask("SET b old; WAIT 1 0"), "OK; 1");
    await_that("the primary knows of the replica's keys", || nodes[0].read("nodes.conf").contains("savers "));
    nodes.kill(1);
    nodes.node(0).order("FLUSHALL");
    assert!(nodes[0].shut_down());
    nodes.start(0);
    await_that("the primary takes writes", || nodes.node(0).try_ask("SET b new") == "OK");
}

/// The first load may end with an error, and would then remove the keys of the second one.
#[test]
fn a_replica_whose_primary_is_replaced_during_a_full_sync_loads_one_snapshot_at_a_time() {
    let mut nodes = Hosts::form(1, 2, &["--key-load-delay", "4000", "--save", ""]);
    let fill = "for i = 1, 500 do redis.call('SET', KEYS[1] .. i, i) end return 1";
    assert_eq!(nodes.node(0).call(&["EVAL", fill, "1", "{a}"]), Some(Reply::Int(1)));
    await_data("each node has the keys", || nodes.running().all(|node| node.ask("DBSIZE") == "500"));
    nodes.start(2);
    let successor = nodes.node(1);
    let replica = nodes.node(2);
    let loads = || replica.log().matches("Loading DB in memory").count();
    await_that("the replica loads a snapshot", || loads() >= 2);
    successor.ask("CLUSTER FAILOVER TAKEOVER");
    replica.await_info("master_port", &successor.port().to_string());
    replica.await_link();
    assert!(!replica.log().contains("already exists"), "{}", replica.log());
    assert_eq!(replica.call(&["DBSIZE"]), Some(Reply::Int(500)));
}

/// `cargo xtask faults cluster kill` gives figures.
#[test]
fn a_killed_primary_is_replaced_within_moments_and_nothing_acknowledged_is_lost() {
    let mut nodes = Hosts::form(3, 1, &["--network-threads", "1"]);
    // Each primary has one of these keys.
    let mut writers =
        ["b", "c", "a"].map(|key| Writers::start([Plan::new(Directory::of(Discovery::Nodes, &nodes), key)]));
    writers[1].await_more(1000);
    let since = Instant::now();
    nodes.kill(1);
    nodes.node(4).await_info("role", "master");
    nodes.await_all("all slots are served", |node| node.cluster_info("cluster_slots_ok") == "16384");
    writers[1].begin_round();
    await_data("the successor takes writes", || writers[1].have_written(1000));
    for (writer, owner) in writers.iter_mut().zip([0, 4, 2]) {
        writer.require_at(nodes.node(owner));
    }
    // The limit is a tenth of the node timeout of 15 s. A failover by timeout takes far longer, and this one far less.
    let outage = writers[1].longest_wait(since);
    assert!(outage < Duration::from_millis(1500), "{outage:?}");
}
