//! The balancer of a node. It backs a coordinator or stands for that office itself, and it begins and ends the changes that this node
//! carries out. The text of `balance` has the rules and the reasons for them.

use std::collections::VecDeque;

use quorate_stdx::{Mono, Now, UnixMs};

use super::affinity::{Group, groups_of};
use super::change::{Change, Done, Limits, SavedBalance, Steering, Task};
use super::coordinator::CoordinatorState;
use super::message::{Heartbeat, Message, StatusReport};
use super::plan::Table;
use super::{BalanceSettings, Own, Scene, has_lasted};
use crate::NodeId;
use crate::timers::{BACKING_PROMISE, CANDIDACY_STAGGER, CANDIDACY_TIME, COORDINATOR_LEASE, VACANCY};

/// Most primaries with a smaller ID that a node waits for before it stands.
const MOST_RANKS: usize = 10;

/// An action that the balancer wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BalancerOutput {
    Tell(NodeId, Box<Message>),
    /// Carry this change out, and report its end by [`Balancer::finish`].
    Begin(Change),
    /// Stop this change, as far as that is possible.
    Cancel(Change),
    /// Write a line to the server's log.
    Log(String),
}

#[derive(Debug, Default)]
pub(crate) struct Balancer {
    /// Tells this process from an earlier one of the same node; 0 until the balancer is switched on.
    pub(crate) run: u64,
    /// The greatest accepted term, and the node that this one has accepted it from.
    term: u64,
    holder: Option<NodeId>,
    /// The node that this voter backs, and until when it backs no other.
    backed: Option<(NodeId, Mono)>,
    /// Since when this node has been a voter.
    votes_since: Option<Mono>,
    /// This node does not stand for the office before.
    waits_until: Mono,
    /// The coordinator, and when it was last heard.
    lead: Option<(NodeId, Mono)>,
    /// The latest moment at which the coordinator certainly was one, by this node's clock.
    sure_at: Mono,
    /// This node may stop: it has announced its departure, and no other one needs it.
    pub(crate) is_released: bool,
    pub(super) doing: Option<Task>,
    done: Option<Done>,
    /// The coordinator does not know the end of a change yet.
    has_news: bool,
    pub(super) limits: Limits,
    /// This node has announced its departure.
    pub(super) leaves: bool,
    /// The slots that belong together, as the coordinator has last told.
    pub(super) groups: Vec<Group>,
    pub(super) coordinating: Option<CoordinatorState>,
    pub(super) outputs: VecDeque<BalancerOutput>,
}

impl Balancer {
    pub(crate) fn new(saved: SavedBalance, now: Mono) -> Balancer {
        let SavedBalance { limits, leaves } = saved;
        Balancer { limits, leaves, waits_until: now + VACANCY, ..Balancer::default() }
    }

    pub(crate) fn to_saved(&self) -> SavedBalance {
        SavedBalance { limits: self.limits, leaves: self.leaves }
    }

    fn tell(&mut self, to: NodeId, message: Message) {
        self.outputs.push_back(BalancerOutput::Tell(to, Box::new(message)));
    }

    fn log(&mut self, line: impl Into<String>) {
        self.outputs.push_back(BalancerOutput::Log(line.into()));
    }

    /// The coordinator, as far as this node knows.
    pub(crate) fn coordinator(&self, now: Mono) -> Option<NodeId> {
        self.lead.filter(|(_, heard)| now.since(*heard) <= VACANCY).map(|(id, _)| id)
    }

    /// The knowledge of this node as the coordinator; `None` unless a majority backs it.
    pub(super) fn leading(&self) -> Option<&CoordinatorState> {
        self.coordinating.as_ref().filter(|coordinating| coordinating.leads_since.is_some())
    }

    /// Whether anything is under way, so that the machine has to tick often.
    pub(crate) fn is_at_work(&self) -> bool {
        self.doing.is_some() || self.coordinating.as_ref().is_some_and(|coordinating| coordinating.task.is_some())
    }

    // ---- operators --------------------------------------------------------------------------------------

    /// Carries out an operator's order.
    pub(crate) fn steer(&mut self, now: Now, order: Steering) {
        match order {
            Steering::Leave(leaves) => {
                self.leaves = leaves;
                self.is_released = false;
                return;
            }
            Steering::Pause(until) => self.limits.paused_until = until.unwrap_or(Limits::FOREVER),
            Steering::Resume => self.limits.paused_until = UnixMs(0),
            Steering::Forbid(kind) => self.limits.set_forbidden(kind, true),
            Steering::Allow(kind) => self.limits.set_forbidden(kind, false),
        }
        // The time decides between orders to two nodes that have not heard of each other's.
        self.limits.version = (self.limits.version + 1).max(now.unix.0.unsigned_abs());
        self.has_news = true;
    }

    /// Stops everything, because the balancer was switched off.
    pub(crate) fn rest(&mut self) {
        self.outputs.extend(self.doing.take().map(|task| BalancerOutput::Cancel(task.change)));
        self.coordinating = None;
        self.lead = None;
        self.is_released = false;
    }

    // ---- voters and executors ---------------------------------------------------------------------------

    fn note_vote(&mut self, now: Mono, is_voter: bool) {
        self.votes_since = if is_voter { self.votes_since.or(Some(now)) } else { None };
    }

    /// Whether this voter has promised to back no other node than this one.
    fn is_free_for(&self, node: NodeId, now: Mono) -> bool {
        self.backed.is_none_or(|(to, until)| to == node || until <= now)
    }

    /// A coordinator or a candidate has sent a heartbeat.
    pub(crate) fn on_heartbeat(&mut self, now: Mono, own: &Own, from: NodeId, heartbeat: &Heartbeat) {
        self.note_vote(now, own.is_voter);
        self.limits = self.limits.max(heartbeat.limits);
        let is_outdated = heartbeat.term < self.term || (heartbeat.term == self.term && self.holder != Some(from));
        let has_voted_long = has_lasted(self.votes_since, now, BACKING_PROMISE);
        let backs = !is_outdated && has_voted_long && self.is_free_for(from, now);
        if backs {
            self.backed = Some((from, now + BACKING_PROMISE));
        }
        if !is_outdated && (backs || heartbeat.leads) {
            self.term = heartbeat.term;
            self.holder = Some(from);
        }
        if !is_outdated && heartbeat.leads {
            if self.coordinating.take().is_some() {
                self.log(format!("{from} coordinates the balance of the cluster instead of this node"));
            }
            self.obey(now, own, from, heartbeat);
        } else if from < own.id && self.leading().is_none() {
            // The candidate with the smallest ID goes first.
            self.coordinating = None;
            self.waits_until = now + VACANCY;
            self.backed = self.backed.filter(|(to, _)| *to != own.id);
        }
        let status = self.status(now, own, Some(heartbeat), backs, is_outdated);
        self.tell(from, Message::StatusReport(status));
    }

    fn status(&self, now: Mono, own: &Own, asked: Option<&Heartbeat>, backs: bool, is_outdated: bool) -> StatusReport {
        StatusReport {
            term: self.term,
            run: self.run,
            sent: now,
            echo: asked.map_or(Mono(0), |heartbeat| heartbeat.sent),
            backs,
            is_outdated,
            doing: self.doing,
            done: self.done,
            limits: self.limits,
            report: own.report.clone(),
        }
    }

    /// Follows the coordinator, if its heartbeat is certainly fresh.
    fn obey(&mut self, now: Mono, own: &Own, from: NodeId, heartbeat: &Heartbeat) {
        self.lead = Some((from, now));
        self.waits_until = now + VACANCY;
        let is_fresh =
            heartbeat.run == self.run && heartbeat.echo <= now && now.since(heartbeat.echo) <= COORDINATOR_LEASE;
        if !is_fresh {
            return;
        }
        self.sure_at = self.sure_at.max(heartbeat.echo);
        if !heartbeat.is_new {
            self.groups.clone_from(&heartbeat.groups);
        }
        self.is_released = self.leaves && heartbeat.releases && !own.is_voter;
        let ordered = heartbeat.task.filter(|task| task.by == own.id);
        if let Some(doing) = self.doing {
            let is_wanted = heartbeat.is_new || ordered.is_some_and(|task| task.id == doing.id);
            if !is_wanted {
                self.give_up();
            }
        } else if let Some(task) = ordered.filter(|task| self.done.is_none_or(|done| task.id > done.id)) {
            self.doing = Some(task);
            self.outputs.push_back(BalancerOutput::Begin(task.change));
        }
    }

    /// The change that this node carries out has ended.
    pub(crate) fn finish(&mut self, succeeded: bool) {
        if let Some(task) = self.doing.take() {
            self.done = Some(Done { id: task.id, succeeded });
            self.has_news = true;
        }
    }

    fn give_up(&mut self) {
        if let Some(task) = self.doing {
            self.outputs.push_back(BalancerOutput::Cancel(task.change));
            self.finish(false);
        }
    }

    // ---- the office -------------------------------------------------------------------------------------

    /// Runs at each tick.
    pub(crate) fn tick(&mut self, now: Now, own: &Own, scene: &Scene, settings: &BalanceSettings) {
        self.note_vote(now.mono, own.is_voter);
        match self.coordinating.take() {
            Some(coordinating) => self.coordinating = self.preside(coordinating, now, own, scene, settings),
            None if self.may_stand(now.mono, own, scene) => {
                self.term += 1;
                self.holder = Some(own.id);
                self.coordinating = Some(CoordinatorState::new(self.term, now.mono));
            }
            None => {}
        }
        let is_alone = now.mono.since(self.sure_at) > COORDINATOR_LEASE;
        #[cfg(test)]
        let is_alone = is_alone && settings.planted != Some(super::Planted::IgnoresSilence);
        if is_alone {
            self.give_up();
        }
        // A failover may have given it slots since the coordinator looked.
        self.is_released &= !is_alone && !own.is_voter;
        if std::mem::take(&mut self.has_news)
            && let Some(lead) = self.coordinator(now.mono).filter(|lead| *lead != own.id)
        {
            let status = self.status(now.mono, own, None, false, false);
            self.tell(lead, Message::StatusReport(status));
        }
    }

    fn may_stand(&self, now: Mono, own: &Own, scene: &Scene) -> bool {
        if !has_lasted(self.votes_since, now, BACKING_PROMISE)
            || now < self.waits_until
            || !self.is_free_for(own.id, now)
        {
            return false;
        }
        let stands_before = |known: &&super::Known| known.is_voter() && known.is_up && known.id < own.id;
        let rank = scene.nodes.iter().filter(stands_before).take(MOST_RANKS).count();
        scene.is_whole && now >= self.waits_until + CANDIDACY_STAGGER * rank as u32
    }

    /// Continues as a coordinator or as a candidate. Returns `None` if this node gives the office up.
    fn preside(
        &mut self,
        mut coordinating: CoordinatorState,
        now: Now,
        own: &Own,
        scene: &Scene,
        settings: &BalanceSettings,
    ) -> Option<CoordinatorState> {
        let at = now.mono;
        if !own.is_voter || (coordinating.leads_since.is_none() && at.since(coordinating.tried_at) > CANDIDACY_TIME) {
            self.backed = None;
            self.waits_until = at + VACANCY;
            return None;
        }
        self.backed = Some((own.id, at + BACKING_PROMISE));
        let has_majority = coordinating.has_majority(at, own.id, scene);
        if has_majority != coordinating.leads_since.is_some() {
            coordinating.leads_since = has_majority.then_some(at);
            coordinating.task = None;
            let change = if has_majority { "now" } else { "no longer, because too few primaries answer" };
            self.log(format!("This node coordinates the balance of the cluster {change}"));
        }
        if has_majority {
            coordinating.tried_at = at;
            coordinating.adopt(at, self.doing);
            self.direct(&mut coordinating, now, own, scene, settings);
            // This node is one of those that it coordinates.
            let heartbeat = Heartbeat { run: self.run, echo: at, ..self.heartbeat(&coordinating, at, own.id) };
            self.obey(at, own, own.id, &heartbeat);
        }
        if at >= coordinating.next_beat {
            for to in coordinating.receivers(at, own.id, scene) {
                let heartbeat = self.heartbeat(&coordinating, at, to);
                self.tell(to, Message::Heartbeat(heartbeat));
            }
        }
        Some(coordinating)
    }

    fn heartbeat(&self, coordinating: &CoordinatorState, now: Mono, to: NodeId) -> Heartbeat {
        let member = coordinating.members.get(&to);
        Heartbeat {
            term: coordinating.term,
            sent: now,
            run: member.map_or(0, |member| member.run),
            echo: member.map_or(Mono(0), |member| member.sent),
            leads: coordinating.leads_since.is_some(),
            is_new: coordinating.is_new(now),
            releases: coordinating.released.contains(&to),
            task: coordinating.task.as_ref().map(|ordered| ordered.task),
            limits: self.limits,
            groups: coordinating.groups.clone(),
        }
    }

    /// Orders the next change, or looks whether the last one has ended.
    fn direct(
        &mut self,
        coordinating: &mut CoordinatorState,
        now: Now,
        own: &Own,
        scene: &Scene,
        settings: &BalanceSettings,
    ) {
        let at = now.mono;
        if coordinating.is_new(at) {
            return;
        }
        if let Some(task) = coordinating.task.as_ref().map(|ordered| ordered.task) {
            let own_end = self.done.filter(|done| done.id == task.id);
            if let Some(done) = own_end {
                coordinating.end_task(at, done, &own.report);
            } else if task.by != own.id && coordinating.is_silent(task.by, at) {
                self.log(format!("Balance: {} no longer answers. This change has ended: {}", task.by, task.change));
                coordinating.fail_task(at);
            }
            return;
        }
        coordinating.plan_nodes(at, own, scene, settings.measure);
        let reports = coordinating.members.values().map(|member| &member.report).chain([&own.report]);
        coordinating.groups = groups_of(reports.flat_map(|report| report.pairs.iter().copied()));
        let wishes = coordinating.wishes(settings, &self.limits);
        let table = Table::new(&coordinating.planned, &wishes);
        let is_calm = scene.is_whole && table.hindrance().is_none();
        let released = table.released().filter(|_| is_calm).collect();
        let rests = at < coordinating.rests_until || (settings.is_durable && coordinating.has_recent_failover(scene));
        let may_begin = is_calm && !rests && !self.limits.is_paused(now.unix);
        let next = if may_begin { table.next_change() } else { None };
        coordinating.released = released;
        coordinating.failed.take_if(|_| may_begin && next.is_none());
        if let Some(change) = next {
            if coordinating.setbacks == 0 {
                self.log(format!("Balance: {change}"));
            }
            coordinating.begin_task(at, own.id, change);
        }
    }

    /// A node has answered a heartbeat, or reports a change.
    pub(crate) fn on_status_report(&mut self, now: Mono, from: NodeId, status: &StatusReport) {
        self.limits = self.limits.max(status.limits);
        let Some(coordinating) = &mut self.coordinating else { return };
        if status.is_outdated && status.term >= coordinating.term {
            // The others have had coordinators that this node has not heard of.
            coordinating.term = status.term + 1;
            self.term = coordinating.term;
        }
        coordinating.on_status_report(now, from, status);
    }
}

#[cfg(test)]
mod tests {

    use super::super::change::TaskId;
    use super::super::message::Report;
    use super::*;
    use crate::fixture::id;

    fn own() -> Own {
        Own { id: id(1), is_voter: true, report: Report::default() }
    }

    fn at(seconds: u64) -> Now {
        Now { mono: Mono(seconds * 1_000_000), unix: UnixMs(0) }
    }

    /// A voter that has been one for long.
    fn voter() -> Balancer {
        let mut voter = Balancer::new(SavedBalance::default(), at(1).mono);
        voter.run = 7;
        voter.tick(at(1), &own(), &Scene::default(), &BalanceSettings::default());
        voter
    }

    fn heartbeat(term: u64, echo: Now, task: Option<Task>) -> Heartbeat {
        Heartbeat { term, sent: Mono(5), run: 7, echo: echo.mono, leads: true, task, ..Heartbeat::default() }
    }

    fn send(voter: &mut Balancer, now: Now, from: NodeId, beat: &Heartbeat) -> (StatusReport, Vec<BalancerOutput>) {
        voter.on_heartbeat(now.mono, &own(), from, beat);
        let mut outputs = Vec::from_iter(voter.outputs.drain(..));
        let Some(BalancerOutput::Tell(to, message)) = outputs.pop() else { panic!("no answer") };
        assert_eq!(to, from);
        let Message::StatusReport(status) = *message else { panic!("no answer: {message:?}") };
        (status, outputs)
    }

    fn task(number: u64) -> Task {
        let change = Change::Follow { node: id(1), of: id(4) };
        Task { id: TaskId { term: 1, number }, by: id(1), change }
    }

    #[test]
    fn a_voter_backs_one_node_at_a_time() {
        let mut voter = voter();
        let asks = |term| Heartbeat { leads: false, ..heartbeat(term, at(0), None) };
        assert!(!send(&mut voter, at(2), id(2), &asks(1)).0.backs, "it has just become a voter");
        assert!(send(&mut voter, at(10), id(2), &asks(1)).0.backs);
        assert!(!send(&mut voter, at(13), id(3), &asks(2)).0.backs, "its promise holds");
        assert!(send(&mut voter, at(15), id(3), &asks(2)).0.backs);
        let (status, _) = send(&mut voter, at(30), id(2), &asks(2));
        assert!(!status.backs && status.is_outdated && status.term == 2, "the term belongs to another node");
    }

    #[test]
    fn a_change_begins_once_and_only_by_a_fresh_heartbeat() {
        let mut voter = voter();
        let (_, outputs) = send(&mut voter, at(10), id(2), &heartbeat(1, at(5), Some(task(1))));
        assert_eq!(outputs, [], "it may have waited in a socket");
        let fresh = heartbeat(1, at(9), Some(task(1)));
        assert_eq!(send(&mut voter, at(10), id(2), &fresh).1, [BalancerOutput::Begin(task(1).change)]);
        assert_eq!(send(&mut voter, at(10), id(2), &fresh).1, []);
        voter.finish(true);
        let (status, outputs) = send(&mut voter, at(11), id(2), &fresh);
        assert_eq!((status.done.map(|done| done.id), outputs), (Some(task(1).id), Vec::new()));
    }

    #[test]
    fn an_executor_gives_up_without_its_coordinator_and_when_it_is_told() {
        for is_told in [false, true] {
            let mut voter = voter();
            send(&mut voter, at(10), id(2), &heartbeat(1, at(9), Some(task(1))));
            let cancelled = BalancerOutput::Cancel(task(1).change);
            if is_told {
                let successor = Heartbeat { is_new: true, ..heartbeat(2, at(10), None) };
                assert_eq!(send(&mut voter, at(11), id(3), &successor).1, [], "it may not know the change yet");
                assert_eq!(send(&mut voter, at(11), id(3), &heartbeat(2, at(10), None)).1, [cancelled]);
                continue;
            }
            voter.tick(at(12), &own(), &Scene::default(), &BalanceSettings::default());
            assert!(voter.outputs.is_empty());
            voter.tick(at(13), &own(), &Scene::default(), &BalanceSettings::default());
            assert!(voter.outputs.contains(&cancelled));
        }
    }

    #[test]
    fn the_latest_order_of_an_operator_wins_everywhere() {
        let mut voter = voter();
        voter.steer(at(5), Steering::Pause(None));
        voter.steer(at(5), Steering::Resume);
        let older = Limits { version: 1, paused_until: Limits::FOREVER, ..Limits::default() };
        let (status, _) = send(&mut voter, at(10), id(2), &Heartbeat { limits: older, ..heartbeat(1, at(9), None) });
        assert!(!status.limits.is_paused(UnixMs(1)) && status.limits.version == 2);
    }
}
