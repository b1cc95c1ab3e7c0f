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

use std::time::Duration;

use quorate_stdx::{Mono, ReplId};

use crate::core::Core;
use crate::machine::Timer;
use crate::primary::Primary;
use crate::restart::DataCheck;
use crate::settings::Watch;
use crate::wire::{self, Tag};

/// Maximum duration of a lease without the part for the round trip.
const BASE_MAX: Duration = Duration::from_millis(100);

/// The duration of a lease for a primary that answers at once. It is short compared with the time after which a server
/// is considered down.
fn base_term(watch: &Watch) -> Duration {
    (watch.down_after / 4).clamp(Duration::from_millis(10), BASE_MAX)
}

/// The duration of a lease. An isolated primary can accept writes for at most this time.
///
/// A term starts at the primary's stamp. The renewal with this stamp arrives one round trip later, and the next renewal
/// after another one. The third round trip is the margin. The term never outlasts the silence that starts a failover.
fn term(watch: &Watch, round_trip: Duration) -> Duration {
    let base = base_term(watch);
    (base + round_trip * 3).min(watch.down_after.max(base))
}

/// The time after a term in which the primary takes a closed link for the end of this Sentinel. Later, this Sentinel may
/// have closed the link to a silent primary, and may replace that primary. A longer term must not delay this moment.
fn timeout(watch: &Watch, term: Duration) -> Duration {
    (base_term(watch) + watch.down_after / 2).saturating_sub(term)
}

/// Time between two questions whether a candidate's attempt has ended.
const ASK_AGAIN: Duration = Duration::from_millis(200);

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
            let plain = Watch { renames: Default::default(), ..self.watch.clone() };
            let words = wire::words(&["SENTINEL", "MASTER", &self.name]);
            if core.due(backing.ask_at, Timer::Lease) && peer.node.send(core, Tag::Outcome, words, &plain) {
                (peer.asked_outcome, backing.ask_at) = (Some(backing.epoch), core.mono() + ASK_AGAIN);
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
        let term = term(&self.watch, self.server.node.link.round_trips.usual());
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
        if talk.confirmed.is_some_and(|at| !core.due(at + base_term(&self.watch) / 4, Timer::Lease)) {
            return;
        }
        let (sentinels, timeout) = (self.voters(), timeout(&self.watch, term));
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
            (talk.confirmed, talk.waits) = (Some(core.mono()), true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Periods;

    #[test]
    fn a_term_covers_two_round_trips_and_ends_before_a_failover_can_begin() {
        let millis = Duration::from_millis;
        for down_after in [1000, 3000, 30_000].map(millis) {
            let watch = Watch { down_after, ..Watch::new(2, &Periods::default()) };
            assert_eq!((term(&watch, Duration::ZERO), timeout(&watch, BASE_MAX)), (BASE_MAX, down_after / 2));
            for round_trip in [30, 150, 300, 20_000].map(millis) {
                let term = term(&watch, round_trip);
                assert!(term >= (round_trip * 2 + BASE_MAX).min(down_after), "{term:?} for {round_trip:?}");
                assert!(term + timeout(&watch, term) <= down_after, "{term:?} for {round_trip:?}");
            }
        }
    }
}
