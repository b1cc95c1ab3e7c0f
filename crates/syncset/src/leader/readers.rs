//! The leases with which members answer reads (rule 14).

use quorate_stdx::{Mono, ReplId};

use super::Leader;
use crate::core::Core;
use crate::planted::Planted;
use crate::{Position, Verdict};

impl Leader {
    /// `None` if this server gets no lease now. `stamp` is the time of its request, by its own clock.
    pub(crate) fn lease_to(&mut self, core: &Core, now: Mono, reader: ReplId, stamp: Mono) -> Option<Verdict> {
        let is_member = self.copies(core).any(|copy| copy.id == reader);
        // A further lease would delay the removal of a member, or the next leader.
        let stays = !self.is_silent_member(reader) && !core.report.hands_over;
        let skips_checks = core.bugs.has(Planted::LeasesToAnyReplica);
        let is_fit = (is_member && stays) || skips_checks;
        if !is_fit || !self.may_answer(now) {
            return None;
        }
        self.read_leases.insert(reader, self.lease_until);
        let committed = core.committed_position();
        let end = if skips_checks { self.inherited_end } else { committed.end.max(self.inherited_end) };
        Some(Verdict::Leased { stamp, length: self.lease_until.since(now), needs: Position { end, ..committed } })
    }

    pub(super) fn has_readers(&self, now: Mono) -> bool {
        self.read_leases.values().any(|until| now < *until)
    }
}
