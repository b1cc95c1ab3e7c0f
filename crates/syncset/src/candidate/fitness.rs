//! Decides whether the data of a candidate let it lead (rules 4 and 9).

use quorate_stdx::Mono;

use super::Candidate;
use crate::core::{Basis, Core};
use crate::planted::Planted;
use crate::timers::{HEARING, LONG_HEARING, OUTDONE_FOR};
use crate::{Addr, Event, Membership};

pub(super) fn is_complete_member(core: &Core, base: &Membership) -> bool {
    core.may_lead() && (base.sync.contains(&core.id()) || core.bugs.has(Planted::LeadsUnlisted))
}

impl Candidate {
    /// Draws the consequences of the data that the answers show.
    pub(super) fn compare(&mut self, core: &mut Core, now: Mono) {
        if core.basis == Basis::Files && core.report.at.is_some() && self.answers.know_committed_beyond(core.end()) {
            core.set_complete(false);
        }
        let id = core.id();
        if self.answers.holding().is_none() || (core.is_complete() && self.answers.is_member(id)) {
            return;
        }
        if let Some(by) = self.richer(core).cloned() {
            self.outdone_at = Some(now);
            // While answers are missing, a server with even more data may follow, and each round would name both.
            if self.answers.missing().next().is_none() || !matches!(self.told, Some(Event::Outdone { .. })) {
                self.tell(core, Event::Outdone { by });
            }
        }
    }

    /// Names the voter whose answer was missing in the round that ends.
    pub(super) fn name_awaited(&mut self, core: &mut Core) {
        let is_only_obstacle =
            self.election.is_none() && self.answers.have_all_lost(core.id(), &core.own_data(), 0, &core.report);
        if let Some(voter) = self.awaited(core).filter(|_| is_only_obstacle && self.richer(core).is_none()).cloned() {
            self.tell(core, Event::Misses { voter });
        }
    }

    /// Whether this server has all that a complete member has, or else the most of all that is left. Only answers of this
    /// term or a later one count.
    pub(super) fn wins_comparison(&self, core: &Core, now: Mono, base: &Membership, term: u64) -> bool {
        let own = core.own_data();
        if self.answers.contain_a_member(base, &own, term) && !core.bugs.has(Planted::NeverCompares) {
            return true;
        }
        let hearing = if core.has_lost_committed() { LONG_HEARING } else { HEARING };
        self.answers.have_all_lost(core.id(), &own, term, &core.report)
            && now.since(self.since) >= hearing
            && self.awaited(core).is_none()
            && self.richer(core).is_none()
            && self.outdone_at.is_none_or(|at| now.since(at) >= OUTDONE_FOR)
    }

    fn richer(&self, core: &Core) -> Option<&Addr> {
        let counts = |id| !core.bugs.has(Planted::IgnoresOutsiders) || self.answers.is_member(id);
        self.answers.richer(core.id(), &core.own_data(), counts)
    }

    /// A voter that may have the committed writes which this server has lost. It is silent, or still loads its data.
    fn awaited(&self, core: &Core) -> Option<&Addr> {
        // A server connects to its primary only after it has loaded its files.
        let may_load = |id| id != core.id() && core.replica(id).is_none();
        let unknown = self.answers.missing().chain(self.answers.without_data(may_load));
        let mut others = unknown.filter(|addr| !core.report.witnesses.contains(addr));
        others.next().filter(|_| core.has_lost_committed() && !core.bugs.has(Planted::IgnoresOutsiders))
    }
}
