//! Tests that durable writes keep their promise through restarts, maintenance and side paths. This file has the steps that the
//! subjects share.

mod cost;
mod exits;
mod force;
mod hung_disks;
mod membership;
mod old_disks;
mod replies;
mod restarts;
mod timing;
mod witness;

use quorate_client::Reply;
use quorate_interop::cluster::shares;
use quorate_interop::{Hosts, Make, Server, await_data, await_that, fields, free_port, shown};

const DURABLE: &str = "sync-replication yes\nnetwork-threads 1";
pub(crate) const ALWAYS: &str = "appendonly yes\nappendfsync always";

/// The keys in database 0, by INFO, which never waits for replicas. Those of a snapshot count only when the server has loaded all of
/// it, and serves clients.
fn keys(server: &Server) -> u64 {
    let count = server.info("db0").split(['=', ',']).nth(1).map_or(0, |count| count.parse().unwrap());
    if server.info("loading") == "0" { count } else { 0 }
}

pub(crate) fn durable(lines: &str) -> Server {
    Server::configured(Make::Ours, &format!("{DURABLE}\n{lines}"))
}

/// A primary and its replicas, after all have become complete members.
pub(crate) fn shard<const N: usize>(lines: &str) -> [Server; N] {
    let mut servers = vec![durable(lines)];
    for _ in 1..N {
        servers.push(servers[0].replica(&format!("{DURABLE}\n{lines}")));
    }
    await_members(&servers[0], N);
    for replica in &servers[1..] {
        await_that("the replica is complete", || is_complete(replica));
    }
    servers.try_into().unwrap()
}

fn await_members(primary: &Server, count: usize) {
    await_that(&format!("{} leads {count} members", primary.port()), || {
        primary.info("sync_repl_wait_reason") == "none" && primary.info("sync_repl_members") == count.to_string()
    });
}

/// A field of SYNCSET INFO; empty if there is none. The elements of a list are separated by spaces.
pub(crate) fn sync_set(server: &Server, field: &str) -> String {
    let Some(reply @ Reply::Array(_)) = server.call(&["SYNCSET", "INFO"]) else { return String::new() };
    fields(&reply).remove(field).unwrap_or_default().trim_matches(['[', ']']).to_owned()
}

pub(crate) fn voters(server: &Server) -> usize {
    sync_set(server, "voters").split_whitespace().count()
}

pub(crate) fn members(server: &Server) -> usize {
    sync_set(server, "sync-set").split_whitespace().count()
}

/// What a server tells a candidate about its data.
fn answer_to_candidate(server: &Server) -> String {
    let question = format!("ask {}", sync_set(server, "shard"));
    server.call(&["SYNCSET", "VOTE", &question]).as_ref().map(shown).unwrap_or_default()
}

pub(crate) fn is_complete(server: &Server) -> bool {
    answer_to_candidate(server).contains(" complete ")
}

pub(crate) fn set(primary: &Server, key: &str, value: &str) {
    await_that("a write is accepted", || primary.try_ask(&format!("SET {key} {value}")) == "OK");
}

pub(crate) fn await_value(server: &Server, key: &str, value: &str) {
    await_data(&format!("{key} is {value}"), || server.try_ask(&format!("GET {key}")) == value);
}

/// A cluster with this many replicas in each shard. Its nodes are the primaries, and then the replicas. The key `b` belongs to the
/// first shard, and `a` to the last.
fn cluster<const N: usize>(replicas: [usize; N], lines: &str) -> Hosts {
    let start = |_| durable(&format!("cluster-enabled yes\ncluster-port {}\n{lines}", free_port()));
    let nodes: Vec<Server> = (0..N + replicas.iter().sum::<usize>()).map(start).collect();
    for (primary, slots) in nodes.iter().zip(shares(N)) {
        primary.order(&format!("CLUSTER ADDSLOTSRANGE {slots}"));
    }
    for (index, node) in nodes.iter().enumerate() {
        for other in &nodes[..index] {
            node.meet(other);
        }
    }
    let primaries = nodes.iter().zip(replicas).flat_map(|(primary, count)| std::iter::repeat_n(primary, count));
    for (node, primary) in nodes[N..].iter().zip(primaries) {
        node.replicate(primary);
    }
    for (primary, replicas) in nodes.iter().zip(replicas).filter(|(_, replicas)| *replicas > 0) {
        await_members(primary, replicas + 1);
        await_that("the cluster is up", || primary.is_cluster_ok());
    }
    Hosts::of(nodes)
}
