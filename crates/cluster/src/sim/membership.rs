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
        self.members.insert(host);
        self.start(host, false);
        self.meet_somebody(host);
    }

    /// Makes a node without slots a replica of a random primary that has some.
    pub(super) fn adopt(&mut self, host: usize) {
        let is_free = |machine: &Cluster| {
            machine.myself().is_primary() && machine.myself().slots.is_empty() && machine.imports.is_empty()
        };
        let Some(machine) = self.machine(host).filter(|machine| is_free(machine)) else { return };
        let leading: Vec<NodeId> = machine.nodes.iter().filter(|node| node.leads_shard()).map(|node| node.id).collect();
        if leading.is_empty() {
            return;
        }
        let primary = leading[self.rng.below(leading.len() as u64) as usize];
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
        let Some(machine) = self.machine(host) else { return false };
        let id = machine.id();
        let running = || (0..self.processes.len()).filter_map(|host| self.machine(host));
        let is_fine = |primary: NodeId| running().any(|other| other.id() == primary && other.myself().leads_shard());
        let is_spare = match machine.myself().primary() {
            Some(primary) => is_fine(primary) && !machine.nodes[primary].is_failed(),
            None => machine.imports.is_empty(),
        };
        let owns = |other: &Cluster| other.nodes.get(id).is_some_and(|node| !node.slots.is_empty());
        let exports_to_it = |other: &Cluster| other.exports.values().any(|export| export.to == id);
        is_spare && self.members.len() > 4 && !running().any(|other| owns(other) || exports_to_it(other))
    }

    fn forget(&mut self, id: NodeId) {
        for host in self.members.clone() {
            if self.machine(host).is_some_and(|machine| machine.knows(id)) {
                self.order(host, Order::Forget(id));
            }
        }
    }

    fn meet_somebody(&mut self, host: usize) {
        let belongs = |other: &usize| self.machine(*other).is_some_and(|machine| !is_astray(machine));
        let others: Vec<usize> =
            self.members.iter().copied().filter(|other| *other != host && belongs(other)).collect();
        if others.is_empty() {
            return;
        }
        let through = others[self.rng.below(others.len() as u64) as usize];
        self.order(host, Order::Meet { address: World::address_for_meet(through) });
    }

    /// Repeats commands that may have failed: members forget the nodes that have left, and nodes that know no member meet one.
    pub(super) fn settle_membership(&mut self) {
        for id in self.left.clone() {
            self.forget(id);
        }
        for host in self.members.clone() {
            if self.machine(host).is_some_and(is_astray) {
                self.meet_somebody(host);
            }
        }
    }
}

/// Whether a node does not belong to the cluster: it knows no node with slots, or reports that the others don't know it.
fn is_astray(machine: &Cluster) -> bool {
    machine.rejoining.is_forgotten || machine.nodes.iter().all(|node| node.slots.is_empty())
}
