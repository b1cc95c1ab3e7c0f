//! The leader: renews the voters' promises, decides whose acknowledgements count, and proposes memberships.
//!
//! One membership is proposed at a time. Until it holds, the members and the voters of both count, so it doesn't matter
//! which of them the next leader knows. `changes.rs` decides what the next membership is.

mod changes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_stdx::{Mono, Offset, ReplId};

use crate::core::Core;
use crate::planted::Planted;
use crate::{
    ABSENCE, Addr, BEAT, Closed, DRIFT, Event, Membership, PROMISE, Reply, Request, Rule, SILENCE, Timer, Verdict,
};

/// A server counts as reachable for this time after an answer.
const REACHABLE: Duration = Duration::from_secs(1);
/// After its second removal, a silent member stays out for this time, after the third for twice as long, and so on.
const EXCLUDED: Duration = Duration::from_secs(1);
const EXCLUDED_MAX: Duration = Duration::from_secs(10);
/// Removals count for this time.
const FORGIVEN_AFTER: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Leader {
    pub(crate) term: u64,
    /// The newest membership of this term.
    membership: Membership,
    /// The one before, which also counts until `membership` holds.
    previous: Option<Membership>,
    /// Whether a majority of the voters has stored `membership`.
    holds: bool,
    /// Whether a membership of this term has held. Before that, nothing is answered.
    is_open: bool,
    /// Whether this leader has founded the shard.
    is_founder: bool,
    voters: BTreeMap<ReplId, Promise>,
    members: BTreeMap<ReplId, Progress>,
    /// Replicas whose acknowledgements count before they are members.
    joining: BTreeSet<ReplId>,
    /// The server that has answered at each address, with the time of its last answer.
    answered: BTreeMap<Addr, (ReplId, Mono)>,
    /// The members that were removed because of their silence, with the number of times and the time of the last one.
    removed: BTreeMap<ReplId, (u32, Mono)>,
    /// The time of the last report.
    reported: Mono,
    /// The next renewal.
    beat: Mono,
    /// The end of the promises of a majority.
    lease: Mono,
    /// The time at which the rule is closed if no majority answers.
    expiry: Option<Mono>,
}

#[derive(Debug)]
struct Promise {
    /// The time of the newest request that the voter has accepted.
    stamp: Option<Mono>,
    stored: (u64, u64),
    heard: Mono,
    /// The shortest time from a request to its answer.
    round_trip: Option<Duration>,
}

impl Promise {
    fn is_overdue(&self, now: Mono) -> bool {
        now.since(self.heard) >= ABSENCE + self.round_trip.unwrap_or_default()
    }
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
    /// It doesn't answer as a voter either.
    is_away: bool,
}

impl Progress {
    fn is_silent(&self) -> bool {
        self.silent >= if self.is_away { ABSENCE } else { SILENCE }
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
        let (shard, leader) = (core.new_id(), core.id());
        let voters: BTreeMap<_, _> = replica.into_iter().chain([(leader, core.config.addr.clone())]).collect();
        let sync = voters.keys().copied().collect();
        Leader::new(core, now, Membership { shard, term: 1, version: 1, leader, sync, voters }, true)
    }

    fn new(core: &mut Core, now: Mono, membership: Membership, is_founder: bool) -> Box<Leader> {
        core.takes_lead(membership.shard);
        let mut leader = Box::new(Leader {
            term: membership.term,
            membership,
            previous: None,
            holds: false,
            is_open: false,
            is_founder,
            voters: BTreeMap::new(),
            members: BTreeMap::new(),
            joining: BTreeSet::new(),
            answered: BTreeMap::new(),
            removed: BTreeMap::new(),
            reported: now,
            beat: now,
            lease: Mono::default(),
            expiry: Some(now + PROMISE),
        });
        leader.begin(core, now);
        leader
    }

    /// Sends a new membership to the voters.
    fn begin(&mut self, core: &mut Core, now: Mono) {
        for id in self.membership.voters.keys() {
            self.voters.entry(*id).or_insert(Promise { stamp: None, stored: (0, 0), heard: now, round_trip: None });
        }
        self.voters.retain(|id, _| is_voter(&self.membership, self.previous.as_ref(), *id));
        self.renew(core, now);
        self.update(core, now);
    }

    fn propose(&mut self, core: &mut Core, now: Mono, next: Membership) {
        let current = std::mem::replace(&mut self.membership, next);
        self.previous = self.holds.then_some(current);
        self.holds = false;
        self.begin(core, now);
    }

    /// Whether this server may answer (rule 6).
    pub(crate) fn answers(&self, now: Mono) -> bool {
        self.is_open && now < self.lease
    }

    /// The newest membership of this term.
    pub(crate) fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Whether the term of this server's replies counts.
    pub(crate) fn has_voter(&self, id: ReplId) -> bool {
        is_voter(&self.membership, self.previous.as_ref(), id)
    }

    /// The time since a voter was heard.
    pub(crate) fn silence(&self, voter: ReplId, now: Mono) -> Option<Duration> {
        self.voters.get(&voter).map(|promise| now.since(promise.heard))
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
        let request = Request::Resign { shard: self.membership.shard, term: self.term };
        core.vote(now, &request);
        for to in self.recipients(core) {
            core.send(to, request.clone());
        }
    }

    // ---- promises ---------------------------------------------------------------------------------------

    fn renew(&mut self, core: &mut Core, now: Mono) {
        self.beat = now + BEAT;
        let request = Request::Propose { membership: self.membership.clone(), stamp: now, committed: core.committed() };
        // A founder must not forget its shard, because its replica doesn't.
        let own = match self.is_founder && !self.is_open {
            true => core.vote(now, &request),
            false => core.accept(now, &self.membership),
        };
        self.count(core, now, &own);
        for to in self.recipients(core) {
            core.send(to, request.clone());
        }
    }

    /// All other voters, and the replicas. These learn the leader and the shard from the proposals.
    fn recipients(&self, core: &Core) -> Vec<Addr> {
        let replicas = core.report.replicas.iter().map(|replica| (replica.id, &replica.addr));
        let older = self.previous.iter().flat_map(|previous| &previous.voters);
        let voters = older.chain(&self.membership.voters).map(|(id, addr)| (*id, addr));
        let mut all: BTreeMap<ReplId, &Addr> = replicas.chain(voters).collect();
        all.remove(&core.id());
        all.into_values().cloned().collect()
    }

    fn count(&mut self, core: &Core, now: Mono, reply: &Reply) {
        let Some(promise) = self.voters.get_mut(&reply.by) else { return };
        promise.heard = now;
        if let Verdict::Accepted { stamp, stored } = &reply.verdict
            && reply.term == self.term
        {
            let took = now.since(*stamp);
            promise.round_trip = Some(promise.round_trip.map_or(took, |shortest| shortest.min(took)));
            let stamp = if core.bugs.has(Planted::CountsFromArrival) { now } else { *stamp };
            promise.stamp = promise.stamp.max(Some(stamp));
            promise.stored = promise.stored.max(*stored);
        }
    }

    pub(crate) fn on_replied(&mut self, core: &mut Core, now: Mono, from: &Addr, reply: &Reply) {
        self.answered.insert(from.clone(), (reply.by, now));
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
            self.expiry = Some(self.lease + PROMISE);
            core.open(Rule::Open { term: self.term, replicas: self.replicas(core) });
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
        let stamp = counting.map(|membership| self.majority_stamp(membership)).min()??;
        Some(stamp + PROMISE.mul_f64(1.0 - DRIFT))
    }

    /// The newest time since which a majority of these voters has accepted a request.
    fn majority_stamp(&self, membership: &Membership) -> Option<Mono> {
        let mut stamps: Vec<Mono> = membership.voters.keys().filter_map(|id| self.voters.get(id)?.stamp).collect();
        stamps.sort_unstable();
        let index = stamps.len().checked_sub(membership.majority())?;
        Some(stamps[index])
    }

    fn on_holds(&mut self, core: &mut Core, now: Mono) {
        self.holds = true;
        if !self.is_open {
            self.is_open = true;
            let (shard, term) = (self.membership.shard, self.term);
            core.announce(if self.is_founder { Event::Founded { shard } } else { Event::Elected { term } });
        }
        let Some(previous) = self.previous.take() else { return };
        for id in previous.sync.difference(&self.membership.sync) {
            if let Some(replica) = previous.voters.get(id).cloned() {
                let silent_for = self.members.get(id).map_or(Duration::ZERO, |progress| progress.silent);
                if self.members.get(id).is_some_and(Progress::is_silent) {
                    let (times, _) = self.removed.get(id).copied().unwrap_or((0, now));
                    self.removed.insert(*id, (times + 1, now));
                }
                core.announce(Event::Removed { replica, silent_for });
            }
        }
        for id in self.membership.sync.difference(&previous.sync) {
            if let Some(replica) = self.membership.voters.get(id).cloned() {
                core.announce(Event::Joined { replica });
            }
        }
    }

    // ---- acknowledgements -------------------------------------------------------------------------------

    /// The replicas whose acknowledgements count (rules 1 to 3).
    pub(crate) fn replicas(&self, core: &Core) -> BTreeSet<ReplId> {
        let counts_old = !core.bugs.has(Planted::RemovesEarly);
        let counts_new = !core.bugs.has(Planted::JoinsUncounted);
        let mut all = BTreeSet::new();
        if let Some(previous) = &self.previous
            && counts_old
        {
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
        self.answered.retain(|_, (_, heard)| now.since(*heard) < REACHABLE);
        self.removed.retain(|_, (_, last)| now.since(*last) < FORGIVEN_AFTER);
        self.watch(core, now, passed);
        let is_early = !self.is_open && core.bugs.has(Planted::ChangesVotersEarly);
        let next = match self.holds && self.answers(now) {
            true => self.next_membership(core, now),
            false if self.is_founder && !self.is_open => self.with_other_partner(core),
            false if is_early => self.with_other_voters(core, now),
            false => None,
        };
        if let Some(next) = next {
            self.propose(core, now, next);
        }
        if self.is_open {
            self.admit(core, now);
            self.look_for_witnesses(core, now);
        }
        self.update(core, now);
    }

    /// Notes how long each member has lacked something.
    fn watch(&mut self, core: &Core, now: Mono, passed: Duration) {
        let counting = self.replicas(core);
        self.members.retain(|id, _| counting.contains(id));
        for id in counting {
            let replica = core.replica(id);
            let progress = self.members.entry(id).or_insert(Progress { since: now, ..Progress::default() });
            if let Some(replica) = replica.filter(|replica| replica.is_online) {
                progress.acked = replica.acked;
            }
            // A member that has just been promoted has no link either. It needs the time to stand for election.
            progress.is_away = self.voters.get(&id).map_or(replica.is_none(), |promise| promise.is_overdue(now));
            if progress.acked >= progress.goal {
                (progress.goal, progress.silent) = (core.end(), Duration::ZERO);
            } else if replica.is_none_or(|replica| replica.is_heard) {
                progress.silent += passed;
            }
        }
        let is_silent = |id: &ReplId| self.members.get(id).is_some_and(Progress::is_silent);
        self.joining.retain(|id| core.replica(*id).is_some_and(|replica| replica.is_online) && !is_silent(id));
    }

    /// Whether a replica must wait before it joins again. Writes have waited for it repeatedly, and should not do so all
    /// the time.
    fn is_excluded(&self, id: ReplId, now: Mono) -> bool {
        let excluded = |(times, last): &(u32, Mono)| now.since(*last) < (EXCLUDED * (times - 1)).min(EXCLUDED_MAX);
        self.removed.get(&id).is_some_and(excluded)
    }

    /// The first step of joining: from now on, the acknowledgements of these replicas count.
    fn admit(&mut self, core: &Core, now: Mono) {
        let live = self.members.values().filter(|progress| !progress.is_silent()).count();
        let is_needed = live < core.config.min_replicas;
        for replica in core.report.replicas.iter().filter(|replica| replica.is_online) {
            if !is_needed && self.is_excluded(replica.id, now) {
                continue;
            }
            let is_member = self.membership.sync.contains(&replica.id);
            // Nothing commits without a silent member, so it seems to have everything. Its removal is under way.
            let is_silent = self.members.get(&replica.id).is_some_and(Progress::is_silent);
            // The link of a dead host stays open. Without new writes, that replica seems to have everything, too.
            let is_overdue = self.voters.get(&replica.id).is_some_and(|promise| promise.is_overdue(now));
            if !is_member && !is_silent && (is_needed || !is_overdue) && replica.acked >= core.report.committed {
                self.joining.insert(replica.id);
            }
        }
    }
}

fn is_voter(membership: &Membership, previous: Option<&Membership>, id: ReplId) -> bool {
    membership.voters.contains_key(&id) || previous.is_some_and(|previous| previous.voters.contains_key(&id))
}
