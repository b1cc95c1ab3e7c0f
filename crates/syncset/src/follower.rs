//! The roles of servers that don't lead: the follower of a leader, and the founder of a shard.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_stdx::{Holding, Mono, Offset, ReplId};

use crate::core::{Basis, Core};
use crate::leader::Leader;
use crate::planted::Planted;
use crate::survey::Survey;
use crate::timers::{LONG_HEARING, LONGEST_CIRCLE, LONGEST_DETOUR};
use crate::{
    Addr, BEAT, Closed, DRIFT, Data, Membership, Output, PROMISE_MAX, Position, ReadLease, Reply, Request, Verdict,
};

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
    pub(crate) fn of(core: &Core, membership: &Membership, committed: &Position, is_follower: bool) -> Part {
        if core.shard() == Some(membership.shard) {
            return Part::Member;
        }
        let is_listed = membership.sync.contains(&core.id());
        let has_shard_history = core.report.at.is_some_and(|at| at.history == committed.history);
        let has_shard_data = if core.has_left(membership.shard) {
            // The data are still here for a while, so only a new link shows that this server returns.
            is_follower && core.report.is_linked && has_shard_history
        } else if core.report.at.is_some() {
            has_shard_history
        } else {
            is_listed
        };
        if has_shard_data {
            Part::Joins
        } else if is_listed {
            Part::Refuses
        } else {
            Part::Witness
        }
    }
}

/// A replica. If it has lost data or has restarted, it asks its leader for the end of the data.
///
/// The leader may have counted acknowledgements that the replica gave before the loss. They can't exceed the data that
/// the leader has when it answers. So the replica is complete when it has all of these (rule 7). Only a leader that may
/// answer says how much it has. A deposed one doesn't know what its successor has committed.
#[derive(Debug, Default)]
pub(crate) struct Follower {
    leader_data: Option<Data>,
    leader_term: u64,
    /// When it has last asked the leader for the end of the data.
    leader_asked_at: Option<Mono>,
    /// Since when this server, the last leader, has followed its own replica.
    in_circle_since: Option<Mono>,
    pub(crate) survey: Survey,
    /// It gets the leader's data, but perhaps through another replica.
    may_be_chained: bool,
    detour: Option<Detour>,
}

/// A time in which a replica hears one leader in one term, while it follows another voter.
#[derive(Debug, Clone, Copy)]
struct Detour {
    leader: ReplId,
    term: u64,
    since: Mono,
}

impl Follower {
    pub(crate) fn on_replied(&mut self, core: &Core, from: &Addr, reply: &Reply) {
        self.survey.add(from, reply);
        if let Verdict::Known { membership: Some(membership), data: Some(data) } = &reply.verdict
            && membership.leader == reply.by
            && Some(membership.shard) == core.shard()
            && data.is_complete
            && !data.is_claim()
        {
            self.leader_data = Some(*data);
            self.leader_term = membership.term;
        }
    }

    /// Our voter has accepted a proposal. A direct link to the leader stays, because the address in the membership may be a
    /// worse one than that of the configuration.
    pub(crate) fn on_proposal_accepted(
        &mut self,
        core: &mut Core,
        now: Mono,
        membership: &Membership,
        committed: &Position,
    ) {
        let has_leaders_history = core.report.at.is_some_and(|at| at.history == committed.history);
        let has_stream = core.report.is_linked && has_leaders_history;
        let primary_id = self.primary_id(core, membership);
        self.watch_detour(core, now, membership, primary_id);
        self.may_be_chained = has_stream && primary_id.is_none() && !core.knows_leader(membership);
        if has_stream && primary_id == Some(membership.leader) {
            core.keep_leader(membership);
        } else if !self.may_be_chained {
            core.name_leader(membership);
        }
    }

    /// The id of the server that we follow, by the membership or else by its own answer.
    fn primary_id(&self, core: &Core, membership: &Membership) -> Option<ReplId> {
        let primary = core.report.primary.as_ref()?;
        match membership.voters.iter().find(|(_, addr)| *addr == primary) {
            Some((id, _)) => Some(*id),
            None => self.survey.primary_id(core),
        }
    }

    /// Returns to the leader if this replica has followed another voter for too long. Behind that voter, it can't be a member.
    fn watch_detour(&mut self, core: &mut Core, now: Mono, membership: &Membership, primary_id: Option<ReplId>) {
        let Membership { leader, term, .. } = *membership;
        let follows_other_voter = primary_id.is_some_and(|id| id != leader && membership.voters.contains_key(&id));
        if !follows_other_voter {
            self.detour = None;
            return;
        }
        let since = match self.detour {
            Some(detour) if detour.leader == leader && detour.term == term => detour.since,
            _ => now,
        };
        if now.since(since) < LONGEST_DETOUR {
            self.detour = Some(Detour { leader, term, since });
            return;
        }
        self.detour = None;
        if !core.bugs.has(Planted::StaysBehindReplica) {
            core.forget_leader();
        }
    }

    /// Sentinels may promote a replica that lacks writes. That one returns to its leader, while they tell the leader to
    /// follow it. Then no server leads, and Redis' Sentinels find none that they would promote. The same happens if all
    /// servers restart with the roles that they had before a handover.
    fn look_for_circle(&mut self, core: &mut Core, now: Mono) {
        let must_end_circle = self.may_end_circle(core) && self.follows_own_replica(core);
        if !must_end_circle {
            self.in_circle_since = None;
            return;
        }
        let since = *self.in_circle_since.get_or_insert(now);
        if now.since(since) >= LONGEST_CIRCLE {
            self.in_circle_since = None;
            core.push_output(Output::Resume);
        }
    }

    /// Whether this server has led last, or its successor has lost data. Both disks count, because a leader may stop before one of
    /// them has its membership.
    fn may_end_circle(&self, core: &Core) -> bool {
        match self.survey.later_leader(core) {
            Some(leader) if leader == core.id() => true,
            Some(leader) if Some(leader) == self.survey.complete_primary_id(core) => false,
            _ => core.is_last_known_leader(),
        }
    }

    fn follows_own_replica(&self, core: &Core) -> bool {
        let Some(primary) = self.survey.primary_id(core) else { return false };
        let report = &core.report;
        let is_online = report.replicas.iter().any(|replica| replica.id == primary && replica.is_online);
        // A replica without a link refuses its own replicas.
        let is_refused = !report.is_linked && report.applicants.iter().any(|(id, _)| *id == primary);
        is_online || (is_refused && !core.bugs.has(Planted::MissesCircles))
    }

    pub(crate) fn on_report(&mut self, core: &mut Core, now: Mono) {
        self.look_for_circle(core, now);
        let Some(at) = core.report.at else { return };
        let is_empty = at.end == Offset(0) && !core.has_complete_data() && !core.report.is_linked;
        if is_empty && self.survey.is_abandoned(core) && !core.bugs.has(Planted::GuardsNothing) {
            core.leave_shard();
            return;
        }
        let may_be_in_circle = !core.has_confirmed_data() && !core.report.replicas.is_empty();
        if may_lack_leader(core) || self.may_be_chained || may_be_in_circle {
            self.survey.ask_if_due(core, now);
        } else {
            self.survey.stop();
        }
        if core.has_confirmed_data() {
            core.record_term();
            if core.report.wants_read_lease && core.report.is_linked {
                let reader = core.id();
                send_to_leader(core, |shard| Request::Lease { shard, reader, stamp: now });
            }
            return;
        }
        match self.leader_data {
            Some(leader_data) if leader_data.history == at.history => {
                if Holding::at(at.history, at.end).order(&leader_data.holding()).covers() {
                    // A complete log must never be stored with the term of an earlier one.
                    if !core.has_complete_data() {
                        core.set_source(self.leader_term, Position { history: at.history, end: Offset(0) });
                    }
                    core.completeness_basis = Basis::Leader;
                    core.set_data_complete(true);
                }
            }
            _ => self.ask_leader_if_due(core, now),
        }
    }

    /// Each question causes a report. Without a pause, two followers that take each other for the leader would ask ever faster.
    fn ask_leader_if_due(&mut self, core: &mut Core, now: Mono) {
        if self.leader_asked_at.is_none_or(|at| now.since(at) >= BEAT) {
            self.leader_asked_at = Some(now);
            send_to_leader(core, |shard| Request::Ask { shard });
        }
    }
}

/// Whether a follower may get no stream of a leader. The last leader may have a link, but it knows no successor.
pub(crate) fn may_lack_leader(core: &Core) -> bool {
    !core.report.is_linked || core.is_last_known_leader()
}

/// Takes the answer to a request for a read lease (rule 14).
pub(crate) fn take_lease(core: &mut Core, now: Mono, stamp: Mono, length: Duration, needs: Position) {
    if stamp > now || length.is_zero() || !core.has_confirmed_data() {
        return;
    }
    let start = if core.bugs.has(Planted::ReadsFromArrival) { now } else { stamp };
    let until = start + length.min(PROMISE_MAX).mul_f64(1.0 - DRIFT);
    core.push_output(Output::ReadLease(ReadLease { asked_at: stamp, until, needs }));
}

/// Sends a request about our shard, unless the last known leader is this server.
fn send_to_leader(core: &mut Core, request: impl FnOnce(ReplId) -> Request) {
    if !core.is_last_known_leader()
        && let Some(membership) = core.membership()
        && let Some(to) = membership.voters.get(&membership.leader)
    {
        core.send(to.clone(), request(membership.shard));
    }
}

/// A primary that belongs to no shard. It waits for a replica that has all its data and can vote.
///
/// It asks the replicas themselves. Their acknowledgements in the stream may take a second while nothing is written.
///
/// The primary and that replica may both have lost their votes. A replica that still belongs to their former shard then has the
/// acknowledged writes. So no shard is founded while a replica of another one asks to follow (rule 13).
#[derive(Debug)]
pub(crate) struct Founder {
    since: Mono,
    /// From their answers.
    replica_data: BTreeMap<ReplId, Data>,
}

impl Founder {
    pub(crate) fn new(core: &mut Core, now: Mono) -> Founder {
        core.close_rule(now, Closed::NeedsReplica);
        core.announce_wait();
        Founder { since: now, replica_data: BTreeMap::new() }
    }

    pub(crate) fn on_replied(&mut self, core: &mut Core, now: Mono, reply: &Reply) -> Option<Box<Leader>> {
        let Verdict::Known { data: Some(data), .. } = &reply.verdict else { return None };
        let replica = core.replica(reply.by)?;
        self.replica_data.insert(replica.id, *data);
        self.found_if_ready(core, now)
    }

    pub(crate) fn on_report(&mut self, core: &mut Core, now: Mono) -> Option<Box<Leader>> {
        if core.bugs.has(Planted::FoundsAlone) {
            return Some(Leader::founded_alone(core, now));
        }
        self.replica_data.retain(|id, _| core.replica(*id).is_some());
        if let Some(leader) = self.found_if_ready(core, now) {
            return Some(leader);
        }
        for replica in core.report.replicas.clone() {
            if replica.is_online {
                // The shard has no id before it is founded.
                core.send(replica.addr, Request::Ask { shard: ReplId::NONE });
            }
        }
        None
    }

    /// Whether our log comes from a shard that we have not left, and its members have not had the time to connect.
    fn awaits_former_members(&self, core: &Core, now: Mono) -> bool {
        let Some(record) = core.report.lineage.term_record() else { return false };
        !core.has_left(record.term.shard) && now.since(self.since) < LONG_HEARING
    }

    fn found_if_ready(&self, core: &mut Core, now: Mono) -> Option<Box<Leader>> {
        let own_position = core.report.at?;
        if core.report.has_foreign_applicant || self.awaits_former_members(core, now) {
            return None;
        }
        let ours = Holding::at(own_position.history, own_position.end);
        let has_all_data = |data: &Data| data.history == own_position.history && data.holding().order(&ours).covers();
        let mut online = core.report.replicas.iter().filter(|replica| replica.is_online);
        let first = online.find(|replica| self.replica_data.get(&replica.id).is_some_and(has_all_data))?;
        let voters = BTreeMap::from([(first.id, first.addr.clone())]);
        Some(Leader::founded(core, now, voters))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::answers::tests::{addr, id, membership};
    use crate::{Config, Policy, Saved};

    /// The server `b`, which has stored a membership of this leader.
    fn core_with_leader(leader: char, now: Mono) -> Core {
        let mut saved = Saved { shard: Some(ReplId::NONE), ..Saved::default() };
        saved.accept(&membership((1, 1), leader, "ab", "ab"));
        let config = Config { id: id('b'), addr: addr('b'), policy: Policy::default(), planted: None };
        let mut core = Core::new(config, saved, 0, now);
        core.report.at = Some(Position { history: id('1'), end: Offset(7) });
        core.report.primary = Some(addr('a'));
        core
    }

    #[test]
    fn a_former_leader_leaves_a_circle_only_to_a_successor_with_complete_data() {
        for is_complete in [true, false] {
            let now = Mono(1);
            let mut core = core_with_leader('b', now);
            let mut follower = Follower::default();
            follower.on_report(&mut core, now);
            let data = Data { history: id('1'), end: Offset(7).into(), is_complete, provenance: None };
            let data = if is_complete { data.into_claim() } else { data };
            let verdict = Verdict::Known { membership: Some(membership((2, 2), 'a', "a", "ab")), data: Some(data) };
            follower.on_replied(&core, &addr('a'), &Reply { by: id('a'), term: 2, verdict });
            assert_eq!(follower.may_end_circle(&core), !is_complete);
        }
    }

    #[test]
    fn more_reports_cause_no_more_questions() {
        let start = Mono(1);
        let mut core = core_with_leader('a', start);
        let mut follower = Follower::default();
        let question_count = |now| {
            follower.on_report(&mut core, now);
            let outputs = std::iter::from_fn(|| core.pop_output());
            outputs.filter(|output| matches!(output, Output::Send { request: Request::Ask { .. }, .. })).count()
        };
        assert_eq!([start, start + BEAT / 2, start + BEAT].map(question_count), [1, 0, 1]);
    }
}
