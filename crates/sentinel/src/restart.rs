//! Compares a primary with its replicas if it is blank, or if this Sentinel has seen it crash. If a replica has more, the primary
//! counts as down (`down.rs`), so that this replica takes over. Until that is known, the primary is not down, but it gets no lease.
//! The verdict holds only while some replica has these data. Any other primary stays, and a sync set compares its members itself.
//!
//! A primary of ours that has kept its directory takes no write before its lease, so this failover loses nothing. A Redis announces
//! no stop, so each of its restarts counts as a crash.

use quorate_stdx::{Mono, Order};

use crate::choice::{Candidate, Proof};
use crate::core::Core;
use crate::event::Level;
use crate::info::Info;
use crate::machine::Timer;
use crate::planted::Planted;
use crate::primary::{Primary, Server};
use crate::timers::DATA_CHECK_WAIT;

/// The progress of the check of a primary's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DataCheck {
    /// This Sentinel has started, or the primary was stopped on request. It has not reported its data since.
    Unseen,
    /// The primary has returned from a crash, and has not reported its data since.
    Crashed,
    /// The replicas were asked for their data at `since`.
    Comparing {
        since: Mono,
        until: Mono,
        has_crashed: bool,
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
    /// Handles an INFO of the primary with a new run id.
    pub(crate) fn on_restart(&mut self, core: &mut Core, was_stopped: bool) {
        self.server.rebooted = Some(core.mono());
        self.data_check = if !self.watch.crash_evidence {
            DataCheck::Done
        } else if was_stopped && !self.is_blank() {
            DataCheck::Unseen
        } else {
            DataCheck::Crashed
        };
        self.announce_self(core, Level::Warning, "+reboot");
    }

    /// Handles an INFO of the primary. A server reports its data only when it has loaded its files.
    pub(crate) fn check_data(&mut self, core: &Core) {
        let Some(info) = self.server.info.as_ref().filter(|info| !info.is_loading) else { return };
        let now = core.mono();
        let is_repeated = self.server.emptied.is_some() && self.repeated_check == DataCheck::Crashed;
        let has_crashed = self.data_check == DataCheck::Crashed || is_repeated;
        let may_yield = self.server.says_it_leads && info.shard.is_none();
        // A replica that returns late also outdoes a primary that is still blank.
        let is_due = match self.data_check {
            DataCheck::Unseen => info.is_blank(),
            DataCheck::Crashed => true,
            DataCheck::Comparing { .. } if may_yield => return,
            DataCheck::Comparing { .. } => false,
            DataCheck::Done => {
                // A minority would keep the primary from writing for ever, and could not replace it.
                info.is_blank()
                    && self.reachable_voters() >= self.votes_needed()
                    && self.watch.crash_evidence
                    && self.reachable_replicas().any(|replica| self.is_outdone_by(core, replica, has_crashed))
            }
        };
        self.data_check = DataCheck::Done;
        if is_due && may_yield {
            self.data_check = DataCheck::Comparing { since: now, until: now + DATA_CHECK_WAIT, has_crashed };
            for replica in self.replicas.values_mut() {
                replica.node.link.want_info();
            }
        }
    }

    fn is_blank(&self) -> bool {
        self.server.info.as_ref().is_some_and(Info::is_blank)
    }

    /// Decides about the primary when all replicas have reported their data.
    pub(crate) fn compare_copies(&mut self, core: &mut Core) {
        let DataCheck::Comparing { since, mut until, has_crashed } = self.data_check else { return };
        let mut is_open = false;
        let mut is_outdone = false;
        for replica in self.replicas.values() {
            // A replica without a lineage of its own is soon overwritten, so its last INFO has to do.
            let is_present = replica.node.is_reachable() && replica.has_reported();
            let is_at_risk = has_crashed && is_present && replica.states_no_lineage();
            let fresh_info = replica.info_since(since);
            let is_loading = fresh_info.is_some_and(|info| info.is_loading);
            if (fresh_info.is_some() || is_at_risk) && self.is_outdone_by(core, replica, has_crashed) {
                is_outdone = true;
            } else if is_loading && let Some(reported_at) = replica.info_at {
                is_open = true;
                until = until.max(reported_at + DATA_CHECK_WAIT);
            } else if fresh_info.is_none_or(|info| self.may_still_refuse(core, replica, info)) {
                is_open = true;
            }
        }
        let is_urgent = has_crashed && is_outdone && self.server.states_no_lineage();
        let waits = is_open && !is_urgent && !Planted::AwaitsNoVerdict.is(core.planted);
        if waits && !core.is_due_or_wake(until, Timer::Down) {
            self.data_check = DataCheck::Comparing { since, until, has_crashed };
            return;
        }
        self.data_check = DataCheck::Done;
        if is_outdone && self.running_voters() >= self.votes_needed() {
            self.server.emptied = Some(core.mono());
            self.repeated_check = if has_crashed { DataCheck::Crashed } else { DataCheck::Unseen };
        } else {
            // The primary stays, so its data count from now on. Its next INFO may never come.
            self.note_data();
        }
    }

    /// Compares the copies again if the replicas have lost the data that were better than the primary's.
    pub(crate) fn review_verdict(&mut self, core: &mut Core) {
        if self.server.emptied.is_none() || self.data_check.is_open() || self.failover.is_running() {
            return;
        }
        if self.replicas.values().any(|replica| self.keeps_lost_writes(core, replica)) {
            return;
        }
        self.server.emptied = None;
        self.data_check = self.repeated_check;
        self.server.node.link.want_info();
        core.acted();
    }

    /// Leaves out the candidates that would gain nothing over a primary that has lost writes.
    ///
    /// Each start of a Redis has a new id, so a replica that has synced with an unseen process has an unknown history. Redis' rule
    /// decides about it: it stays if it has the greater offset.
    pub(crate) fn retain_better_copies(&self, core: &Core, candidates: &mut Vec<Candidate<'_>>) {
        let is_proven = |candidate: &Candidate<'_>| self.keeps_lost_writes(core, &self.replicas[candidate.addr]);
        let proven = candidates.iter().filter(|candidate| is_proven(candidate));
        let furthest = proven.map(|candidate| candidate.offset.redis_rank()).max();
        candidates.retain(|candidate| {
            let is_further = furthest.is_some_and(|furthest| candidate.offset.redis_rank() > furthest);
            is_proven(candidate) || (is_further && self.has_unseen_history(core, &self.replicas[candidate.addr]))
        });
    }

    /// Whether a replica has lost its link to a process of the primary whose history this Sentinel doesn't know.
    fn has_unseen_history(&self, core: &Core, replica: &Server) -> bool {
        let had_link =
            replica.following().is_some_and(|following| !following.is_linked && following.down_for.is_some());
        had_link
            && replica.has_keys()
            && self.is_followed_by(core, replica)
            && self.proof_by_lineage(replica) == Proof::None
    }

    /// Whether a replica has the writes that the primary was found to have lost.
    fn keeps_lost_writes(&self, core: &Core, replica: &Server) -> bool {
        self.is_outdone_by(core, replica, self.repeated_check == DataCheck::Crashed)
    }

    /// Remembers the lineage in the primary's INFO. A primary that may have lost its data tells nothing about the right ones.
    pub(crate) fn note_data(&mut self) {
        let promoted = self.failover.promoted().and_then(|addr| self.replicas.get(addr));
        let primary = promoted.unwrap_or(&self.server);
        let Some(lineage) = primary.lineage() else { return };
        let is_in_doubt = promoted.is_none() && (primary.emptied.is_some() || self.data_check.is_open());
        let is_emptied = lineage.is_blank() && self.lineage.as_ref().is_some_and(|seen| !seen.is_blank());
        let has_lost_data = is_emptied && self.has_copy();
        if primary.says_it_leads && !is_in_doubt && !has_lost_data {
            self.lineage = Some(lineage.clone());
        }
    }

    /// A Redis that has started after FLUSHALL reports no keys and no changes. Its ids show that it was written all the same.
    pub(crate) fn correct_blank(&self, info: &mut Info) {
        let (Some(seen), Some(own)) = (&self.lineage, &mut info.lineage) else { return };
        if !info.states_lineage && own.is_blank() && !seen.is_blank() && own.is_related_to(seen) {
            own.assume_written();
        }
    }

    /// Whether a replica without a lineage of its own has yet to accept or refuse a blank primary.
    fn may_still_refuse(&self, core: &Core, replica: &Server, info: &Info) -> bool {
        let Some(following) = replica.following() else { return false };
        let is_undecided = following.priority > 0 && !following.is_linked && !following.refuses;
        self.is_blank() && info.has_keys && !info.states_lineage && is_undecided && self.is_followed_by(core, replica)
    }

    /// Whether the replica must take over, because it has writes that the primary lacks.
    fn is_outdone_by(&self, core: &Core, replica: &Server, has_crashed: bool) -> bool {
        let (Some(primary), Some(info)) = (&self.server.info, &replica.info) else { return false };
        let (Some(own), Some(theirs)) = (&primary.lineage, &info.lineage) else { return false };
        let refuses = replica.following().is_some_and(|following| following.refuses);
        // The two reports are of different moments, so a replica of this very process may seem to be ahead.
        let has_its_stream = own.latest().is_some_and(|id| theirs.contains(id));
        let proof = self.proof_by_lineage(replica);
        let hides_copy = proof < Proof::Related && self.has_copy();
        if replica.priority == 0 || has_its_stream || hides_copy || self.is_stranger(core, replica) {
            return false;
        }
        // A server that was down during a change of the primary still follows the former one.
        let is_its_upstream = |other: &Server| other.following().is_some() && replica.follows(core, &other.node.addr);
        let follows = self.is_followed_by(core, replica);
        let is_in_chain = follows || self.replicas.values().any(is_its_upstream);
        match theirs.order(own) {
            Order::Equal | Order::Behind | Order::Foreign | Order::Unknown => false,
            // Without a lineage of its own, hellos and the changes to an earlier dataset count as writes.
            Order::Ahead if own.is_blank() && !info.has_keys && !info.states_lineage => false,
            Order::Ahead if own.is_blank() && proof < Proof::Related => {
                is_in_chain && info.has_keys && (refuses || info.states_lineage)
            }
            Order::Ahead => {
                // The further writes of a detached replica may all be its own.
                let has_lost_writes = self.lineage.as_ref().is_some_and(|seen| !own.order(seen).covers());
                let is_primarys = proof == Proof::Prefix || has_lost_writes || (follows && info.states_lineage);
                is_primarys && (has_crashed || own.is_blank())
            }
            // A Redis has no lease, so it takes writes from its start on.
            Order::Diverged => has_crashed && proof == Proof::Prefix && !primary.states_lineage,
        }
    }

    /// Whether a write to the primary would prevent a failover that saves the data of a replica, or be lost in it.
    pub(crate) fn may_lack_all_data(&self) -> bool {
        let is_loading = |replica: &Server| replica.info.as_ref().is_some_and(|info| info.is_loading);
        match self.data_check {
            // A client that knows the address would write before the primary's first INFO arrives.
            DataCheck::Unseen => self.reachable_replicas().any(is_loading),
            DataCheck::Comparing { .. } => self.is_blank(),
            DataCheck::Crashed | DataCheck::Done => self.is_blank() && self.server.emptied.is_some(),
        }
    }
}
