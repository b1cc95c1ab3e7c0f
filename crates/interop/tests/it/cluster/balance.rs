//! Tests `cluster-balance yes` with real processes. While a client writes, new nodes get slots, and one that leaves loses them first.

use std::time::{Duration, Instant};

use quorate_interop::cluster::lone;
use quorate_interop::writers::{Plan, Writers};
use quorate_interop::{Hosts, Make, Server, TIMEOUT, await_that, cluster, is_measurement, size};

const OPTIONS: [&str; 6] = ["--cluster-balance", "yes", "--cluster-node-timeout", "3000", "--network-threads", "1"];
/// The new nodes must have work after this time.
const LIMIT: Duration = Duration::from_secs(10);

/// Whether the node has slots, or a primary.
fn has_work(node: &Server) -> bool {
    !node.is_primary() || !node.own_slots().is_empty()
}

#[test]
fn new_nodes_get_work_and_one_that_leaves_loses_it_without_an_error_at_a_client() {
    let mut cluster = Hosts::form(3, 0, &OPTIONS);
    // A Redis node must not notice the balancer, which leaves it alone.
    let redis = cluster::start(Make::Redis, &[]);
    if let Some(redis) = &redis {
        redis.meet(cluster.node(0));
    }
    let is_balanced = |node: &Server| node.cluster_info("cluster_balance_state") == "balanced";
    await_that("the balancer has a coordinator", || cluster.running().any(is_balanced));
    let rate = size(2000, 20_000);
    let mut client = Writers::start([Plan::steady(&cluster[..1], rate, TIMEOUT)]);
    client.await_more(1000);

    let begun = Instant::now();
    for _ in 0..2 {
        let node = lone(&OPTIONS);
        node.meet(cluster.node(0));
        cluster.push(node);
    }
    await_that("the new nodes have work", || cluster[3..].iter().all(has_work));
    let took = begun.elapsed();
    cluster[3].tool("cluster leave @ --timeout 60").must();
    assert!(!has_work(cluster.node(3)), "it still has slots");
    cluster.kill(3);
    let known = (4 + usize::from(redis.is_some())).to_string();
    cluster.await_all("the others forget it", |node| node.cluster_info("cluster_known_nodes") == known);
    client.await_more(1000);
    client.require_at(cluster.node(0));
    println!("both nodes had work after {took:.1?}; {rate} requests a second: {client}");
    let notices = client.take_notices();
    assert!(took < LIMIT && notices.is_empty(), "{notices:?}");
    assert!(!is_measurement() || client.latency(0.999) <= Duration::from_millis(50));
    if let Some(redis) = redis {
        assert!(!has_work(&redis) && !redis.log().contains("eceived unknown"), "{}", redis.log());
    }
}
