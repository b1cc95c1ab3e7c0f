//! Renews the leader lease of the primary (`TENURE CONFIRM`). A Quorate primary accepts writes only while not too many
//! of its Sentinels are silent. The theory is in `lease.rs` of `quorate-replication`.
//!
//! This Sentinel renews the lease of the primary whose address clients get. It stops at once when it may soon take part
//! in replacing this primary:
//!
//! - It finds the primary down, stands for election, or leads a failover.
//! - It has voted for another Sentinel, which may lead one. It asks that one whether the attempt has ended.
//! - It has just restarted, and does not know the latest decisions.
//! - The primary may have lost its data in a restart (`restart.rs`).
//! - It is new, and may have forgotten a vote (`newcomer.rs`).
//!
//! So when a replica is promoted, the Sentinels that elected the failover's leader have already stopped. The old
//! primary stops accepting writes at most one term later. The simulation checks this.

use quorate_stdx::{Mono, ReplId};

use crate::core::Core;
use crate::machine::Timer;
use crate::primary::Primary;
use crate::restart::DataCheck;
use crate::timers::OUTCOME_PERIOD;
use crate::wire::{self, Tag};

/// A vote for another Sentinel, whose failover may be under way.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Backing {
    pub(crate) epoch: u64,
    /// The end of the wait for this failover.
    pub(crate) until: Mono,
    /// When the candidate is asked next.
    pub(crate) ask_at: Mono,
    /// The vote is from before a restart, so any other Sentinel may have got it.
    pub(crate) is_from_file: bool,
}

impl Primary {
    /// Lets a Sentinel that has voted before its restart ask the others for the outcome, instead of waiting until `until`.
    pub(crate) fn back_all_peers(&mut self, now: Mono, until: Mono) {
        for id in self.peers.keys() {
            self.backed.insert(*id, Backing { epoch: self.last_vote_epoch, until, ask_at: now, is_from_file: true });
            self.confirms_from = now;
        }
    }

    /// Forgets the votes whose failovers have timed out.
    fn expire_backings(&mut self, core: &mut Core) {
        let is_waiting = match self.hold_until {
            Some(until) => !core.is_due_or_wake(until, Timer::Lease),
            None => false,
        };
        for (candidate, backing) in std::mem::take(&mut self.backed) {
            if (is_waiting || backing.is_from_file) && !core.is_due_or_wake(backing.until, Timer::Lease) {
                self.backed.insert(candidate, backing);
            }
        }
    }

    /// Asks the Sentinels that have got this one's vote whether they may still promote a replica. An attempt fails at once if no
    /// replica is up, as when all servers restart. The primary's writes must not wait for that attempt's timeout.
    fn ask_for_outcomes(&mut self, core: &mut Core) {
        for (id, backing) in &mut self.backed {
            let Some(peer) = self.peers.get_mut(id) else { continue };
            if peer.asked_outcome.is_some() || !core.is_due_or_wake(backing.ask_at, Timer::Lease) {
                continue;
            }
            let words = wire::words(&["SENTINEL", "MASTER", &self.name]);
            let is_sent = peer.node.send(core, Tag::Outcome, words, &self.watch.for_sentinels());
            if is_sent {
                peer.asked_outcome = Some(backing.epoch);
                backing.ask_at = core.mono() + OUTCOME_PERIOD;
            }
        }
    }

    /// Handles a candidate's answer. `has_ended` means that it leads no failover, and has told its configuration.
    pub(crate) fn on_outcome(&mut self, candidate: ReplId, has_ended: bool) {
        let Some(peer) = self.peers.get_mut(&candidate) else { return };
        let Some(asked_epoch) = peer.asked_outcome.take() else { return };
        // The answer says nothing about a vote that is later than the question.
        if has_ended && self.backed.get(&candidate).is_some_and(|backing| backing.epoch == asked_epoch) {
            self.backed.remove(&candidate);
        }
    }

    /// Tells the primary that it need not wait for this Sentinel after a restart. For earlier releases, this confirms nothing.
    pub(crate) fn give_up_lease(&mut self, core: &mut Core) {
        if self.server.info.as_ref().is_some_and(|info| info.has_lease) {
            let words = wire::words(&["TENURE", "CONFIRM", core.my_id.as_str(), "0", "0", "0", "0"]);
            self.server.node.send(core, Tag::Lease, words, &self.watch);
        }
    }

    pub(crate) fn confirm_lease(&mut self, core: &mut Core) {
        let term = self.watch.lease_term(self.server.node.link.round_trips.usual());
        self.expire_backings(core);
        if self.server.node.down.is_none() {
            self.ask_for_outcomes(core);
        }
        let voted_for_another = !self.backed.is_empty();
        let may_be_replaced = self.is_unconfirmed
            || self.newcomer_until.is_some()
            || !core.is_due_or_wake(self.confirms_from, Timer::Lease)
            || voted_for_another
            || self.o_down.is_some()
            || self.server.node.down.is_some()
            || self.server.emptied.is_some()
            || self.data_check.is_open()
            || self.failover.may_depose();
        let wants_lease = self.server.says_it_leads && self.server.info.as_ref().is_some_and(|info| info.has_lease);
        let renewal = self.server.node.link.lease;
        // A stamp of 0 confirms nothing. But a primary that has restarted does not stop waiting while it gets one.
        let only_reports = matches!(self.data_check, DataCheck::Comparing { .. });
        let stays_silent = may_be_replaced && !only_reports;
        let can_send = !renewal.waits && self.server.node.link.commands.up().is_some();
        if !wants_lease || stays_silent || !can_send {
            return;
        }
        if let Some(confirmed) = renewal.confirmed
            && !core.is_due_or_wake(confirmed + self.watch.renewal_period(), Timer::Lease)
        {
            return;
        }
        // Sentinels that have ended elect nobody, so a primary need not wait for them after its restart.
        let is_waiting = self.server.info.as_ref().is_some_and(|info| info.awaits_lease);
        let sentinels = if is_waiting { self.running_voters() } else { self.voters() };
        let timeout = self.watch.lease_timeout(term);
        let stamp = if only_reports { 0 } else { renewal.stamp.max(0) };
        let mut words = vec![
            "TENURE".to_owned(),
            "CONFIRM".to_owned(),
            core.my_id.to_string(),
            sentinels.to_string(),
            term.as_millis().to_string(),
            timeout.as_millis().to_string(),
            stamp.to_string(),
        ];
        if self.server.info.as_ref().is_some_and(|info| info.counts_replicas) {
            // A replica that is down can't be promoted.
            words.push(self.replicas.values().filter(|replica| replica.node.down.is_none()).count().to_string());
        }
        let watch = self.watch.clone();
        if self.server.node.send(core, Tag::Lease, words, &watch) {
            let renewal = &mut self.server.node.link.lease;
            renewal.confirmed = Some(core.mono());
            renewal.waits = true;
        }
    }
}
