//! The next membership that a leader wants. Each differs from the current one by at most one voter.
//!
//! Every member with data votes. Witnesses bring the number of voters to five or three, from the zones that `zones.rs` chooses.
//!
//! A voter that is gone is removed before another one takes its place. Otherwise the majority would grow for a moment,
//! and a single further failure could end the shard for good.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_stdx::{Mono, ReplId};

use super::Leader;
use super::zones::{self, Choice, Zone};
use crate::core::Core;
use crate::planted::Planted;
use crate::timers::{ANSWER_VALIDITY, BEAT, REPLACED_AFTER, REPLACED_URGENTLY_AFTER};
use crate::{Addr, MEMBERS_MAX, Membership, Replica, Request, SILENCE};

/// A voter outside of the sync set.
#[derive(Clone, Copy)]
struct Spare {
    id: ReplId,
    silence: Duration,
}

impl Leader {
    /// `None` if the current membership is the right one.
    pub(super) fn next_membership(&self, core: &Core, now: Mono) -> Option<Membership> {
        self.without_departed_voter(core)
            .or_else(|| self.without_replaced_voter(core))
            .or_else(|| self.without_lagging_members(core, now, &self.next_version()))
            .or_else(|| self.with_joined_replica(core, now))
            .or_else(|| self.with_other_voters(core, now))
    }

    /// The next membership of a leader without a lease. A membership needs only a majority of its own voters, so it can
    /// exclude the voter whose promise is missing.
    ///
    /// A voter that is merely silent goes only if a new replica takes its place. Otherwise the last one of two servers would
    /// acknowledge writes alone.
    pub(super) fn without_lost_voter(&self, core: &Core, now: Mono) -> Option<Membership> {
        if core.bugs.has(Planted::NeedsLeaseToRetire) {
            return None;
        }
        self.without_departed_voter(core).or_else(|| self.with_room_for_newcomer(core, now))
    }

    /// Without a silent voter, if a joining replica can take its place.
    fn with_room_for_newcomer(&self, core: &Core, now: Mono) -> Option<Membership> {
        let has_answered = |id: ReplId| core.replica(id).is_some_and(|replica| self.has_answered_lately(replica));
        let newcomer = self.joining_replicas.iter().copied().find(|id| !self.has_voter(*id) && has_answered(*id))?;
        let is_silent = |id: ReplId| self.voter_silence(id, now).is_some_and(|time| time >= REPLACED_URGENTLY_AFTER);
        let silent_voter = self.membership.voters.keys().find(|id| is_silent(**id))?;
        let next = self.without_voter(core, silent_voter)?;
        self.has_majority_since_arrival(&next, newcomer).then_some(next)
    }

    /// Whether a majority of the voters of `next` has accepted a request since the acknowledgements of `newcomer` count.
    fn has_majority_since_arrival(&self, next: &Membership, newcomer: ReplId) -> bool {
        let Some(progress) = self.member_progress.get(&newcomer) else { return false };
        self.majority_stamp(next).is_some_and(|stamp| stamp >= progress.counted_since)
    }

    /// Without a voter that has left, or that an operator has retired.
    fn without_departed_voter(&self, core: &Core) -> Option<Membership> {
        let mut departed = self.membership.voters.keys().filter(|id| self.has_departed(core, id));
        departed.find_map(|id| self.without_voter(core, id))
    }

    fn has_departed(&self, core: &Core, id: &ReplId) -> bool {
        let refuses = self.voters.get(id).is_some_and(|voter| voter.refuses);
        // A replica that has just loaded our data refuses until its next report. The other voters may have no majority without it.
        (refuses && !core.is_online(*id)) || self.retired_until.contains_key(id)
    }

    /// Withdraws the proposal of a new voter that has departed before it accepted. The voters are those of the previous
    /// membership again, so it doesn't matter whether the proposal holds.
    pub(super) fn without_departed_newcomer(&self, core: &Core) -> Option<Membership> {
        let previous = self.previous_membership.as_ref()?;
        let newcomer = self.membership.voters.keys().find(|id| !previous.voters.contains_key(*id))?;
        if !self.has_departed(core, newcomer) {
            return None;
        }
        let mut next = self.next_version();
        next.voters.remove(newcomer);
        next.sync.remove(newcomer);
        Some(next)
    }

    /// Without this voter, unless the policy needs it.
    fn without_voter(&self, core: &Core, voter: &ReplId) -> Option<Membership> {
        let mut next = self.next_version();
        next.voters.remove(voter);
        let was_member = next.sync.remove(voter);
        // The acknowledgements of joining replicas count already.
        let remaining = next.sync.union(&self.joining_replicas).filter(|id| *id != voter);
        // The leader is no replica.
        let replica_count = remaining.count() - 1;
        let is_needed = was_member && replica_count < core.kept_replicas();
        if is_needed { None } else { Some(next) }
    }

    /// With another first replica, if the founder's first choice has gone before it accepted. Every majority of both
    /// memberships includes the founder, and nothing is committed yet. So it doesn't matter if the first one holds.
    pub(super) fn with_other_partner(&self, core: &Core) -> Option<Membership> {
        let has_partner = self.membership.sync.iter().any(|id| *id != core.id() && core.is_online(*id));
        if has_partner {
            return None;
        }
        let partner =
            core.report.replicas.iter().find(|replica| replica.is_online && self.has_answered_lately(replica))?;
        let mut next = self.next_version();
        next.voters = [(core.id(), core.config.addr.clone()), (partner.id, partner.addr.clone())].into();
        next.sync = next.voters.keys().copied().collect();
        Some(next)
    }

    /// Whether a replica has answered lately at its address.
    fn has_answered_lately(&self, replica: &Replica) -> bool {
        self.last_answers.get(&replica.addr).is_some_and(|answer| answer.by == replica.id)
    }

    fn next_version(&self) -> Membership {
        Membership { version: self.membership.version + 1, ..self.membership.clone() }
    }

    /// Without a voter at whose address another server answers. It has lost its directory, so it never returns.
    fn without_replaced_voter(&self, core: &Core) -> Option<Membership> {
        let is_replaced = |(id, addr): &(&ReplId, &Addr)| {
            let is_taken = self.last_answers.get(*addr).is_some_and(|answer| answer.by != **id);
            is_taken && self.new_address(core, id, addr).is_none()
        };
        let (id, _) = self.membership.voters.iter().find(is_replaced)?;
        self.without_voter(core, id)
    }

    /// Without members that need a snapshot, and without silent or slow ones, if enough others remain.
    fn without_lagging_members(&self, core: &Core, now: Mono, next: &Membership) -> Option<Membership> {
        let keeps_up = |member: &ReplId| core.is_online(*member) && !self.is_silent_member(*member);
        if core.needs_second_copy() && !next.sync.iter().any(keeps_up) {
            return None;
        }
        let needs_snapshot = |member: &ReplId| core.replica(*member).is_some_and(|replica| !replica.is_online);
        // To a leader that hears nothing, all seem silent. It must not remove those that could replace it.
        let majority_silence = now.since(self.majority_stamp(&self.membership)?);
        let is_silent = |member: &ReplId| {
            let Some(progress) = self.member_progress.get(member) else { return false };
            if core.may_commit_alone && !core.is_online(*member) {
                return true;
            }
            progress.is_silent() && majority_silence <= progress.silent_for / 2
        };
        let current = &next.sync;
        let mut sync: BTreeSet<ReplId> = current.iter().copied().filter(|member| !needs_snapshot(member)).collect();
        for member in current {
            let replica_count = sync.len() - 1;
            let delays_writes = is_silent(member) || self.is_too_slow(core, *member);
            if *member != core.id() && delays_writes && replica_count > core.kept_replicas() {
                sync.remove(member);
            }
        }
        (sync.len() < current.len()).then(|| Membership { sync, ..next.clone() })
    }

    /// The second step of joining: the replica has everything that is committed. Its acknowledgements have counted since
    /// before the last report, so this remains true.
    fn with_joined_replica(&self, core: &Core, now: Mono) -> Option<Membership> {
        let is_ready = |replica: &&Replica| {
            replica.is_online && self.has_all_committed_data(core, replica) && self.has_answered_lately(replica)
        };
        let newcomers = self.joining_replicas.iter().filter(|id| !self.membership.sync.contains(*id));
        let replica = newcomers.filter_map(|id| core.replica(*id)).find(is_ready)?;
        let mut next = self.next_version();
        let is_voter = next.voters.contains_key(&replica.id);
        if !is_voter
            && let Some(spare) = self.most_silent_spare(now)
            && spare.silence >= SILENCE
        {
            next.voters.remove(&spare.id);
            // The new replica may be one of the other voters, which has just lost its directory and will never answer.
            return self.has_majority_since_arrival(&next, replica.id).then_some(next);
        }
        next.sync.insert(replica.id);
        next.voters.insert(replica.id, replica.addr.clone());
        // A member that has stayed only as the last copy goes in the same step. Writes wait while the voters store each one.
        if is_voter && let Some(exchanged) = self.without_lagging_members(core, now, &next) {
            return Some(exchanged);
        }
        (next.voters.len() <= MEMBERS_MAX).then_some(next)
    }

    /// With one voter more or less, or with a new address.
    pub(super) fn with_other_voters(&self, core: &Core, now: Mono) -> Option<Membership> {
        let mut next = self.next_version();
        let voters = &self.membership.voters;
        let spare = self.most_silent_spare(now);
        let reachable_witnesses = self.reachable_witnesses(core, now);
        let present_spares = self.present_spares(now);
        let Choice { voter_count: wanted_count, chosen, .. } =
            self.choose_voters(core, &present_spares, reachable_witnesses.iter().map(|(_, addr)| addr));
        let missing_count = wanted_count.saturating_sub(voters.len());
        // The removal of a voter that answers must leave a majority that answers.
        let do_all_answer = voters.keys().all(|id| self.is_overdue(*id, now) == Some(false));
        let misplaced_spare = (0..present_spares.len()).rfind(|index| do_all_answer && !chosen.contains(index));
        let new_witness = chosen.iter().find_map(|index| index.checked_sub(present_spares.len()));
        if !voters.contains_key(&core.id()) {
            next.voters.insert(core.id(), core.config.addr.clone());
        } else if let Some((id, addr)) = self.moved_voter(core) {
            next.voters.insert(id, addr.clone());
        } else if let Some(index) = misplaced_spare {
            next.voters.remove(&present_spares[index].id);
        } else if voters.len() > wanted_count
            && let Some(spare) = spare
        {
            next.voters.remove(&spare.id);
        } else if missing_count > 0 && reachable_witnesses.len() >= missing_count {
            let (id, addr) = &reachable_witnesses[new_witness.unwrap_or(0)];
            next.voters.insert(*id, addr.clone());
        } else if let Some(spare) = spare
            && spare.silence >= self.voter_silence_limit(now)
            && !reachable_witnesses.is_empty()
        {
            next.voters.remove(&spare.id);
        } else {
            return None;
        }
        Some(next)
    }

    /// Chooses among `spares`, followed by `witnesses`.
    fn choose_voters<'a>(&self, core: &Core, spares: &[Spare], witnesses: impl Iterator<Item = &'a Addr>) -> Choice {
        let zones = &core.report.zones;
        let zone_of = |id: &ReplId| {
            if *id == core.id() { zones.own.as_deref() } else { zones.of(self.membership.voters.get(id)?) }
        };
        let members: Vec<Zone<'_>> = self.membership.sync.iter().map(zone_of).collect();
        let candidates = spares.iter().map(|spare| zone_of(&spare.id)).chain(witnesses.map(|addr| zones.of(addr)));
        zones::choose(&members, &Vec::from_iter(candidates))
    }

    /// The first voter that has moved, with its new address.
    fn moved_voter<'a>(&'a self, core: &'a Core) -> Option<(ReplId, &'a Addr)> {
        self.membership.voters.iter().find_map(|(id, addr)| {
            let new_addr = self.new_address(core, id, addr)?;
            Some((*id, new_addr))
        })
    }

    /// The address of a voter, if it is no longer `addr`.
    pub(super) fn new_address<'a>(&'a self, core: &'a Core, id: &ReplId, addr: &Addr) -> Option<&'a Addr> {
        if let Some(replica) = core.replica(*id) {
            return (replica.addr != *addr).then_some(&replica.addr);
        }
        let answers_at_old_address = self.last_answers.get(addr).is_some_and(|answer| answer.by == *id);
        if answers_at_old_address {
            return None;
        }
        let (new_addr, _) = self.last_answers.iter().find(|(_, answer)| answer.by == *id)?;
        Some(new_addr)
    }

    fn spares(&self, now: Mono) -> impl Iterator<Item = Spare> {
        let ids = self.membership.voters.keys().copied().filter(|id| !self.membership.sync.contains(id));
        ids.filter_map(move |id| self.voter_silence(id, now).map(|silence| Spare { id, silence }))
    }

    fn most_silent_spare(&self, now: Mono) -> Option<Spare> {
        self.spares(now).max_by_key(|spare| spare.silence)
    }

    /// The spares that keep their place, the most silent one last.
    fn present_spares(&self, now: Mono) -> Vec<Spare> {
        let mut spares = Vec::from_iter(self.spares(now).filter(|spare| self.is_present(spare.id, now)));
        spares.sort_by_key(|spare| spare.silence);
        spares
    }

    /// The witnesses that could vote, the preferred ones first.
    fn reachable_witnesses(&self, core: &Core, now: Mono) -> Vec<(ReplId, Addr)> {
        let mut reachable_witnesses = Vec::new();
        for addr in &core.report.witnesses {
            let Some(answer) = self.last_answers.get(addr) else { continue };
            let is_recent = now.since(answer.at) < ANSWER_VALIDITY;
            let is_voter = self.membership.voters.contains_key(&answer.by);
            if is_recent && !is_voter && !self.retired_until.contains_key(&answer.by) {
                reachable_witnesses.push((answer.by, addr.clone()));
            }
        }
        reachable_witnesses
    }

    /// Whether a voter was heard so lately that it keeps its place.
    fn is_present(&self, voter: ReplId, now: Mono) -> bool {
        self.voter_silence(voter, now).is_some_and(|silence| silence < self.voter_silence_limit(now))
    }

    /// The time for which a silent voter keeps its place.
    fn voter_silence_limit(&self, now: Mono) -> Duration {
        let is_answering =
            |id: &&ReplId| self.voter_silence(**id, now).is_some_and(|silence| silence < REPLACED_URGENTLY_AFTER);
        let has_reserve = self.membership.voters.keys().filter(is_answering).count() > self.membership.majority();
        if has_reserve { REPLACED_AFTER } else { REPLACED_URGENTLY_AFTER }
    }

    /// Asks witnesses whether they could vote, if one is needed.
    pub(super) fn look_for_witnesses(&mut self, core: &mut Core, now: Mono) {
        // A question makes its receiver report. So leaders that search at once would multiply each other's questions.
        if now < self.next_search_at {
            return;
        }
        let Membership { shard, voters, .. } = &self.membership;
        // A witness that has lost its votes has a new id, but still its old address.
        let is_voter_address =
            |witness: &Addr| voters.iter().any(|(id, addr)| addr == witness && self.is_present(*id, now));
        let unused_witnesses: Vec<Addr> =
            core.report.witnesses.iter().filter(|addr| !is_voter_address(addr)).cloned().collect();
        let spares = Vec::from_iter(self.spares(now));
        let choice = self.choose_voters(core, &spares, unused_witnesses.iter());
        let wants_witness = choice.chosen.iter().any(|index| *index >= spares.len());
        let has_silent_spare =
            self.most_silent_spare(now).is_some_and(|spare| spare.silence >= self.voter_silence_limit(now));
        if wants_witness || has_silent_spare {
            self.next_search_at = now + BEAT;
            for to in unused_witnesses {
                core.send(to, Request::Ask { shard: *shard });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Offset;

    use super::*;
    use crate::answers::tests::{addr, id, membership, number};
    use crate::{Config, Output, PROMISE, Policy, Position, Reply, Saved, Verdict};

    /// `a` is elected with 100 bytes. Its member `b` is away, so nothing counts as committed. `c` has acknowledged `acked` bytes.
    fn elect(now: Mono, acked: u64, planted: Option<Planted>) -> (Box<Leader>, Core) {
        let base = Membership { shard: id('f'), ..membership((1, 1), 'a', "ab", "abc") };
        let config = Config { id: id('a'), addr: addr('a'), policy: Policy::default(), planted };
        let mut own_core = Core::new(config, Saved::default(), 0, now);
        let core = &mut own_core;
        core.report.at = Some(Position { history: id('1'), end: Offset(100) });
        core.report.replicas = vec![Replica {
            id: id('c'),
            addr: addr('c'),
            is_online: true,
            acked: Offset(acked),
            is_heard: true,
            has_full_disk: false,
            ack_time: None,
        }];
        core.ask_own_voter(
            now,
            &Request::Elect { shard: base.shard, term: 2, candidate: id('a'), knows: base.number() },
        );
        let mut leader = Leader::elected(core, now, 2, &base, false);
        assert!(core.on_saved(1));
        leader.on_saved(core, now);
        let verdict = Verdict::Accepted { stamp: now, stored: number(2, 2), promise: PROMISE };
        leader.on_replied(core, now, &addr('c'), &Reply { by: id('c'), term: 2, verdict });
        (leader, own_core)
    }

    fn joins(acked: u64, planted: Option<Planted>) -> bool {
        let now = Mono(1);
        let (mut leader, mut core) = elect(now, acked, planted);
        for _ in 0..2 {
            leader.on_report(&mut core, now);
        }
        leader.membership.sync.contains(&id('c'))
    }

    #[test]
    fn witnesses_are_asked_once_a_beat_however_often_the_server_reports() {
        let start = Mono(1);
        let (mut leader, mut core) = elect(start, 99, None);
        core.report.witnesses = vec![addr('d'), addr('e')];
        let mut question_count = |now: Mono| {
            leader.on_report(&mut core, now);
            let is_question = |output: &Output| matches!(output, Output::Send { request: Request::Ask { .. }, .. });
            std::iter::from_fn(|| core.pop_output()).filter(is_question).count()
        };
        assert_eq!([start, start, start + BEAT].map(&mut question_count), [2, 0, 2]);
    }

    #[test]
    fn a_replica_that_refuses_keeps_its_vote_while_it_is_linked() {
        let now = Mono(1);
        let (mut leader, mut core) = elect(now, 100, None);
        let refusal = Reply { by: id('c'), term: 0, verdict: Verdict::Refused { membership: None } };
        leader.on_replied(&mut core, now, &addr('c'), &refusal);
        leader.on_report(&mut core, now);
        assert!(leader.membership.voters.contains_key(&id('c')));
        core.report.replicas.clear();
        leader.on_report(&mut core, now);
        assert!(!leader.membership.voters.contains_key(&id('c')));
    }

    #[test]
    fn a_replica_joins_a_new_leader_only_with_the_writes_of_earlier_terms() {
        assert!(joins(100, None) && !joins(99, None));
        assert!(joins(99, Some(Planted::JoinsBehind)));
    }
}
