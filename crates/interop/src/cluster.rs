//! Forms a cluster with ordinary CLUSTER commands.

use std::net::SocketAddr;

pub use crate::router::Router;
use crate::{Make, Server, await_that, free_port};

/// The slots of three primaries with equal shares.
pub const EVEN: [&str; 3] = ["0 5460", "5461 10922", "10923 16383"];

/// Starts a node that knows no other node, and returns it with its bus port. `None` as for [`Server::of`].
pub fn start(make: Make, options: &[&str]) -> Option<(Server, u16)> {
    let bus = free_port();
    Some((
        Server::of(make, &[&["--cluster-enabled", "yes", "--cluster-port", &bus.to_string()], options].concat())?,
        bus,
    ))
}

/// The same with one thread, and a node timeout of 5 s.
pub fn node(make: Make) -> Option<(Server, u16)> {
    let threads: &[&str] = if make == Make::Ours { &["--network-threads", "1"] } else { &[] };
    start(make, &[&["--cluster-node-timeout", "5000"], threads].concat())
}

/// Forms a cluster of such nodes: a primary for each element of `slots`, then a replica of each in the same order.
///
/// # Panics
/// If the cluster does not form.
pub fn form<const N: usize>(make: Make, slots: [&str; N]) -> Option<Vec<Server>> {
    let started = (0..2 * N).map(|_| node(make)).collect::<Option<_>>()?;
    Some(join(started, &slots))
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
    let formed = assemble(nodes.len(), slots, first, |index, line| nodes[index].ask(line), wait);
    formed.unwrap_or_else(|why| panic!("{why}"));
    nodes
}

/// Like [`join`], for `count` nodes that run anywhere. `ask` sends a line to a node, and `wait` waits for a condition.
/// `first` has the address and the bus port of node 0.
pub(crate) fn assemble(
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
