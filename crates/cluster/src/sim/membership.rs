//! Nodes that join and leave the simulated cluster by an operator's commands. A joining node is new and empty. A leaving node has
//! no slots and is not needed. Commands that a fault has prevented are repeated in the end, as an operator would do.

use super::world::World;
use crate::{Cluster, NodeId, Order};

impl World {
    /// Starts a new node on a host without one. It meets a running node.
    pub(super) fn join(&mut self, host: usize) {
        if self.members.contains(&host) {
            return;
        }
        self.start(host, false);
        self.meet_somebody(host);
    }

    /// Makes a node without slots a replica of a random primary that has some.
    pub(super) fn adopt(&mut self, host: usize) {
        let is_free = |machine: &Cluster| {
            machine.myself().is_primary() && machine.myself().slots.is_empty() && machine.imports.is_empty()
        };
        let Some(machine) = self.machines[host].as_ref().filter(|machine| is_free(machine)) else { return };
        let leading: Vec<NodeId> = machine.nodes.iter().filter(|node| node.leads_shard()).map(|node| node.id).collect();
        if leading.is_empty() {
            return;
        }
        let primary = leading[self.rng.index(leading.len())];
        self.order(host, Order::Replicate { primary, is_empty: true });
    }

    /// Removes a node that is not needed. The running nodes forget it.
    pub(super) fn leave(&mut self, host: usize) {
        if !self.may_leave(host) {
            return;
        }
        let id = self.id(host);
        self.members.remove(&host);
        self.left.push(id);
        self.end(host);
        self.forget(id);
    }

    /// Whether no node sees slots of this one or exports any to it, and its primary, if it has one, runs.
    fn may_leave(&self, host: usize) -> bool {
        let Some(machine) = self.machines[host].as_ref() else { return false };
        let id = machine.id();
        let is_fine =
            |primary: NodeId| self.running().any(|other| other.id() == primary && other.myself().leads_shard());
        let is_spare = match machine.myself().primary() {
            Some(primary) => is_fine(primary) && !machine.nodes[primary].is_failed(),
            None => machine.imports.is_empty(),
        };
        let owns = |other: &Cluster| other.nodes.get(id).is_some_and(|node| !node.slots.is_empty());
        let exports_to_it = |other: &Cluster| other.exports.values().any(|export| export.to == id);
        is_spare && self.members.len() > 4 && !self.running().any(|other| owns(other) || exports_to_it(other))
    }

    fn forget(&mut self, id: NodeId) {
        for host in self.hosts_where(|node| node.knows(id)) {
            self.order(host, Order::Forget(id));
        }
    }

    fn meet_somebody(&mut self, host: usize) {
        let others = self.hosts_where(|node| !is_astray(node));
        if others.is_empty() {
            return;
        }
        let through = others[self.rng.index(others.len())];
        self.order(host, Order::Meet { address: self.address(through) });
    }

    /// Repeats commands that may have failed: members forget the nodes that have left, and nodes that know no member meet one.
    pub(super) fn settle_membership(&mut self) {
        for id in self.left.clone() {
            self.forget(id);
        }
        for host in self.hosts_where(is_astray) {
            self.meet_somebody(host);
        }
    }
}

/// Whether a node does not belong to the cluster: it knows no node with slots, or reports that the others don't know it.
fn is_astray(machine: &Cluster) -> bool {
    machine.rejoining.is_forgotten || machine.nodes.iter().all(|node| node.slots.is_empty())
}
