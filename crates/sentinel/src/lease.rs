//! Renews the leader lease of the primary (`TENURE CONFIRM`). A Quorate primary accepts writes only while not too many
//! of its Sentinels are silent. The theory is in `lease.rs` of `quorate-replication`.
//!
//! This Sentinel renews the lease of the primary whose address clients get. It stops at once when it may soon take part
//! in replacing this primary:
//!
//! - It finds the primary down, stands for election, or leads a failover.
//! - It has voted for another Sentinel, which may lead one.
//! - It has just restarted, and does not know the latest decisions.
//! - It is new, and may have forgotten a vote (`newcomer.rs`).
//!
//! So when a replica is promoted, the Sentinels that elected the failover's leader have already stopped. The old
//! primary stops accepting writes at most one term later. The simulation checks this.

use std::time::Duration;

use crate::core::Core;
use crate::machine::Timer;
use crate::primary::Primary;
use crate::settings::Watch;
use crate::wire::Tag;

/// Maximum duration of a lease. An isolated primary can accept writes for at most this time.
const TERM_MAX: Duration = Duration::from_millis(100);

/// The duration of a lease. It is short compared with the time after which a server is considered down.
fn term(watch: &Watch) -> Duration {
    (watch.down_after / 4).clamp(Duration::from_millis(10), TERM_MAX)
}

impl Primary {
    pub(crate) fn confirm_lease(&mut self, core: &mut Core) {
        let term = term(&self.watch);
        let voted_for_another = self.hold_until.is_some_and(|until| !core.due(until, Timer::Lease));
        let may_be_replaced = self.is_unconfirmed
            || self.newcomer_until.is_some()
            || !core.due(self.confirms_from, Timer::Lease)
            || voted_for_another
            || self.o_down.is_some()
            || self.server.node.down.is_some()
            || !self.failover.is_none();
        let wants = self.server.says_it_leads && self.server.info.as_ref().is_some_and(|info| info.has_lease);
        let talk = self.server.node.link.lease;
        if !wants || may_be_replaced || talk.waits || self.server.node.link.commands.up().is_none() {
            return;
        }
        if talk.confirmed.is_some_and(|at| !core.due(at + term / 4, Timer::Lease)) {
            return;
        }
        let (sentinels, timeout) = (self.voters(), self.watch.down_after / 2);
        let words = [
            "TENURE".to_owned(),
            "CONFIRM".to_owned(),
            core.my_id.to_string(),
            sentinels.to_string(),
            term.as_millis().to_string(),
            timeout.as_millis().to_string(),
            talk.stamp.max(0).to_string(),
        ];
        let watch = self.watch.clone();
        if self.server.node.send(core, Tag::Lease, words.to_vec(), &watch) {
            let talk = &mut self.server.node.link.lease;
            (talk.confirmed, talk.waits) = (Some(core.mono()), true);
        }
    }
}
