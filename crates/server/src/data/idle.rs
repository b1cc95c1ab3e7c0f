//! The idle backoff: polling threads sleep longer while nothing changes.
//!
//! Some threads poll ten times a second, for example for expired keys, for a `save` rule that is met, or for a replica
//! that reads too slowly. On a server without writes, this wakes a processor for nothing. So the upkeep thread checks
//! in each of its rounds whether anything has changed since the last one. After two rounds without a change, the polling
//! threads are *idle*: they sleep for [`IDLE_PERIOD`]. The first network thread that changes something wakes them.
//!
//! ```text
//!            a round              a round
//!   Active ──────────► Quiet ───────────────► Idle
//!     ▲                  │                      │
//!     └──────────────────┴──────────────────────┘ a change; from Idle, it also wakes the polling threads
//! ```
//!
//! While there is work, a network thread pays for one load of a cache line that no thread writes. If it reads the state
//! just as the other threads fall asleep, they miss its wake-up and are late by one [`IDLE_PERIOD`] at most.
//! Correctness never depends on them.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

/// Time for which idle threads sleep.
pub const IDLE_PERIOD: Duration = Duration::from_secs(1);

const ACTIVE: u8 = 0;
const QUIET: u8 = 1;
const IDLE: u8 = 2;

#[derive(Default)]
pub struct IdleBackoff {
    state: AtomicU8,
}

impl IdleBackoff {
    /// Handles a change. Returns whether the polling threads are idle, so that the caller must wake them.
    #[inline]
    #[must_use]
    pub fn on_change(&self) -> bool {
        self.state.load(Ordering::Relaxed) != ACTIVE && self.state.swap(ACTIVE, Ordering::AcqRel) == IDLE
    }

    /// Handles a round of the upkeep thread.
    pub fn on_round(&self) {
        let calmer = |state| match state {
            ACTIVE => Some(QUIET),
            QUIET => Some(IDLE),
            _ => None,
        };
        // An error means that the threads are already idle.
        let _ = self.state.try_update(Ordering::SeqCst, Ordering::SeqCst, calmer);
    }

    /// Whether nothing has changed for two rounds.
    pub fn is_idle(&self) -> bool {
        // SeqCst, here and in `on_round`, is for the wake-up in `waiters::begin`.
        self.state.load(Ordering::SeqCst) == IDLE
    }

    /// Time for which a polling thread sleeps. `active` is its time while there are changes.
    pub fn period(&self, active: Duration) -> Duration {
        if self.is_idle() { IDLE_PERIOD.max(active) } else { active }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_are_idle_after_two_rounds_without_a_change() {
        let backoff = IdleBackoff::default();
        let active = Duration::from_millis(100);
        let mut period = |has_changed: bool| {
            if has_changed {
                assert_eq!(backoff.is_idle(), backoff.on_change());
            }
            backoff.on_round();
            backoff.period(active)
        };
        let periods = [true, false, false, true, false].map(&mut period);
        assert_eq!(periods, [active, IDLE_PERIOD, IDLE_PERIOD, active, IDLE_PERIOD]);
    }
}
