//! The coordinator's knowledge: the status reports of all nodes, the change that is under way, and how fast it may go on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_stdx::Mono;

use super::affinity::Group;
use super::change::{Change, Done, Limits, Measure, Task, TaskId};
use super::message::{Report, StatusReport};
use super::plan::{PlannedNode, Presence, WHOLE, Wishes};
use super::{BalanceSettings, Known, Own, Scene};
use crate::NodeId;
use crate::timers::{
    BACKING_PROMISE, COORDINATOR_BEAT, COORDINATOR_GRACE, COORDINATOR_LEASE, LONGEST_REST, LOST_AFTER, SETBACK_REST,
    SETTLING_TIME, SHORTEST_REST, SLOW_COORDINATOR_BEAT, USUAL_MOVE, WRITABLE_DELAY,
};

/// Number of nodes from which on a cluster is large.
const LARGE: usize = 100;
/// The part of an average shard that moves first, of [`WHOLE`].
const FIRST_PACE: u64 = WHOLE / 16;
/// A node that does not answer gets this many heartbeats after its start, and later only every sixteenth.
const TRIES: u64 = 40;

/// A node as the coordinator knows it.
#[derive(Debug, Clone)]
pub(super) struct Member {
    /// The process that the status reports are from.
    pub(super) run: u64,
    /// The node's clock in its latest status reports.
    pub(super) sent: Mono,
    heard: Mono,
    /// Since when it has answered without a gap.
    since: Mono,
    /// When this node sent the latest heartbeat with which the other one has backed it.
    backed_at: Option<Mono>,
    pub(super) report: Report,
}

/// The observations of a node that don't come from its status reports.
#[derive(Debug, Clone, Copy)]
struct Liveness {
    is_up: bool,
    /// Since when it has been up or down.
    since: Mono,
    /// The beat at that time.
    beat: u64,
}

/// The change that is under way.
#[derive(Debug, Clone)]
pub(super) struct Ordered {
    pub(super) task: Task,
    since: Mono,
    /// The executor has confirmed it.
    has_begun: bool,
}

/// The state of a coordinator, or of a candidate.
#[derive(Debug, Default)]
pub(super) struct CoordinatorState {
    pub(super) term: u64,
    /// Since when a majority has backed this node.
    pub(super) leads_since: Option<Mono>,
    /// When it last led, or became a candidate.
    pub(super) tried_at: Mono,
    pub(super) next_beat: Mono,
    beats: u64,
    /// Number of changes in this term.
    number: u64,
    pub(super) members: BTreeMap<NodeId, Member>,
    liveness: BTreeMap<NodeId, Liveness>,
    /// When each of the recent primaries last had slots.
    led_at: BTreeMap<NodeId, Mono>,
    pub(super) task: Option<Ordered>,
    pub(super) rests_until: Mono,
    /// Number of failed changes in a row.
    pub(super) setbacks: u32,
    /// The last change, if it has failed and the cluster still needs one.
    pub(super) failed: Option<Task>,
    /// The part of an average shard that may move at a time, of [`WHOLE`].
    pace: u64,
    /// The state of the nodes when the plan was last made.
    pub(super) planned: Vec<PlannedNode>,
    /// The measure of their weights.
    pub(super) measure: Measure,
    /// See [`Scene::replicas_vote`].
    replicas_vote: bool,
    /// The slots that belong together.
    pub(super) groups: Vec<Group>,
    /// Nodes that may stop.
    pub(super) released: BTreeSet<NodeId>,
}

impl CoordinatorState {
    pub(super) fn new(term: u64, now: Mono) -> CoordinatorState {
        let tried_at = now;
        let next_beat = now;
        let rests_until = now;
        CoordinatorState { term, tried_at, next_beat, rests_until, pace: FIRST_PACE, ..CoordinatorState::default() }
    }

    /// Whether it may not know yet which change its predecessor has ordered.
    pub(super) fn is_new(&self, now: Mono) -> bool {
        self.leads_since.is_none_or(|since| now.since(since) < COORDINATOR_GRACE)
    }

    /// Whether a majority of the voters backs this node.
    pub(super) fn has_majority(&self, now: Mono, me: NodeId, scene: &Scene) -> bool {
        let backs = |id: &NodeId| {
            let backed_at = self.members.get(id).and_then(|member| member.backed_at);
            *id == me || backed_at.is_some_and(|at| now.since(at) <= COORDINATOR_LEASE)
        };
        let voters = || scene.nodes.iter().filter(|known| known.is_voter()).map(|known| known.id);
        voters().filter(backs).count() > voters().count() / 2
    }

    // ---- heartbeats and status reports -------------------------------------------------------------------------------

    /// The nodes that get the next heartbeat.
    pub(super) fn receivers(&mut self, now: Mono, me: NodeId, scene: &Scene) -> Vec<NodeId> {
        self.next_beat = now + if scene.nodes.len() < LARGE { COORDINATOR_BEAT } else { SLOW_COORDINATOR_BEAT };
        self.beats += 1;
        // Those that are silent for long have switched the balance off, or are down.
        self.members.retain(|id, member| scene.has(*id) && now.since(member.heard) <= LOST_AFTER);
        self.liveness.retain(|id, _| scene.has(*id));
        let mut receivers = Vec::new();
        for known in scene.nodes.iter().filter(|known| known.id != me) {
            let new = Liveness { is_up: known.is_up, since: now, beat: self.beats };
            let seen = self.liveness.entry(known.id).or_insert(new);
            if seen.is_up != known.is_up {
                *seen = new;
            }
            let is_worth_it = self.beats - seen.beat < TRIES || self.beats.is_multiple_of(16);
            if is_worth_it || self.members.contains_key(&known.id) {
                receivers.push(known.id);
            }
        }
        receivers
    }

    pub(super) fn on_status_report(&mut self, now: Mono, from: NodeId, status: &StatusReport) {
        // After a restart, this node may get the same term again. Executors ignore the numbers that they have passed.
        if let Some(Done { id, .. }) = status.done.filter(|done| done.id.term == self.term) {
            self.number = self.number.max(id.number);
        }
        let known = self.members.get(&from);
        let is_same = known.is_some_and(|member| member.run == status.run);
        if is_same && known.is_some_and(|member| status.sent < member.sent) {
            return;
        }
        let lasts = known.filter(|member| is_same && now.since(member.heard) <= COORDINATOR_LEASE);
        let since = lasts.map_or(now, |member| member.since);
        let backed_at = if status.backs { Some(status.echo) } else { known.and_then(|member| member.backed_at) };
        let run = status.run;
        let sent = status.sent;
        let report = status.report.clone();
        self.members.insert(from, Member { run, sent, heard: now, since, backed_at, report });
        self.follow_task(now, from, status);
    }

    /// Takes over a change that was ordered before this node led.
    pub(super) fn adopt(&mut self, now: Mono, doing: Option<Task>) {
        if self.task.is_none() && self.is_new(now) {
            self.task = doing.map(|task| Ordered { task, since: now, has_begun: true });
        }
    }

    /// Learns from the status reports how far the change is that is under way.
    fn follow_task(&mut self, now: Mono, from: NodeId, status: &StatusReport) {
        self.adopt(now, status.doing);
        let Some(ordered) = self.task.as_mut().filter(|ordered| ordered.task.by == from) else { return };
        let id = ordered.task.id;
        if let Some(done) = status.done.filter(|done| done.id == id) {
            self.end_task(now, done, &status.report);
        } else if status.doing.is_some_and(|task| task.id == id) {
            ordered.has_begun = true;
        } else if ordered.has_begun {
            // The executor has restarted.
            self.fail_task(now);
        }
    }

    /// Whether the executor of a change has been silent for so long that it has given the change up.
    pub(super) fn is_silent(&self, executor: NodeId, now: Mono) -> bool {
        self.members.get(&executor).is_none_or(|member| now.since(member.heard) > BACKING_PROMISE)
    }

    // ---- changes ----------------------------------------------------------------------------------------

    pub(super) fn begin_task(&mut self, now: Mono, me: NodeId, change: Change) {
        self.number += 1;
        let id = TaskId { term: self.term, number: self.number };
        let task = Task { id, by: change.executor(me), change };
        self.task = Some(Ordered { task, since: now, has_begun: false });
        // The plan changes, and with it the nodes that are needed.
        self.released.clear();
        // The executor must hear of it now.
        self.next_beat = now;
    }

    /// Ends the change that is under way, which has failed.
    pub(super) fn fail_task(&mut self, now: Mono) {
        let Some(Ordered { task, .. }) = self.task.take() else { return };
        self.failed = Some(task);
        self.rests_until = now + (SETBACK_REST * (1 << self.setbacks.min(6))).min(LONGEST_REST);
        self.setbacks += 1;
    }

    /// Decides how long the cluster rests, and how many slots move next. The clients have the nodes for themselves for at least as
    /// long as the change has worked, and for longer if they need much processor time. `report` is the executor's.
    pub(super) fn end_task(&mut self, now: Mono, done: Done, report: &Report) {
        if !done.succeeded {
            self.fail_task(now);
            return;
        }
        let Some(Ordered { task, since, .. }) = self.task.take() else { return };
        self.failed = None;
        self.setbacks = 0;
        let took = now.since(since);
        // The round trips of a migration don't load the nodes, and a smaller move needs just as many.
        let work = match (task.change, report.copy_time) {
            (Change::Move { .. } | Change::Join { .. }, Some(copy_time)) => copy_time.min(took),
            _ => took,
        };
        if matches!(task.change, Change::Move { .. }) {
            if work < USUAL_MOVE / 2 {
                self.pace = (self.pace * 2).min(WHOLE);
            } else if work > USUAL_MOVE * 2 {
                self.pace = (self.pace / 2).max(1);
            }
        }
        let strain = self.members.values().map(|member| u32::from(member.report.strain)).max().unwrap_or(0);
        self.rests_until = now + (work + work * strain / 25).clamp(SHORTEST_REST, LONGEST_REST);
    }

    /// The settings and limits for the plan.
    pub(super) fn wishes(&self, settings: &BalanceSettings, limits: &Limits) -> Wishes {
        Wishes {
            measure: self.measure,
            replicas: settings.replicas,
            fewest_shards: settings.fewest_shards,
            replicas_vote: self.replicas_vote,
            pace: self.pace,
            may_move: !limits.forbids_slots,
            may_place: !limits.forbids_replicas,
            #[cfg(test)]
            planted: settings.planted,
        }
    }

    /// Whether a primary that stays has just lost its slots. Its whole zone may have failed, and the other shards must replace their
    /// lost voters before they can spare a replica.
    pub(super) fn has_recent_failover(&self, scene: &Scene) -> bool {
        scene.nodes.iter().any(|known| !known.is_voter() && !known.leaves && self.led_at.contains_key(&known.id))
    }

    /// Updates the state of all nodes for the plan.
    pub(super) fn plan_nodes(&mut self, now: Mono, own: &Own, scene: &Scene, wanted: Measure) {
        self.led_at.extend(scene.nodes.iter().filter(|known| known.is_voter()).map(|known| (known.id, now)));
        self.led_at.retain(|_, at| now.since(*at) < SETTLING_TIME);
        let is_between_roles = |known: &Known| known.leaves && !known.is_voter() && self.led_at.contains_key(&known.id);
        let report_of = |id: NodeId| match id == own.id {
            true => Some(&own.report),
            false => self.members.get(&id).map(|member| &member.report),
        };
        // Weights are only comparable if all primaries measure the same.
        let is_other = |report: &Report| report.measure != wanted;
        let differs = scene.nodes.iter().any(|known| known.is_voter() && report_of(known.id).is_some_and(is_other));
        let measure = if differs { Measure::Slots } else { wanted };
        // A node that has died must stop counting before its successor begins to, or they would be enough for another shard.
        let is_settled = |known: &Known, member: &Member| {
            // A node without work calls itself empty only once it serves, which it doesn't right after its start.
            let may_be_starting = known.of.is_none() && known.slots == 0 && !member.report.is_empty;
            let time = if may_be_starting { WRITABLE_DELAY + SETTLING_TIME } else { SETTLING_TIME };
            now.since(member.since) >= time && now.since(member.heard) < SETTLING_TIME
        };
        let durability = |known: &Known| report_of(known.id).and_then(|report| report.is_durable);
        let mut primaries = scene.nodes.iter().filter(|known| known.is_voter());
        let is_durable = primaries.any(|known| durability(known) == Some(true));
        let entry = |known: &Known| {
            let member = self.members.get(&known.id);
            let report = report_of(known.id);
            let answers = member.is_some_and(|member| now.since(member.heard) <= COORDINATOR_LEASE);
            let is_heard = known.id == own.id || member.is_none() || answers;
            let has_been = |is_up: bool, time: Duration| {
                let seen = self.liveness.get(&known.id).filter(|seen| seen.is_up == is_up);
                seen.is_some_and(|seen| now.since(seen.since) >= time)
            };
            let (weight, lightest) = report.map_or((0, 0), |report| (report.weight, report.lightest));
            PlannedNode {
                id: known.id,
                of: known.of,
                slots: known.slots,
                weight: if measure == Measure::Slots { known.slots } else { weight.max(known.slots) },
                lightest: if measure == Measure::Slots { known.slots.min(1) } else { lightest },
                presence: match known.is_up && is_heard {
                    true => Presence::Up,
                    false if has_been(false, LOST_AFTER) => Presence::Lost,
                    false => Presence::Away,
                },
                takes_part: report.is_some(),
                is_settled: (known.id == own.id || member.is_some_and(|member| is_settled(known, member)))
                    && !is_between_roles(known),
                // A replica that does not tell may have returned a moment ago.
                is_synced: report.map_or_else(|| has_been(true, LOST_AFTER), |report| report.is_synced),
                is_empty: report.is_some_and(|report| report.is_empty),
                is_busy: report.is_some_and(|report| report.is_busy),
                bytes: report.map_or(0, |report| report.bytes),
                room: report.map_or(u64::MAX, |report| report.room),
                shares: report.filter(|_| known.is_voter()).map(|report| report.shares.clone()).unwrap_or_default(),
                leaves: known.leaves,
                // A failure may be out of date. A node that is forgotten while it runs would never learn that it may stop.
                is_gone: known.has_failed && has_been(false, COORDINATOR_LEASE) && !answers,
                zone: known.zone.clone(),
                can_detach: report.is_some_and(|report| report.can_detach),
                lacks_durability: is_durable && durability(known) == Some(false),
            }
        };
        let planned = scene.nodes.iter().map(entry).collect();
        self.planned = planned;
        self.measure = measure;
        self.replicas_vote = scene.replicas_vote;
    }
}
