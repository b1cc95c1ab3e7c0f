//! The leader: renews the voters' promises, decides whose acknowledgements count, and proposes memberships.
//!
//! One membership is proposed at a time. Until it holds, the members and the voters of both count, so it doesn't matter
//! which of them the next leader knows. `changes.rs` decides what the next membership is.

mod changes;
mod idle;
mod pace;
mod progress;
mod readers;
mod round_trip;
mod second_copy;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_stdx::{Mono, Offset, ReplId};

use crate::core::Core;
use crate::planted::Planted;
use crate::timers::{ANSWER_VALIDITY, EXCLUSION, EXCLUSION_MAX, FORGIVEN_AFTER};
use crate::{
    Addr, BEAT, Closed, DRIFT, Event, IDLE_BEAT, Membership, MembershipNumber, PROMISE, Replica, Reply, Request, Rule,
    Timer, Verdict,
};
use pace::Paces;
use progress::Progress;
use round_trip::RoundTrip;

#[derive(Debug)]
pub(crate) struct Leader {
    /// The newest membership of this term.
    pub(crate) membership: Membership,
    /// The one before, which also counts until `membership` holds.
    previous_membership: Option<Membership>,
    /// Whether a majority of the voters has stored `membership`.
    membership_holds: bool,
    /// Whether a membership of this term has held. Before that, nothing is answered.
    is_term_open: bool,
    /// Whether this leader has founded the shard.
    is_founder: bool,
    /// The end of our data at the election. An earlier leader may have committed all of them.
    inherited_end: Offset,
    voters: BTreeMap<ReplId, VoterState>,
    member_progress: BTreeMap<ReplId, Progress>,
    /// Replicas whose acknowledgements count before they are members.
    joining_replicas: BTreeSet<ReplId>,
    /// The end of each read lease. The acknowledgements of its holder count until then.
    read_leases: BTreeMap<ReplId, Mono>,
    paces: Paces,
    /// The last answer from each address.
    last_answers: BTreeMap<Addr, LastAnswer>,
    /// The members that were removed because of their silence.
    removals: BTreeMap<ReplId, Removals>,
    /// Of the voters and the replicas.
    round_trips: BTreeMap<ReplId, RoundTrip>,
    /// For each replica whose acknowledgements don't count.
    catch_up_goals: BTreeMap<ReplId, Goal>,
    /// The servers that must go, each with the time until which it stays out.
    retired_until: BTreeMap<ReplId, Mono>,
    /// `None` while there is a second copy.
    single_copy_since: Option<Mono>,
    /// The time of the last report.
    reported_at: Mono,
    /// No witness is asked before this time.
    next_search_at: Mono,
    /// The next renewal.
    next_beat_at: Mono,
    last_renewal: Renewal,
    /// See `idle.rs`.
    pub(crate) is_idle: bool,
    /// The end of the promises of a majority.
    lease_until: Mono,
    /// The time at which the rule is closed if no majority answers.
    rule_closes_at: Option<Mono>,
}

#[derive(Debug)]
struct LastAnswer {
    by: ReplId,
    at: Mono,
}

#[derive(Debug)]
struct Removals {
    count: u32,
    last_at: Mono,
}

/// The end of our data at some time. The leader measures how long a replica needs to reach it.
#[derive(Debug, Clone, Copy)]
struct Goal {
    end: Offset,
    set_at: Mono,
}

#[derive(Debug)]
struct Renewal {
    at: Mono,
    /// The end of the committed data that it has named.
    committed_end: Offset,
}

/// Promises are ordered by their end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Promise {
    /// By our clock.
    ends_at: Mono,
    length: Duration,
}

/// The leader's record of a voter.
#[derive(Debug, Default)]
struct VoterState {
    /// The time of the newest request that the voter has accepted.
    accepted_stamp: Option<Mono>,
    /// The promise that ends last.
    promise: Option<Promise>,
    stored_number: MembershipNumber,
    heard_at: Mono,
    /// It refuses to be a member: it has left the shard, or has not noticed its new data yet.
    refuses: bool,
}

impl Leader {
    /// Begins a term. Its first membership repeats the voters of `base`.
    pub(crate) fn elected(core: &mut Core, now: Mono, term: u64, base: &Membership, is_forced: bool) -> Box<Leader> {
        let id = core.id();
        // Otherwise some restarts would hide that a disk is old.
        let version = if base.has_one_voter() { base.version } else { base.version + 1 };
        let mut membership = Membership { term, version, leader: id, ..base.clone() };
        if is_forced {
            membership.sync.clear();
        }
        membership.sync.insert(id);
        let is_last_replica = core.needs_second_copy() && membership.sync.len() == 2;
        if base.leader != id && !is_last_replica {
            membership.sync.remove(&base.leader);
        }
        if let Some(addr) = membership.voters.get_mut(&id) {
            *addr = core.config.addr.clone();
        }
        let is_founder = false;
        Leader::new(core, now, membership, is_founder)
    }

    /// Founds a shard whose data nobody else has.
    pub(crate) fn founded_alone(core: &mut Core, now: Mono) -> Box<Leader> {
        Leader::founded(core, now, BTreeMap::new())
    }

    /// Founds a shard. `voters` has its first replica, and this server is added.
    pub(crate) fn founded(core: &mut Core, now: Mono, mut voters: BTreeMap<ReplId, Addr>) -> Box<Leader> {
        let shard = core.new_shard_id();
        let leader = core.id();
        voters.insert(leader, core.config.addr.clone());
        let sync = voters.keys().copied().collect();
        let membership = Membership { shard, term: 1, version: 1, leader, sync, voters };
        let is_founder = true;
        Leader::new(core, now, membership, is_founder)
    }

    fn new(core: &mut Core, now: Mono, membership: Membership, is_founder: bool) -> Box<Leader> {
        core.take_lead(membership.shard);
        let mut leader = Box::new(Leader {
            membership,
            previous_membership: None,
            membership_holds: false,
            is_term_open: false,
            is_founder,
            inherited_end: core.data_end(),
            voters: BTreeMap::new(),
            member_progress: BTreeMap::new(),
            joining_replicas: BTreeSet::new(),
            read_leases: BTreeMap::new(),
            paces: Paces::default(),
            last_answers: BTreeMap::new(),
            removals: BTreeMap::new(),
            round_trips: BTreeMap::new(),
            catch_up_goals: BTreeMap::new(),
            retired_until: BTreeMap::new(),
            single_copy_since: None,
            reported_at: now,
            next_search_at: now,
            next_beat_at: now,
            last_renewal: Renewal { at: now, committed_end: Offset(0) },
            is_idle: false,
            lease_until: Mono::default(),
            rule_closes_at: Some(now + PROMISE),
        });
        leader.send_membership(core, now);
        leader
    }

    /// Sends a new membership to the voters.
    fn send_membership(&mut self, core: &mut Core, now: Mono) {
        for id in self.membership.voters.keys() {
            self.voters.entry(*id).or_insert(VoterState { heard_at: now, ..VoterState::default() });
        }
        self.voters.retain(|id, _| is_voter(&self.membership, self.previous_membership.as_ref(), *id));
        self.renew_promises(core, now);
        self.update_rule_and_lease(core, now);
    }

    fn propose(&mut self, core: &mut Core, now: Mono, next: Membership) {
        assert!(next.shard == self.membership.shard, "a leader stays in its shard");
        assert!(next.term == self.membership.term, "a leader proposes only in its own term (rule 5)");
        assert!(next.leader == core.id(), "a term has one leader");
        let current = std::mem::replace(&mut self.membership, next);
        match &mut self.previous_membership {
            // A proposal is withdrawn. It may hold all the same, so its members count until the next one does.
            Some(previous) => previous.sync.extend(current.sync),
            None if self.membership_holds => self.previous_membership = Some(current),
            None => {}
        }
        self.membership_holds = false;
        self.send_membership(core, now);
    }

    /// Whether this server may answer (rule 6).
    pub(crate) fn may_answer(&self, now: Mono) -> bool {
        self.is_term_open && now < self.lease_until
    }

    /// Whether the first membership of a new shard doesn't hold yet.
    fn is_founding(&self) -> bool {
        self.is_founder && !self.is_term_open
    }

    /// Whether the term of this server's replies counts.
    pub(crate) fn has_voter(&self, id: ReplId) -> bool {
        is_voter(&self.membership, self.previous_membership.as_ref(), id)
    }

    /// The time since a voter was heard.
    pub(crate) fn voter_silence(&self, voter: ReplId, now: Mono) -> Option<Duration> {
        self.voters.get(&voter).map(|state| now.since(state.heard_at))
    }

    /// Whether a voter has missed its renewals; `None` for other servers.
    fn is_overdue(&self, voter: ReplId, now: Mono) -> Option<bool> {
        let silence = self.voter_silence(voter, now)?;
        Some(silence >= self.round_trip(voter).absence_limit())
    }

    /// A server that has not answered yet counts as near.
    fn round_trip(&self, id: ReplId) -> RoundTrip {
        self.round_trips.get(&id).copied().unwrap_or_default()
    }

    /// The longest promise that a majority of the voters needs.
    pub(crate) fn lease_length(&self) -> Duration {
        let promises = self.membership.voters.keys().filter_map(|id| self.voters.get(id)?.promise);
        let mut lengths: Vec<Duration> = promises.map(|promise| promise.length).collect();
        lengths.sort_unstable();
        lengths.get(self.membership.majority() - 1).copied().unwrap_or(PROMISE)
    }

    /// Removes a voter with one of the next memberships, and keeps it out while it runs.
    pub(crate) fn retire(&mut self, core: &Core, voter: ReplId, until: Mono) {
        if voter != core.id() && self.has_voter(voter) {
            self.retired_until.insert(voter, until);
        }
    }

    /// The members for which writes have been waiting.
    pub(crate) fn lagging_members(&self) -> impl Iterator<Item = &ReplId> {
        let is_member = move |id: &&ReplId| {
            let was_member = self.previous_membership.as_ref().is_some_and(|previous| previous.sync.contains(*id));
            was_member || self.membership.sync.contains(*id)
        };
        let silent = self.member_progress.iter().filter(|(_, progress)| progress.is_silent());
        silent.map(|(id, _)| id).filter(is_member)
    }

    /// Whether the acknowledgements of this replica count, and it has been silent for too long.
    fn is_silent_member(&self, id: ReplId) -> bool {
        self.member_progress.get(&id).is_some_and(Progress::is_silent)
    }

    /// Gives up the lead, and frees the voters of their promises. The rule must be closed already.
    ///
    /// Before this leader opened its rule, promises to its predecessor may still count, so they stay. So they do while read leases
    /// rest on them.
    pub(crate) fn resign(&self, core: &mut Core, now: Mono) {
        let has_readers = self.has_readers(now) && !core.bugs.has(Planted::ResignsWithReaders);
        if !self.is_term_open || has_readers {
            return;
        }
        let request = Request::Resign { shard: self.membership.shard, term: self.membership.term };
        core.ask_own_voter(now, &request);
        for to in self.recipients(core).into_values() {
            core.send(to, request.clone());
        }
    }

    // ---- promises ---------------------------------------------------------------------------------------

    fn renew_promises(&mut self, core: &mut Core, now: Mono) {
        self.excuse_idle_voters(now);
        let committed = core.committed_position();
        let beat_period = if self.is_idle { IDLE_BEAT } else { BEAT };
        self.next_beat_at = now + beat_period;
        self.last_renewal = Renewal { at: now, committed_end: committed.end };
        core.note_source(self.membership.term, committed);
        let request = |membership: &Membership, promise| Request::Propose {
            membership: membership.clone(),
            stamp: now,
            committed,
            promise,
        };
        // A founder must not forget its shard, nor an only voter the second one, because its replica doesn't.
        let was_only_voter = self.previous_membership.as_ref().is_some_and(Membership::has_one_voter);
        let own_reply = if self.is_founding() || was_only_voter {
            core.ask_own_voter(now, &request(&self.membership, PROMISE))
        } else {
            core.accept_own_proposal(now, &self.membership)
        };
        self.note_reply(core, now, &own_reply);
        for (id, to) in self.recipients(core) {
            let promise = self.round_trip(id).promise_length();
            core.send(to, request(&self.membership, promise));
        }
    }

    /// All other voters, and the replicas. These learn the leader and the shard from the proposals.
    ///
    /// A voter that has moved is asked at its new address. A membership can name that only after its promise has renewed the lease.
    fn recipients(&self, core: &Core) -> BTreeMap<ReplId, Addr> {
        let mut recipients = BTreeMap::new();
        for replica in &core.report.replicas {
            recipients.insert(replica.id, replica.addr.clone());
        }
        let previous_voters = self.previous_membership.iter().flat_map(|previous| &previous.voters);
        for (id, listed_addr) in previous_voters.chain(&self.membership.voters) {
            let addr = self.new_address(core, id, listed_addr).unwrap_or(listed_addr);
            recipients.insert(*id, addr.clone());
        }
        recipients.remove(&core.id());
        recipients
    }

    fn note_reply(&mut self, core: &Core, now: Mono, reply: &Reply) {
        let Some(voter) = self.voters.get_mut(&reply.by) else { return };
        voter.heard_at = now;
        match &reply.verdict {
            Verdict::Accepted { stamp, stored, promise } if reply.term == self.membership.term => {
                let stamp = if core.bugs.has(Planted::CountsFromArrival) { now } else { *stamp };
                // Replies may come out of order, so each record only grows.
                if voter.accepted_stamp.is_none_or(|known| known < stamp) {
                    voter.accepted_stamp = Some(stamp);
                }
                let ends_at = stamp + promise.mul_f64(1.0 - DRIFT);
                let new_promise = Promise { ends_at, length: *promise };
                if voter.promise.is_none_or(|known| known < new_promise) {
                    voter.promise = Some(new_promise);
                }
                voter.stored_number = voter.stored_number.max(*stored);
                voter.refuses = false;
            }
            // A server that refuses to be a member names neither a membership nor a term.
            Verdict::Refused { membership: None } if reply.term == 0 => voter.refuses = true,
            _ => {}
        }
    }

    pub(crate) fn on_replied(&mut self, core: &mut Core, now: Mono, from: &Addr, reply: &Reply) {
        self.last_answers.insert(from.clone(), LastAnswer { by: reply.by, at: now });
        if let Verdict::Accepted { stamp, .. } = reply.verdict {
            self.round_trips.entry(reply.by).or_default().add(now, now.since(stamp));
        }
        self.note_reply(core, now, reply);
        self.update_rule_and_lease(core, now);
    }

    /// Our own voter has stored a membership.
    pub(crate) fn on_saved(&mut self, core: &mut Core, now: Mono) {
        if let Some(own) = self.voters.get_mut(&core.id()) {
            own.stored_number = core.membership().map(Membership::number).unwrap_or_default();
        }
        self.update_rule_and_lease(core, now);
    }

    pub(crate) fn on_timeout(&mut self, core: &mut Core, now: Mono) {
        if self.next_beat_at <= now {
            self.renew_promises(core, now);
            self.update_rule_and_lease(core, now);
        }
        if self.rule_closes_at.is_some_and(|at| at <= now) {
            self.rule_closes_at = None;
            let reason = if self.is_founding() { Closed::NeedsReplica } else { Closed::NoMajority };
            core.close_rule(now, reason);
            core.announce_wait();
        }
    }

    pub(crate) fn wakes_at(&self) -> (Mono, Timer) {
        match self.rule_closes_at {
            Some(at) if at < self.next_beat_at => (at, Timer::Lease),
            _ => (self.next_beat_at, Timer::Beat),
        }
    }

    /// Draws the consequences of new promises and memberships.
    fn update_rule_and_lease(&mut self, core: &mut Core, now: Mono) {
        self.read_leases.retain(|_, until| now < *until);
        if !self.membership_holds && self.is_stored_by_majority() {
            self.on_membership_holds(core, now);
        }
        if !self.is_term_open {
            return;
        }
        if let Some(promised_until) = self.majority_promised_until() {
            self.lease_until = self.lease_until.max(promised_until);
        }
        if self.may_answer(now) {
            // A thread that was delayed for a moment renews the lease soon. Until then, replies wait in any case.
            let grace = if self.is_idle { IDLE_BEAT + PROMISE } else { PROMISE };
            self.rule_closes_at = Some(self.lease_until + grace);
            let lacks_copy = core.needs_second_copy() && !self.has_second_copy(core);
            core.open_rule(Rule::Open {
                term: self.membership.term,
                replicas: self.counted_replicas(core),
                lacks_copy,
                kept_replicas: core.kept_replicas(),
            });
            core.extend_lease(self.lease_until);
        }
    }

    fn is_stored_by_majority(&self) -> bool {
        let number = self.membership.number();
        let has_stored = |id: &&ReplId| self.voters.get(*id).is_some_and(|voter| voter.stored_number >= number);
        self.membership.voters.keys().filter(has_stored).count() >= self.membership.majority()
    }

    /// The end of the promises of a majority, in both memberships. Each promise counts from the request, by our clock.
    fn majority_promised_until(&self) -> Option<Mono> {
        let promise_end = |voter: &VoterState| voter.promise.map(|promise| promise.ends_at);
        let end = self.time_reached_by_majority(&self.membership, promise_end)?;
        let Some(previous) = &self.previous_membership else { return Some(end) };
        let previous_end = self.time_reached_by_majority(previous, promise_end)?;
        Some(end.min(previous_end))
    }

    /// The newest time since which a majority of these voters has accepted a request.
    fn majority_stamp(&self, membership: &Membership) -> Option<Mono> {
        self.time_reached_by_majority(membership, |voter| voter.accepted_stamp)
    }

    /// The latest time that a majority of these voters reaches.
    fn time_reached_by_majority(&self, membership: &Membership, time: fn(&VoterState) -> Option<Mono>) -> Option<Mono> {
        let voters = membership.voters.keys().filter_map(|id| self.voters.get(id));
        let mut times: Vec<Mono> = voters.filter_map(time).collect();
        times.sort_unstable();
        let index = times.len().checked_sub(membership.majority())?;
        Some(times[index])
    }

    fn on_membership_holds(&mut self, core: &mut Core, now: Mono) {
        self.membership_holds = true;
        if !self.is_term_open {
            self.is_term_open = true;
            let Membership { shard, term, .. } = self.membership;
            let event = if self.is_founder { Event::Founded { shard } } else { Event::Elected { term } };
            core.announce(event);
        }
        let Some(previous) = self.previous_membership.take() else { return };
        for (id, addr) in &previous.voters {
            if !self.membership.voters.contains_key(id) {
                core.announce(Event::Retired { voter: addr.clone() });
            }
        }
        for id in previous.sync.difference(&self.membership.sync) {
            if !self.membership.voters.contains_key(id) {
                continue;
            }
            let Some(addr) = previous.voters.get(id) else { continue };
            if self.is_silent_member(*id) {
                let removals = self.removals.entry(*id).or_insert(Removals { count: 0, last_at: now });
                removals.count += 1;
                removals.last_at = now;
            }
            let silent_for = match self.member_progress.get(id) {
                Some(progress) if !self.is_too_slow(core, *id) => progress.silent_for,
                _ => Duration::ZERO,
            };
            core.announce(Event::Removed { replica: addr.clone(), silent_for });
        }
        for id in self.membership.sync.difference(&previous.sync) {
            if let Some(addr) = self.membership.voters.get(id) {
                core.announce(Event::Joined { replica: addr.clone() });
            }
        }
    }

    // ---- acknowledgements -------------------------------------------------------------------------------

    /// The replicas whose acknowledgements count (rules 1 to 3, and 14).
    pub(crate) fn counted_replicas(&self, core: &Core) -> BTreeSet<ReplId> {
        let counts_old_members = !core.bugs.has(Planted::RemovesEarly);
        let counts_new_members = !core.bugs.has(Planted::JoinsUncounted);
        let mut replicas = BTreeSet::new();
        if counts_old_members && let Some(previous) = &self.previous_membership {
            replicas.extend(&previous.sync);
        }
        if counts_new_members || self.previous_membership.is_none() {
            replicas.extend(&self.membership.sync);
        }
        if counts_new_members {
            replicas.extend(&self.joining_replicas);
        }
        if !core.bugs.has(Planted::ForgetsReaders) {
            replicas.extend(self.read_leases.keys());
        }
        replicas.remove(&core.id());
        if core.bugs.has(Planted::ForgetsMember) {
            replicas.pop_first();
        }
        replicas
    }

    pub(crate) fn on_report(&mut self, core: &mut Core, now: Mono) {
        // A report that comes late, after a pause of this server, says little about the silence of others.
        let observed_time = now.since(self.reported_at).min(2 * BEAT);
        self.reported_at = now;
        self.excuse_idle_voters(now);
        self.last_answers.retain(|_, answer| now.since(answer.at) < ANSWER_VALIDITY);
        self.removals.retain(|_, removals| now.since(removals.last_at) < FORGIVEN_AFTER);
        self.forget_absent_servers(core, now);
        self.watch_members(core, now, observed_time);
        self.watch_paces(core, now);
        self.watch_second_copy(core, now);
        if let Some(next) = self.next_proposal(core, now) {
            self.propose(core, now, next);
        }
        if self.is_term_open {
            self.admit_replicas(core, now);
            self.look_for_witnesses(core, now);
        }
        self.choose_pace(core, now);
        self.update_rule_and_lease(core, now);
    }

    /// The membership to propose now. A leader that may not answer can make only a few changes.
    fn next_proposal(&self, core: &Core, now: Mono) -> Option<Membership> {
        if self.membership_holds && self.may_answer(now) {
            self.next_membership(core, now)
        } else if self.is_founding() {
            self.with_other_partner(core)
        } else if self.membership_holds {
            self.without_lost_voter(core, now)
        } else if !self.is_term_open && core.bugs.has(Planted::ChangesVotersEarly) {
            self.with_other_voters(core, now)
        } else {
            self.without_departed_newcomer(core)
        }
    }

    /// Drops the records of servers that neither vote nor could.
    fn forget_absent_servers(&mut self, core: &Core, now: Mono) {
        let is_voter_or_replica = |id: &ReplId| {
            is_voter(&self.membership, self.previous_membership.as_ref(), *id) || core.replica(*id).is_some()
        };
        let is_possible_witness = |id: &ReplId| {
            let mut answers = core.report.witnesses.iter().filter_map(|addr| self.last_answers.get(addr));
            answers.any(|answer| answer.by == *id)
        };
        self.round_trips.retain(|id, _| is_voter_or_replica(id));
        self.catch_up_goals.retain(|id, _| core.replica(*id).is_some());
        self.retired_until.retain(|id, until| now < *until && (is_voter_or_replica(id) || is_possible_witness(id)));
    }

    /// Whether a replica must wait before it joins again. Writes have waited for it repeatedly, and should not do so all
    /// the time.
    fn is_excluded(&self, id: ReplId, now: Mono) -> bool {
        let Some(removals) = self.removals.get(&id) else { return false };
        let repeated_removals = removals.count - 1;
        let exclusion = (EXCLUSION * repeated_removals).min(EXCLUSION_MAX);
        now.since(removals.last_at) < exclusion
    }

    /// The first step of joining: from now on, the acknowledgements of these replicas count.
    fn admit_replicas(&mut self, core: &Core, now: Mono) {
        let live_count = self.member_progress.values().filter(|progress| !progress.is_silent()).count();
        let is_needed = live_count < core.kept_replicas() || (core.needs_second_copy() && !self.has_second_copy(core));
        for replica in core.report.replicas.iter().filter(|replica| replica.is_online) {
            let must_wait = !is_needed && self.is_excluded(replica.id, now);
            if must_wait || self.is_too_slow(core, replica.id) || self.retired_until.contains_key(&replica.id) {
                continue;
            }
            let is_member = self.membership.sync.contains(&replica.id);
            // Nothing commits without a silent member, so it seems to have everything. Its removal is under way.
            let is_silent = self.is_silent_member(replica.id);
            // The link of a dead host stays open. Without new writes, that replica seems to have everything, too.
            let is_overdue = self.is_overdue(replica.id, now) == Some(true);
            let mut is_close = self.has_all_committed_data(core, replica);
            if !is_close {
                let lag = self.measure_lag(core, now, replica);
                is_close = lag.is_some_and(|lag| lag <= self.allowed_lag(replica.id));
            }
            let is_passed_over = is_overdue && !is_needed;
            if is_close && !is_member && !is_silent && !is_passed_over {
                self.joining_replicas.insert(replica.id);
            }
        }
    }

    /// Whether a replica has all that may be committed. A new leader's own count begins only when all members have acknowledged.
    fn has_all_committed_data(&self, core: &Core, replica: &Replica) -> bool {
        let has_inherited = replica.acked >= self.inherited_end || core.bugs.has(Planted::JoinsBehind);
        has_inherited && replica.acked >= core.report.committed
    }

    /// If a replica has reached its goal, returns the time that it has needed, and gives it the next goal.
    fn measure_lag(&mut self, core: &Core, now: Mono, replica: &Replica) -> Option<Duration> {
        let next_goal = Goal { end: core.data_end(), set_at: now };
        let goal = self.catch_up_goals.entry(replica.id).or_insert(next_goal);
        if replica.acked < goal.end {
            return None;
        }
        let lag = now.since(goal.set_at);
        *goal = next_goal;
        Some(lag)
    }

    /// A joining replica may be behind by its distance. While clients write, it never has all that is committed.
    fn allowed_lag(&self, id: ReplId) -> Duration {
        2 * (BEAT + self.round_trip(id).distance())
    }
}

fn is_voter(membership: &Membership, previous: Option<&Membership>, id: ReplId) -> bool {
    membership.voters.contains_key(&id) || previous.is_some_and(|previous| previous.voters.contains_key(&id))
}
