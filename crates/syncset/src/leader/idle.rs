//! An idle leader: nothing needs its lease and nothing is to be changed, so it renews the promises only every
//! [`IDLE_BEAT`](crate::IDLE_BEAT).
//!
//! Its lease lapses in between, as on a slow network. So no rule of safety depends on this file.

use quorate_stdx::{Mono, ReplId};

use super::Leader;
use crate::core::Core;

impl Leader {
    /// A voter that has answered the last renewal of an idle leader has had no reason to speak since.
    pub(super) fn excuse_idle_voters(&mut self, now: Mono) {
        if !self.is_idle {
            return;
        }
        for voter in self.voters.values_mut() {
            if voter.accepted_stamp == Some(self.last_renewal.at) {
                voter.heard_at = now;
            }
        }
    }

    /// Becomes idle, or ends that. It is called after each report.
    pub(super) fn choose_pace(&mut self, core: &mut Core, now: Mono) {
        let was_idle = self.is_idle;
        let may_be_idle = was_idle || self.may_answer(now);
        self.is_idle = may_be_idle && core.report.is_unused && self.is_settled(core, now);
        let has_woken = was_idle && !self.is_idle;
        // Clients of replicas wait for the news that more is committed.
        let has_committed_more = was_idle && core.report.committed != self.last_renewal.committed_end;
        if has_woken || has_committed_more {
            self.renew_promises(core, now);
        }
    }

    /// Whether all voters answer, all replicas are members with all data, and the membership is the right one.
    fn is_settled(&self, core: &Core, now: Mono) -> bool {
        let report = &core.report;
        let membership = &self.membership;
        let has_all_data = |id: &ReplId| {
            core.replica(*id).is_some_and(|replica| replica.is_online && replica.acked >= core.data_end())
        };
        let is_membership_in_force = self.membership_holds && core.closed_reason().is_none();
        let is_undisturbed = report.applicants.is_empty() && !report.hands_over;
        let are_replicas_members = report.replicas.iter().all(|replica| membership.sync.contains(&replica.id));
        let have_members_all_data = membership.sync.iter().all(|id| *id == core.id() || has_all_data(id));
        let do_voters_answer = membership.voters.keys().all(|id| self.is_overdue(*id, now) == Some(false));
        is_membership_in_force
            && is_undisturbed
            && are_replicas_members
            && have_members_all_data
            && do_voters_answer
            && self.next_membership(core, now).is_none()
    }
}
