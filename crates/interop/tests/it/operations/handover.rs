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
    let replicas: usize = primary.info("connected_slaves").parse().unwrap();
    await_that("the Sentinel knows the replicas", || {
        sentinel.ask("SENTINEL REPLICAS mymaster").matches("master-link-status ok").count() == replicas
    });
    sentinel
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
