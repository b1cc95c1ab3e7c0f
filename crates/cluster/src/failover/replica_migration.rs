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
        let mut working_counts = vec![0; self.nodes.len()];
        let primaries = self.nodes.iter().filter(|node| !node.is_failed()).filter_map(Node::primary);
        for primary in primaries {
            if let Some(place) = self.nodes.place(primary) {
                working_counts[place] += 1;
            }
        }
        let mut working_counts = working_counts.into_iter();
        self.nodes.change_all(|node| {
            node.replicas = working_counts.next().expect("there is a count for each node");
            node.had_replicas |= node.replicas > 0;
            let is_orphan = node.leads_shard() && !node.is_failed() && node.had_replicas && node.replicas == 0;
            if is_orphan {
                node.orphaned_since.get_or_insert(now);
            } else {
                node.orphaned_since = None;
            }
        });
    }

    /// Runs at each tick. Moves this node to a primary without replicas, if this node is the one to go.
    pub(crate) fn look_for_orphans(&mut self) {
        if self.is_replica_count_stale {
            self.is_replica_count_stale = false;
            self.count_replicas();
        }
        let Some(primary) = self.own_primary() else { return };
        let our_replica_count = primary.replicas;
        let may_go = self.config.replica_migration
            && self.state.is_ok
            && !self.is_taking_over_manually()
            && !self.has_coordinator();
        let leaves_enough_replicas =
            our_replica_count >= 2 && our_replica_count > self.config.migration_barrier as usize;
        if !may_go || !self.has_spare_copy() || !leaves_enough_replicas {
            return;
        }
        if let Some(target) = self.orphan_for_us(our_replica_count) {
            self.announce(Event::Migrating { to: target });
            self.follow(target);
        }
    }

    /// The primary that this node should move to. Of all replicas of the primaries with the most replicas, the one with the
    /// smallest ID moves. Our primary has `our_replica_count` working ones.
    fn orphan_for_us(&self, our_replica_count: usize) -> Option<NodeId> {
        let now = self.now.mono;
        let counts = self.nodes.iter().filter(|node| node.leads_shard()).map(|node| node.replicas);
        let highest_count = counts.max()?;
        if highest_count != our_replica_count {
            return None;
        }
        let has_most_replicas =
            |primary: NodeId| self.nodes.get(primary).is_some_and(|node| node.replicas == highest_count);
        let is_spare = |node: &&Node| !node.is_failed() && node.primary().is_some_and(has_most_replicas);
        let first_spare = self.nodes.iter().filter(is_spare).map(|node| node.id).min()?;
        if first_spare != self.me {
            return None;
        }
        let has_waited = |node: &&Node| node.orphaned_since.is_some_and(|since| now.since(since) > ORPHAN_WAIT);
        self.nodes.iter().find(has_waited).map(|orphan| orphan.id)
    }
}
