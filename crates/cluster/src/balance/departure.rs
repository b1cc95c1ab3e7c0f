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
        #[cfg(test)]
        if self.config.planted == Some(crate::config::Planted::RemembersDeparted) {
            return;
        }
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
