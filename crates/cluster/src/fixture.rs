//! The nodes and packets with which unit tests begin.

use quorate_stdx::{Machine as _, Mono, Now, Rng, UnixMs};

use crate::packet::{Body, Header, Heartbeat, Packet};
use crate::{Address, Cluster, Config, Epoch, Input, LinkId, NodeFlags, NodeId, NodesConf, Output, SavedNode, Slots};

pub(crate) const NOW: Now = Now { mono: Mono(1_000_000), unix: UnixMs(1_700_000_000_000) };
/// The link on which all packets arrive, from 10.0.0.2 to 10.0.0.1.
pub(crate) const LINK: LinkId = LinkId::From(1);

pub(crate) fn id(seed: u64) -> NodeId {
    NodeId::random(&mut Rng::new(seed))
}

/// Node 1 is the one under test.
pub(crate) fn primary(number: u64, epoch: u64, slots: Slots) -> SavedNode {
    let flags = NodeFlags::PRIMARY.and_if(number == 1, NodeFlags::MYSELF);
    SavedNode { flags, config_epoch: Epoch(epoch), slots, ..SavedNode::new(id(number)) }
}

pub(crate) fn empty_primary(number: u64) -> SavedNode {
    primary(number, 0, Slots::none())
}

pub(crate) fn replica(number: u64, of: u64) -> SavedNode {
    let flags = NodeFlags::REPLICA.and_if(number == 1, NodeFlags::MYSELF);
    SavedNode { flags, primary: Some(id(of)), ..SavedNode::new(id(number)) }
}

/// A machine that has started with these nodes in its nodes.conf, and has accepted [`LINK`].
pub(crate) fn started(config: Config, nodes: Vec<SavedNode>) -> Cluster {
    let mut machine = Cluster::new(config, Some(NodesConf { nodes, ..NodesConf::default() }), 1, NOW);
    machine.handle(NOW, Input::Accepted { link: LINK, from: "10.0.0.2".into(), local: "10.0.0.1".into() });
    machine
}

/// The header of a primary without slots.
pub(crate) fn header(sender: u64) -> Header {
    Header {
        sender: id(sender),
        address: Address { port: 7000, bus_port: 17000, ..Address::default() },
        flags: NodeFlags::PRIMARY,
        state_ok: true,
        knows_extensions: true,
        ..Header::default()
    }
}

pub(crate) fn ping() -> Body {
    Body::Heartbeat { kind: Heartbeat::Ping, entries: Vec::new(), extensions: Vec::new() }
}

/// Hands a packet in. Returns all outputs since the last call.
pub(crate) fn receive(machine: &mut Cluster, header: Header, body: Body) -> Vec<Output> {
    machine.handle(NOW, Input::Received { link: LINK, packet: Packet::new(header, body) });
    std::iter::from_fn(|| machine.poll_output()).collect()
}
