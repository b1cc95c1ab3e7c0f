//! Decides which part of a store's backlog nobody can need any more.
//!
//! The backlog is for hosts that were away, and for the status queries of gateways. A member has all committed writes on its disk,
//! and a query is about the last seconds. So while all nodes of the shard are members, older writes need no memory.
//!
//! The subscribers of a lost gateway need the log from its position on, however long it stays away. Each node has their
//! subscriptions, and may be the primary by then. It can't tell when they have caught up, so its backlog fills once.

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
    /// The backlog may have the position of a lost gateway until the log reaches this offset.
    gap_end: Offset,
}

impl Retention {
    /// A node of the shard is no member, or a backup or a link may have to continue.
    pub fn on_absence(&mut self) {
        self.marks.clear();
    }

    /// A gateway with subscribers is lost. The log ends at `end`.
    pub fn on_gap(&mut self, end: Offset, backlog_bytes: u64) {
        self.gap_end = Offset(end.0.saturating_add(backlog_bytes));
        self.marks.clear();
    }

    /// Returns the offset before which the log may go. `query_age` is the age of the oldest write that a gateway asks for.
    pub fn on_all_present(&mut self, now: Mono, committed: Offset, query_age: Duration) -> Option<Offset> {
        if committed < self.gap_end {
            return None;
        }
        if self.marks.back().is_none_or(|(at, _)| now.since(*at) >= RETENTION_STEP) {
            self.marks.push_back((now, committed));
        }
        let kept_time = query_age + RETENTION_STEP;
        let is_old = |(at, _): &(Mono, Offset)| now.since(*at) >= kept_time;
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
    fn writes_stay_for_queries_and_from_an_absence_on_and_for_a_whole_backlog_after_a_gap() {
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
        retention.on_gap(Offset(3500), 2000);
        for second in 36..60 {
            assert_eq!(at(retention, second), None);
        }
        assert_eq!(at(retention, 60), Some(Offset(5500)));
    }
}
