//! Replica migration: a primary that has lost all its replicas gets one from a primary with replicas to spare.

use crate::NodeId;
use crate::cluster::Cluster;
use crate::event::Event;
use crate::node::Node;
use crate::timers::ORPHAN_WAIT;

impl Cluster {
    /// Counts the working replicas of each primary, and marks the primaries that have lost all of theirs.
    fn count_replicas(&mut self) {
        let now = self.now.mono;
        let mut working = vec![0; self.nodes.len()];
        let primaries = self.nodes.iter().filter(|node| !node.is_failed()).filter_map(Node::primary);
        for place in primaries.filter_map(|primary| self.nodes.place(primary)) {
            working[place] += 1;
        }
        let mut working = working.into_iter();
        self.nodes.change_all(|node| {
            node.replicas = working.next().expect("there is a count for each node");
            node.had_replicas |= node.replicas > 0;
            let is_orphan = node.leads_shard() && !node.is_failed() && node.had_replicas && node.replicas == 0;
            node.orphaned_since = if is_orphan { node.orphaned_since.or(Some(now)) } else { None };
        });
    }

    /// Runs at each tick. Moves this node to a primary without replicas, if this node is the one to go.
    pub(crate) fn look_for_orphans(&mut self) {
        if std::mem::take(&mut self.has_turned) {
            self.count_replicas();
        }
        let Some(primary) = self.own_primary() else { return };
        let ours = primary.replicas;
        let may_go = self.config.replica_migration && self.state.is_ok && !self.is_by_hand() && !self.has_coordinator();
        if !may_go || !self.has_spare_copy() || ours < 2 || ours <= self.config.migration_barrier as usize {
            return;
        }
        if let Some(target) = self.orphan_for_us(ours) {
            self.announce(Event::Migrating { to: target });
            self.follow(target);
        }
    }

    /// The primary that this node should move to. Of all replicas of the primaries with the most replicas, the one with the
    /// smallest ID moves. Our primary has `ours` working replicas.
    fn orphan_for_us(&self, ours: usize) -> Option<NodeId> {
        let now = self.now.mono;
        let counts = self.nodes.iter().filter(|node| node.leads_shard()).map(|node| node.replicas);
        let most = counts.max().filter(|most| *most == ours)?;
        let has_most = |primary: NodeId| self.nodes.get(primary).is_some_and(|node| node.replicas == most);
        let is_spare = |node: &&Node| !node.is_failed() && node.primary().is_some_and(has_most);
        let first = self.nodes.iter().filter(is_spare).map(|node| node.id).min()?;
        let has_waited = |node: &&Node| node.orphaned_since.is_some_and(|since| now.since(since) > ORPHAN_WAIT);
        let target = self.nodes.iter().find(has_waited)?;
        (first == self.me).then_some(target.id)
    }
}
