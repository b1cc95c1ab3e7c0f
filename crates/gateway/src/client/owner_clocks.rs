//! Translates a time of this gateway into that of an owner's clock.
//!
//! An owner stamps its answers to pings, and the first reply behind each new message. A stamp is late by its way, so the quickest one
//! of the last seconds gives the best translation. The result is never later than the truth, and never earlier than a stamp that has
//! arrived before. So a subscription misses no later message, and gets none that this process has acknowledged.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_stdx::Mono;

use crate::timers::{REUSED_AFTER, STAMP_VALIDITY};

#[derive(Debug, Clone, Copy)]
struct Stamp {
    arrived_at: Mono,
    /// The owner's clock is at least so far ahead of ours, in microseconds.
    lead: i128,
}

/// All threads of a process share one.
#[derive(Debug, Default)]
pub struct OwnerClocks {
    /// For each clock, the stamps that are quicker than all later ones, the oldest first.
    by_id: Mutex<BTreeMap<u64, VecDeque<Stamp>>>,
}

impl OwnerClocks {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, VecDeque<Stamp>>> {
        self.by_id.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `now` must have been read after the stamp's arrival.
    pub(crate) fn on_stamp(&self, clock_id: u64, owner_time: Mono, now: Mono) {
        let mut by_id = self.lock();
        if !by_id.contains_key(&clock_id) {
            by_id.retain(|_, stamps| stamps.back().is_some_and(|last| now.since(last.arrived_at) < REUSED_AFTER));
        }
        let stamps = by_id.entry(clock_id).or_default();
        let stamp = Stamp { arrived_at: now, lead: i128::from(owner_time.0) - i128::from(now.0) };
        while stamps.pop_back_if(|earlier| earlier.lead <= stamp.lead).is_some() {}
        while stamps.pop_front_if(|oldest| now.since(oldest.arrived_at) > STAMP_VALIDITY).is_some() {}
        stamps.push_back(stamp);
    }

    /// `None` if that clock has sent no stamp.
    pub(crate) fn translate(&self, clock_id: u64, time: Mono) -> Option<Mono> {
        let lead = self.lock().get(&clock_id)?.front()?.lead;
        Some(Mono(u64::try_from(i128::from(time.0) + lead).unwrap_or(0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quickest_recent_stamp_counts() {
        let clocks = OwnerClocks::default();
        assert_eq!(clocks.translate(7, Mono(0)), None);
        // The owner's clock is 5 s ahead, and the stamps take 300, 100 and 200 microseconds.
        for (sent_at, way) in [(0, 300), (1_000_000, 100), (2_000_000, 200)] {
            clocks.on_stamp(7, Mono(5_000_000 + sent_at), Mono(sent_at + way));
        }
        assert_eq!(clocks.translate(7, Mono(3_000_000)), Some(Mono(7_999_900)));
        clocks.on_stamp(7, Mono(9_500_000), Mono(4_500_400));
        assert_eq!(clocks.translate(7, Mono(5_000_000)), Some(Mono(9_999_800)));
    }
}
