//! Finds a silent primary within a fraction of a second (`cluster-quick-failover`).
//!
//! Redis waits for the node timeout, because a needless failover loses writes. With durable writes it loses none, and the lease of the old
//! primary has ended long before. So this node may suspect a primary much sooner. All else stays as in `failure`: only a majority of the
//! voters marks a node as failed.
//!
//! ```text
//!                     no answer for a moment                         none for the whole patience
//!   a replica pings ─────────────────────────────────────────► all voters ping ──────────────────► each suspects the primary
//! ```
//!
//! **The patience** follows the network and the machines. It grows with the distance of the primary, with slow answers of the last seconds,
//! and with the silence of a primary that was replaced and then answered after all.
//!
//! **Only observed time counts.** While this process stands still, or its ping waits for its own disk, the primary owes nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_stdx::Mono;

use crate::bus::packet::Heartbeat;
use crate::cluster::Cluster;
use crate::config::Planted;
use crate::failover::manual::Manual;
use crate::node::Node;
use crate::timers::{
    LONGEST_WATCH_STEP, PENALTY_HALF_LIFE, QUICK_DOUBT, QUICK_PATIENCE, SLOWNESS_HALF_LIFE, SLOWNESS_MAX, WATCH_STEP,
};
use crate::{NodeId, ReplicaStatus};

#[derive(Debug, Default)]
pub(crate) struct Quick {
    watches: BTreeMap<NodeId, Watch>,
    slowness: Fading,
    /// The silence of primaries that were replaced without need.
    penalty: Fading,
}

/// A primary that owes this node an answer.
#[derive(Debug)]
struct Watch {
    since: Mono,
    looked_at: Mono,
    observed: Duration,
    /// This node follows it. Otherwise a replica has already waited for [`QUICK_DOUBT`].
    is_ours: bool,
    /// The patience has ended, or the primary has failed.
    is_over: bool,
}

/// The greatest of the recent samples.
#[derive(Debug, Default)]
struct Fading {
    value: Duration,
    at: Mono,
}

impl Fading {
    fn get(&self, now: Mono, half_life: Duration) -> Duration {
        let halvings = now.since(self.at).as_secs() / half_life.as_secs();
        self.value / (1 << halvings.min(31))
    }

    fn add(&mut self, now: Mono, sample: Duration, half_life: Duration) {
        if sample > self.get(now, half_life) {
            *self = Fading { value: sample, at: now };
        }
    }
}

impl Watch {
    fn observe(&mut self, now: Mono, counts: impl FnOnce(Duration) -> Duration) {
        self.observed += counts(now.since(std::mem::replace(&mut self.looked_at, now)));
    }
}

impl Quick {
    pub(crate) fn wakes_at(&self) -> Option<Mono> {
        self.watches.values().filter(|watch| !watch.is_over).map(|watch| watch.looked_at + WATCH_STEP).min()
    }
}

impl Cluster {
    /// How long a primary may be silent before this node suspects it; `None` if only the node timeout counts.
    pub fn patience(&self, now: Mono) -> Option<Duration> {
        self.config.is_quick().then(|| self.patience_with(self.lead(), now))
    }

    fn patience_with(&self, node: &Node, now: Mono) -> Duration {
        let Quick { slowness, penalty, .. } = &self.quick;
        let patience = QUICK_PATIENCE
            + node.round_trip()
            + slowness.get(now, SLOWNESS_HALF_LIFE)
            + penalty.get(now, PENALTY_HALF_LIFE);
        patience.min(self.config.node_timeout)
    }

    /// Pings a primary, and begins to count its silence. A replica does this at each tick, and a voter when it hears of a doubt.
    pub(crate) fn watch(&mut self, id: NodeId) {
        let now = self.now.mono;
        let me = self.myself();
        let node = &self.nodes[id];
        let is_ours = me.primary() == Some(id);
        // Before its second answer, the distance of a node is unknown.
        let is_known = !node.round_trip().is_zero() && node.leads_shard() && node.is_fine();
        if !self.config.is_quick() || !is_known || !(is_ours || me.is_voter()) || self.quick.watches.contains_key(&id) {
            return;
        }
        let watch = Watch { since: now, looked_at: now, observed: Duration::ZERO, is_ours, is_over: false };
        self.quick.watches.insert(id, watch);
        if self.nodes[id].ping_sent.is_none() {
            self.send_heartbeat(id, Heartbeat::Ping);
        }
    }

    /// Runs at each tick.
    pub(crate) fn watch_primary(&mut self) {
        if let Some(primary) = self.myself().primary().and_then(|primary| self.known(primary)) {
            self.watch(primary);
        }
        let wants_ping = self.config.is_quick() && self.lead().id != self.me && self.lead().round_trip().is_zero();
        if wants_ping && self.lead().is_linked() && self.lead().ping_sent.is_none() {
            self.send_heartbeat(self.lead().id, Heartbeat::Ping);
        }
    }

    /// Runs at each timeout.
    pub(crate) fn tend_watches(&mut self) {
        let now = self.now.mono;
        let is_saving = self.status.is_saving;
        let longest = if self.config.has(Planted::AccusesAfterPause) { Duration::MAX } else { LONGEST_WATCH_STEP };
        let Cluster { quick, nodes, config, .. } = self;
        quick.watches.retain(|id, _| config.is_quick() && nodes.get(*id).is_some_and(|node| !node.is_gone));
        for id in Vec::from_iter(self.quick.watches.iter().filter(|(_, watch)| !watch.is_over).map(|(id, _)| *id)) {
            let node = &self.nodes[id];
            let patience = self.patience_with(&self.nodes[id], now);
            let watch = self.quick.watches.get_mut(&id).expect("it was just listed");
            watch.observe(now, |passed| if is_saving { Duration::ZERO } else { passed.min(longest) });
            let doubts_at = node.round_trip() + QUICK_DOUBT;
            let is_silent =
                watch.observed >= if watch.is_ours { patience } else { patience.saturating_sub(QUICK_DOUBT) };
            let is_open = node.is_fine() && node.leads_shard();
            watch.is_over = is_silent || !is_open;
            if is_open && is_silent {
                self.suspect(&[id]);
            } else if is_open && watch.is_ours && watch.observed >= doubts_at && !node.is_late {
                self.node_mut(id).is_late = true;
                self.tell_of(vec![self.nodes[id].gossip(self.me)], Node::is_voter);
            }
        }
    }

    /// A node has answered our ping. Its health is still the one from before.
    pub(crate) fn end_watch(&mut self, id: NodeId) {
        let Some(mut watch) = self.quick.watches.remove(&id) else { return };
        let now = self.now.mono;
        let node = &self.nodes[id];
        let silence = now.since(watch.since);
        if !watch.is_over {
            watch.observe(now, |passed| passed.min(LONGEST_WATCH_STEP));
            let delay = watch.observed.saturating_sub(node.round_trip());
            self.quick.slowness.add(now, delay.min(SLOWNESS_MAX), SLOWNESS_HALF_LIFE);
        } else if node.is_failed() && silence < self.config.node_timeout && !self.config.has(Planted::NeverWaitsLonger)
        {
            self.quick.penalty.add(now, silence, PENALTY_HALF_LIFE);
        }
    }

    /// Tells the voters at once that a suspected node has answered. An old report must not add up with a later one of another node.
    pub(crate) fn withdraw_suspicion(&mut self, id: NodeId) {
        if self.config.is_quick() && !self.config.has(Planted::KeepsOldReports) {
            self.tell_of(vec![self.nodes[id].gossip(self.me)], |node| node.is_voter() && node.id != id);
        }
    }

    /// Whether this replica must give its failed primary the whole node timeout. It may lack writes, and then it could not lead.
    pub(crate) fn must_be_patient(&self, primary: &Node) -> bool {
        let is_lost =
            primary.is_gone || self.has_resigned(primary) || primary.silence(self.now.mono) >= self.config.node_timeout;
        self.config.is_quick() && !self.has_all_writes() && !is_lost
    }

    /// Whether this replica goes on announcing its present offset. A primary that answers nobody may still send its stream. If the offsets
    /// grew meanwhile, each replica would find its own the highest, and they would split the votes.
    pub(crate) fn keeps_offset(&self, next: &ReplicaStatus) -> bool {
        let is_streaming = self.status.is_linked && next.is_linked && self.status.offset > 0;
        self.config.is_quick() && is_streaming && !self.lead().is_fine() && self.manual == Manual::None
    }

    /// Whether a node has lately reported itself as failed.
    pub(crate) fn has_resigned(&self, node: &Node) -> bool {
        node.resigned_at.is_some_and(|at| self.now.mono.since(at) < self.config.report_validity())
    }
}
