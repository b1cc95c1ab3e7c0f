//! The questions of a replica that may wait for its primary in vain.
//!
//! A replica learns who its primary is: that one may be another replica, may follow it in turn, or may have less data. A replica
//! without data learns whether any server of its shard still has some. If none has, and its primary is new to the shard, then
//! an operator has restored a backup or has begun anew. The replica has nothing to protect, so it leaves the shard (rule 10).

use std::collections::{BTreeMap, BTreeSet};

use quorate_stdx::{Mono, ReplId};

use crate::answers::Answers;
use crate::candidate::ANY_TERM;
use crate::candidate::fitness::is_complete_member;
use crate::core::Core;
use crate::planted::Planted;
use crate::timers::{ANSWER_VALIDITY, SURVEY_PERIOD};
use crate::{Addr, Data, Membership, Reply, Request, Verdict};

#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// The start of the last round; `None` while no questions are needed.
    asked_at: Option<Mono>,
    answers: BTreeMap<Addr, Answer>,
}

#[derive(Debug)]
struct Answer {
    by: ReplId,
    /// The start of the round in which it came.
    round_started_at: Mono,
    membership: Option<Membership>,
    data: Option<Data>,
    /// Instead of `data`; see [`Data::into_claim`].
    claim: Option<Data>,
}

/// How this replica would fare as a candidate, in the place of a primary that has lost data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Prospect {
    /// The answers show neither of the following.
    Open,
    OutranksPrimary,
    Refused,
}

impl Survey {
    /// Ends the questions, and forgets all answers.
    pub(crate) fn stop(&mut self) {
        *self = Survey::default();
    }

    /// Begins the next round if it is due. Stops if this server has no shard or no primary.
    pub(crate) fn ask_if_due(&mut self, core: &mut Core, now: Mono) {
        let (Some(shard), Some(primary)) = (core.shard(), core.report.primary.clone()) else {
            self.stop();
            return;
        };
        // Most replicas have their link and their leader before the first round.
        let asked_at = *self.asked_at.get_or_insert(now);
        if now.since(asked_at) < SURVEY_PERIOD {
            return;
        }
        self.asked_at = Some(now);
        self.answers.retain(|_, answer| now.since(answer.round_started_at) < ANSWER_VALIDITY);
        let voters = self.own_and_newer_memberships(core).into_iter().flat_map(|membership| &membership.voters);
        let other_voters = voters.filter(|(id, _)| **id != core.id());
        let mut recipients: BTreeSet<Addr> = other_voters.map(|(_, addr)| addr.clone()).collect();
        recipients.insert(primary);
        for to in recipients {
            core.send(to, Request::Compare { shard });
        }
    }

    pub(crate) fn add(&mut self, from: &Addr, reply: &Reply) {
        let Some(round_started_at) = self.asked_at else { return };
        let Verdict::Known { membership, data } = &reply.verdict else { return };
        let claim = data.filter(Data::is_claim);
        let mut data = data.filter(|data| !data.is_claim());
        // Only an answer to `Compare` has a provenance. An answer to `Ask` arrives here too, and must not erase it.
        if let Some(data) = &mut data
            && let Some(earlier) = self.answers.get(from).and_then(|answer| answer.data)
            && earlier.history == data.history
        {
            data.provenance = data.provenance.or(earlier.provenance);
        }
        let answer = Answer { by: reply.by, round_started_at, membership: membership.clone(), data, claim };
        self.answers.insert(from.clone(), answer);
    }

    fn answer_of_primary(&self, core: &Core) -> Option<&Answer> {
        self.answers.get(core.report.primary.as_ref()?)
    }

    /// The id of the server that we follow.
    pub(crate) fn primary_id(&self, core: &Core) -> Option<ReplId> {
        self.answer_of_primary(core).map(|answer| answer.by)
    }

    /// The same, unless that server says that it has lost data.
    pub(crate) fn complete_primary_id(&self, core: &Core) -> Option<ReplId> {
        let primary = self.answer_of_primary(core)?;
        primary.data.is_none_or(|data| data.is_complete).then_some(primary.by)
    }

    /// The leader that our primary names, if its membership is newer than ours.
    pub(crate) fn later_leader(&self, core: &Core) -> Option<ReplId> {
        let theirs = self.answer_of_primary(core)?.membership.as_ref()?;
        (theirs.number() > core.membership()?.number()).then_some(theirs.leader)
    }

    /// Judges the answers as a candidate does (rules 4 and 9), so that a cluster promotes no replica in vain.
    pub(crate) fn prospect(&self, core: &Core) -> Prospect {
        let Some(primary) = self.answer_of_primary(core) else { return Prospect::Open };
        if self.extends_log_of(primary, core) {
            return Prospect::OutranksPrimary;
        }
        let Some(primary_data) = primary.data.filter(|data| !data.is_complete) else { return Prospect::Open };
        let own_data = core.own_data();
        let mut answers = Answers::default();
        for (from, answer) in &self.answers {
            answers.add(answer.by, from, ANY_TERM, answer.membership.as_ref(), answer.data);
        }
        answers.add(core.id(), &core.config.addr, ANY_TERM, core.membership(), Some(own_data));

        let has_proof = |base: &Membership| {
            is_complete_member(core, base) || answers.has_member_with_prefix(base, &own_data, ANY_TERM)
        };
        let lacks_proof =
            answers.newest_standing_membership().is_some() && answers.standing_membership(has_proof).is_none();
        let is_outdone = answers.server_with_more_data(core.id(), &own_data, |_| true).is_some();
        let awaits_member = answers.has_silent_member() && !core.config.policy.accepts_loss;
        if lacks_proof && (is_outdone || awaits_member) {
            Prospect::Refused
        } else if answers.server_with_more_data(primary.by, &primary_data, |id| id == core.id()).is_some() {
            Prospect::OutranksPrimary
        } else {
            Prospect::Open
        }
    }

    /// Whether our primary is a complete member that yields to our longer log (rule 13). This replica need not be a member.
    fn extends_log_of(&self, primary: &Answer, core: &Core) -> bool {
        let Some(base) = &primary.membership else { return false };
        if core.report.is_linked || core.bugs.has(Planted::BlockedByOutsider) {
            return false;
        }
        let mut answers = Answers::default();
        answers.add(primary.by, &core.config.addr, ANY_TERM, Some(base), primary.data.or(primary.claim));
        answers.extends_log_of(primary.by, base, &core.own_data(), ANY_TERM)
    }

    /// Our own membership, and the newer ones in the answers.
    fn own_and_newer_memberships<'a>(&'a self, core: &'a Core) -> Vec<&'a Membership> {
        let Some(own) = core.membership() else { return Vec::new() };
        let answered = self.answers.values().filter_map(|answer| answer.membership.as_ref());
        let mut memberships: Vec<_> = answered.filter(|membership| membership.number() > own.number()).collect();
        memberships.push(own);
        memberships
    }

    /// Whether our primary is new to the shard, and each member is either empty or was replaced by that primary.
    pub(crate) fn is_abandoned(&self, core: &Core) -> bool {
        let Some(primary) = self.answer_of_primary(core) else { return false };
        let is_primary_new = primary.membership.is_none();
        let mut all_data = self.answers.values().filter_map(|answer| answer.data);
        let are_data_left = all_data.any(|data| data.is_complete || !data.end.is_zero());
        if !is_primary_new || are_data_left {
            return false;
        }
        let is_accounted_for = |membership: &Membership, member: &ReplId| {
            let has_shown_data = self.answers.values().any(|answer| answer.by == *member && answer.data.is_some());
            let answer_at_address = membership.voters.get(member).and_then(|addr| self.answers.get(addr));
            let is_replaced_by_primary = answer_at_address.is_some_and(|answer| answer.by == primary.by);
            *member == core.id() || has_shown_data || is_replaced_by_primary
        };
        let are_members_accounted_for =
            |membership: &Membership| membership.sync.iter().all(|member| is_accounted_for(membership, member));
        self.own_and_newer_memberships(core).into_iter().all(are_members_accounted_for)
    }
}
