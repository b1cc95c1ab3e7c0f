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
}

impl Primary {
    /// Whether a Sentinel that has got this one's vote may still promote a replica. An attempt fails at once if no replica
    /// is up, as when all servers restart. The primary's writes must not wait for that attempt's timeout.
    fn backs_a_candidate(&mut self, core: &mut Core) -> bool {
        let is_waiting = self.hold_until.is_some_and(|until| !core.due(until, Timer::Lease));
        self.backed.retain(|_, backing| is_waiting && !core.due(backing.until, Timer::Lease));
        for (id, backing) in self.backed.iter_mut().filter(|_| self.server.node.down.is_none()) {
            let Some(peer) = self.peers.get_mut(id).filter(|peer| peer.asked_outcome.is_none()) else { continue };
            let plain = self.watch.for_sentinels();
            let words = wire::words(&["SENTINEL", "MASTER", &self.name]);
            if core.due(backing.ask_at, Timer::Lease) && peer.node.send(core, Tag::Outcome, words, &plain) {
                peer.asked_outcome = Some(backing.epoch);
                backing.ask_at = core.mono() + OUTCOME_PERIOD;
            }
        }
        !self.backed.is_empty()
    }

    /// Handles a candidate's answer. `has_ended` means that it leads no failover, and has told its configuration.
    pub(crate) fn on_outcome(&mut self, candidate: ReplId, has_ended: bool) {
        let asked = self.peers.get_mut(&candidate).and_then(|peer| peer.asked_outcome.take());
        // The answer says nothing about a vote that is later than the question.
        if has_ended && self.backed.get(&candidate).is_some_and(|backing| Some(backing.epoch) == asked) {
            self.backed.remove(&candidate);
        }
    }

    pub(crate) fn confirm_lease(&mut self, core: &mut Core) {
        let term = self.watch.lease_term(self.server.node.link.round_trips.usual());
        let voted_for_another = self.backs_a_candidate(core);
        let may_be_replaced = self.is_unconfirmed
            || self.newcomer_until.is_some()
            || !core.due(self.confirms_from, Timer::Lease)
            || voted_for_another
            || self.o_down.is_some()
            || self.server.node.down.is_some()
            || self.server.emptied.is_some()
            || self.data_check.is_open()
            || self.failover.may_depose();
        let wants = self.server.says_it_leads && self.server.info.as_ref().is_some_and(|info| info.has_lease);
        let talk = self.server.node.link.lease;
        // A stamp of 0 confirms nothing. But a primary that has restarted does not stop waiting while it gets one.
        let only_reports = matches!(self.data_check, DataCheck::Comparing { .. });
        if !wants || may_be_replaced && !only_reports || talk.waits || self.server.node.link.commands.up().is_none() {
            return;
        }
        if talk.confirmed.is_some_and(|at| !core.due(at + self.watch.renewal_period(), Timer::Lease)) {
            return;
        }
        let sentinels = self.voters();
        let timeout = self.watch.lease_timeout(term);
        let words = [
            "TENURE".to_owned(),
            "CONFIRM".to_owned(),
            core.my_id.to_string(),
            sentinels.to_string(),
            term.as_millis().to_string(),
            timeout.as_millis().to_string(),
            if only_reports { 0 } else { talk.stamp.max(0) }.to_string(),
        ];
        let watch = self.watch.clone();
        if self.server.node.send(core, Tag::Lease, words.to_vec(), &watch) {
            let talk = &mut self.server.node.link.lease;
            talk.confirmed = Some(core.mono());
            talk.waits = true;
        }
    }
}
