//! The leader: renews the voters' promises, decides whose acknowledgements count, and proposes memberships.
//!
//! One membership is proposed at a time. Until it holds, the members and the voters of both count, so it doesn't matter
//! which of them the next leader knows. `changes.rs` decides what the next membership is.

mod changes;
mod idle;
mod round_trip;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_stdx::{Mono, Offset, ReplId};

use crate::core::Core;
use crate::planted::Planted;
use crate::timers::{ANSWER_VALIDITY, EXCLUSION, EXCLUSION_MAX, FORGIVEN_AFTER};
use crate::{
    Addr, BEAT, Closed, DRIFT, Event, IDLE_BEAT, Membership, PROMISE, Replica, Reply, Request, Rule, Timer, Verdict,
};
use round_trip::RoundTrip;

#[derive(Debug)]
pub(crate) struct Leader {
    /// The newest membership of this term.
    pub(crate) membership: Membership,
    /// The one before, which also counts until `membership` holds.
    previous: Option<Membership>,
    /// Whether a majority of the voters has stored `membership`.
    holds: bool,
    /// Whether a membership of this term has held. Before that, nothing is answered.
    is_open: bool,
    /// Whether this leader has founded the shard.
    is_founder: bool,
    /// The end of our data at the election. An earlier leader may have committed all of them.
    inherited: Offset,
    voters: BTreeMap<ReplId, Promise>,
    members: BTreeMap<ReplId, Progress>,
    /// Replicas whose acknowledgements count before they are members.
    joining: BTreeSet<ReplId>,
    /// The server that has answered at each address, with the time of its last answer.
    answered: BTreeMap<Addr, (ReplId, Mono)>,
    /// The members that were removed because of their silence, with the number of times and the time of the last one.
    removed: BTreeMap<ReplId, (u32, Mono)>,
    /// Of the voters and the replicas.
    round_trips: BTreeMap<ReplId, RoundTrip>,
    /// For each replica whose acknowledgements don't count, the end of our data at some time.
    goals: BTreeMap<ReplId, (Offset, Mono)>,
    /// The servers that must go, each with the time until which it stays out.
    retired: BTreeMap<ReplId, Mono>,
    /// The time of the last report.
    reported: Mono,
    /// The next renewal.
    beat: Mono,
    /// The last one, and the end of the committed data that it has named.
    renewed: (Mono, Offset),
    /// See `idle.rs`.
    pub(crate) is_idle: bool,
    /// The end of the promises of a majority.
    lease: Mono,
    /// The time at which the rule is closed if no majority answers.
    expiry: Option<Mono>,
}

#[derive(Debug, Default)]
struct Promise {
    /// The time of the newest request that the voter has accepted.
    stamp: Option<Mono>,
    /// The end of its promise by our clock, and the length of the last one.
    until: Option<(Mono, Duration)>,
    stored: (u64, u64),
    heard: Mono,
    /// It refuses to be a member, because it has left the shard.
    has_left: bool,
}

/// The acknowledgements of a member.
#[derive(Debug, Default)]
struct Progress {
    /// When they began to count.
    since: Mono,
    acked: Offset,
    /// The member is silent as long as it hasn't acknowledged this.
    goal: Offset,
    silent: Duration,
    /// The silence that the leader tolerates.
    limit: Duration,
}

impl Progress {
    fn is_silent(&self) -> bool {
        self.silent >= self.limit
    }
}

impl Leader {
    /// Begins a term. Its first membership repeats the voters of `base`.
    pub(crate) fn elected(core: &mut Core, now: Mono, term: u64, base: &Membership, is_forced: bool) -> Box<Leader> {
        let id = core.id();
        let mut membership = Membership { term, version: base.version + 1, leader: id, ..base.clone() };
        if is_forced {
            membership.sync.clear();
        }
        membership.sync.remove(&base.leader);
        membership.sync.insert(id);
        if let Some(addr) = membership.voters.get_mut(&id) {
            *addr = core.config.addr.clone();
        }
        Leader::new(core, now, membership, false)
    }

    /// Founds a shard with its first replica. Without one, nobody else has the data.
    pub(crate) fn founded(core: &mut Core, now: Mono, replica: Option<(ReplId, Addr)>) -> Box<Leader> {
        let shard = core.new_id();
        let leader = core.id();
        let voters: BTreeMap<_, _> = replica.into_iter().chain([(leader, core.config.addr.clone())]).collect();
        let sync = voters.keys().copied().collect();
        Leader::new(core, now, Membership { shard, term: 1, version: 1, leader, sync, voters }, true)
    }

    fn new(core: &mut Core, now: Mono, membership: Membership, is_founder: bool) -> Box<Leader> {
        core.takes_lead(membership.shard);
        let mut leader = Box::new(Leader {
            membership,
            previous: None,
            holds: false,
            is_open: false,
            is_founder,
            inherited: core.end(),
            voters: BTreeMap::new(),
            members: BTreeMap::new(),
            joining: BTreeSet::new(),
            answered: BTreeMap::new(),
            removed: BTreeMap::new(),
            round_trips: BTreeMap::new(),
            goals: BTreeMap::new(),
            retired: BTreeMap::new(),
            reported: now,
            beat: now,
            renewed: (now, Offset(0)),
            is_idle: false,
            lease: Mono::default(),
            expiry: Some(now + PROMISE),
        });
        leader.begin(core, now);
        leader
    }

    /// Sends a new membership to the voters.
    fn begin(&mut self, core: &mut Core, now: Mono) {
        for id in self.membership.voters.keys() {
            self.voters.entry(*id).or_insert(Promise { heard: now, ..Promise::default() });
        }
        self.voters.retain(|id, _| is_voter(&self.membership, self.previous.as_ref(), *id));
        self.renew(core, now);
        self.update(core, now);
    }

    fn propose(&mut self, core: &mut Core, now: Mono, next: Membership) {
        let current = std::mem::replace(&mut self.membership, next);
        match &mut self.previous {
            // A proposal is withdrawn. It may hold all the same, so its members count until the next one does.
            Some(previous) => previous.sync.extend(current.sync),
            None => self.previous = self.holds.then_some(current),
        }
        self.holds = false;
        self.begin(core, now);
    }

    /// Whether this server may answer (rule 6).
    pub(crate) fn answers(&self, now: Mono) -> bool {
        self.is_open && now < self.lease
    }

    /// Whether the term of this server's replies counts.
    pub(crate) fn has_voter(&self, id: ReplId) -> bool {
        is_voter(&self.membership, self.previous.as_ref(), id)
    }

    /// The time since a voter was heard.
    pub(crate) fn silence(&self, voter: ReplId, now: Mono) -> Option<Duration> {
        self.voters.get(&voter).map(|promise| now.since(promise.heard))
    }

    /// Whether a voter has missed its renewals; `None` for other servers.
    fn is_overdue(&self, voter: ReplId, now: Mono) -> Option<bool> {
        Some(self.silence(voter, now)? >= self.by_round_trip(voter, RoundTrip::absence))
    }

    fn by_round_trip(&self, id: ReplId, time: fn(&RoundTrip) -> Duration) -> Duration {
        self.round_trips.get(&id).map_or_else(|| time(&RoundTrip::default()), time)
    }

    /// The longest promise that a majority of the voters needs.
    pub(crate) fn lease_term(&self) -> Duration {
        let promised = self.membership.voters.keys().filter_map(|id| self.voters.get(id)?.until);
        let mut lengths: Vec<Duration> = promised.map(|(_, length)| length).collect();
        lengths.sort_unstable();
        lengths.get(self.membership.majority() - 1).copied().unwrap_or(PROMISE)
    }

    /// Removes a voter with one of the next memberships, and keeps it out while it runs.
    pub(crate) fn retire(&mut self, core: &Core, voter: ReplId, until: Mono) {
        if voter != core.id() && self.has_voter(voter) {
            self.retired.insert(voter, until);
        }
    }

    /// The members for which writes have been waiting.
    pub(crate) fn lagging(&self) -> impl Iterator<Item = &ReplId> {
        let waits_for = move |id: &&ReplId| {
            self.previous.iter().chain([&self.membership]).any(|membership| membership.sync.contains(*id))
        };
        let silent = self.members.iter().filter(|(_, progress)| progress.is_silent());
        silent.map(|(id, _)| id).filter(waits_for)
    }

    /// Gives up the lead, and frees the voters of their promises. The rule must be closed already.
    ///
    /// Before this leader opened its rule, promises to its predecessor may still count, so they stay.
    pub(crate) fn resign(&self, core: &mut Core, now: Mono) {
        if !self.is_open {
            return;
        }
        let request = Request::Resign { shard: self.membership.shard, term: self.membership.term };
        core.vote(now, &request);
        for to in self.recipients(core).into_values() {
            core.send(to, request.clone());
        }
    }

    // ---- promises ---------------------------------------------------------------------------------------

    fn renew(&mut self, core: &mut Core, now: Mono) {
        self.excuse_idle_voters(now);
        let committed = core.committed();
        self.beat = now + if self.is_idle { IDLE_BEAT } else { BEAT };
        self.renewed = (now, committed.end);
        core.note_source(self.membership.term, committed);
        let request = |membership: &Membership, promise| Request::Propose {
            membership: membership.clone(),
            stamp: now,
            committed,
            promise,
        };
        // A founder must not forget its shard, because its replica doesn't.
        let own = match self.is_founder && !self.is_open {
            true => core.vote(now, &request(&self.membership, PROMISE)),
            false => core.accept(now, &self.membership),
        };
        self.count(core, now, &own);
        for (id, to) in self.recipients(core) {
            core.send(to, request(&self.membership, self.by_round_trip(id, RoundTrip::promise)));
        }
    }

    /// All other voters, and the replicas. These learn the leader and the shard from the proposals.
    ///
    /// A voter that has moved is asked at its new address. A membership can name that only after its promise has renewed the lease.
    fn recipients(&self, core: &Core) -> BTreeMap<ReplId, Addr> {
        let replicas = core.report.replicas.iter().map(|replica| (replica.id, &replica.addr));
        let older = self.previous.iter().flat_map(|previous| &previous.voters);
        let voters = older.chain(&self.membership.voters);
        let voters = voters.map(|(id, addr)| (*id, self.new_address(core, id, addr).unwrap_or(addr)));
        let mut all: BTreeMap<ReplId, &Addr> = replicas.chain(voters).collect();
        all.remove(&core.id());
        all.into_iter().map(|(id, addr)| (id, addr.clone())).collect()
    }

    fn count(&mut self, core: &Core, now: Mono, reply: &Reply) {
        let Some(voter) = self.voters.get_mut(&reply.by) else { return };
        voter.heard = now;
        match &reply.verdict {
            Verdict::Accepted { stamp, stored, promise } if reply.term == self.membership.term => {
                let stamp = if core.bugs.has(Planted::CountsFromArrival) { now } else { *stamp };
                voter.stamp = voter.stamp.max(Some(stamp));
                voter.until = voter.until.max(Some((stamp + promise.mul_f64(1.0 - DRIFT), *promise)));
                voter.stored = voter.stored.max(*stored);
                voter.has_left = false;
            }
            Verdict::Refused { membership: None } if reply.term == 0 => voter.has_left = true,
            _ => {}
        }
    }

    pub(crate) fn on_replied(&mut self, core: &mut Core, now: Mono, from: &Addr, reply: &Reply) {
        self.answered.insert(from.clone(), (reply.by, now));
        if let Verdict::Accepted { stamp, .. } = reply.verdict {
            self.round_trips.entry(reply.by).or_default().add(now, now.since(stamp));
        }
        self.count(core, now, reply);
        self.update(core, now);
    }

    /// Our own voter has stored a membership.
    pub(crate) fn on_saved(&mut self, core: &mut Core, now: Mono) {
        if let Some(own) = self.voters.get_mut(&core.id()) {
            own.stored = core.membership().map_or((0, 0), Membership::number);
        }
        self.update(core, now);
    }

    pub(crate) fn on_timeout(&mut self, core: &mut Core, now: Mono) {
        if self.beat <= now {
            self.renew(core, now);
            self.update(core, now);
        }
        if self.expiry.is_some_and(|at| at <= now) {
            self.expiry = None;
            let is_founding = self.is_founder && !self.is_open;
            core.close(now, if is_founding { Closed::NeedsReplica } else { Closed::NoMajority });
            core.announce_wait();
        }
    }

    pub(crate) fn wakes_at(&self) -> (Mono, Timer) {
        match self.expiry {
            Some(at) if at < self.beat => (at, Timer::Lease),
            _ => (self.beat, Timer::Beat),
        }
    }

    /// Draws the consequences of new promises and memberships.
    fn update(&mut self, core: &mut Core, now: Mono) {
        if !self.holds && self.is_stored_by_majority() {
            self.on_holds(core, now);
        }
        if !self.is_open {
            return;
        }
        self.lease = self.lease_end().map_or(self.lease, |end| end.max(self.lease));
        if self.answers(now) {
            // A thread that was delayed for a moment renews the lease soon. Until then, replies wait in any case.
            self.expiry = Some(self.lease + if self.is_idle { IDLE_BEAT + PROMISE } else { PROMISE });
            core.open(Rule::Open { term: self.membership.term, replicas: self.replicas(core) });
            core.extend(self.lease);
        }
    }

    fn is_stored_by_majority(&self) -> bool {
        let number = self.membership.number();
        let has_stored = |id: &&ReplId| self.voters.get(*id).is_some_and(|promise| promise.stored >= number);
        self.membership.voters.keys().filter(has_stored).count() >= self.membership.majority()
    }

    /// The end of the promises of a majority, in both memberships. Each promise counts from the request, by our clock.
    fn lease_end(&self) -> Option<Mono> {
        let counting = self.previous.iter().chain([&self.membership]);
        counting.map(|membership| self.of_majority(membership, |voter| Some(voter.until?.0))).min()?
    }

    /// The newest time since which a majority of these voters has accepted a request.
    fn majority_stamp(&self, membership: &Membership) -> Option<Mono> {
        self.of_majority(membership, |voter| voter.stamp)
    }

    /// The latest time that a majority of these voters reaches.
    fn of_majority(&self, membership: &Membership, time: fn(&Promise) -> Option<Mono>) -> Option<Mono> {
        let mut times: Vec<Mono> = membership.voters.keys().filter_map(|id| time(self.voters.get(id)?)).collect();
        times.sort_unstable();
        let index = times.len().checked_sub(membership.majority())?;
        Some(times[index])
    }

    fn on_holds(&mut self, core: &mut Core, now: Mono) {
        self.holds = true;
        if !self.is_open {
            self.is_open = true;
            let Membership { shard, term, .. } = self.membership;
            core.announce(if self.is_founder { Event::Founded { shard } } else { Event::Elected { term } });
        }
        let Some(previous) = self.previous.take() else { return };
        let votes = |id: &&ReplId| self.membership.voters.contains_key(*id);
        for (_, voter) in previous.voters.iter().filter(|(id, _)| !votes(id)) {
            core.announce(Event::Retired { voter: voter.clone() });
        }
        for id in previous.sync.difference(&self.membership.sync).filter(votes) {
            if let Some(replica) = previous.voters.get(id).cloned() {
                let silent_for = self.members.get(id).map_or(Duration::ZERO, |progress| progress.silent);
                if self.members.get(id).is_some_and(Progress::is_silent) {
                    let (times, _) = self.removed.get(id).copied().unwrap_or((0, now));
                    self.removed.insert(*id, (times + 1, now));
                }
                core.announce(Event::Removed { replica, silent_for });
            }
        }
        for replica in self.membership.sync.difference(&previous.sync).filter_map(|id| self.membership.voters.get(id)) {
            core.announce(Event::Joined { replica: replica.clone() });
        }
    }

    // ---- acknowledgements -------------------------------------------------------------------------------

    /// The replicas whose acknowledgements count (rules 1 to 3).
    pub(crate) fn replicas(&self, core: &Core) -> BTreeSet<ReplId> {
        let counts_old = !core.bugs.has(Planted::RemovesEarly);
        let counts_new = !core.bugs.has(Planted::JoinsUncounted);
        let mut all = BTreeSet::new();
        if counts_old && let Some(previous) = &self.previous {
            all.extend(&previous.sync);
        }
        if counts_new || self.previous.is_none() {
            all.extend(&self.membership.sync);
        }
        if counts_new {
            all.extend(&self.joining);
        }
        all.remove(&core.id());
        if core.bugs.has(Planted::ForgetsMember) {
            all.pop_first();
        }
        all
    }

    pub(crate) fn on_report(&mut self, core: &mut Core, now: Mono) {
        // A report that comes late, after a pause of this server, says little about the silence of others.
        let passed = now.since(self.reported).min(2 * BEAT);
        self.reported = now;
        self.excuse_idle_voters(now);
        self.answered.retain(|_, (_, heard)| now.since(*heard) < ANSWER_VALIDITY);
        self.removed.retain(|_, (_, last)| now.since(*last) < FORGIVEN_AFTER);
        self.forget_absent(core, now);
        self.watch(core, now, passed);
        let is_early = !self.is_open && core.bugs.has(Planted::ChangesVotersEarly);
        let next = match self.holds && self.answers(now) {
            true => self.next_membership(core, now),
            false if self.is_founder && !self.is_open => self.with_other_partner(core),
            false if self.holds => self.without_lost(core, now),
            false if is_early => self.with_other_voters(core, now),
            false => self.without_departed_newcomer(core),
        };
        if let Some(next) = next {
            self.propose(core, now, next);
        }
        if self.is_open {
            self.admit(core, now);
            self.look_for_witnesses(core, now);
        }
        self.choose_pace(core, now);
        self.update(core, now);
    }

    /// Drops the records of servers that neither vote nor could.
    fn forget_absent(&mut self, core: &Core, now: Mono) {
        let is_around =
            |id: &ReplId| is_voter(&self.membership, self.previous.as_ref(), *id) || core.replica(*id).is_some();
        let is_offered = |id: &ReplId| {
            core.report.witnesses.iter().any(|addr| self.answered.get(addr).is_some_and(|(by, _)| by == id))
        };
        self.round_trips.retain(|id, _| is_around(id));
        self.goals.retain(|id, _| core.replica(*id).is_some());
        self.retired.retain(|id, until| now < *until && (is_around(id) || is_offered(id)));
    }

    /// Notes how long each member has lacked something.
    fn watch(&mut self, core: &Core, now: Mono, passed: Duration) {
        let counting = self.replicas(core);
        self.members.retain(|id, _| counting.contains(id));
        for id in counting {
            let replica = core.replica(id);
            // A member that has just been promoted has no link either. It needs the time to stand for election.
            let is_away = self.is_overdue(id, now).unwrap_or(replica.is_none());
            let limit = self.by_round_trip(id, if is_away { RoundTrip::absence } else { RoundTrip::silence });
            let progress = self.members.entry(id).or_insert(Progress { since: now, ..Progress::default() });
            progress.acked = match replica.filter(|replica| replica.is_online) {
                Some(replica) => replica.acked,
                // Acknowledgements count only as long as their link lasts.
                None => progress.acked.min(core.report.committed),
            };
            progress.limit = limit;
            if progress.acked >= progress.goal {
                progress.goal = core.end();
                progress.silent = Duration::ZERO;
            } else if replica.is_none_or(|replica| replica.is_heard) {
                progress.silent += passed;
            }
        }
        let is_silent = |id: &ReplId| self.members.get(id).is_some_and(Progress::is_silent);
        self.joining.retain(|id| core.is_online(*id) && !is_silent(id) && !self.retired.contains_key(id));
    }

    /// Whether a replica must wait before it joins again. Writes have waited for it repeatedly, and should not do so all
    /// the time.
    fn is_excluded(&self, id: ReplId, now: Mono) -> bool {
        let excluded = |(times, last): &(u32, Mono)| now.since(*last) < (EXCLUSION * (times - 1)).min(EXCLUSION_MAX);
        self.removed.get(&id).is_some_and(excluded)
    }

    /// The first step of joining: from now on, the acknowledgements of these replicas count.
    fn admit(&mut self, core: &Core, now: Mono) {
        let live = self.members.values().filter(|progress| !progress.is_silent()).count();
        let is_needed = live < core.config.min_replicas;
        for replica in core.report.replicas.iter().filter(|replica| replica.is_online) {
            if (!is_needed && self.is_excluded(replica.id, now)) || self.retired.contains_key(&replica.id) {
                continue;
            }
            let is_member = self.membership.sync.contains(&replica.id);
            // Nothing commits without a silent member, so it seems to have everything. Its removal is under way.
            let is_silent = self.members.get(&replica.id).is_some_and(Progress::is_silent);
            // The link of a dead host stays open. Without new writes, that replica seems to have everything, too.
            let is_overdue = self.is_overdue(replica.id, now) == Some(true);
            let is_close = self.has_committed(core, replica) || self.keeps_up(core, now, replica);
            if !is_member && !is_silent && (is_needed || !is_overdue) && is_close {
                self.joining.insert(replica.id);
            }
        }
    }

    /// Whether a replica has all that may be committed. A new leader's own count begins only when all members have acknowledged.
    fn has_committed(&self, core: &Core, replica: &Replica) -> bool {
        replica.acked >= core.report.committed
            && (replica.acked >= self.inherited || core.bugs.has(Planted::JoinsBehind))
    }

    /// Whether a replica is behind by no more than its distance. While clients write, it never has all that is committed.
    fn keeps_up(&mut self, core: &Core, now: Mono, replica: &Replica) -> bool {
        let allowed = 2 * (BEAT + self.by_round_trip(replica.id, RoundTrip::distance));
        let next = (core.end(), now);
        let goal = self.goals.entry(replica.id).or_insert(next);
        replica.acked >= goal.0 && now.since(std::mem::replace(goal, next).1) <= allowed
    }
}

fn is_voter(membership: &Membership, previous: Option<&Membership>, id: ReplId) -> bool {
    membership.voters.contains_key(&id) || previous.is_some_and(|previous| previous.voters.contains_key(&id))
}
