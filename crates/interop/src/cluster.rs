//! Forms a cluster with ordinary CLUSTER commands.

use std::net::SocketAddr;

use quorate_client::{Client, Reply};

pub use crate::router::Router;
use crate::server::{Server, await_that, free_port};
use crate::shards::ask;

pub struct Cluster {
    /// Primaries first, then replicas: with N primaries, the node at `index` follows the one at `index % N`. `None` if
    /// a test has killed the node.
    pub nodes: Vec<Option<Server>>,
}

impl Cluster {
    /// Starts `primaries` primaries with equal shares of the slots, and `replicas` replicas of each. Every node gets
    /// `options`.
    ///
    /// # Panics
    /// If the cluster does not form.
    pub fn form(primaries: usize, replicas: usize, options: &[&str]) -> Cluster {
        let start = |_| {
            let bus = free_port();
            (Server::start(&[&["--cluster-enabled", "yes", "--cluster-port", &bus.to_string()], options].concat()), bus)
        };
        let nodes = join((0..primaries * (1 + replicas)).map(start).collect(), &shares(primaries));
        Cluster { nodes: nodes.into_iter().map(Some).collect() }
    }

    /// Returns a running node.
    ///
    /// # Panics
    /// If the node does not run.
    pub fn node(&self, index: usize) -> &Server {
        self.nodes[index].as_ref().expect("the process runs")
    }

    pub fn running(&self) -> impl Iterator<Item = &Server> {
        self.nodes.iter().flatten()
    }

    pub fn id(&self, index: usize) -> String {
        call(&mut self.node(index).connect(), "CLUSTER MYID")
    }

    /// Waits until `is_so` is true for every running node.
    ///
    /// # Panics
    /// If that takes more than 60 s.
    pub fn await_all(&self, what: &str, is_so: impl Fn(&Server) -> bool) {
        await_that(what, || self.running().all(&is_so));
    }

    /// Creates a client that asks this node first.
    pub fn router(&self, index: usize) -> Router {
        Router::new(self.node(index).address(), None)
    }
}

/// Sends the words of `line` and returns the reply as text.
///
/// # Panics
/// If the node does not answer, or the reply is neither text nor a number.
pub fn call(client: &mut Client, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    match client.call(&words).expect("the node answers") {
        Reply::Simple(text) | Reply::Bulk(text) | Reply::Error(text) => String::from_utf8_lossy(&text).into_owned(),
        Reply::Int(number) => number.to_string(),
        other => panic!("{line}: {other:?}"),
    }
}

/// Equal shares of the slots, as arguments of CLUSTER ADDSLOTSRANGE.
pub fn shares(primaries: usize) -> Vec<String> {
    let bound = |index: usize| index * 16384 / primaries;
    (0..primaries).map(|index| format!("{} {}", bound(index), bound(index + 1) - 1)).collect()
}

/// Forms a cluster of running servers, each given with its bus port. The first ones get `slots`. With N of these, each
/// further node at `index` follows the one at `index % N`.
///
/// # Panics
/// If the cluster does not form.
pub fn join(started: Vec<(Server, u16)>, slots: &[impl AsRef<str>]) -> Vec<Server> {
    let first = (started[0].0.address(), started[0].1);
    let nodes: Vec<Server> = started.into_iter().map(|(node, _)| node).collect();
    let wait = |what: &str, holds: &dyn Fn() -> bool| {
        await_that(what, holds);
        Ok(())
    };
    let formed = form(nodes.len(), slots, first, |index, line| ask(&nodes[index], line), wait);
    formed.unwrap_or_else(|why| panic!("{why}"));
    nodes
}

/// Like [`join`], for `count` nodes that run anywhere. `ask` sends a line to a node, and `wait` waits for a condition.
/// `first` has the address and the bus port of node 0.
pub(crate) fn form(
    count: usize,
    slots: &[impl AsRef<str>],
    (first, bus): (SocketAddr, u16),
    ask: impl Fn(usize, &str) -> String,
    wait: impl Fn(&str, &dyn Fn() -> bool) -> Result<(), String>,
) -> Result<(), String> {
    let order = |index, line: String| match ask(index, &line) {
        said if said == "OK" => Ok(()),
        said => Err(format!("{line}: {said}")),
    };
    for index in 0..count {
        order(index, format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1))?;
        if let Some(slots) = slots.get(index) {
            order(index, format!("CLUSTER ADDSLOTSRANGE {}", slots.as_ref()))?;
        }
        if index > 0 {
            order(index, format!("CLUSTER MEET {} {} {bus}", first.ip(), first.port()))?;
        }
    }
    let knows_all = |nodes: String| nodes.lines().count() == count && !nodes.contains("handshake");
    wait("all nodes know each other", &|| (0..count).all(|index| knows_all(ask(index, "CLUSTER NODES"))))?;
    for replica in slots.len()..count {
        order(replica, format!("CLUSTER REPLICATE {}", ask(replica % slots.len(), "CLUSTER MYID")))?;
    }
    wait("the cluster works, and its replicas follow", &|| {
        (0..count).all(|index| ask(index, "CLUSTER INFO").contains("cluster_state:ok"))
            && (slots.len()..count).all(|index| ask(index, "INFO replication").contains("master_link_status:up"))
    })
}

/// Computes the slot of a key: CRC16 (XMODEM) of its hash tag, or of the whole key without one.
pub fn slot(key: &[u8]) -> u16 {
    let tag = key.iter().position(|&byte| byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        rest.iter().position(|&byte| byte == b'}').filter(|&length| length > 0).map(|length| &rest[..length])
    });
    let step = |crc: u16, byte: &u8| {
        (0..8)
            .fold(crc ^ (u16::from(*byte) << 8), |crc, _| if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 })
    };
    tag.unwrap_or(key).iter().fold(0, step) % 16384
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slot_of_a_key_is_that_of_its_tag() {
        assert_eq!(slot(b"123456789"), 0x31C3);
        assert_eq!(slot(b"{user}.a"), slot(b"user"));
        assert_eq!(slot(b"{}a"), slot(b"{}a"));
    }
}
