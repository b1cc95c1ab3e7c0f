//! Tests that durable writes keep their promise through restarts, maintenance and side paths. This file has the steps that the
//! subjects share.

mod cost;
mod exits;
mod hung_disks;
mod membership;
mod old_disks;
mod replies;
mod restarts;
mod timing;
mod witness;

use quorate_client::Reply;
use quorate_interop::cluster::shares;
use quorate_interop::{Hosts, Make, Server, Wire, await_data, await_that, fields, free_port, shown};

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
    let primary = durable(lines);
    let mut servers = add_members(&primary, N - 1, lines);
    servers.insert(0, primary);
    servers.try_into().unwrap()
}

/// Starts the first replicas of a primary, and waits until they are complete members.
fn add_members(primary: &Server, count: usize, lines: &str) -> Vec<Server> {
    let replicas = Vec::from_iter((0..count).map(|_| primary.replica(&format!("{DURABLE}\n{lines}"))));
    await_members(primary, count + 1);
    await_that("the replicas are complete", || replicas.iter().all(is_complete));
    replicas
}

/// Stops a server in order, and starts it with more lines. It may not answer yet.
fn reconfigure(server: &mut Server, lines: &str) {
    server.shut_down();
    server.configure(lines);
    server.spawn();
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

/// Sends inline requests, and waits until the server has run them. Their replies may still wait.
fn run(server: &Server, lines: &str) -> Wire {
    let wire = server.saying(lines);
    server.await_turns();
    wire
}

/// Freezes a member, and leaves a write unconfirmed.
fn leave_unconfirmed(primary: &Server, member: &Server, write: &str) -> Wire {
    member.signal("-STOP");
    run(primary, write)
}

/// A cluster of `count` nodes, in the order of [`Hosts::join`]. The key `b` belongs to the first shard, and `a` to the last.
fn cluster(primaries: usize, count: usize, lines: &str) -> Hosts {
    let start = |_| durable(&format!("cluster-enabled yes\ncluster-port {}\n{lines}", free_port()));
    let nodes = Hosts::join((0..count).map(start).collect(), &shares(primaries));
    for primary in 0..primaries.min(count - primaries) {
        await_members(&nodes[primary], (primary..count).step_by(primaries).count());
    }
    nodes
}
