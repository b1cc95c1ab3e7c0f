//! Tells, while the primary still works, whether this replica could replace it, and which nodes answer on the bus. Nothing here
//! changes the machine, and the conditions are those that `election` applies.

use crate::cluster::Cluster;
use crate::failover::election::Obstacle;
use crate::node::Node;
use crate::{NodeEndpoint, NodeId};

/// Whether a port of another node answers this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortState {
    /// The first attempt has not ended.
    Untried,
    Up,
    Down,
}

impl PortState {
    /// The word in INFO.
    pub fn word(self) -> &'static str {
        match self {
            PortState::Untried => "untried",
            PortState::Up => "up",
            PortState::Down => "down",
        }
    }
}

/// Another node, as this one sees it.
#[derive(Debug, Clone)]
pub struct PeerView {
    pub id: NodeId,
    pub endpoint: NodeEndpoint,
    pub bus: PortState,
    pub is_of_our_shard: bool,
    pub is_voter: bool,
    /// It has `cluster-replica-no-failover yes`.
    pub is_barred: bool,
    pub has_slots: bool,
    /// A majority of the voters misses it.
    pub has_failed: bool,
    /// Of recent pings on the bus. Zero before the second answer.
    pub round_trip: std::time::Duration,
    /// `availability-zone` and `machine-name` as the bus carries them; empty if the node announces none.
    pub zone: String,
    pub machine: String,
}

impl Cluster {
    /// Whether this node would take over if its primary failed now. `None` unless it follows a primary with slots.
    pub fn takeover(&self) -> Option<Result<(), Obstacle>> {
        let primary = self.own_primary().filter(|primary| primary.leads_shard())?;
        Some(self.check_candidacy(primary).and_then(|()| self.check_support(primary.id)))
    }

    /// Whether the sync set would let this candidate lead, and whether enough voters would hear its request.
    fn check_support(&self, primary: NodeId) -> Result<(), Obstacle> {
        if self.status.is_durable && !self.has_all_writes() {
            return Err(Obstacle::LacksWrites);
        }
        let voters = || self.nodes.iter().filter(|node| node.is_voter() && node.id != primary);
        if voters().count() < self.majority() {
            return Err(Obstacle::TooFewVoters);
        }
        let answers = |node: &&Node| node.id == self.me || self.bus_state(node) != PortState::Down;
        if voters().filter(answers).count() < self.majority() {
            return Err(Obstacle::CutOff);
        }
        Ok(())
    }

    /// Whether this node has slots, or follows a primary with slots.
    pub fn is_in_shard(&self) -> bool {
        self.shard_primary().leads_shard()
    }

    /// All other nodes except those in handshake.
    pub fn peer_views(&self) -> Vec<PeerView> {
        let primary = self.shard_primary().id;
        let view = |node: &Node| PeerView {
            id: node.id,
            endpoint: NodeEndpoint::of(node, self.config.encrypted),
            bus: self.bus_state(node),
            is_of_our_shard: node.id == primary || node.primary() == Some(primary),
            is_voter: node.is_voter(),
            is_barred: node.told.any(crate::NodeFlags::NO_FAILOVER),
            has_slots: node.leads_shard(),
            has_failed: node.is_failed(),
            round_trip: node.round_trip(),
            zone: node.zone.clone(),
            machine: node.machine.clone(),
        };
        self.nodes.iter().filter(|node| node.id != self.me && !node.is_in_handshake()).map(view).collect()
    }

    /// Only answers on our own link count, because a request for a vote takes that link. A node behind a blocked port is
    /// never suspected while its own packets arrive.
    fn bus_state(&self, node: &Node) -> PortState {
        let is_overdue = node.ping_sent.is_some_and(|ping| self.now.mono.since(ping.mono) > self.config.node_timeout);
        if is_overdue || node.is_gone {
            PortState::Down
        } else if node.has_answered() {
            PortState::Up
        } else {
            PortState::Untried
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{NOW, id, primary, replica, started};
    use crate::{Config, Slots};

    #[test]
    fn a_replica_names_each_obstacle_until_none_is_left() {
        let config = Config { no_failover: true, ..Config::default() };
        let mut cluster = started(config, vec![replica(1, 2), primary(2, 2, Slots::all()), replica(3, 2)]);
        cluster.status.is_durable = true;
        assert_eq!(cluster.takeover(), Some(Err(Obstacle::Forbidden)));
        cluster.config.no_failover = false;
        assert_eq!(cluster.takeover(), Some(Err(Obstacle::StaleData)));
        cluster.status.has_data = true;
        cluster.status.is_linked = true;
        assert_eq!(cluster.takeover(), Some(Err(Obstacle::LacksWrites)));
        cluster.status.is_member = true;
        assert_eq!(cluster.takeover(), Some(Err(Obstacle::TooFewVoters)));
        cluster.node_mut(id(1)).has_vote = true;
        cluster.node_mut(id(3)).has_vote = true;
        cluster.node_mut(id(3)).ping_sent = Some(NOW);
        cluster.now.mono = NOW.mono + 2 * cluster.config.node_timeout;
        cluster.node_mut(id(3)).heard = cluster.now.mono;
        assert_eq!(cluster.takeover(), Some(Err(Obstacle::CutOff)));
        cluster.node_mut(id(3)).ping_sent = None;
        assert_eq!(cluster.takeover(), Some(Ok(())));
    }
}
