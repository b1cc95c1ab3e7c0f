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
        let has_answered = Some(self.renewed.0).filter(|_| self.is_idle);
        for voter in self.voters.values_mut().filter(|voter| has_answered.is_some() && voter.stamp == has_answered) {
            voter.heard = now;
        }
    }

    /// Becomes idle, or ends that. It is called after each report.
    pub(super) fn choose_pace(&mut self, core: &mut Core, now: Mono) {
        let was_idle = self.is_idle;
        self.is_idle = (was_idle || self.answers(now)) && core.report.is_unused && self.is_settled(core, now);
        // Clients of replicas wait for the news that more is committed.
        if was_idle && (!self.is_idle || core.report.committed != self.renewed.1) {
            self.renew(core, now);
        }
    }

    /// Whether all voters answer, all replicas are members with all data, and the membership is the right one.
    fn is_settled(&self, core: &Core, now: Mono) -> bool {
        let report = &core.report;
        let Leader { membership, .. } = self;
        let has_all = |id: &ReplId| core.replica(*id).is_some_and(|own| own.is_online && own.acked >= core.end());
        self.holds
            && core.closed().is_none()
            && report.applicants.is_empty()
            && !report.hands_over
            && report.replicas.iter().all(|replica| membership.sync.contains(&replica.id))
            && membership.sync.iter().all(|id| *id == core.id() || has_all(id))
            && membership.voters.keys().all(|id| self.is_overdue(*id, now) == Some(false))
            && self.next_membership(core, now).is_none()
    }
}
