//! Tests requests whose keys are on several shards, through the plain ports of a cluster.

mod balance;
mod commands;
mod cost;
mod databases;
mod differential;
mod faults;
mod waiting;

use std::net::SocketAddr;
use std::time::Duration;

use quorate_client::{Client, Reply};
use quorate_interop::cluster::{join, shares, start};
use quorate_interop::{Make, Server, free_port};

/// Three shards. Keys with the tags `{b}`, `{c}` and `{a}` are on the first, the second and the third.
struct Shards {
    /// Primaries first, then one replica of each if there are any.
    nodes: Vec<Server>,
    plain: Vec<SocketAddr>,
}

impl Shards {
    fn form(count: usize, more: &str) -> Shards {
        Shards::of(3, count, more)
    }

    fn of(primaries: usize, count: usize, more: &str) -> Shards {
        let plain: Vec<SocketAddr> = (0..count).map(|_| ([127, 0, 0, 1], free_port()).into()).collect();
        let start = |plain: &SocketAddr| {
            start(Make::Ours, &Vec::from_iter(format!("--plain-port {} {more}", plain.port()).split_whitespace()))
        };
        Shards { nodes: join(plain.iter().filter_map(start).collect(), &shares(primaries)), plain }
    }

    fn client(&self, node: usize) -> Client {
        Client::connect(self.plain[node], Duration::from_secs(30)).expect("the plain port is open")
    }

    /// The sum of an INFO field over all nodes.
    fn sum(&self, name: &str) -> u64 {
        self.nodes.iter().map(|node| node.figure(name)).sum()
    }
}

fn render(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) | Reply::Bulk(text) | Reply::Error(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Int(number) => number.to_string(),
        Reply::Null => "nil".to_owned(),
        Reply::Array(items) | Reply::Push(items) => format!("[{}]", Vec::from_iter(items.iter().map(render)).join(" ")),
        other => format!("{other:?}"),
    }
}

/// Sends requests that `; ` separates, and returns the last reply as text.
#[track_caller]
fn say(client: &mut Client, lines: &str) -> String {
    lines.split("; ").for_each(|line| client.push(&Vec::from_iter(line.split(' '))));
    client.flush().expect("the node takes requests");
    let replies = Vec::from_iter(lines.split("; ").map(|_| client.receive().expect("the node answers")));
    render(replies.last().unwrap())
}

#[track_caller]
fn eval(client: &mut Client, script: &str, rest: &str) -> String {
    render(
        &client.call(&Vec::from_iter(["EVAL", script].into_iter().chain(rest.split(' ')))).expect("the node answers"),
    )
}
