//! Compares a primary with its replicas when it has restarted, or when this Sentinel sees it first. If a replica has more, the
//! primary counts as down (`down.rs`), so that this replica takes over. Until that is known, the primary is not down, but it gets
//! no lease. The verdict holds only while some replica has these data.
//!
//! A primary of ours that has kept its folder takes no write before its lease, so this failover loses nothing. One that takes
//! writes is replaced only if this Sentinel has seen its restart, or while it is blank. A sync set compares its members itself.

use std::cmp::Ordering;
use std::time::Duration;

use quorate_stdx::{Lineage, Mono, Relation};

use crate::address::Addr;
use crate::core::Core;
use crate::event::Level;
use crate::info::Info;
use crate::machine::Timer;
use crate::planted::Planted;
use crate::primary::{Primary, Server};
use crate::reports::Source;
use crate::timers::{BLANK_DATA_CHECK_WAIT, DATA_CHECK_WAIT};

/// The progress of the check of a primary's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DataCheck {
    /// This Sentinel has started. The primary has not reported its data yet.
    Unseen,
    /// The primary has restarted, and has not reported its data since.
    Restarted,
    /// The replicas were asked for their data at `since`.
    Comparing {
        since: Mono,
        until: Mono,
        has_restarted: bool,
    },
    Done,
}

impl DataCheck {
    /// Whether the primary must take no write yet.
    pub(crate) fn is_open(self) -> bool {
        self != DataCheck::Done
    }
}

impl Primary {
    /// Handles an INFO with a new run id.
    pub(crate) fn on_restart(&mut self, core: &mut Core, is_primary: bool, addr: &Addr) {
        if is_primary {
            self.server.rebooted = Some(core.mono());
            self.data_check = if self.watch.crash_evidence { DataCheck::Restarted } else { DataCheck::Done };
            self.announce_self(core, Level::Warning, "+reboot");
        } else {
            self.announce_replica(core, Level::Notice, "+reboot", addr);
        }
    }

    /// Handles an INFO of the primary. A server reports its data only when it has loaded its files.
    pub(crate) fn check_data(&mut self, core: &Core) {
        let Some(info) = self.server.info.as_ref().filter(|info| !info.is_loading) else { return };
        let now = core.mono();
        let has_restarted = self.data_check == DataCheck::Restarted;
        let may_yield = self.server.says_it_leads && info.shard.is_none();
        // A replica that returns late also outdoes a primary that is still blank.
        let is_due = match self.data_check {
            DataCheck::Unseen => info.is_blank() || info.awaits_lease,
            DataCheck::Restarted => true,
            DataCheck::Comparing { .. } if may_yield => return,
            DataCheck::Comparing { .. } => false,
            DataCheck::Done => {
                let is_unchanged = info.is_blank() || (info.awaits_lease && self.server.emptied.is_some());
                is_unchanged
                    && self.watch.crash_evidence
                    && self.reachable_replicas().any(|replica| self.is_outdone_by(core, replica, has_restarted))
            }
        };
        self.data_check = DataCheck::Done;
        if is_due && may_yield {
            self.data_check = DataCheck::Comparing { since: now, until: now + self.wait(), has_restarted };
            for replica in self.replicas.values_mut() {
                replica.node.link.want_info();
            }
        }
    }

    fn is_blank(&self) -> bool {
        self.server.info.as_ref().is_some_and(Info::is_blank)
    }

    fn wait(&self) -> Duration {
        if self.is_blank() { BLANK_DATA_CHECK_WAIT } else { DATA_CHECK_WAIT }
    }

    /// Decides about the primary when all replicas have reported their data.
    pub(crate) fn compare_copies(&mut self, core: &mut Core) {
        let DataCheck::Comparing { since, mut until, has_restarted } = self.data_check else { return };
        let mut is_open = false;
        let mut better = Vec::new();
        for (addr, replica) in &self.replicas {
            // A replica without a lineage of its own is soon overwritten, so its last INFO has to do.
            let is_present = replica.node.is_reachable() && replica.has_reported();
            let is_at_risk = has_restarted && is_present && replica.states_no_lineage();
            let fresh_info = replica.info_since(since);
            let is_loading = fresh_info.is_some_and(|info| info.is_loading);
            if (fresh_info.is_some() || is_at_risk) && self.is_outdone_by(core, replica, has_restarted) {
                better.push(addr.clone());
            } else if is_loading && let Some(reported_at) = replica.info_at {
                is_open = true;
                until = until.max(reported_at + self.wait());
            } else if fresh_info.is_none_or(|info| self.may_still_refuse(core, replica, info)) {
                is_open = true;
            }
        }
        let is_urgent = has_restarted && !better.is_empty() && self.server.states_no_lineage();
        let waits = is_open && !is_urgent && !Planted::AwaitsNoVerdict.is(core.planted);
        if waits && !core.is_due_or_wake(until, Timer::Down) {
            self.data_check = DataCheck::Comparing { since, until, has_restarted };
            return;
        }
        self.data_check = DataCheck::Done;
        for (addr, replica) in &mut self.replicas {
            replica.better_copy = if better.contains(addr) { replica.lineage().cloned() } else { None };
        }
        if !better.is_empty() {
            // A Sentinel that has seen only the empty primary doesn't know which data it had.
            if !self.has_copy() && self.lineage.as_ref().is_some_and(Lineage::is_blank) {
                self.lineage = None;
            }
            self.server.emptied = Some(core.mono());
            self.repeated_check = if has_restarted { DataCheck::Restarted } else { DataCheck::Unseen };
        } else if let Some(info) = self.server.info.clone() {
            // The primary stays, so its data count from now on. Its next INFO may never come.
            self.note_data(Source::Primary, &info);
        }
    }

    /// Compares the copies again if the replicas have lost the data that were better than the primary's.
    pub(crate) fn review_verdict(&mut self, core: &mut Core) {
        if self.server.emptied.is_none() || self.data_check.is_open() || self.failover.is_running() {
            return;
        }
        // A replica that loads its files may have them again soon.
        let is_unknown = |replica: &Server| replica.better_copy.is_some() && replica.lineage().is_none();
        if self.replicas.values().any(|replica| self.has_better_copy(replica) || is_unknown(replica)) {
            return;
        }
        self.server.emptied = None;
        self.data_check = self.repeated_check;
        self.server.node.link.want_info();
        core.acted();
    }

    /// Whether a replica has the writes that the primary has lost. The comparison may have ended before its report arrived.
    pub(crate) fn keeps_lost_writes(&self, replica: &Server) -> bool {
        self.has_better_copy(replica) && !self.would_replace_copy(replica)
    }

    /// Whether a replica is now as good as a copy that was found to be better than the primary's.
    pub(crate) fn has_better_copy(&self, replica: &Server) -> bool {
        let Some(own) = replica.lineage() else { return false };
        if self.yields_to_new_keys(replica) {
            return false;
        }
        let mut better = self.replicas.values().filter_map(|known| known.better_copy.as_ref());
        let share = |copy: &Lineage| self.history.share(self.lineage.as_ref()?, copy);
        better.any(|copy| copy == own || copy.compare(own) == Relation::Covered || share(own) > share(copy))
    }

    /// Whether a replica has a dataset that was never this primary's, while the emptied primary has got keys since the comparison.
    pub(crate) fn yields_to_new_keys(&self, replica: &Server) -> bool {
        let knows_past = self.lineage.as_ref().is_some_and(|past| !past.is_blank());
        let Some(own) = replica.lineage().filter(|_| !replica.states_no_lineage()) else { return false };
        let is_foreign = self.history.is_abandoned(own) || (knows_past && !self.history.was_served(own));
        let has_new_keys = self.server.info.as_ref().is_some_and(|info| info.has_keys && info.states_lineage);
        self.server.emptied.is_some() && is_foreign && has_new_keys
    }

    /// Whether a replica without a lineage of its own has yet to accept or refuse a blank primary.
    fn may_still_refuse(&self, core: &Core, replica: &Server, info: &Info) -> bool {
        let Some(following) = replica.following() else { return false };
        let is_undecided = following.priority > 0 && !following.is_linked && !following.refuses;
        self.is_blank() && info.has_keys && !info.states_lineage && is_undecided && self.is_followed_by(core, replica)
    }

    /// Whether the replica must take over, because it has writes that the primary lacks.
    fn is_outdone_by(&self, core: &Core, replica: &Server, has_restarted: bool) -> bool {
        let (Some(primary), Some(info)) = (&self.server.info, &replica.info) else { return false };
        let (Some(own), Some(theirs)) = (&primary.lineage, &info.lineage) else { return false };
        let is_excluded = replica.following().is_some_and(|following| following.priority == 0);
        let refuses = replica.following().is_some_and(|following| following.refuses);
        // The two reports are of different moments, so a replica of this very process may seem to be ahead.
        let has_its_stream = own.latest().is_some_and(|id| theirs.contains(id));
        if is_excluded || has_its_stream || self.is_stranger(core, replica) || self.would_replace_copy(replica) {
            return false;
        }
        // Without a lineage of its own, hellos and the changes to an earlier dataset count as writes.
        let has_nothing = !info.has_keys && !info.states_lineage && primary.is_blank();
        match theirs.compare(own) {
            Relation::Covered => false,
            Relation::Ahead if has_nothing => false,
            Relation::Ahead if primary.awaits_lease && info.states_lineage => true,
            Relation::Ahead | Relation::Diverged if self.has_only_own_surplus(core, replica) => false,
            Relation::Ahead => has_restarted || primary.is_blank() || primary.awaits_lease,
            // Without a lineage of its own, each hello since its start counts as a write of the primary.
            Relation::Diverged => has_restarted && !primary.states_lineage,
            Relation::Foreign | Relation::Unknown if has_restarted && self.has_earlier_data(replica) => true,
            Relation::Foreign | Relation::Unknown => {
                let keeps_keys = info.has_keys && (refuses || info.states_lineage);
                primary.is_blank() && keeps_keys && self.is_followed_by(core, replica)
            }
        }
    }

    /// Whether a replica has the data that the primary had before its restart. It may have begun a branch of its own since.
    fn has_earlier_data(&self, replica: &Server) -> bool {
        let (Some(known), Some(theirs)) = (&self.lineage, replica.lineage()) else { return false };
        if self.share(known, replica).is_none() {
            return false;
        }
        // A presumed fork is no reason to discard keys. For example, Redis saves no id after it has freed its backlog.
        let is_presumed = self.history.has_gap(known, theirs) || self.history.has_gap(theirs, known);
        if self.server.has_keys() && is_presumed {
            return false;
        }
        let is_enough = self.is_blank() || known.compare(theirs) == Relation::Covered;
        self.is_copy_of(known, theirs) || (replica.has_keys() && self.history.was_served(known) && is_enough)
    }

    /// Whether the writes that a replica has beyond the primary's were never those of a primary that the Sentinels have named.
    fn has_only_own_surplus(&self, core: &Core, replica: &Server) -> bool {
        let (Some(own), Some(theirs)) = (self.server.lineage(), replica.lineage()) else { return false };
        match self.history.compare_shares(theirs, own) {
            Ordering::Greater => false,
            Ordering::Less => true,
            // A replica's further branch may stem from a restart of the primary that this Sentinel has missed.
            Ordering::Equal => !self.is_followed_by(core, replica) || self.history.is_stray(theirs),
        }
    }

    /// Whether a write to the primary would prevent a failover that saves the data of a replica, or be lost in it.
    pub(crate) fn may_lack_all_data(&self) -> bool {
        let is_loading = |replica: &Server| replica.info.as_ref().is_some_and(|info| info.is_loading);
        match self.data_check {
            // A client that knows the address would write before the primary's first INFO arrives.
            DataCheck::Unseen => self.reachable_replicas().any(is_loading),
            DataCheck::Comparing { .. } => self.is_blank(),
            DataCheck::Restarted | DataCheck::Done => self.is_blank() && self.server.emptied.is_some(),
        }
    }
}
