//! Failure detection: a single node can suspect another one (PFAIL), but only a majority of the voters marks it as failed
//! (FAIL).
//!
//! ```text
//!           silent for the node timeout, or gone        a majority of voters agrees, or a FAIL message
//!   Fine ─────────────────────────────────► Suspected ──────────────────────────────────────────► Failed
//!     ▲                answers                  │                                                    │
//!     └─────────────────────────────────────────┴───────── answers, and has no slots to lose ◄───────┘
//! ```
//!
//! A crash may be suspected before the node timeout; see `crash`. A primary reports a suspected node to other primaries at once, in an
//! ordinary heartbeat. A Redis node counts the report, and decides by its own clock.

use std::collections::BTreeSet;

use crate::NodeId;
use crate::bus::packet::Body;
use crate::cluster::Cluster;
use crate::event::Event;
use crate::node::{Health, Node};
use crate::nodes::Count;
use crate::timers::RESIGNATION_VALIDITY;

/// If more nodes than this are suspected or late, only the periodic heartbeats report them.
const SPREAD_NODES_MAX: usize = 4;
/// Number of primaries that get each report. In a large cluster, reports from every node to every node would be too much traffic.
const COLLECTOR_COUNT: usize = 8;

impl Cluster {
    /// If this node has a vote, reports the suspected nodes at once to the primaries that collect such reports. If a large part of
    /// the cluster is cut off, the periodic heartbeats do this.
    pub(crate) fn spread_suspicion(&mut self) {
        if !self.myself().is_voter() || self.nodes.count(Count::Suspected) > SPREAD_NODES_MAX {
            return;
        }
        let suspected = self.nodes.iter().filter(|node| node.health == Health::Suspected);
        let collectors: BTreeSet<NodeId> = suspected.clone().flat_map(|node| self.report_collectors(node.id)).collect();
        let reports = suspected.map(|node| node.gossip(self.me)).collect();
        self.tell_of(reports, |node| collectors.contains(&node.id));
    }

    /// The primaries that collect the reports about a node, and tell all nodes when a majority agrees. Their IDs follow that of the
    /// node, so that all reporting nodes choose the same ones.
    fn report_collectors(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        let can_collect = |voter: &&Node| voter.is_voter() && voter.is_fine();
        self.nodes.iter_after(node).filter(can_collect).map(|voter| voter.id).take(COLLECTOR_COUNT)
    }

    /// Runs at each tick. Marks nodes that have owed an answer for long. The first node to see this tells the primaries, so that
    /// all of them ask in time.
    pub(crate) fn look_for_late_nodes(&mut self, places: &[usize]) {
        let now = self.now.mono;
        let lateness_threshold = self.config.lateness_threshold();
        let is_overdue = |node: &Node| node.ping_sent.is_some_and(|ping| now.since(ping.mono) >= lateness_threshold);
        let nodes = places.iter().map(|place| self.nodes.at(*place));
        let late: Vec<NodeId> = nodes.filter(|node| !node.is_late && is_overdue(node)).map(|node| node.id).collect();
        for id in &late {
            self.node_mut(*id).is_late = true;
        }
        let not_yet_doubted = late.iter().map(|id| &self.nodes[*id]).filter(|node| !node.is_doubted);
        let news: Vec<_> = not_yet_doubted.map(|node| node.gossip(self.me)).collect();
        if !news.is_empty() && self.nodes.count(Count::Late) <= SPREAD_NODES_MAX {
            self.tell_of(news, Node::is_voter);
        }
    }

    /// Runs at each tick. Suspects nodes that have been silent for the node timeout.
    pub(crate) fn look_for_failures(&mut self, places: &[usize]) {
        let now = self.now.mono;
        let timeout = self.config.node_timeout;
        let is_silent = |node: &Node| node.is_fine() && !node.is_in_handshake() && node.silence(now) > timeout;
        let nodes = places.iter().map(|place| self.nodes.at(*place));
        let silent: Vec<NodeId> = nodes.filter(|node| is_silent(node)).map(|node| node.id).collect();
        self.suspect(&silent);
    }

    pub(crate) fn suspect(&mut self, silent: &[NodeId]) {
        let now = self.now.mono;
        for &id in silent {
            let node = self.node_mut(id);
            node.health = Health::Suspected;
            node.missed_at = Some(now);
            self.announce(Event::Suspected(id));
            self.state.is_stale = true;
        }
        if !silent.is_empty() {
            self.spread_suspicion();
        }
        for &id in silent {
            self.fail_if_agreed(id);
        }
    }

    /// Processes a primary's report that it can't reach a node, or that it can.
    pub(crate) fn note_failure_report(&mut self, id: NodeId, by: NodeId, is_down: bool) {
        let now = self.now.mono;
        let node = self.node_mut(id);
        if is_down {
            node.reported = now;
            let is_new = node.reports.insert(by, now).is_none();
            if is_new {
                self.announce(Event::Reported { node: id, by });
            }
            self.fail_if_agreed(id);
        } else if node.reports.remove(&by).is_some() {
            self.announce(Event::ReportWithdrawn { node: id, by });
        }
    }

    /// Number of primaries with a valid failure report about a node.
    pub(crate) fn count_failure_reports(&mut self, id: NodeId) -> usize {
        let now = self.now.mono;
        let validity = self.config.report_validity();
        self.node_mut(id).reports.retain(|_, at| now.since(*at) <= validity);
        let reporters = self.nodes[id].reports.keys().filter_map(|by| self.nodes.get(*by));
        reporters.filter(|reporter| reporter.is_voter()).count()
    }

    /// Marks a suspected node as failed if a majority agrees.
    pub(crate) fn fail_if_agreed(&mut self, id: NodeId) {
        if self.nodes[id].health != Health::Suspected {
            return;
        }
        let own_report_count = if self.myself().is_voter() { 1 } else { 0 };
        let needed_reports = self.majority();
        // Most reports come long before there are enough: avoid the exact count.
        if self.nodes[id].reports.len() + own_report_count < needed_reports {
            return;
        }
        let valid_report_count = self.count_failure_reports(id);
        if valid_report_count + own_report_count < needed_reports {
            return;
        }
        self.announce(Event::Failed(id));
        self.set_failed(id);
        self.broadcast(self.header(), Body::Fail(id));
        self.tend_election();
    }

    /// Another node knows that a majority agrees (FAIL).
    pub(crate) fn on_fail(&mut self, by: NodeId, id: NodeId) {
        if by == id {
            self.node_mut(id).resigned_at = Some(self.now.mono);
        }
        if id == self.me || self.nodes.get(id).is_none_or(Node::is_failed) {
            return;
        }
        self.announce(Event::FailedSays { node: id, by });
        self.set_failed(id);
        self.tend_election();
    }

    fn set_failed(&mut self, id: NodeId) {
        self.node_mut(id).health = Health::Failed { since: self.now.mono };
        self.state.is_stale = true;
        // Gateways stop waiting for it. For a primary, the failover brings the new map.
        self.is_map_dirty |= self.config.is_quick() && !self.nodes[id].leads_shard();
        self.has_unsaved_news = true;
        self.relay_last_write(id);
    }

    /// A node has answered: ends its suspicion or failure.
    pub(crate) fn note_alive(&mut self, id: NodeId) {
        let now = self.now.mono;
        let node = &self.nodes[id];
        // A primary repeats its resignation while the cause lasts.
        let still_resigns = node.resigned_at.is_some_and(|at| now.since(at) < RESIGNATION_VALIDITY);
        let failure_hold = self.config.failure_hold(still_resigns);
        match node.health {
            Health::Fine => {
                self.node_mut(id).missed_at = None;
                return;
            }
            Health::Suspected => self.announce(Event::NoLongerSuspected(id)),
            // It still has its slots: no replica has replaced it.
            Health::Failed { since } if node.leads_shard() => {
                // A failure from nodes.conf may be of any age, and earns no wait.
                let is_from_nodes_conf = since == self.state.started;
                let stays = self.has_restarted_in_time(node) && !still_resigns && !self.config.is_quick();
                if now.since(since) <= failure_hold && !is_from_nodes_conf && !stays {
                    return;
                }
                self.announce(Event::ClearedReturned(id));
            }
            Health::Failed { .. } => self.announce(Event::ClearedReplica(id)),
        }
        let was_failed = self.nodes[id].is_failed();
        let node = self.node_mut(id);
        node.health = Health::Fine;
        node.missed_at = None;
        self.state.is_stale = true;
        if was_failed {
            self.has_unsaved_news = true;
            self.is_map_dirty |= self.config.is_quick();
        }
        self.withdraw_suspicion(id);
    }
}
