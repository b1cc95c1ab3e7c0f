//! Tests three primaries with a replica each under network faults. All faults affect the first primary or its replica.

mod cases;
pub(crate) mod formation;
mod table;
mod writers;

use std::net::Ipv4Addr;
use std::time::Duration;

use quorate_client::Reply;

pub use cases::{CASES, Case, Plan, run};
pub use table::{Row, table};

use super::hosts::Hosts;
use super::{Lan, mode, text};

const PRIMARIES: usize = 3;
const NODES: usize = 2 * PRIMARIES;
/// The first primary.
const VICTIM: usize = 0;
/// The replica of the first primary, which takes over from it.
const REPLICA: usize = PRIMARIES;
/// The host on which only clients run.
const CLIENTS: usize = NODES;
/// The host of a server outside the cluster. Its clients show how long the machine itself delays a client.
const APART: usize = CLIENTS + 1;
const HOSTS: usize = APART + 1;
const PORT: u16 = 6379;
const SLOTS: usize = 16384;

/// Six nodes of ours, each on a host of its own: the primaries, then the replica of each in the same order.
pub struct Deployment {
    hosts: Hosts,
    is_durable: bool,
}

impl Deployment {
    /// Starts the nodes, and waits until the cluster works.
    ///
    /// # Errors
    /// The reason if this process can't create namespaces, or the cluster does not work within the time limits.
    pub fn start(node_timeout: Duration, is_durable: bool, lines: &str) -> Result<Deployment, String> {
        let mut deployment = Deployment { hosts: Hosts::create(HOSTS)?, is_durable };
        let (timeout, mode) = (node_timeout.as_millis(), mode(is_durable));
        let lines =
            format!("enable-debug-command yes\ncluster-enabled yes\ncluster-node-timeout {timeout}\n{mode}{lines}");
        for host in 0..NODES {
            deployment.hosts.configure_server(host, PORT, &lines)?;
            deployment.start_node(host)?;
        }
        deployment.hosts.configure_server(APART, PORT, "")?;
        deployment.start_node(APART)?;
        formation::form(&deployment.hosts)?;
        Ok(deployment)
    }

    fn await_voters(&self) -> Result<(), String> {
        let has_all = |host| !self.is_durable || self.hosts.sync_set(host, PORT) == Some((2, 5));
        self.hosts.await_that("each shard has five voters", || (0..PRIMARIES).all(has_all))
    }

    fn start_node(&mut self, host: usize) -> Result<(), String> {
        self.hosts.start(host, "server")?;
        self.hosts.await_that("a node answers", || self.ask(host, &["PING"]).and_then(text).is_some())
    }

    fn ask(&self, host: usize, words: &[&str]) -> Option<Reply> {
        self.hosts.ask(host, PORT, words)
    }

    fn order(&self, host: usize, line: &str) -> Result<(), String> {
        formation::order(&self.hosts, host, line)
    }

    fn leads(&self, host: usize) -> bool {
        formation::leads(&self.hosts, host)
    }

    fn is_well(&self) -> bool {
        formation::is_well(&self.hosts)
    }

    /// The members of a set, from the node that owns its slot.
    fn members(&self, key: &str) -> Option<Reply> {
        let is_set = |reply: &Reply| matches!(reply, Reply::Array(_) | Reply::Set(_));
        (0..NODES).filter_map(|host| self.ask(host, &["SMEMBERS", key])).find(is_set)
    }
}

/// The first slot of a primary, and the slot after its last.
fn share(host: usize) -> (usize, usize) {
    (host * SLOTS / PRIMARIES, (host + 1) * SLOTS / PRIMARIES)
}

fn host_of(ip: &str) -> Option<usize> {
    let ip: Ipv4Addr = ip.parse().ok()?;
    (0..NODES).find(|host| Lan::ip(*host) == ip)
}
