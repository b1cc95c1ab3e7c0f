//! Compares a candidate's log with those of the other servers, if only a disk says that it may lead (rule 13).
//!
//! Each complete member has all committed writes, unless its disk was cut or has gone back in time. So the best log of two such
//! members has them in any case. Its further writes may never have been acknowledged, but no server can know that.
//!
//! A third log is therefore not needed. It still wins if it is longer, unless its owner may not take over.

use quorate_stdx::{CopyEnd, Holding, Mono, Order, Term};

use super::{ANY_TERM, Candidate, fitness};
use crate::answers::Log;
use crate::core::{Basis, Core};
use crate::machine::NO_TERM;
use crate::planted::Planted;
use crate::timers::{ANSWER_VALIDITY, CROSS_CHECK, HEARING, LONE_CROSS_CHECK, LONG_HEARING, SUCCESSOR_CALLED_AFTER};
use crate::{Addr, Closed, Data, Event, Membership, Request};

/// The state that outlasts a round.
#[derive(Debug, Default)]
pub(super) struct CrossCheck {
    /// The start of the wait for silent servers.
    waits_since: Option<Mono>,
    /// When a majority has last answered.
    checked_at: Mono,
    /// When a server with a better log has last answered.
    outranked_at: Option<Mono>,
}

pub(super) enum Finding {
    Passed,
    /// A server may still show a better log.
    Pending,
    Outranked,
}

impl CrossCheck {
    /// A candidate that was cut off has given nobody the time to answer.
    pub(super) fn on_majority_missed(&mut self, now: Mono) {
        if now.since(self.checked_at) >= LONE_CROSS_CHECK {
            self.waits_since = None;
        }
    }
}

/// The term of the leader from whose log the data are; `None` if that is unknown.
fn source_term(data: &Data) -> Option<u64> {
    data.provenance.map(|provenance| provenance.term).filter(|term| *term != NO_TERM)
}

impl Log<'_> {
    fn is_loading(&self) -> bool {
        self.data == Data::LOADING
    }

    fn may_lead(&self) -> bool {
        self.is_of_member && self.data.is_complete && !self.is_loading()
    }

    /// Whether rule 9 would prefer it to ours for its length, although it is not known to be from any leader.
    fn wins_only_by_length(&self, core: &Core) -> bool {
        let has_no_source = source_term(&self.data).is_none() && !self.data.has_foreign_tail();
        self.is_of_member && has_no_source && self.data.end.redis_rank() > CopyEnd::from(core.data_end()).redis_rank()
    }

    /// Whether it may have committed writes that ours lacks. The tail of a deposed leader has none, however long it is.
    fn outranks(&self, core: &Core, base: &Membership) -> bool {
        if core.has_data_of_no_leader() && self.may_lead() {
            return true;
        }
        let own = core.own_data();
        let own_term = Term { shard: base.shard, number: source_term(&own).unwrap_or(NO_TERM) };
        self.holding(core, base).order(&Holding::of_log(own_term, own.end)) == Order::Ahead
    }

    fn holding(&self, core: &Core, base: &Membership) -> Holding<'static> {
        match self.counted_term(core, base) {
            Some(number) => Holding::of_log(Term { shard: base.shard, number }, self.data.end),
            None => Holding::default(),
        }
    }

    /// The term with which it is compared with our log; `None` if it has no committed write of its own.
    ///
    /// A later term counts only for a complete member with a branch that we lack. Any other log may have been cut, so it gets our term.
    fn counted_term(&self, core: &Core, base: &Membership) -> Option<u64> {
        let ours = source_term(&core.own_data()).unwrap_or(NO_TERM);
        let history = self.data.history;
        let may_be_later = self.may_lead() && !core.report.lineage.contains(history);
        if let Some(source) = core.voter.saved().source
            && source.committed.history == history
        {
            return Some(if may_be_later { source.term.max(ours) } else { ours });
        }
        match source_term(&self.data) {
            theirs if !self.may_lead() => (theirs >= Some(base.term)).then_some(ours),
            Some(theirs) if may_be_later && ours != NO_TERM => Some(theirs),
            theirs => Some(theirs.unwrap_or(self.stored_number.term).min(ours)),
        }
    }
}

impl Candidate {
    /// Decides whether this server may stand with `base`, which the other rules allow.
    pub(super) fn cross_check(&mut self, core: &mut Core, now: Mono, base: &Membership) -> Finding {
        // No majority corrects a disk from before the other members joined. They must get the time to connect.
        let is_only_voter = base.has_one_voter() && !core.has_heard_leader;
        if is_only_voter && now.since(self.candidate_since) < LONG_HEARING {
            return Finding::Pending;
        }
        if !self.rests_on_one_disk(core, base) {
            return Finding::Passed;
        }
        self.cross_check.checked_at = now;
        if let Some(member) = self.better_member(core, base) {
            return self.on_better_member(core, now, base, member);
        }
        let logs = self.answers.logs(base);
        let is_seconded = logs.iter().any(Log::may_lead);
        let may_know_more = |log: &Log<'_>| (log.is_of_member && !is_seconded) || log.stored_number > base.number();
        let awaits_load = logs.iter().any(|log| log.is_loading() && may_know_more(log));
        let outsider = logs.iter().find(|log| log.outranks(core, base)).map(|log| log.at.clone());
        let has_doubtful_log = logs.iter().any(|log| log.wins_only_by_length(core));
        let misses_member = self.answers.lacks_log_of_member(base, core.id());
        let misses_server = self.answers.unheard_since(base).any(|(_, addr)| !core.report.witnesses.contains(addr));
        let misses_log = misses_member || misses_server || logs.iter().any(Log::is_loading);

        let is_in_doubt = core.outranked_since.is_some() && core.has_complete_data();
        if is_in_doubt && misses_member && !is_seconded {
            return Finding::Outranked;
        }
        if awaits_load {
            self.cross_check.waits_since = Some(now);
        }
        let waited = now.since(*self.cross_check.waits_since.get_or_insert(now));
        let limit = if misses_member && !is_seconded { LONE_CROSS_CHECK } else { CROSS_CHECK };
        let skips_wait = core.bugs.has(Planted::SkipsHearing) || core.bugs.has(Planted::ForgetsLongPromises);
        if misses_log && waited < limit && !skips_wait {
            // The better server may not have answered in this round yet.
            if self.cross_check.outranked_at.is_some_and(|at| now.since(at) < ANSWER_VALIDITY) {
                return Finding::Outranked;
            }
            if awaits_load || waited >= HEARING {
                core.close_rule(now, Closed::AwaitsMembers);
            }
            return Finding::Pending;
        }
        let Some(server) = outsider.filter(|_| !is_seconded) else { return Finding::Passed };
        // Rule 9 decides from here on, but it needs all members. Without one, only our complete log can vouch for the longer one.
        // That log also keeps rule 9 from choosing one that has run elsewhere.
        if !misses_member && !has_doubtful_log {
            core.set_data_complete(false);
        }
        self.yield_to(core, now, server)
    }

    fn on_better_member(&mut self, core: &mut Core, now: Mono, base: &Membership, member: Addr) -> Finding {
        let waited = now.since(*core.outranked_since.get_or_insert(now));
        let may_be_barred = |addr: &Addr| core.report.barred.contains(addr) || core.report.unmet.contains(addr);
        if may_be_barred(&member) && waited < CROSS_CHECK {
            return Finding::Pending;
        }
        // Our log may have to be one of the two that let a candidate pass a barred member.
        let may_be_needed = base.sync.iter().filter_map(|id| base.voters.get(id)).any(may_be_barred);
        if !may_be_needed {
            core.set_data_complete(false);
        }
        self.yield_to(core, now, member)
    }

    fn rests_on_one_disk(&self, core: &Core, base: &Membership) -> bool {
        if fitness::is_complete_member(core, base) {
            return core.completeness_basis == Basis::Files && !core.bugs.has(Planted::BelievesOwnDisk);
        }
        self.answers.has_member_with_prefix(base, &core.own_data(), ANY_TERM)
            && !core.bugs.has(Planted::BelievesOtherDisk)
    }

    /// The complete member with the best of the logs that outrank ours.
    fn better_member(&self, core: &Core, base: &Membership) -> Option<Addr> {
        let complete = self.answers.logs(base).into_iter().filter(Log::may_lead);
        let (mut better, covered): (Vec<_>, Vec<_>) = complete.partition(|log| log.outranks(core, base));
        let disk_count = covered.len() + usize::from(fitness::is_complete_member(core, base));
        if disk_count >= 2 {
            better.retain(|log| !core.report.barred.contains(log.at));
        }
        let covers =
            |one: &Log<'_>, other: &Log<'_>| one.holding(core, base).order(&other.holding(core, base)).covers();
        let best = better.into_iter().reduce(|best, log| if covers(&log, &best) { log } else { best })?;
        Some(best.at.clone())
    }

    fn yield_to(&mut self, core: &mut Core, now: Mono, server: Addr) -> Finding {
        self.cross_check.waits_since = Some(now);
        if self.cross_check.outranked_at.is_none() {
            self.announce_once(core, Event::Outdone { by: server });
        }
        self.cross_check.outranked_at = Some(now);
        Finding::Outranked
    }

    /// Asks the better member to lead. Without Sentinels or a cluster, a mere restart would otherwise need an operator.
    pub(super) fn call_successor(&self, core: &mut Core, now: Mono) {
        let has_yielded = core.completeness_basis == Basis::Files
            || self.cross_check.outranked_at.is_some()
            || core.has_data_of_no_leader();
        let is_due = self.incomplete_since.is_some_and(|since| now.since(since) >= SUCCESSOR_CALLED_AFTER);
        if has_yielded
            && is_due
            && let Some(base) = self.answers.newest_standing_membership()
            && !self.answers.has_leader_with_lease(base)
            && let Some(member) = self.better_member(core, base)
        {
            core.send(member, Request::Resign { shard: base.shard, term: NO_TERM });
        }
    }
}
