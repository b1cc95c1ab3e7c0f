//! cluster_state, as this node sees it: ok if all slots are served and a majority of the primaries is reachable.

use std::collections::BTreeSet;

use quorate_stdx::Mono;

use crate::NodeId;
use crate::cluster::Cluster;
use crate::event::Event;
use crate::node::{Health, Node};
use crate::nodes::Count;
use crate::timers::WRITABLE_DELAY;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct State {
    pub(crate) is_ok: bool,
    /// Only slots without a working owner keep `is_ok` from being true.
    pub(crate) lacks_only_coverage: bool,
    /// Something that `is_ok` depends on has changed.
    pub(crate) is_stale: bool,
    /// A tick has come. `is_ok` depends on time, too.
    pub(crate) is_due: bool,
    pub(crate) started: Mono,
    /// When this node last saw no majority.
    minority_at: Option<Mono>,
}

impl State {
    pub(crate) fn starting(now: Mono) -> State {
        State { is_stale: true, is_due: true, started: now, ..State::default() }
    }
}

impl Cluster {
    pub(crate) fn update_state(&mut self) {
        let is_due = std::mem::take(&mut self.state.is_due);
        if !std::mem::take(&mut self.state.is_stale) && !is_due {
            return;
        }
        let now = self.now.mono;
        let leads = self.myself().is_primary();
        if leads && !self.state.is_ok && now.since(self.state.started) < WRITABLE_DELAY {
            self.state.is_stale = true;
            return;
        }
        let has_majority = self.has_majority();
        // Without any voter, this node has had no slots that a replica could have taken over.
        if !has_majority && self.voter_count() > 0 {
            self.state.minority_at = Some(now);
            self.note_away();
        }
        let is_ok = has_majority && self.may_lead() && (!self.config.full_coverage || self.is_covered());
        let has_rejoined = self.state.minority_at.is_none_or(|at| now.since(at) >= self.config.rejoin_delay());
        let lacks_only_coverage =
            !is_ok && has_majority && self.may_lead() && has_rejoined && self.restart.has_ended_comparison();
        self.is_map_dirty |=
            std::mem::replace(&mut self.state.lacks_only_coverage, lacks_only_coverage) != lacks_only_coverage;
        if is_ok == self.state.is_ok {
            return;
        }
        // No node replaces a primary without slots. So one that has just joined can get slots at once.
        if is_ok && self.myself().leads_shard() && !has_rejoined {
            self.state.is_stale = true;
            return;
        }
        self.state.is_ok = is_ok;
        self.end_comparison();
        self.is_map_dirty = true;
        self.announce(Event::StateChanged { is_ok });
    }

    /// Whether this node reaches a majority of the voters.
    pub(crate) fn has_majority(&self) -> bool {
        self.nodes.count(Count::FineVoters) - self.count_estranged_voters() >= self.majority()
    }

    /// Whether every slot has an owner that works, or one whose replica can still take over in time. DIFFERS: Redis stops serving
    /// all slots from the failure of a primary until the election of its replica.
    fn is_covered(&self) -> bool {
        if !self.nodes.own_all() {
            return false;
        }
        if self.nodes.count(Count::FailedVoters) == 0 {
            return true;
        }
        let limit = self.config.election_timeout();
        let replaceable: BTreeSet<NodeId> =
            self.nodes.iter().filter(|node| node.may_stand()).filter_map(Node::primary).collect();
        let is_served = |node: &Node| match node.health {
            Health::Failed { since } => self.now.mono.since(since) <= limit && replaceable.contains(&node.id),
            Health::Fine | Health::Suspected => true,
        };
        self.nodes.iter().filter(|node| node.leads_shard()).all(is_served)
    }
}
