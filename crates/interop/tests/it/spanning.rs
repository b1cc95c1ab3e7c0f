//! Tests requests whose keys are on several shards, through the plain ports of a cluster.

mod balance;
mod commands;
mod databases;
mod faults;
mod waiting;

use std::net::SocketAddr;
use std::time::Duration;

use quorate_client::{Client, Reply};
use quorate_interop::cluster::{join, shares};
use quorate_interop::shards::ask;
use quorate_interop::{Server, free_port};

/// Three shards. Keys with the tags `{b}`, `{c}` and `{a}` are on the first, the second and the third.
struct Shards {
    /// Primaries first, then one replica of each if there are any.
    nodes: Vec<Server>,
    plain: Vec<SocketAddr>,
    options: Vec<Vec<String>>,
}

impl Shards {
    fn form(count: usize, more: &str) -> Shards {
        let ports: Vec<(u16, u16)> = (0..count).map(|_| (free_port(), free_port())).collect();
        let line = |(bus, plain)| format!("--cluster-enabled yes --cluster-port {bus} --plain-port {plain} {more}");
        let options: Vec<Vec<String>> =
            ports.iter().map(|ports| line(*ports).split_whitespace().map(str::to_owned).collect()).collect();
        let start = |(options, (bus, _)): (&Vec<String>, &(u16, u16))| (Server::start(&borrowed(options)), *bus);
        let nodes = join(options.iter().zip(&ports).map(start).collect(), &shares(3));
        Shards { nodes, plain: ports.iter().map(|(_, plain)| ([127, 0, 0, 1], *plain).into()).collect(), options }
    }

    fn client(&self, node: usize) -> Client {
        Client::connect(self.plain[node], Duration::from_secs(30)).expect("the plain port is open")
    }

    /// Kills a node, and starts it with its files.
    fn restart(&mut self, node: usize) {
        let program = [quorate_interop::binary(), "server".into()];
        self.nodes[node].kill_and_start(&program, &borrowed(&self.options[node]));
    }

    /// The sum of an INFO field over all nodes.
    fn sum(&self, name: &str) -> u64 {
        self.nodes.iter().map(|node| field(node, name)).sum()
    }
}

fn borrowed(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

fn field(node: &Server, name: &str) -> u64 {
    let info = ask(node, "INFO everything");
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok());
    value.unwrap_or_else(|| panic!("INFO lacks {name}"))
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
