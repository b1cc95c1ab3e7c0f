//! Decides which part of a store's backlog nobody can need any more.
//!
//! The backlog is for hosts that were away, and for the inquiries of gateways. A member has all committed writes on its disk, and an
//! inquiry is about the last seconds. So while all nodes of the shard are members, older writes need no memory.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_stdx::{Mono, Offset};

use crate::timers::RETENTION_STEP;

/// The end of the backlog that stays in any case, in bytes. Replicas outside of the shard continue from it.
pub const LEAST_BYTES: u64 = 32 << 20;

#[derive(Debug, Default)]
pub struct Retention {
    /// The committed offsets of the last seconds, the oldest first.
    marks: VecDeque<(Mono, Offset)>,
}

impl Retention {
    /// A node of the shard is no member, or a backup or a link may have to continue.
    pub fn on_absence(&mut self) {
        self.marks.clear();
    }

    /// Returns the offset before which the log may go. `inquiry_time` is the age of the oldest request that a gateway asks about.
    pub fn on_all_present(&mut self, now: Mono, committed: Offset, inquiry_time: Duration) -> Option<Offset> {
        if self.marks.back().is_none_or(|(at, _)| now.since(*at) >= RETENTION_STEP) {
            self.marks.push_back((now, committed));
        }
        let is_old = |(at, _): &(Mono, Offset)| now.since(*at) >= inquiry_time + RETENTION_STEP;
        while self.marks.get(1).is_some_and(is_old) {
            self.marks.pop_front();
        }
        let (_, offset) = self.marks.front().filter(|mark| is_old(mark))?;
        Some(committed.min(*offset))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_stay_for_inquiries_and_from_an_absence_on() {
        let at = |retention: &mut Retention, second: u64| {
            retention.on_all_present(Mono(second * 1_000_000), Offset(second * 100), Duration::from_secs(4))
        };
        let retention = &mut Retention::default();
        for second in 1..6 {
            assert_eq!(at(retention, second), None);
        }
        assert_eq!(at(retention, 6), Some(Offset(100)));
        assert_eq!(at(retention, 8), Some(Offset(300)));
        retention.on_absence();
        assert_eq!(at(retention, 30), None);
        assert_eq!(at(retention, 35), Some(Offset(3000)));
    }
}
