//! The roles of servers that don't lead: the follower of a leader, and the founder of a shard.

use std::collections::BTreeMap;

use quorate_stdx::{Mono, Offset, ReplId};

use crate::core::Core;
use crate::leader::Leader;
use crate::planted::Planted;
use crate::survey::Survey;
use crate::timers::{LONGEST_CIRCLE, LONGEST_DETOUR};
use crate::{Addr, Closed, Membership, Output, Position, Reply, Request, Verdict};

/// The part of this server in a shard of which it gets a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    /// It belongs to the shard.
    Member,
    /// It belongs to the shard from now on, because it has data of the shard's leader.
    Joins,
    /// It votes without having data of the shard.
    Witness,
    /// It would be a member with data, but it has other data.
    Refuses,
}

impl Part {
    pub(crate) fn of(core: &Core, membership: &Membership, committed: &Position, follows: bool) -> Part {
        if core.shard() == Some(membership.shard) {
            return Part::Member;
        }
        let is_listed = membership.sync.contains(&core.id());
        let has_its_history = core.report.at.map(|at| at.history == committed.history);
        let has_its_data = match core.has_left(membership.shard) {
            // The data are still here for a while, so only a new link shows that this server returns.
            true => follows && core.report.is_linked && has_its_history == Some(true),
            false => has_its_history.unwrap_or(is_listed),
        };
        match (has_its_data, is_listed) {
            (true, _) => Part::Joins,
            (false, true) => Part::Refuses,
            (false, false) => Part::Witness,
        }
    }
}

/// A replica. If it has lost data, it asks its leader for the end of the data.
///
/// The leader may have counted acknowledgements that the replica gave before the loss. They can't exceed the data that
/// the leader has when it answers. So the replica is complete when it has all of these (rule 7). Only a leader that may
/// answer says how much it has. A deposed one doesn't know what its successor has committed.
#[derive(Debug, Default)]
pub(crate) struct Follower {
    /// The end of the leader's data.
    goal: Option<Position>,
    /// Since when this server, the last leader, has followed its own replica.
    circles_since: Option<Mono>,
    pub(crate) survey: Survey,
    /// It gets the leader's data, but perhaps through another replica.
    may_be_chained: bool,
    /// Since when it has heard this leader and term, while it follows another voter.
    detour: Option<((ReplId, u64), Mono)>,
}

impl Follower {
    pub(crate) fn on_replied(&mut self, core: &Core, from: &Addr, reply: &Reply) {
        self.survey.add(from, reply);
        if let Verdict::Known { membership: Some(membership), data: Some(data) } = &reply.verdict
            && membership.leader == reply.by
            && Some(membership.shard) == core.shard()
            && data.is_complete
        {
            self.goal = Some(data.at);
        }
    }

    /// Our voter has accepted a proposal. A direct link to the leader stays, because the address in the membership may be a
    /// worse one than that of the configuration.
    pub(crate) fn on_led(&mut self, core: &mut Core, now: Mono, membership: &Membership, committed: &Position) {
        let has_stream = core.report.is_linked && core.report.at.is_some_and(|at| at.history == committed.history);
        let listed = membership.voters.iter().find(|(_, addr)| Some(*addr) == core.report.primary.as_ref());
        let primary = listed.map(|(id, _)| *id).or(self.survey.primary(core));
        if self.is_stranded(now, membership, primary) && !core.bugs.has(Planted::StaysBehindReplica) {
            core.forget_leader();
        }
        self.may_be_chained = has_stream && primary.is_none() && !core.knows_leader(membership);
        match (has_stream && primary == Some(membership.leader), self.may_be_chained) {
            (true, _) => core.keep_leader(membership),
            (false, true) => {}
            (false, false) => core.name_leader(membership),
        }
    }

    /// Whether this replica has followed a voter for too long that doesn't lead. Behind that voter, it can't be a member.
    fn is_stranded(&mut self, now: Mono, membership: &Membership, primary: Option<ReplId>) -> bool {
        let is_other_voter = primary.is_some_and(|id| id != membership.leader && membership.voters.contains_key(&id));
        let heard = (membership.leader, membership.term);
        let since = self.detour.filter(|(known, _)| *known == heard).map_or(now, |(_, since)| since);
        self.detour = is_other_voter.then_some((heard, since));
        self.detour.take_if(|_| now.since(since) >= LONGEST_DETOUR).is_some()
    }

    /// Sentinels may promote a replica that lacks writes. That one returns to its leader, while they tell the leader to
    /// follow it. Then no server leads, and Redis' Sentinels find none that they would promote. The same happens if all
    /// servers restart with the roles that they had before a handover.
    fn look_for_circle(&mut self, core: &mut Core, now: Mono) {
        let report = &core.report;
        let replicas = report.replicas.iter().filter(|replica| replica.is_online).map(|replica| replica.id);
        // A replica without a link refuses its own replicas.
        let is_blind = core.bugs.has(Planted::MissesCircles);
        let applicants = report.applicants.iter().filter(|_| !report.is_linked && !is_blind).map(|(id, _)| *id);
        let primary = self.survey.primary(core);
        let circles = replicas.chain(applicants).any(|id| Some(id) == primary) && core.has_led();
        self.circles_since = circles.then(|| self.circles_since.unwrap_or(now));
        if self.circles_since.take_if(|since| now.since(*since) >= LONGEST_CIRCLE).is_some() {
            core.push(Output::Resume);
        }
    }

    pub(crate) fn on_report(&mut self, core: &mut Core, now: Mono) {
        self.look_for_circle(core, now);
        let Some(at) = core.report.at else { return };
        let is_empty = at.end == Offset(0) && !core.is_complete() && !core.report.is_linked;
        if is_empty && self.survey.is_abandoned(core) && !core.bugs.has(Planted::GuardsNothing) {
            return core.leave();
        }
        self.survey.go_on(core, now, core.has_led() || !core.report.is_linked || self.may_be_chained);
        if core.is_complete() {
            return;
        }
        match self.goal.filter(|goal| goal.history == at.history) {
            Some(goal) if at.end >= goal.end => core.set_complete(true),
            Some(_) => {}
            None => {
                if let Some(membership) = core.membership().filter(|_| !core.has_led())
                    && let Some(to) = membership.voters.get(&membership.leader)
                {
                    core.send(to.clone(), Request::Ask { shard: membership.shard });
                }
            }
        }
    }
}

/// A primary that belongs to no shard. It waits for a replica that has all its data and can vote.
///
/// It asks the replicas themselves. Their acknowledgements in the stream may take a second while nothing is written.
#[derive(Debug, Default)]
pub(crate) struct Founder {
    /// The ends of their data, from their answers.
    replicas: BTreeMap<ReplId, Position>,
}

impl Founder {
    pub(crate) fn new(core: &mut Core, now: Mono) -> Founder {
        core.close(now, Closed::NeedsReplica);
        core.announce_wait();
        Founder::default()
    }

    pub(crate) fn on_replied(&mut self, core: &mut Core, now: Mono, reply: &Reply) -> Option<Box<Leader>> {
        let Verdict::Known { data: Some(data), .. } = &reply.verdict else { return None };
        core.replica(reply.by)?;
        self.replicas.insert(reply.by, data.at);
        self.found(core, now)
    }

    pub(crate) fn on_report(&mut self, core: &mut Core, now: Mono) -> Option<Box<Leader>> {
        if core.bugs.has(Planted::FoundsAlone) {
            return Some(Leader::founded(core, now, None));
        }
        self.replicas.retain(|id, _| core.replica(*id).is_some());
        let next = self.found(core, now);
        if next.is_none() {
            for replica in core.report.replicas.clone().into_iter().filter(|replica| replica.is_online) {
                core.send(replica.addr, Request::Ask { shard: ReplId::NONE });
            }
        }
        next
    }

    fn found(&self, core: &mut Core, now: Mono) -> Option<Box<Leader>> {
        let ours = core.report.at?;
        let has_all = |at: &Position| at.history == ours.history && at.end >= ours.end;
        let mut online = core.report.replicas.iter().filter(|replica| replica.is_online);
        let first = online.find(|replica| self.replicas.get(&replica.id).is_some_and(has_all))?;
        let first = (first.id, first.addr.clone());
        Some(Leader::founded(core, now, Some(first)))
    }
}
