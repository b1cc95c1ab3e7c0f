//! Forms a cluster with ordinary CLUSTER commands, and asks its nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;

use super::PATIENT;
pub use crate::router::Router;
use crate::{Hosts, Make, Server, Talk as _, await_that, fields, free_port, items, shown, tool};

/// The slots of three primaries with equal shares.
pub const EVEN: [&str; 3] = ["0 5460", "5461 10922", "10923 16383"];

/// Starts a node that knows no other node. `None` as for [`Server::of`].
pub fn start(make: Make, options: &[&str]) -> Option<Server> {
    let bus = free_port();
    let own = ["--cluster-enabled", "yes", "--cluster-port", &bus.to_string(), "--repl-diskless-sync-delay", "0"];
    Server::of(make, &[&own, options].concat())
}

/// Like [`start`], for one node of ours.
///
/// # Panics
/// If it does not start.
pub fn lone(options: &[&str]) -> Server {
    start(Make::Ours, options).expect("our server is built")
}

/// Like [`start`], for a node of each of these makes.
pub fn start_all(makes: &[Make], options: &[&str]) -> Option<Vec<Server>> {
    makes.iter().map(|make| start(*make, options)).collect()
}

/// Forms a cluster of running nodes with `quorate cluster create`, and returns its output.
#[track_caller]
pub fn create(nodes: &[Server], replicas: usize) -> String {
    tool(&format!("cluster create --yes --replicas {replicas} {}", addresses(nodes).join(" "))).must()
}

pub fn addresses<'s>(nodes: impl IntoIterator<Item = &'s Server>) -> Vec<String> {
    nodes.into_iter().map(|node| node.address().to_string()).collect()
}

/// Like [`start`], with one thread and a node timeout of 5 s.
pub fn node(make: Make) -> Option<Server> {
    let threads: &[&str] = if make == Make::Ours { &["--network-threads", "1"] } else { &[] };
    start(make, &[&["--cluster-node-timeout", "5000"], threads].concat())
}

/// Equal shares of the slots, as arguments of CLUSTER ADDSLOTSRANGE.
pub fn shares(primaries: usize) -> Vec<String> {
    let bound = |index: usize| index * 16384 / primaries;
    (0..primaries).map(|index| format!("{} {}", bound(index), bound(index + 1) - 1)).collect()
}

impl Hosts {
    /// Forms a cluster of running servers. The first ones get `slots`. With N of these, each
    /// further node at `index` follows the one at `index % N`.
    pub fn join(nodes: Vec<Server>, slots: &[impl AsRef<str>]) -> Hosts {
        let first = (nodes[0].address(), nodes[0].bus_port());
        assemble(nodes.len(), slots, first, |index, line| nodes[index].ask(line));
        Hosts::of(nodes)
    }

    /// Starts a node of each of these makes, and joins them. `None` if a make is not installed.
    pub fn mixed(makes: &[Make], slots: &[impl AsRef<str>], options: &[&str]) -> Option<Hosts> {
        Some(Hosts::join(start_all(makes, options)?, slots))
    }

    /// Joins nodes of [`node`]: a primary for each element of `slots`, then a replica of each.
    pub fn of_make(make: Make, slots: &[&str]) -> Option<Hosts> {
        Some(Hosts::join((0..2 * slots.len()).map(|_| node(make)).collect::<Option<_>>()?, slots))
    }

    /// Joins `primaries` primaries with equal shares of the slots, and `replicas` replicas of each. Waits until they agree.
    pub fn form(primaries: usize, replicas: usize, options: &[&str]) -> Hosts {
        let started = (0..primaries * (1 + replicas)).map(|_| lone(options)).collect();
        Hosts::join(started, &shares(primaries)).agreed()
    }

    /// Like [`Hosts::form`], with client ports and 16 databases.
    pub fn cluster(primaries: usize, replicas: usize, options: &[&str]) -> Hosts {
        Hosts::with_client_ports(primaries, replicas, &[&PATIENT, &["--cluster-databases", "16"], options].concat())
    }

    /// Like [`Hosts::form`], with client ports in their default settings.
    pub fn with_client_ports(primaries: usize, replicas: usize, options: &[&str]) -> Hosts {
        let plain_ports: Vec<u16> = (0..primaries * (1 + replicas)).map(|_| free_port()).collect();
        let start = |port: &u16| lone(&[&["--plain-port", &port.to_string()], options].concat());
        let started = plain_ports.iter().map(start).collect();
        Hosts { plain_ports, ..Hosts::join(started, &shares(primaries)) }.agreed()
    }
}

/// Like [`Hosts::join`], for `count` nodes that run anywhere. `ask` sends a line to a node. `first` has the address and the bus port
/// of node 0.
pub(crate) fn assemble(
    count: usize,
    slots: &[impl AsRef<str>],
    (first, bus): (SocketAddr, u16),
    ask: impl Fn(usize, &str) -> String,
) {
    let order = |index, line: String| assert_eq!(ask(index, &line), "OK", "{line}");
    for index in 0..count {
        order(index, format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1));
        if let Some(slots) = slots.get(index) {
            order(index, format!("CLUSTER ADDSLOTSRANGE {}", slots.as_ref()));
        }
        if index > 0 {
            order(index, format!("CLUSTER MEET {} {} {bus}", first.ip(), first.port()));
        }
    }
    let knows_all = |nodes: String| nodes.lines().count() == count && !nodes.contains("handshake");
    await_that("all nodes know each other", || (0..count).all(|index| knows_all(ask(index, "CLUSTER NODES"))));
    for replica in slots.len()..count {
        order(replica, format!("CLUSTER REPLICATE {}", ask(replica % slots.len(), "CLUSTER MYID")));
    }
    await_that("the cluster works, and its replicas follow", || {
        (0..count).all(|index| ask(index, "CLUSTER INFO").contains("cluster_state:ok"))
            && (slots.len()..count).all(|index| ask(index, "INFO replication").contains("master_link_status:up"))
    });
}

/// The reply of the first node that neither redirects a request nor reports the cluster as down; empty if there is none.
pub fn ask_any<'s>(nodes: impl IntoIterator<Item = &'s Server>, request: &str) -> String {
    let is_answer = |reply: &String| !reply.starts_with("MOVED ") && !reply.starts_with("CLUSTERDOWN ");
    nodes.into_iter().map(|node| node.ask(request)).find(is_answer).unwrap_or_default()
}

/// Sends a request to the owner of its second word. The reply is as by [`shown`].
pub fn ask_owner(router: &mut Router, request: &str) -> String {
    let words = Vec::from_iter(request.split(' ').map(str::as_bytes));
    shown(&router.call(words[1], &words))
}

/// Requests to a node of a cluster. They panic if it refuses.
impl Server {
    pub fn id(&self) -> String {
        self.ask("CLUSTER MYID")
    }

    pub fn is_cluster_ok(&self) -> bool {
        self.cluster_info("cluster_state") == "ok"
    }

    /// The words of its own line in CLUSTER NODES.
    fn myself(&self) -> Vec<String> {
        let nodes = self.ask("CLUSTER NODES");
        let line = nodes.lines().find(|line| line.contains("myself")).expect("a node knows itself");
        line.split(' ').map(str::to_owned).collect()
    }

    /// The slots that it owns, in ascending order.
    pub fn own_slots(&self) -> Vec<u16> {
        let slots = |range: &String| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            Some(first.parse().ok()?..=last.parse().ok()?)
        };
        self.myself()[8..].iter().filter_map(slots).flatten().collect()
    }

    pub fn bus_port(&self) -> u16 {
        let place = self.myself().swap_remove(1);
        place.split(['@', ',']).nth(1).and_then(|port| port.parse().ok()).expect("a node has a bus port")
    }

    #[track_caller]
    pub fn meet(&self, other: &Server) {
        self.order(&format!("CLUSTER MEET {} {} {}", other.address().ip(), other.port(), other.bus_port()));
    }

    /// Makes it a replica, as soon as it knows the primary.
    #[track_caller]
    pub fn replicate(&self, primary: &Server) {
        let order = format!("CLUSTER REPLICATE {}", primary.id());
        await_that("the replica knows its primary", || self.ask(&order) == "OK");
    }

    /// Begins to move a range of slots as a whole.
    #[track_caller]
    pub fn migrate_slots(&self, first: u16, last: u16, target: &Server) {
        self.order(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {}", target.id()));
    }

    /// The fields of its slot migrations, the newest first.
    pub fn migrations(&self) -> Vec<BTreeMap<String, String>> {
        items(&self.connect().reply("CLUSTER GETSLOTMIGRATIONS")).iter().map(fields).collect()
    }

    /// Marks a slot on both nodes, so that it can move key by key.
    #[track_caller]
    pub fn open_slot(&self, slot: u16, target: &Server) {
        target.order(&format!("CLUSTER SETSLOT {slot} IMPORTING {}", self.id()));
        self.order(&format!("CLUSTER SETSLOT {slot} MIGRATING {}", target.id()));
    }

    /// Creates a cluster client that asks this node first.
    pub fn router(&self) -> Router {
        Router::new(self.address(), None)
    }

    /// Writes the keys with these numbers to its cluster, such as `key:0`. The value of each is its name.
    #[track_caller]
    pub fn write_keys(&self, numbers: Range<usize>) {
        let mut router = self.router();
        for number in numbers {
            assert_eq!(ask_owner(&mut router, &format!("SET key:{number} key:{number}")), "OK", "key:{number}");
        }
    }

    /// The keys of [`Server::write_keys`] that lack their value.
    pub fn lost_keys(&self, numbers: Range<usize>) -> Vec<String> {
        let mut router = self.router();
        let keys = numbers.map(|number| format!("key:{number}"));
        keys.filter(|key| ask_owner(&mut router, &format!("GET {key}")) != *key).collect()
    }
}

/// Numbers as keys, whose slots are in this range.
pub fn keys_in(slots: std::ops::Range<u16>) -> impl Iterator<Item = String> {
    (0_u32..).map(|number| number.to_string()).filter(move |key| slots.contains(&slot(key.as_bytes())))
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
        assert_ne!(slot(b"{}a"), slot(b"{}b"), "an empty tag does not count");
    }
}
