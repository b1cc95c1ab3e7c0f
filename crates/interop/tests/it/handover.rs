//! Tests that a planned handover loses no write and strands no client, however it is asked for.

mod choice;
mod distance;
mod giving_up;
mod relay;
mod table;

use std::process::{Command, Output, Stdio};

use quorate_client::{Client, Reply};
use quorate_interop::{Make, Server, await_that, binary};

const SERVER: &str = "repl-diskless-sync-delay 0\nnetwork-threads 1";

fn ok() -> Reply {
    Reply::Simple(b"OK".to_vec())
}

/// A reply in a short form: arrays have spaces between their elements, and errors begin with `-`.
fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) | Reply::Bulk(text) | Reply::Verbatim(_, text) => {
            String::from_utf8_lossy(text).into_owned()
        }
        Reply::Error(text) => format!("-{}", String::from_utf8_lossy(text)),
        Reply::Int(number) => number.to_string(),
        Reply::Array(items) | Reply::Set(items) => items.iter().map(shown).collect::<Vec<_>>().join(" "),
        Reply::Null => "nil".to_owned(),
        other => format!("{other:?}"),
    }
}

/// Sends the requests of a line at once, and returns their replies. Both are separated by `; `.
fn say(client: &mut Client, line: &str) -> String {
    line.split("; ").for_each(|request| client.push(&request.split(' ').collect::<Vec<_>>()));
    client.flush().unwrap();
    line.split("; ").map(|_| shown(&client.receive().unwrap())).collect::<Vec<_>>().join("; ")
}

fn ask(server: &Server, line: &str) -> String {
    say(&mut server.connect(), line)
}

fn leads(server: &Server) -> bool {
    server.info("role") == "master"
}

/// Starts a replica, and waits until it receives the stream.
fn replica_of(primary: &Server, lines: &str) -> Server {
    let replica = Server::configured(Make::Ours, &format!("{SERVER}\nreplicaof 127.0.0.1 {}\n{lines}", primary.port()));
    let online = format!("port={},state=online", replica.port());
    await_that("the replica is linked", || replica.is_linked() && ask(primary, "INFO replication").contains(&online));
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
        ask(&sentinel, "SENTINEL REPLICAS mymaster").matches("master-link-status ok").count() == replicas
    });
    sentinel
}

fn tool(address: &dyn std::fmt::Display, within: u32) -> Command {
    let mut command = Command::new(binary());
    command.args(["handover", "--within", &within.to_string(), "--timeout", "10000", &address.to_string()]);
    command.env_remove("REDISCLI_AUTH").stdin(Stdio::null());
    command
}

/// Whether the command has succeeded, and all that it has printed.
fn run(command: &mut Command) -> (bool, String) {
    let Output { status, stdout, stderr } = command.output().unwrap();
    (status.success(), String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned())
}

fn hand_over(server: &Server) {
    let (is_done, said) = run(&mut tool(&server.address(), 60));
    assert!(is_done, "{said}");
}
