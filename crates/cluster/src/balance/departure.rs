//! Each node forgets the nodes that have left.
//!
//! The coordinator does that for all nodes, but only if it knows the departed node. It may have joined later, and gossip
//! names no node whose address another one has taken. So a node shows its departure in the header of each packet, and
//! the others need no coordinator to draw the conclusion.

use std::time::Duration;

use super::BalanceSettings;
use crate::NodeId;
use crate::cluster::Cluster;
use crate::event::Event;
use crate::node::Node;

/// A node that has only moved to another address is heard from there within this time.
const SILENCE: Duration = Duration::from_secs(3);

impl Cluster {
    /// Runs at each tick.
    pub(super) fn forget_departed(&mut self, settings: &BalanceSettings) {
        let is_due = |node: &&Node| self.has_departed(node) && !self.is_missed(node, settings);
        let departed: Vec<NodeId> = self.nodes.iter().filter(is_due).map(|node| node.id).collect();
        for node in departed {
            // This node can't forget its own primary.
            if self.forget(node).is_ok() {
                self.announce(Event::Balance(format!("Balance: this node forgets {node}, which has left")));
            }
        }
    }

    /// Whether a node has announced its departure and then ended. Silence alone could be a fault of this node's network.
    fn has_departed(&self, node: &Node) -> bool {
        let has_ended = node.is_failed() || node.address.ip.is_none();
        node.leaves() && has_ended && self.now.mono.since(node.heard) >= SILENCE
    }

    /// Whether the return of a node could still help. A voter is never forgotten here, because that changes the majority.
    fn is_missed(&self, node: &Node, settings: &BalanceSettings) -> bool {
        let primary = node.primary().filter(|primary| self.nodes.get(*primary).is_some_and(Node::leads_shard));
        let replaces = |other: &&Node| other.id != node.id && other.primary() == primary && other.is_fine();
        let lacks_replicas = || self.nodes.iter().filter(replaces).count() < settings.replicas.unwrap_or(1);
        node.is_voter() || (primary.is_some() && lacks_replicas())
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::{Mono, Now, Rng, UnixMs};

    use super::*;
    use crate::bus::packet::Identity;
    use crate::{Config, NodeFlags, NodesConf, SavedNode, Slots};

    const NOW: Now = Now { mono: Mono(10_000_000), unix: UnixMs(1_700_000_000_000) };

    /// Whether a primary forgets a replica that has left and lost its address. `change` alters it and the other replica.
    fn is_forgotten(change: fn(&mut Cluster, [NodeId; 2])) -> bool {
        let [me, left, other] = [1, 2, 3].map(|seed| NodeId::random(&mut Rng::new(seed)));
        let replica = |id| SavedNode { flags: NodeFlags::REPLICA, primary: Some(me), ..SavedNode::new(id) };
        let myself = SavedNode { flags: NodeFlags::MYSELF.and(NodeFlags::PRIMARY), ..SavedNode::new(me) };
        let conf = NodesConf { nodes: vec![myself, replica(left), replica(other)], ..NodesConf::default() };
        let mut machine = Cluster::new(Config::default(), Some(conf), 1, NOW);
        machine.assign_slots(&Slots::of_range(0, 99), Some(me));
        let node = machine.node_mut(left);
        (node.identity, node.heard) = (Some(Identity { leaves: true, ..Identity::default() }), Mono(0));
        change(&mut machine, [left, other]);
        machine.forget_departed(&BalanceSettings::default());
        !machine.nodes.has(left)
    }

    #[test]
    fn a_node_is_forgotten_only_if_it_has_left_has_ended_and_is_not_missed() {
        assert!(is_forgotten(|_, _| {}));
        assert!(!is_forgotten(|machine, [left, _]| machine.node_mut(left).identity = None));
        assert!(!is_forgotten(|machine, [left, _]| machine.node_mut(left).heard = NOW.mono));
        assert!(!is_forgotten(|machine, [left, _]| machine.node_mut(left).address.ip = Some("10.0.0.2".into())));
        assert!(!is_forgotten(|machine, [left, _]| machine.node_mut(left).has_vote = true));
        assert!(!is_forgotten(|machine, [_, other]| machine.remove_node(other)));
    }
}
