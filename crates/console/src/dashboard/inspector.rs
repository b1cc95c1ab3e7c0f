//! Asks single nodes what the page wants to see: slow commands, clients, held locks, keys, and the answer to a command.
//!
//! | subject | without the token | with the token |
//! | --- | --- | --- |
//! | `slowlog`, `locks`, `gateways` | without arguments and names of keys | all |
//! | `clients` | all | all |
//! | `keys`, `value`, `command`, `hotkeys` | refused | all |
//!
//! Each request has a connection of its own, and every answer is bounded. The HTTP server has checked the token.

mod clients;
mod command_line;
mod escaped;
mod gateways;
mod hot_keys;
mod keys;
mod locks;
mod reply_text;
mod slow_log;
mod values;

use std::fmt::Display;

use quorate_resp::Reply;
use quorate_topology::{Address, Part};
use serde_json::Value;
use tokio::sync::Semaphore;

use super::directory::{Directory, Known};
use crate::connection::NodeConnection;
use crate::options::ConnectOptions;

/// The number of requests that may ask nodes at the same time; more wait.
const TURNS: usize = 8;
/// The number of servers to ask if the request names none.
const SERVERS: usize = 32;

/// The words of a request.
type Words = Vec<Vec<u8>>;

fn words<const N: usize>(words: [&[u8]; N]) -> Words {
    words.map(<[u8]>::to_vec).into()
}

pub(super) struct Inspector {
    connect_options: ConnectOptions,
    turns: Semaphore,
}

/// A request of the page.
#[derive(Clone, Copy)]
struct Inquiry<'a> {
    directory: &'a Directory,
    /// The fields of the request.
    fields: &'a Value,
    /// Whether the client has the token.
    is_trusted: bool,
}

impl Inspector {
    pub(super) fn new(connect_options: ConnectOptions) -> Inspector {
        Inspector { connect_options, turns: Semaphore::new(TURNS) }
    }

    /// Answers a request of the page about a subject.
    pub(super) async fn answer(
        &self,
        subject: &str,
        directory: &Directory,
        fields: &Value,
        is_trusted: bool,
    ) -> Result<Value, String> {
        let _turn = self.turns.acquire().await.map_err(|_| "the dashboard is ending".to_owned())?;
        let inquiry = Inquiry { directory, fields, is_trusted };
        match (subject, is_trusted) {
            ("slowlog", _) => slow_log::answer(self, inquiry).await,
            ("clients", _) => clients::answer(self, inquiry).await,
            ("gateways", _) => gateways::answer(self, inquiry).await,
            ("locks", _) => locks::answer(self, inquiry).await,
            ("keys", true) => keys::answer(self, inquiry).await,
            ("hotkeys", true) => hot_keys::answer(self, inquiry).await,
            ("value", true) => values::answer(self, inquiry).await,
            ("command", true) => command_line::answer(self, inquiry).await,
            _ => Err("this request is not supported".to_owned()),
        }
    }

    async fn connect(&self, address: &Address) -> Result<NodeConnection, String> {
        NodeConnection::connect(address, &self.connect_options).await.map_err(at(address))
    }

    /// Connects for questions of the dashboard itself, which the view of the slow log leaves out.
    async fn observe(&self, address: &Address) -> Result<NodeConnection, String> {
        let mut connection = self.connect(address).await?;
        connection.name_as_observer();
        Ok(connection)
    }

    /// Connects to the node that the request names, and selects the database that it names. An empty name stands for a plain port.
    async fn open(&self, inquiry: Inquiry<'_>) -> Result<(Address, NodeConnection), String> {
        let (address, known) = match inquiry.text("node") {
            Some("") => (inquiry.directory.plain_port(self.connect_options.tls.is_some())?, None),
            _ => inquiry.node().map(|(address, known)| (address, Some(known)))?,
        };
        let mut connection = self.connect(&address).await?;
        let mut requests = Vec::new();
        if known.is_some_and(|known| known.part == Part::ClusterNode && !known.is_primary) {
            // Otherwise a replica sends readers to its primary.
            requests.push(words([b"READONLY"]));
        }
        if let Some(database) = inquiry.fields["db"].as_u64().filter(|database| *database > 0) {
            requests.push(words([b"SELECT", database.to_string().as_bytes()]));
        }
        for reply in connection.ask(&requests).await.map_err(at(&address))? {
            expect(&address, reply)?;
        }
        Ok((address, connection))
    }
}

impl<'a> Inquiry<'a> {
    /// The node that the request names.
    fn node(&self) -> Result<(Address, Known), String> {
        let address = self.text("node").and_then(Address::parse).ok_or("choose a node")?;
        let known = self.directory.find(&address)?;
        Ok((address, known))
    }

    /// The node that the request names, or else all servers.
    fn servers(&self) -> Result<Vec<Address>, String> {
        if self.text("node").is_some() {
            return Ok(vec![self.node()?.0]);
        }
        let servers = self.directory.nodes.iter().filter(|(_, known)| known.part != Part::Sentinel);
        Ok(servers.map(|(address, _)| address.clone()).take(SERVERS).collect())
    }

    fn text(&self, field: &str) -> Option<&'a str> {
        self.fields[field].as_str()
    }

    /// The key that the request names.
    fn key(&self) -> Result<Vec<u8>, String> {
        let key = self.text("key").and_then(escaped::unescape);
        key.ok_or_else(|| "the name of the key is invalid: write a backslash as \\\\".to_owned())
    }
}

/// Names the node in the text of an error.
fn at<E: Display>(address: &Address) -> impl Fn(E) -> String {
    move |error| format!("{address}: {error}")
}

/// Takes a reply that is no error.
fn expect(address: &Address, reply: Reply) -> Result<Reply, String> {
    match reply {
        Reply::Error(said) => Err(format!("{address} answers: {}", String::from_utf8_lossy(&said))),
        reply => Ok(reply),
    }
}

/// Sends one request, and returns its reply.
async fn ask(address: &Address, connection: &mut NodeConnection, request: Words) -> Result<Reply, String> {
    let mut replies = connection.ask(&[request]).await.map_err(at(address))?;
    expect(address, replies.pop().unwrap_or(Reply::Null))
}

/// The bytes of a text; empty if the reply is none.
fn bytes(reply: &Reply) -> &[u8] {
    match reply {
        Reply::Simple(text) | Reply::Bulk(text) | Reply::Verbatim(_, text) => text,
        _ => &[],
    }
}

fn items(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => items,
        _ => &[],
    }
}

fn integer(reply: &Reply) -> Option<i64> {
    match reply {
        Reply::Int(number) => Some(*number),
        _ => None,
    }
}
