//! Measures what clients see when a primary of a cluster is killed: how long its slots and the other slots take no
//! writes, and whether acknowledged writes are lost.
//!
//! A normal run kills once. For figures:
//! `OUTAGE_RUNS=20 cargo test -p quorate-interop --test it cluster::outage:: -- --nocapture`

use std::time::{Duration, Instant};

use quorate_client::Reply;
use quorate_interop::router::{Directory, Discovery};
use quorate_interop::writers::{Plan, Writers};
use quorate_interop::{Hosts, await_data, await_that, median, setting};

/// A key of each of the three primaries.
const KEYS: [&str; 3] = ["b", "c", "a"];

/// Returns the time without a write to the slots of the killed primary, in seconds.
fn kill_once() -> f64 {
    let mut nodes = Hosts::form(3, 1, &["--network-threads", "1"]);

    let mut writers = KEYS.map(|key| Writers::start([Plan::new(Directory::of(Discovery::Nodes, &nodes), key)]));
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
    let [first, outage, third] = writers.map(|writer| writer.longest_wait(since));
    println!("outage {outage:?}, elsewhere {:?}", first.max(third));
    if outage > Duration::from_millis(500) {
        for node in nodes.running() {
            println!("{}", node.log());
        }
    }
    outage.as_secs_f64()
}

#[test]
fn a_killed_primary_is_replaced_within_moments_and_nothing_acknowledged_is_lost() {
    let outage = median((0..setting("OUTAGE_RUNS", 1)).map(|_| kill_once()).collect());
    println!("median outage: {outage:.3} s");
    // The limit is a tenth of the node timeout of 15 s. A failover by timeout takes far longer, and this one far less.
    assert!(outage < 1.5);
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
    await_that("it follows the successor", || replica.info("master_port") == successor.port().to_string());
    replica.await_link();
    assert!(!replica.log().contains("already exists"), "{}", replica.log());
    assert_eq!(replica.call(&["DBSIZE"]), Some(Reply::Int(500)));
}

#[test]
fn a_node_without_its_nodes_conf_takes_the_slots_of_its_keys() {
    let mut nodes = Hosts::form(1, 0, &[]);
    nodes.node(0).order("SET b 1; SAVE");
    let file = nodes.node(0).directory().join("nodes.conf");
    nodes[0].kill();
    std::fs::remove_file(file).unwrap();
    nodes.start(0);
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
    let conf = nodes.node(0).directory().join("nodes.conf");
    await_that("the primary knows of the replica's keys", || {
        std::fs::read_to_string(&conf).unwrap().contains("savers ")
    });
    nodes.kill(1);
    nodes.node(0).order("FLUSHALL");
    assert!(nodes[0].shut_down());
    nodes.start(0);
    await_that("the primary takes writes", || nodes.node(0).try_ask("SET b new") == "OK");
}
