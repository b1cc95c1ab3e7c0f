//! Decides whether the data of a candidate let it lead (rules 4, 9 and 12).

use quorate_stdx::Mono;

use super::{ANY_TERM, Candidate};
use crate::core::{Basis, Core};
use crate::planted::Planted;
use crate::timers::{ANSWER_VALIDITY, HEARING, LONG_HEARING, LOSS_ACCEPTED_AFTER, OUTDONE_FOR};
use crate::{Addr, Event, Membership};

pub(crate) fn is_complete_member(core: &Core, base: &Membership) -> bool {
    let is_member = base.sync.contains(&core.id()) || core.bugs.has(Planted::LeadsUnlisted);
    is_member && core.may_lead()
}

impl Candidate {
    /// Draws the consequences of the data that the answers show.
    pub(super) fn compare_data(&mut self, core: &mut Core, now: Mono) {
        let relies_on_files = core.completeness_basis == Basis::Files && core.report.at.is_some();
        if relies_on_files && self.answers.know_committed_beyond(core.data_end()) {
            core.set_data_complete(false);
        }
        let is_complete_member = core.has_complete_data() && self.answers.is_member(core.id());
        if self.answers.holding_membership().is_none() || is_complete_member {
            return;
        }
        if self.answers.has_intact_member(core.id()) {
            self.intact_member_at = Some(now);
        }
        let Some(server_ahead) = self.server_with_more_data(core).cloned() else { return };
        self.outdone_at = Some(now);
        // While answers are missing, a server with even more data may follow, and each round would name both.
        let have_all_answered = self.answers.missing_addresses().next().is_none();
        let has_named_server = matches!(self.announced_obstacle, Some(Event::Outdone { .. }));
        if have_all_answered || !has_named_server {
            self.announce_once(core, Event::Outdone { by: server_ahead });
        }
    }

    /// Names the voter whose answer was missing in the round that ends.
    pub(super) fn announce_awaited_voter(&mut self, core: &mut Core) {
        let Some(voter) = self.awaited_voter(core).cloned() else { return };
        let is_only_obstacle = self.election.is_none()
            && self.answers.have_all_lost_data(core.id(), &core.own_data(), ANY_TERM, &core.report)
            && self.server_with_more_data(core).is_none();
        if is_only_obstacle {
            self.announce_once(core, Event::Misses { voter });
        }
    }

    /// Whether this server has all that a complete member has, or else the most of all that is left. Only answers of
    /// `min_term` or a later term count.
    pub(super) fn wins_comparison(&self, core: &Core, now: Mono, base: &Membership, min_term: u64) -> bool {
        let own_data = core.own_data();
        if self.answers.has_member_with_prefix(base, &own_data, min_term) && !core.bugs.has(Planted::NeverCompares) {
            return true;
        }
        let hearing_time = if core.has_lost_committed() { LONG_HEARING } else { HEARING };
        let is_hearing_over = now.since(self.candidate_since) >= hearing_time;
        let was_lately_outdone = self.outdone_at.is_some_and(|at| now.since(at) < OUTDONE_FOR);
        self.answers.have_all_lost_data(core.id(), &own_data, min_term, &core.report)
            && is_hearing_over
            && self.awaited_voter(core).is_none()
            && self.server_with_more_data(core).is_none()
            && !was_lately_outdone
    }

    /// When a server that may have better data has answered last.
    fn better_server_at(&self) -> Option<Mono> {
        self.outdone_at.max(self.intact_member_at)
    }

    /// Whether rule 12 will let this server lead, unless a further one answers.
    pub(super) fn awaits_only_silent_members(&self, core: &Core, now: Mono) -> bool {
        core.config.policy.accepts_loss && self.better_server_at().is_none_or(|at| now.since(at) >= ANSWER_VALIDITY)
    }

    /// Whether this server has waited long enough for one with better data (rule 12).
    pub(super) fn accepts_loss(&self, core: &Core, now: Mono) -> bool {
        let is_long_ago = |at: Mono| now.since(at) >= LOSS_ACCEPTED_AFTER;
        let has_waited =
            self.incomplete_since.is_some_and(is_long_ago) && self.better_server_at().is_none_or(is_long_ago);
        core.config.policy.accepts_loss && has_waited
    }

    fn server_with_more_data(&self, core: &Core) -> Option<&Addr> {
        let counts = |id| !core.bugs.has(Planted::IgnoresOutsiders) || self.answers.is_member(id);
        self.answers.server_with_more_data(core.id(), &core.own_data(), counts)
    }

    /// A voter that may have the committed writes which this server has lost. It is silent, or still loads its data.
    fn awaited_voter(&self, core: &Core) -> Option<&Addr> {
        if !core.has_lost_committed() || core.bugs.has(Planted::IgnoresOutsiders) {
            return None;
        }
        // A server connects to its primary only after it has loaded its files.
        let may_load = |id| id != core.id() && core.replica(id).is_none();
        let mut with_unknown_data =
            self.answers.missing_addresses().chain(self.answers.addresses_without_data(may_load));
        with_unknown_data.find(|addr| !core.report.witnesses.contains(addr))
    }
}
