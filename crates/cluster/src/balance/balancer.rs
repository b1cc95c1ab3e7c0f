//! The balancer of a node. It backs a coordinator or stands for that office itself, and it begins and ends the changes that this node
//! carries out. The text of `balance` has the rules and the reasons for them.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use quorate_stdx::{Mono, Now, UnixMs};

use super::change::{Change, Done, Limits, SavedBalance, Steering, Task};
use super::message::{Beacon, Message, News};
use super::office::{LEASE, Office, PROMISE};
use super::plan::Table;
use super::{BalanceSettings, Own, Scene, has_lasted};
use crate::NodeId;

/// Time without a coordinator after which a node stands for the office.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Additional wait for each primary with a smaller ID, so that usually only one node stands.
const A_RANK: Duration = Duration::from_millis(300);
const MOST_RANKS: usize = 10;
/// A candidate without a majority gives up after this time.
const CANDIDACY: Duration = Duration::from_secs(4);
/// Most leaving nodes in a beacon.
const MOST_LEAVING: usize = 100;

/// An action that the balancer wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Act {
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
    /// Tells this process from an earlier one of the same node; 0 until the balance is switched on.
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
    pub(super) is_released: bool,
    pub(super) doing: Option<Task>,
    done: Option<Done>,
    /// The coordinator does not know the end of a change yet.
    has_news: bool,
    pub(super) limits: Limits,
    /// This node has announced its departure.
    pub(super) leaves: bool,
    /// All nodes that have announced their departure.
    leaving: BTreeSet<NodeId>,
    pub(super) office: Option<Office>,
    acts: VecDeque<Act>,
}

impl Balancer {
    pub(crate) fn new(saved: SavedBalance, now: Mono) -> Balancer {
        let SavedBalance { limits, leaves } = saved;
        Balancer { limits, leaves, waits_until: now + TIMEOUT, ..Balancer::default() }
    }

    pub(crate) fn to_saved(&self) -> SavedBalance {
        SavedBalance { limits: self.limits, leaves: self.leaves }
    }

    pub(crate) fn poll_act(&mut self) -> Option<Act> {
        self.acts.pop_front()
    }

    fn tell(&mut self, to: NodeId, message: Message) {
        self.acts.push_back(Act::Tell(to, Box::new(message)));
    }

    fn log(&mut self, line: impl Into<String>) {
        self.acts.push_back(Act::Log(line.into()));
    }

    /// The coordinator, as far as this node knows.
    pub(crate) fn coordinator(&self, now: Mono) -> Option<NodeId> {
        self.lead.filter(|(_, heard)| now.since(*heard) <= TIMEOUT).map(|(id, _)| id)
    }

    /// Whether anything is under way, so that the machine has to tick often.
    pub(crate) fn is_at_work(&self) -> bool {
        self.doing.is_some() || self.office.as_ref().is_some_and(|office| office.task.is_some())
    }

    // ---- operators --------------------------------------------------------------------------------------

    /// Carries out an operator's order.
    pub(crate) fn steer(&mut self, now: Now, order: Steering) {
        match order {
            Steering::Leave(leaves) => {
                (self.leaves, self.is_released, self.has_news) = (leaves, false, true);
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

    /// Stops everything, because the balance was switched off.
    pub(crate) fn rest(&mut self) {
        if let Some(task) = self.doing.take() {
            self.acts.push_back(Act::Cancel(task.change));
        }
        (self.office, self.lead, self.is_released) = (None, None, false);
    }

    // ---- voters and executors ---------------------------------------------------------------------------

    fn note_vote(&mut self, now: Mono, is_voter: bool) {
        self.votes_since = if is_voter { self.votes_since.or(Some(now)) } else { None };
    }

    /// Whether this voter has promised to back no other node than this one.
    fn is_free_for(&self, node: NodeId, now: Mono) -> bool {
        self.backed.is_none_or(|(to, until)| to == node || until <= now)
    }

    /// A coordinator or a candidate has sent a beacon.
    pub(crate) fn on_beacon(&mut self, now: Mono, own: &Own, from: NodeId, beacon: &Beacon) {
        self.note_vote(now, own.is_voter);
        self.limits = self.limits.max(beacon.limits);
        let is_outdated = beacon.term < self.term || (beacon.term == self.term && self.holder != Some(from));
        let has_voted_long = has_lasted(self.votes_since, now, PROMISE);
        let backs = !is_outdated && has_voted_long && self.is_free_for(from, now);
        if backs {
            self.backed = Some((from, now + PROMISE));
        }
        if !is_outdated && (backs || beacon.leads) {
            (self.term, self.holder) = (beacon.term, Some(from));
        }
        if !is_outdated && beacon.leads {
            if self.office.take().is_some() {
                self.log(format!("{from} coordinates the balance of the cluster instead of this node"));
            }
            self.leaving = beacon.leaving.iter().copied().collect();
            self.obey(now, own, from, beacon);
        } else if from < own.id && self.office.as_ref().is_none_or(|office| office.leads_since.is_none()) {
            // The candidate with the smallest ID goes first.
            (self.office, self.waits_until) = (None, now + TIMEOUT);
            self.backed = self.backed.filter(|(to, _)| *to != own.id);
        }
        let news = self.news(now, own, Some(beacon), backs, is_outdated);
        self.tell(from, Message::News(news));
    }

    fn news(&self, now: Mono, own: &Own, asked: Option<&Beacon>, backs: bool, is_outdated: bool) -> News {
        News {
            term: self.term,
            run: self.run,
            sent: now,
            echo: asked.map_or(Mono(0), |beacon| beacon.sent),
            backs,
            is_outdated,
            doing: self.doing,
            done: self.done,
            limits: self.limits,
            report: own.report.clone(),
        }
    }

    /// Follows the coordinator, if its beacon is certainly fresh.
    fn obey(&mut self, now: Mono, own: &Own, from: NodeId, beacon: &Beacon) {
        (self.lead, self.waits_until) = (Some((from, now)), now + TIMEOUT);
        let is_fresh = beacon.run == self.run && beacon.echo <= now && now.since(beacon.echo) <= LEASE;
        if !is_fresh {
            return;
        }
        self.sure_at = self.sure_at.max(beacon.echo);
        self.is_released = self.leaves && beacon.releases && !own.is_voter;
        let ordered = beacon.task.filter(|task| task.by == own.id);
        if let Some(doing) = self.doing {
            let is_wanted = beacon.is_new || ordered.is_some_and(|task| task.id == doing.id);
            if !is_wanted {
                self.give_up();
            }
        } else if let Some(task) = ordered.filter(|task| self.done.is_none_or(|done| task.id > done.id)) {
            self.doing = Some(task);
            self.acts.push_back(Act::Begin(task.change));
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
            self.acts.push_back(Act::Cancel(task.change));
            self.finish(false);
        }
    }

    // ---- the office -------------------------------------------------------------------------------------

    /// Runs at each tick.
    pub(crate) fn tick(&mut self, now: Now, own: &Own, scene: &Scene, settings: &BalanceSettings) {
        self.note_vote(now.mono, own.is_voter);
        match self.office.take() {
            Some(office) => self.office = self.preside(office, now, own, scene, settings),
            None if self.may_stand(now.mono, own, scene) => {
                self.term += 1;
                self.holder = Some(own.id);
                self.office = Some(Office::new(self.term, now.mono));
            }
            None => {}
        }
        let is_alone = now.mono.since(self.sure_at) > LEASE;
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
            let news = self.news(now.mono, own, None, false, false);
            self.tell(lead, Message::News(news));
        }
    }

    fn may_stand(&self, now: Mono, own: &Own, scene: &Scene) -> bool {
        if !has_lasted(self.votes_since, now, PROMISE) || now < self.waits_until || !self.is_free_for(own.id, now) {
            return false;
        }
        let stands_before = |known: &&super::Known| known.is_voter() && known.is_up && known.id < own.id;
        let rank = scene.nodes.iter().filter(stands_before).take(MOST_RANKS).count();
        scene.is_whole && now >= self.waits_until + A_RANK * rank as u32
    }

    /// Continues as a coordinator or as a candidate. Returns `None` if this node gives the office up.
    fn preside(
        &mut self,
        mut office: Office,
        now: Now,
        own: &Own,
        scene: &Scene,
        settings: &BalanceSettings,
    ) -> Option<Office> {
        let at = now.mono;
        if !own.is_voter || (office.leads_since.is_none() && at.since(office.tried_at) > CANDIDACY) {
            (self.backed, self.waits_until) = (None, at + TIMEOUT);
            return None;
        }
        self.backed = Some((own.id, at + PROMISE));
        let has_majority = office.has_majority(at, own.id, scene);
        if has_majority != office.leads_since.is_some() {
            (office.leads_since, office.task) = (has_majority.then_some(at), None);
            let change = if has_majority { "now" } else { "no longer, because too few primaries answer" };
            self.log(format!("This node coordinates the balance of the cluster {change}"));
        }
        if has_majority {
            office.tried_at = at;
            office.adopt(at, self.doing);
            self.direct(&mut office, now, own, scene, settings);
            // This node is one of those that it coordinates.
            let beacon = Beacon { run: self.run, echo: at, ..self.beacon(&office, at, own.id) };
            self.obey(at, own, own.id, &beacon);
        }
        if at >= office.next_beat {
            for to in office.receivers(at, own.id, scene) {
                let beacon = self.beacon(&office, at, to);
                self.tell(to, Message::Beacon(beacon));
            }
        }
        Some(office)
    }

    fn beacon(&self, office: &Office, now: Mono, to: NodeId) -> Beacon {
        let member = office.members.get(&to);
        Beacon {
            term: office.term,
            sent: now,
            run: member.map_or(0, |member| member.run),
            echo: member.map_or(Mono(0), |member| member.sent),
            leads: office.leads_since.is_some(),
            is_new: office.is_new(now),
            releases: office.released.contains(&to),
            task: office.task.as_ref().map(|ordered| ordered.task),
            limits: self.limits,
            leaving: self.leaving.iter().copied().take(MOST_LEAVING).collect(),
        }
    }

    /// Orders the next change, or looks whether the last one has ended.
    fn direct(&mut self, office: &mut Office, now: Now, own: &Own, scene: &Scene, settings: &BalanceSettings) {
        let at = now.mono;
        if office.is_new(at) {
            return;
        }
        if let Some(task) = office.task.as_ref().map(|ordered| ordered.task) {
            let own_end = self.done.filter(|done| done.id == task.id);
            if let Some(done) = own_end {
                office.end_task(at, done.succeeded);
            } else if task.by != own.id && office.is_silent(task.by, at) {
                self.log(format!("Balance: {} no longer answers. This change has ended: {}", task.by, task.change));
                office.end_task(at, false);
            }
            return;
        }
        office.take_seats(at, own, scene, settings.measure, &self.leaving);
        self.leaving = office.seats.iter().filter(|seat| seat.leaves).map(|seat| seat.id).collect();
        let wishes = office.wishes(settings, &self.limits);
        let table = Table::new(&office.seats, &wishes);
        let is_calm = scene.is_whole && table.hindrance().is_none();
        let released = table.released().filter(|_| is_calm).collect();
        let may_begin = is_calm && at >= office.rests_until && !self.limits.is_paused(now.unix);
        let next = if may_begin { table.next_change() } else { None };
        office.released = released;
        if let Some(change) = next {
            if office.setbacks == 0 {
                self.log(format!("Balance: {change}"));
            }
            office.begin_task(at, own.id, change);
        }
    }

    /// A node has answered a beacon, or has news.
    pub(crate) fn on_news(&mut self, now: Mono, from: NodeId, news: &News) {
        self.limits = self.limits.max(news.limits);
        let Some(office) = &mut self.office else { return };
        if news.is_outdated && news.term >= office.term {
            // The others have had coordinators that this node has not heard of.
            office.term = news.term + 1;
            self.term = office.term;
        }
        office.on_news(now, from, news);
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::super::change::{Measure, TaskId};
    use super::super::message::Report;
    use super::*;

    fn node(seed: u64) -> NodeId {
        NodeId::random(&mut Rng::new(seed))
    }

    fn own() -> Own {
        let report = Report {
            zone: "".into(),
            leaves: false,
            is_empty: false,
            is_synced: true,
            is_busy: false,
            strain: 0,
            measure: Measure::Slots,
            weight: 1,
            lightest: 1,
        };
        Own { id: node(1), is_voter: true, report }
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

    fn beacon(term: u64, echo: Now, task: Option<Task>) -> Beacon {
        Beacon {
            term,
            sent: Mono(5),
            run: 7,
            echo: echo.mono,
            leads: true,
            is_new: false,
            releases: false,
            task,
            limits: Limits::default(),
            leaving: Vec::new(),
        }
    }

    fn send(voter: &mut Balancer, now: Now, from: NodeId, beacon: &Beacon) -> (News, Vec<Act>) {
        voter.on_beacon(now.mono, &own(), from, beacon);
        let mut acts: Vec<Act> = std::iter::from_fn(|| voter.poll_act()).collect();
        let Some(Act::Tell(to, message)) = acts.pop() else { panic!("no answer") };
        assert_eq!(to, from);
        match *message {
            Message::News(news) => (news, acts),
            Message::Beacon(beacon) => panic!("no answer: {beacon:?}"),
        }
    }

    fn task(number: u64) -> Task {
        let change = Change::Follow { node: node(1), of: node(4) };
        Task { id: TaskId { term: 1, number }, by: node(1), change }
    }

    #[test]
    fn a_voter_backs_one_node_at_a_time() {
        let mut voter = voter();
        let asks = |term| Beacon { leads: false, ..beacon(term, at(0), None) };
        assert!(!send(&mut voter, at(2), node(2), &asks(1)).0.backs, "it has just become a voter");
        assert!(send(&mut voter, at(10), node(2), &asks(1)).0.backs);
        assert!(!send(&mut voter, at(13), node(3), &asks(2)).0.backs, "its promise holds");
        assert!(send(&mut voter, at(15), node(3), &asks(2)).0.backs);
        let (news, _) = send(&mut voter, at(30), node(2), &asks(2));
        assert!(!news.backs && news.is_outdated && news.term == 2, "the term belongs to another node");
    }

    #[test]
    fn a_change_begins_once_and_only_by_a_fresh_beacon() {
        let mut voter = voter();
        let (_, acts) = send(&mut voter, at(10), node(2), &beacon(1, at(5), Some(task(1))));
        assert_eq!(acts, [], "it may have waited in a socket");
        let fresh = beacon(1, at(9), Some(task(1)));
        assert_eq!(send(&mut voter, at(10), node(2), &fresh).1, [Act::Begin(task(1).change)]);
        assert_eq!(send(&mut voter, at(10), node(2), &fresh).1, []);
        voter.finish(true);
        let (news, acts) = send(&mut voter, at(11), node(2), &fresh);
        assert_eq!((news.done.map(|done| done.id), acts), (Some(task(1).id), Vec::new()));
    }

    #[test]
    fn an_executor_gives_up_without_its_coordinator_and_when_it_is_told() {
        for is_told in [false, true] {
            let mut voter = voter();
            send(&mut voter, at(10), node(2), &beacon(1, at(9), Some(task(1))));
            let cancelled = Act::Cancel(task(1).change);
            if is_told {
                let successor = Beacon { is_new: true, ..beacon(2, at(10), None) };
                assert_eq!(send(&mut voter, at(11), node(3), &successor).1, [], "it may not know the change yet");
                assert_eq!(send(&mut voter, at(11), node(3), &beacon(2, at(10), None)).1, [cancelled]);
                continue;
            }
            voter.tick(at(12), &own(), &Scene::default(), &BalanceSettings::default());
            assert!(voter.poll_act().is_none());
            voter.tick(at(13), &own(), &Scene::default(), &BalanceSettings::default());
            assert!(std::iter::from_fn(|| voter.poll_act()).any(|act| act == cancelled));
        }
    }

    #[test]
    fn the_latest_order_of_an_operator_wins_everywhere() {
        let mut voter = voter();
        voter.steer(at(5), Steering::Pause(None));
        voter.steer(at(5), Steering::Resume);
        let older = Limits { version: 1, paused_until: Limits::FOREVER, ..Limits::default() };
        let (news, _) = send(&mut voter, at(10), node(2), &Beacon { limits: older, ..beacon(1, at(9), None) });
        assert!(!news.limits.is_paused(UnixMs(1)) && news.limits.version == 2);
    }
}
