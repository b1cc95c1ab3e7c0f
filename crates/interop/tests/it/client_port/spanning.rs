//! Tests requests whose keys are on several shards, through the client ports of a cluster.

mod commands;
mod cost;
mod databases;
mod differential;
mod faults;
mod waiting;

use quorate_client::{Client, Reply};
use quorate_interop::router::{self, words};
use quorate_interop::{Hosts, Talk, shown};

/// Three shards, with `replicas` replicas each. Keys with the tags `{b}`, `{c}` and `{a}` are on the first, the second and the third.
fn form(replicas: usize, options: &str) -> Hosts {
    Hosts::with_client_ports(3, replicas, &Vec::from_iter(options.split_whitespace()))
}

/// The sum of an INFO field over all nodes.
pub(crate) fn sum(shards: &Hosts, name: &str) -> u64 {
    shards.running().map(|node| node.figure(name)).sum()
}

/// Sends requests that `; ` separates, and returns the last reply.
fn say(client: &mut Client, lines: &str) -> String {
    shown(&exchange(client, &pipeline(lines)).pop().unwrap())
}

type Words = Vec<String>;

fn pipeline(lines: &str) -> Vec<Words> {
    lines.split("; ").map(words).collect()
}

/// Sends requests in one pipeline, and returns their replies.
fn exchange(client: &mut Client, requests: &[Words]) -> Vec<Reply> {
    router::pipeline(client, requests).expect("the server answers")
}

fn eval(client: &mut Client, script: &str, rest: &str) -> String {
    client.ask_words(&Vec::from_iter(["EVAL", script].into_iter().chain(rest.split(' '))))
}
