//! Holds the writes of clients back while this primary may have been replaced. It is in this crate, so that loom checks
//! it without the server.
//!
//! Several protocols can demand that. Each decides for itself, and says until when its decision is valid. A network
//! thread asks at the start of its turn, which costs one load. If a decision has expired, the thread first lets its
//! protocol decide again. So after the process stood still, the first thread that wakes up already holds writes back,
//! without a message from another thread.
//!
//! One word has the earliest deadline and the flag, so no thread sees a new deadline with an old flag.

use quorate_stdx::Mono;

use crate::sync::{AtomicU64, Mutex, MutexGuard, Ordering};

/// The bit of the summary that says that writes are held. The other bits are the deadline.
const HELD: u64 = 1;

/// A protocol that can hold writes back.
#[derive(Debug, Clone, Copy)]
pub enum HoldReason {
    /// Too many Sentinels have not confirmed this primary.
    Lease,
    /// The sync set doesn't let this primary lead.
    SyncSet,
    /// This primary may be cut off from its cluster.
    Isolation,
    /// MIGRATE waits until all writes are committed.
    Export,
}

#[derive(Clone, Copy, Default)]
struct Decision {
    holds: bool,
    valid_until: Option<Mono>,
}

/// See the module's text.
pub struct WriteFence {
    decisions: Mutex<[Decision; 4]>,
    summary: AtomicU64,
}

impl Default for WriteFence {
    fn default() -> WriteFence {
        WriteFence { decisions: Mutex::new(Default::default()), summary: AtomicU64::new(!HELD) }
    }
}

impl WriteFence {
    /// Whether writes are held back. If a decision has expired, `renew` first lets its protocol decide again.
    #[inline]
    pub fn holds(&self, now: Mono, renew: impl FnOnce()) -> bool {
        let mut summary = self.summary.load(Ordering::Acquire);
        if now.0 >= summary & !HELD {
            renew();
            summary = self.summary.load(Ordering::Acquire);
        }
        summary & HELD != 0
    }

    /// Records a protocol's decision. `None` means that time alone can't change it. Returns whether the protocol held
    /// writes before.
    pub fn decide(&self, reason: HoldReason, holds: bool, valid_until: Option<Mono>) -> bool {
        let mut decisions = self.decisions();
        let before = std::mem::replace(&mut decisions[reason as usize], Decision { holds, valid_until });
        let deadline = decisions.iter().filter_map(|decision| decision.valid_until).min().map_or(u64::MAX, |at| at.0);
        let is_held = decisions.iter().any(|decision| decision.holds);
        // A thread that writes again must see the role and the slot map that have ended the hold.
        self.summary.store(deadline & !HELD | u64::from(is_held), Ordering::Release);
        before.holds
    }

    pub fn is_held_by(&self, reason: HoldReason) -> bool {
        self.decisions()[reason as usize].holds
    }

    pub fn is_held_only_by(&self, reason: HoldReason) -> bool {
        self.decisions().iter().enumerate().all(|(index, decision)| decision.holds == (index == reason as usize))
    }

    pub fn has_expired(&self, reason: HoldReason, now: Mono) -> bool {
        self.decisions()[reason as usize].valid_until.is_some_and(|at| now >= at)
    }

    fn decisions(&self) -> MutexGuard<'_, [Decision; 4]> {
        self.decisions.lock().expect("no thread panics with this lock")
    }
}

#[cfg(all(test, loom))]
mod model {
    use super::HoldReason::{Isolation, Lease};
    use super::*;
    use loom::cell::UnsafeCell;
    use loom::sync::Arc;
    use loom::thread;

    #[test]
    fn no_write_passes_while_an_expired_decision_becomes_a_hold() {
        loom::model(|| {
            let fence = Arc::new(WriteFence::default());
            fence.decide(Lease, false, Some(Mono(10)));
            let decisions = [(Lease, true), (Isolation, false)].map(|(reason, holds)| {
                let fence = Arc::clone(&fence);
                thread::spawn(move || fence.decide(reason, holds, None))
            });
            assert!(fence.holds(Mono(10), || _ = fence.decide(Lease, true, None)));
            for decision in decisions {
                decision.join().unwrap();
            }
            assert!(fence.holds(Mono(10), || unreachable!("no decision expires")));
        });
    }

    #[test]
    fn a_write_after_a_hold_sees_the_change_that_ended_it() {
        loom::model(|| {
            // loom's cell reports any access that is not ordered against another.
            let shared = Arc::new((WriteFence::default(), UnsafeCell::new(0)));
            shared.0.decide(Isolation, true, None);
            let other = Arc::clone(&shared);
            let release = thread::spawn(move || {
                other.1.with_mut(|_| ());
                other.0.decide(Isolation, false, None);
            });
            if !shared.0.holds(Mono(0), || ()) {
                shared.1.with(|_| ());
            }
            release.join().unwrap();
        });
    }
}
