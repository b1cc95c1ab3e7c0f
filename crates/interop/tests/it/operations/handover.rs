//! Tests that a planned handover loses no write and strands no client, however it is asked for.

mod choice;
mod distance;
mod giving_up;
mod relay;
mod table;

use std::process::Command;

use quorate_interop::{Make, Ran, Server, await_that, quorate};

const SERVER: &str = "network-threads 1";

/// Starts a replica, and waits until it receives the stream.
fn replica_of(primary: &Server, lines: &str) -> Server {
    let replica = primary.replica(&format!("{SERVER}\n{lines}"));
    let online = format!("port={},state=online", replica.port());
    await_that("the replica is linked", || replica.is_linked() && primary.ask("INFO replication").contains(&online));
    replica
}

fn pair(lines: &str) -> [Server; 2] {
    let primary = Server::configured(Make::Ours, &format!("{SERVER}\n{lines}"));
    let replica = replica_of(&primary, lines);
    [primary, replica]
}

/// Starts one Sentinel, and waits until it could promote a replica.
fn sentinel_of(primary: &Server, make: Make, lines: &str) -> Server {
    let id = format!("{:040x}", primary.port());
    let text = format!("sentinel myid {id}\nsentinel monitor mymaster 127.0.0.1 {} 1\n{lines}", primary.port());
    let sentinel = Server::sentinel(make, &text);
    await_sentinels(std::slice::from_ref(&sentinel), primary.figure("connected_slaves") as usize, Server::ask);
    sentinel
}

/// Waits until each Sentinel knows all others, and this number of linked replicas.
fn await_sentinels(sentinels: &[Server], replicas: usize, ask: impl Fn(&Server, &str) -> String) {
    let is_ready = |sentinel| {
        ask(sentinel, "SENTINEL REPLICAS mymaster").matches("master-link-status ok").count() == replicas
            && ask(sentinel, "SENTINEL CKQUORUM mymaster").starts_with(&format!("OK {}", sentinels.len()))
    };
    await_that("the Sentinels know the replicas and each other", || sentinels.iter().all(is_ready));
}

fn tool(address: impl std::fmt::Display, within: u32) -> Command {
    quorate(&format!("handover --within {within} --timeout 10000 {address}"))
}

fn try_hand_over(server: &Server, within: u32) -> Ran {
    Ran::of(&mut tool(server.address(), within))
}

fn hand_over(server: &Server) {
    try_hand_over(server, 60).must();
}
