//! Acts on a crash before the node timeout, as far as there is a proof.
//!
//! When a process ends, its machine closes its links and refuses new ones. That proves the end, but not that a replica has the
//! writes. So a primary with slots is suspected early only for a *complete* replica that can be elected:
//!
//! 1. The replica has applied its stream to the end, and the primary has answered no ping after that end.
//! 2. It has the last offset that the primary has announced, to the replica and to the voter.
//!
//! Such a replica suspects its primary, and its gossip says so. Each voter that has seen the crash, too, then joins in. Otherwise all
//! wait for the node timeout as Redis does, and a restart passes unnoticed. With `sync-replication`, the sync set has the proof.
//!
//! A primary that is stopped on request says so first. Its end is no crash, and all wait for the node timeout. `last_write` has the
//! exception.

use quorate_stdx::{CopyEnd, Mono};

use crate::NodeId;
use crate::bus::packet::{Header, Heartbeat};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::node::{Health, Node, Stream};

/// Whether the node's last known process has announced its end.
fn was_stopped(node: &Node) -> bool {
    let run = node.identity.and_then(|identity| identity.run);
    run.is_some() && run == node.stopped_run
}

impl Cluster {
    /// The node's port refuses connections. This only counts if the node has answered before: otherwise it may not have started
    /// yet.
    pub(crate) fn on_connection_refused(&mut self, id: NodeId) {
        let now = self.now.mono;
        let node = self.node_mut(id);
        if node.is_probe() {
            // The search for seeds goes on without it.
            self.remove_node(id);
            return;
        }
        if node.is_in_handshake() || node.pong_received.is_none() {
            return;
        }
        node.is_gone = true;
        node.missed_at.get_or_insert(now);
        self.judge_crash(id);
        // A replica may have told of the crash before this node saw it. One of an earlier release tells only when it is asked.
        let node = &self.nodes[id];
        if !self.config.is_durable && node.is_fine() && !node.is_late && self.myself().is_voter() {
            self.send_heartbeats(Heartbeat::Ping, |node| node.primary() == Some(id) && node.ping_sent.is_none());
        }
    }

    pub(crate) fn on_stopping(&mut self) {
        let me = self.me;
        self.restart.is_stopping = true;
        self.tell(|node| node.primary() == Some(me) || node.is_voter());
    }

    pub(crate) fn on_farewell(&mut self, sender: NodeId, header: &Header) {
        self.node_mut(sender).stopped_run = header.identity.and_then(|identity| identity.run);
        if self.myself().primary() == Some(sender) {
            self.restart.misses_farewell = false;
        }
    }

    /// Whether the process of a primary has ended without notice.
    fn has_crashed(&self, primary: &Node) -> bool {
        self.config.crash_evidence && primary.is_gone && !was_stopped(primary)
    }

    /// The driver has reported the state of the data.
    pub(crate) fn note_stream(&mut self) {
        if self.status.is_linked {
            if self.stream != Stream::Flows {
                self.restart.followed_run = None;
                self.restart.lineage = None;
            }
            // After our own start, the stream may come before the primary's first packet.
            if self.restart.followed_run.is_none() {
                self.restart.followed_run = self.own_primary().and_then(|primary| primary.identity?.run);
            }
            self.stream = Stream::Flows;
            self.restart.misses_farewell = self.own_primary().is_some_and(|primary| !was_stopped(primary));
            return;
        }
        if self.stream == Stream::Flows {
            self.stream = Stream::Ended { at: self.now.mono };
            self.ask_whether_primary_lives();
        }
        if let Some(primary) = self.own_primary() {
            self.judge_crash(primary.id);
        }
    }

    fn ask_whether_primary_lives(&mut self) {
        if !self.config.is_durable
            && let Some(primary) = self.myself().primary()
        {
            self.send_heartbeats(Heartbeat::Ping, |node| node.id == primary && node.ping_sent.is_none());
        }
    }

    /// Our primary has answered the ping of this time.
    pub(crate) fn note_living_primary(&mut self, asked_at: Mono) {
        match self.stream {
            Stream::Ended { at } if asked_at >= at => self.stream = Stream::Missed,
            Stream::Ended { .. } => self.ask_whether_primary_lives(),
            Stream::Missed | Stream::Flows => {}
        }
    }

    /// Whether this replica has all that its crashed primary is known to have written.
    pub(crate) fn is_complete(&self, primary: &Node) -> bool {
        let has_ended_in_crash = self.has_crashed(primary) && matches!(self.stream, Stream::Ended { .. });
        has_ended_in_crash && self.has_history() && primary.is_covered_by(CopyEnd::new(self.status.offset))
    }

    /// Suspects a node if its process has ended, and this node needs no word of a replica.
    fn judge_crash(&mut self, id: NodeId) {
        let node = &self.nodes[id];
        if !node.is_gone || !node.is_fine() {
            return;
        }
        let is_our_primary = self.myself().primary() == Some(id);
        // The report must carry our final offset. A replica that loses the election with more data has to load its data again.
        if is_our_primary && self.status.is_linked && self.config.requires_second_copy && self.config.is_quick() {
            self.watch_silence(id);
        } else if self.config.is_durable || !node.leads_shard() || self.has_left_nothing(node) {
            self.suspect_ended_process(id);
        } else if is_our_primary && self.is_complete(node) && self.takeover() == Some(Ok(())) {
            self.suspect_ended_process(id);
            self.tell_of(vec![self.nodes[id].gossip(self.me)], Node::is_voter);
        }
    }

    /// The gossip of a replica says that its own primary is down.
    pub(crate) fn note_successor(&mut self, replica: NodeId, primary: NodeId) {
        let replica = &self.nodes[replica];
        let primary = &self.nodes[primary];
        let can_replace = replica.may_stand() && primary.is_covered_by(replica.offset);
        if !self.config.is_durable && self.has_crashed(primary) && primary.is_fine() && can_replace {
            self.suspect_ended_process(primary.id);
        }
    }

    fn suspect_ended_process(&mut self, id: NodeId) {
        self.node_mut(id).health = Health::Suspected;
        self.announce(Event::ProcessGone(id));
        self.state.is_stale = true;
        self.spread_suspicion();
        self.fail_if_agreed(id);
    }

    /// Whether a node that answers again had crashed, and Redis would not have missed it yet.
    pub(crate) fn has_restarted_in_time(&self, node: &Node) -> bool {
        node.is_gone && node.missed_at.is_some_and(|at| self.now.mono.since(at) < self.config.node_timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{NOW, id, primary, replica, started};
    use crate::{Config, SavedNode, Slots};

    /// Node 2 is one of three primaries, and has last announced the offset 100.
    fn cluster_with(config: Config, third_primary: u64, replica: SavedNode) -> Cluster {
        let shard = |number: u64, slot| primary(number, number, Slots::of_range(slot, slot));
        let mut cluster = started(config, vec![shard(2, 0), shard(3, 1), shard(third_primary, 2), replica]);
        cluster.node_mut(id(2)).pong_received = Some(NOW);
        cluster.node_mut(id(2)).offset = CopyEnd::new(100);
        cluster.status.has_data = true;
        cluster.status.linked_at = Some(NOW.mono);
        cluster
    }

    fn report(cluster: &mut Cluster, is_linked: bool, offset: u64) {
        cluster.status.is_linked = is_linked;
        cluster.status.offset = offset;
        cluster.note_stream();
    }

    #[test]
    fn a_replica_reports_a_crash_only_with_the_whole_stream() {
        let quick = Config { is_durable: true, quick_failover: true, requires_second_copy: true, ..Config::default() };
        for config in [quick, Config::default()] {
            let mut cluster = cluster_with(config, 4, replica(1, 2));
            report(&mut cluster, true, 100);
            cluster.on_connection_refused(id(2));
            assert!(cluster.nodes[id(2)].is_fine());
            report(&mut cluster, false, 100);
            assert!(!cluster.nodes[id(2)].is_fine());
        }
    }

    #[test]
    fn a_replica_that_lags_or_was_outlived_waits_for_the_node_timeout() {
        for (offset, is_outlived) in [(99, false), (100, true)] {
            let mut cluster = cluster_with(Config::default(), 4, replica(1, 2));
            report(&mut cluster, true, offset);
            report(&mut cluster, false, offset);
            if is_outlived {
                cluster.note_living_primary(NOW.mono);
            }
            cluster.on_connection_refused(id(2));
            let primary = &cluster.nodes[id(2)];
            assert!(primary.is_fine() && cluster.must_await_node_timeout(primary));
        }
    }

    #[test]
    fn a_voter_suspects_a_crashed_primary_only_for_a_replica_with_its_last_offset() {
        let mut cluster = cluster_with(Config::default(), 1, replica(4, 2));
        cluster.on_connection_refused(id(2));
        for offset in [99, 100] {
            assert!(cluster.nodes[id(2)].is_fine());
            cluster.node_mut(id(4)).offset = CopyEnd::new(offset);
            cluster.note_successor(id(4), id(2));
        }
        assert!(!cluster.nodes[id(2)].is_fine());
    }
}
