//! Tests that durable writes keep their promise through restarts, maintenance and side paths. This file has the steps that the
//! subjects share.

mod exits;
mod force;
mod membership;
mod restarts;
mod timing;

use std::path::PathBuf;

use quorate_client::Reply;
use quorate_interop::{Make, Server, await_data, await_that};

const DURABLE: &str = "sync-replication yes\nrepl-diskless-sync-delay 0\nnetwork-threads 1";
const ALWAYS: &str = "appendonly yes\nappendfsync always";

/// A reply as text. The items of an array are separated by spaces.
fn text(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) | Reply::Bulk(text) | Reply::Error(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Int(number) => number.to_string(),
        Reply::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(" "),
        other => format!("{other:?}"),
    }
}

fn ask(server: &Server, line: &str) -> String {
    server.call(&line.split(' ').collect::<Vec<_>>()).as_ref().map_or(String::new(), text)
}

/// The number of keys. INFO never waits for replicas.
/// The keys in database 0. Those of a snapshot count only when the server has loaded all of it, and serves clients.
fn keys(server: &Server) -> u64 {
    let count = server.info("db0").split(['=', ',']).nth(1).map_or(0, |count| count.parse().unwrap());
    if server.info("loading") == "0" { count } else { 0 }
}

fn folder(server: &Server) -> PathBuf {
    server.file().parent().unwrap().to_owned()
}

fn durable(lines: &str) -> Server {
    Server::configured(Make::Ours, &format!("{DURABLE}\n{lines}"))
}

fn following(primary: &Server) -> String {
    format!("replicaof {} {}", primary.address().ip(), primary.port())
}

/// A primary and its replicas, after all have become complete members.
fn shard<const N: usize>(lines: &str) -> [Server; N] {
    let mut servers = vec![durable(lines)];
    for _ in 1..N {
        servers.push(durable(&format!("{lines}\n{}", following(&servers[0]))));
    }
    await_members(&servers[0], N);
    servers[1..].iter().for_each(|replica| await_that("the replica is complete", || is_complete(replica)));
    servers.try_into().unwrap()
}

fn await_members(primary: &Server, count: usize) {
    await_that(&format!("{} leads {count} members", primary.port()), || {
        primary.info("sync_repl_wait_reason") == "none" && primary.info("sync_repl_members") == count.to_string()
    });
}

/// A field of SYNCSET INFO.
fn sync_set(server: &Server, field: &str) -> String {
    let Some(Reply::Array(items)) = server.call(&["SYNCSET", "INFO"]) else { return String::new() };
    items.chunks(2).find(|pair| text(&pair[0]) == field).map_or(String::new(), |pair| text(&pair[1]))
}

fn voters(server: &Server) -> usize {
    sync_set(server, "voters").split_whitespace().count()
}

/// What a server tells a candidate about its data.
fn answer_to_candidate(server: &Server) -> String {
    let question = format!("ask {}", sync_set(server, "shard"));
    server.call(&["SYNCSET", "VOTE", &question]).as_ref().map_or(String::new(), text)
}

pub(crate) fn is_complete(server: &Server) -> bool {
    answer_to_candidate(server).contains(" complete ")
}

fn set(primary: &Server, key: &str, value: &str) {
    await_that("a write is accepted", || ask(primary, &format!("SET {key} {value}")) == "OK");
}

fn await_value(server: &Server, key: &str, value: &str) {
    await_data(&format!("{key} is {value}"), || ask(server, &format!("GET {key}")) == value);
}

/// Adds lines to the configuration of the next start.
fn configure(server: &Server, lines: &str) {
    let before = std::fs::read_to_string(server.file()).unwrap();
    std::fs::write(server.file(), format!("{before}\n{lines}\n")).unwrap();
}

fn shut_down(server: &mut Server) {
    server.signal("-TERM");
    await_that("the server ends", || server.ended().is_some());
}

/// Runs `quorate` with these words, and returns all that it prints.
fn tool(words: &[&str]) -> String {
    let output = std::process::Command::new(quorate_interop::binary()).args(words).output().unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

/// A cluster with this many replicas in each shard. Its nodes are the primaries, and then the replicas. The key `b` belongs to the
/// first shard, and `a` to the last.
fn cluster<const N: usize>(replicas: [usize; N], lines: &str) -> Vec<Server> {
    let buses: Vec<u16> = (0..N + replicas.iter().sum::<usize>()).map(|_| quorate_interop::free_port()).collect();
    let start = |bus| durable(&format!("cluster-enabled yes\ncluster-port {bus}\n{lines}"));
    let nodes: Vec<Server> = buses.iter().map(start).collect();
    for (index, primary) in nodes[..N].iter().enumerate() {
        let (first, end) = (index * 16384 / N, (index + 1) * 16384 / N);
        assert_eq!(ask(primary, &format!("CLUSTER ADDSLOTSRANGE {first} {}", end - 1)), "OK");
    }
    for (index, node) in nodes.iter().enumerate() {
        for (other, bus) in nodes.iter().zip(&buses).take(index) {
            assert_eq!(ask(node, &format!("CLUSTER MEET 127.0.0.1 {} {bus}", other.port())), "OK");
        }
    }
    let primaries = nodes.iter().zip(replicas).flat_map(|(primary, count)| std::iter::repeat_n(primary, count));
    for (node, primary) in nodes[N..].iter().zip(primaries) {
        let order = format!("CLUSTER REPLICATE {}", ask(primary, "CLUSTER MYID"));
        await_that("the replica knows its primary", || ask(node, &order) == "OK");
    }
    for (primary, replicas) in nodes.iter().zip(replicas).filter(|(_, replicas)| *replicas > 0) {
        await_members(primary, replicas + 1);
        await_that("the cluster is up", || ask(primary, "CLUSTER INFO").contains("cluster_state:ok"));
    }
    nodes
}
