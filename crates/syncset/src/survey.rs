//! The questions of a replica that may wait for its primary in vain.
//!
//! A replica learns who its primary is: that one may be another replica, may follow it in turn, or may have less data. A replica
//! without data learns whether any server of its shard still has some. If none has, and its primary is new to the shard, then
//! an operator has restored a backup or has begun anew. The replica has nothing to protect, so it leaves the shard (rule 10).

use std::collections::{BTreeMap, BTreeSet};

use quorate_stdx::{Mono, Offset, ReplId};

use crate::core::Core;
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
    round: Mono,
    membership: Option<Membership>,
    data: Option<Data>,
}

impl Survey {
    /// Begins the next round if it is due, or forgets all answers.
    pub(crate) fn go_on(&mut self, core: &mut Core, now: Mono, is_needed: bool) {
        let (Some(shard), Some(primary), true) = (core.shard(), core.report.primary.clone(), is_needed) else {
            return *self = Survey::default();
        };
        // Most replicas have their link and their leader before the first round.
        if now.since(*self.asked_at.get_or_insert(now)) < SURVEY_PERIOD {
            return;
        }
        self.asked_at = Some(now);
        self.answers.retain(|_, answer| now.since(answer.round) < ANSWER_VALIDITY);
        let voters = self.memberships(core).flat_map(|membership| &membership.voters);
        let others = voters.filter(|(id, _)| **id != core.id()).map(|(_, addr)| addr.clone());
        for to in others.chain([primary]).collect::<BTreeSet<Addr>>() {
            core.send(to, Request::Ask { shard });
        }
    }

    pub(crate) fn add(&mut self, from: &Addr, reply: &Reply) {
        if let (Some(round), Verdict::Known { membership, data }) = (self.asked_at, &reply.verdict) {
            let answer = Answer { by: reply.by, round, membership: membership.clone(), data: *data };
            self.answers.insert(from.clone(), answer);
        }
    }

    /// The id of the server that we follow.
    pub(crate) fn primary(&self, core: &Core) -> Option<ReplId> {
        Some(self.answers.get(core.report.primary.as_ref()?)?.by)
    }

    /// Whether the server that we follow has lost data, and has less than we have.
    pub(crate) fn has_more_than_primary(&self, core: &Core) -> bool {
        let data = core.report.primary.as_ref().and_then(|addr| self.answers.get(addr)?.data);
        data.is_some_and(|data| !data.is_complete && data.at.end < core.end())
    }

    /// Our own membership, and the newer ones in the answers.
    fn memberships<'a>(&'a self, core: &'a Core) -> impl Iterator<Item = &'a Membership> {
        let own = core.membership();
        let others = self.answers.values().filter_map(|answer| answer.membership.as_ref());
        others.filter(move |other| own.is_some_and(|own| other.number() > own.number())).chain(own)
    }

    /// Whether our primary is new to the shard, and each member is either empty or was replaced by that primary.
    pub(crate) fn is_abandoned(&self, core: &Core) -> bool {
        let primary = core.report.primary.as_ref().and_then(|addr| self.answers.get(addr));
        let Some(primary) = primary.filter(|primary| primary.membership.is_none()) else { return false };
        let has_something = |data: Data| data.is_complete || data.at.end > Offset(0);
        let is_accounted_for = |membership: &Membership, member: &ReplId| {
            let at_its_address = membership.voters.get(member).and_then(|addr| self.answers.get(addr));
            *member == core.id()
                || self.answers.values().any(|answer| answer.by == *member && answer.data.is_some())
                || at_its_address.is_some_and(|answer| answer.by == primary.by)
        };
        let is_known = |membership: &Membership| membership.sync.iter().all(|id| is_accounted_for(membership, id));
        !self.answers.values().filter_map(|answer| answer.data).any(has_something)
            && self.memberships(core).all(is_known)
    }
}
