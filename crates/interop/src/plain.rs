//! Deployments whose nodes have a plain port, and a client for it.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_client::{Client, Reply};

use crate::cluster::{join, shares};
use crate::shards::ask;
use crate::{Server, TIMEOUT, await_that, free_port};

/// Primaries come first. In a cluster with N of them, the node at `index` follows the one at `index % N`.
pub struct Nodes {
    /// `None` if the node was killed.
    servers: Vec<Option<Server>>,
    pub plain_ports: Vec<u16>,
    /// The options of each node of a cluster.
    options: Vec<Vec<String>>,
}

fn with_plain_port(port: u16, options: &[&str]) -> Vec<String> {
    // No slow machine makes a request give up.
    let own = ["--plain-port", &port.to_string(), "--plain-wait-limit", "50000", "--repl-diskless-sync-delay", "0"];
    own.iter().chain(options).map(|word| (*word).to_owned()).collect()
}

fn borrowed(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

fn start(port: u16, options: &[&str]) -> Server {
    Server::start(&borrowed(&with_plain_port(port, options)))
}

impl Nodes {
    /// Starts a primary and its replicas. These find it by name.
    pub fn replicated(replicas: usize, options: &[&str]) -> Nodes {
        let plain_ports: Vec<u16> = (0..=replicas).map(|_| free_port()).collect();
        let mut servers = vec![start(plain_ports[0], options)];
        let primary = servers[0].port().to_string();
        for port in &plain_ports[1..] {
            servers.push(start(*port, &[options, &["--replicaof", "localhost", &primary]].concat()));
        }
        let nodes = Nodes { servers: servers.into_iter().map(Some).collect(), plain_ports, options: Vec::new() };

        await_that("the replicas follow", || {
            ask(nodes.node(0), "INFO replication").matches("state=online").count() == replicas
                && (1..=replicas).all(|at| ask(nodes.node(at), "INFO replication").contains("master_link_status:up"))
        });
        nodes
    }

    /// Forms a cluster with 16 databases and equal shares of the slots.
    pub fn cluster(primaries: usize, replicas: usize, options: &[&str]) -> Nodes {
        let plain_ports: Vec<u16> = (0..primaries * (1 + replicas)).map(|_| free_port()).collect();
        let node = |port: &u16| {
            let bus = free_port();
            let own = ["--cluster-enabled", "yes", "--cluster-port", &bus.to_string(), "--cluster-databases", "16"];
            let options = with_plain_port(*port, &[&own, options].concat());
            ((Server::start(&borrowed(&options)), bus), options)
        };
        let (started, options) = plain_ports.iter().map(node).unzip();
        Nodes { servers: join(started, &shares(primaries)).into_iter().map(Some).collect(), plain_ports, options }
    }

    /// Kills a node of a cluster, and starts it with its files.
    ///
    /// # Panics
    /// If the node was killed for good.
    pub fn restart(&mut self, index: usize) {
        let server = self.servers[index].as_mut().expect("the process runs");
        server.kill_and_start(&[crate::binary(), "server".into()], &borrowed(&self.options[index]));
    }

    /// # Panics
    /// If the node was killed.
    pub fn node(&self, index: usize) -> &Server {
        self.servers[index].as_ref().expect("the process runs")
    }

    pub fn kill(&mut self, index: usize) {
        self.servers[index] = None;
    }

    /// Sends a signal such as `STOP` to a node.
    ///
    /// # Panics
    /// If that fails.
    pub fn signal(&self, index: usize, signal: &str) {
        crate::signal(self.node(index).pid(), &format!("-{signal}"));
    }

    pub fn plain_address(&self, index: usize) -> SocketAddr {
        SocketAddr::new(self.node(index).address().ip(), self.plain_ports[index])
    }

    /// # Panics
    /// If the node doesn't accept the connection.
    pub fn connect(&self, index: usize) -> Talk {
        Talk(Client::connect(self.plain_address(index), TIMEOUT).expect("the plain port is open"))
    }

    /// A number of INFO on the normal port; 0 if there is no such field.
    pub fn figure(&self, index: usize, name: &str) -> u64 {
        let info = ask(self.node(index), "INFO");
        info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).unwrap_or(0)
    }
}

/// A client whose requests and replies are short texts.
pub struct Talk(pub Client);

impl Talk {
    /// Sends requests at once, without waiting. `; ` separates them, and a space their words.
    ///
    /// # Panics
    /// If the connection is closed.
    pub fn send(&mut self, requests: &str) {
        requests.split("; ").for_each(|request| self.0.push(&request.split(' ').collect::<Vec<_>>()));
        self.0.flush().expect("the node takes requests");
    }

    /// The next reply or push; `closed` at the end of the connection.
    ///
    /// # Panics
    /// If none comes in time.
    pub fn hear(&mut self) -> String {
        match self.0.receive() {
            Ok(reply) => shown(&reply),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                panic!("no reply comes in time")
            }
            Err(_) => "closed".to_owned(),
        }
    }

    pub fn hear_within(&mut self, limit: Duration) -> Option<String> {
        self.0.receive_within(limit).map_or_else(|_| Some("closed".to_owned()), |reply| reply.as_ref().map(shown))
    }

    /// Sends requests, and returns their replies, separated in the same way.
    pub fn ask(&mut self, requests: &str) -> String {
        self.send(requests);
        requests.split("; ").map(|_| self.hear()).collect::<Vec<_>>().join("; ")
    }
}

fn shown(reply: &Reply) -> String {
    let list = |items: &[Reply]| format!("[{}]", items.iter().map(shown).collect::<Vec<_>>().join(" "));
    match reply {
        Reply::Simple(text) | Reply::Bulk(text) | Reply::Error(text) | Reply::Verbatim(_, text) => {
            String::from_utf8_lossy(text).into()
        }
        Reply::Int(number) => number.to_string(),
        Reply::Null => "nil".to_owned(),
        Reply::Array(items) | Reply::Set(items) => list(items),
        Reply::Push(items) => format!(">{}", list(items)),
        Reply::Map(pairs) => format!(
            "%{}",
            list(&pairs.iter().flat_map(|(key, value)| [key.clone(), value.clone()]).collect::<Vec<_>>())
        ),
        other => format!("{other:?}"),
    }
}
