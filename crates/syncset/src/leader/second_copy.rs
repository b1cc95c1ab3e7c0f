//! Decides whether a leader has a second copy of its writes, and when it may go on without one (rules 11 and 12).

use quorate_stdx::{Mono, ReplId};

use super::{Leader, Progress};
use crate::SILENCE;
use crate::core::Core;
use crate::timers::LOSS_ACCEPTED_AFTER;

impl Leader {
    /// Whether a replica stores our writes, and could be elected with them. A joining replica can't before its membership holds.
    pub(crate) fn has_second_copy(&self, core: &Core) -> bool {
        let was_member =
            |id: &ReplId| self.previous_membership.as_ref().is_none_or(|previous| previous.sync.contains(id));
        let is_stalled = |id: &ReplId| self.member_progress.get(id).is_some_and(Progress::is_stalled);
        self.membership.sync.iter().any(|id| was_member(id) && core.is_online(*id) && !is_stalled(id))
    }

    /// Is called for each report.
    pub(super) fn watch_second_copy(&mut self, core: &mut Core, now: Mono) {
        if self.has_second_copy(core) {
            self.single_copy_since = None;
            core.may_commit_alone = false;
            return;
        }
        let since = *self.single_copy_since.get_or_insert(now);
        // A replica that doesn't connect may be unable to reach us. It needs the time to take over.
        let has_syncing_replica = core.report.replicas.iter().any(|replica| !replica.is_online);
        let patience = if has_syncing_replica { SILENCE } else { LOSS_ACCEPTED_AFTER };
        let policy = core.config.policy;
        if policy.accepts_loss && policy.min_replicas == 0 && now.since(since) >= patience && self.may_answer(now) {
            core.allow_single_copy();
        }
    }
}
