//! Collects the writes that arrive during a commit, so that they share one packet and one fsync on each host.
//!
//! A member can't begin an fsync while its last one runs, so these writes would wait there anyway. That holds only if the disks take
//! most of a commit's time. Writes for distant members are sent at once.
//!
//! No guarantee depends on this state, so its accesses are relaxed. A race sends a group early, or at the end of its delay.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate_stdx::{Mono, Offset};

/// A silent member keeps writes from the others for at most this time. It is far below the timeouts of the sync set.
const LONGEST_DELAY: Duration = Duration::from_millis(5);
/// A commit that takes longer than so many of our fsyncs waits for something else than a disk.
const FSYNCS_PER_DELAY: u32 = 4;
/// Members are near if an fsync takes as long as so many round trips.
const ROUND_TRIPS_PER_FSYNC: u32 = 4;
/// Members need so long to apply this much that they should begin during their fsync.
const MOST_UNCOMMITTED_BYTES: u64 = 128 << 10;

#[derive(Default)]
pub struct GroupCommit {
    /// The end of the last group in the log.
    sent_end: AtomicU64,
    /// When that group was sent, in microseconds of the server's clock.
    sent_at: AtomicU64,
    /// The next group waits at most so long after that.
    delay_micros: AtomicU64,
    is_collecting: AtomicBool,
}

impl GroupCommit {
    /// `round_trip` is that of the farthest member.
    pub fn on_measured(&self, fsync_time: Duration, round_trip: Duration) {
        let is_near = round_trip * ROUND_TRIPS_PER_FSYNC <= fsync_time;
        let delay = if is_near { LONGEST_DELAY.min(fsync_time * FSYNCS_PER_DELAY) } else { Duration::ZERO };
        self.delay_micros.store(delay.as_micros() as u64, Ordering::Relaxed);
    }

    /// How long the log up to `end` may stay unsent. The caller must ask again after that time.
    pub fn delay(&self, now: Mono, committed: Offset, end: Offset) -> Option<Duration> {
        let is_committing = committed.0 < self.sent_end.load(Ordering::Relaxed);
        let is_small = end.0.saturating_sub(committed.0) < MOST_UNCOMMITTED_BYTES;
        let until = Mono(self.sent_at.load(Ordering::Relaxed) + self.delay_micros.load(Ordering::Relaxed));
        if !is_committing || !is_small || until <= now {
            return None;
        }
        self.is_collecting.store(true, Ordering::Relaxed);
        Some(until.since(now))
    }

    /// The caller is about to send the log up to `end`, and to wake the syncing thread.
    pub fn on_sending(&self, now: Mono, end: Offset) {
        // Turns that only read must not write to a cache line that all threads share.
        if self.is_collecting() {
            self.is_collecting.store(false, Ordering::Relaxed);
        }
        if self.sent_end.load(Ordering::Relaxed) != end.0 {
            self.sent_end.store(end.0, Ordering::Relaxed);
            self.sent_at.store(now.0, Ordering::Relaxed);
        }
    }

    /// Whether a network thread will wake the syncing thread for the next group.
    pub fn is_collecting(&self) -> bool {
        self.is_collecting.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn committing(fsync_micros: u64, round_trip_micros: u64) -> GroupCommit {
        let group = GroupCommit::default();
        group.on_measured(Duration::from_micros(fsync_micros), Duration::from_micros(round_trip_micros));
        group.on_sending(Mono(1000), Offset(100));
        group
    }

    #[test]
    fn writes_wait_only_during_a_commit() {
        let group = committing(500, 50);
        assert_eq!(group.delay(Mono(1500), Offset(99), Offset(200)), Some(Duration::from_micros(1500)));
        assert!(group.is_collecting());
        assert_eq!(group.delay(Mono(1600), Offset(100), Offset(200)), None);
        group.on_sending(Mono(1600), Offset(200));
        assert!(!group.is_collecting());
    }

    #[test]
    fn a_commit_that_hangs_delays_writes_only_briefly() {
        let group = committing(1_000_000, 50);
        group.on_sending(Mono(5000), Offset(100));
        assert!(group.delay(Mono(5999), Offset(0), Offset(200)).is_some());
        assert_eq!(group.delay(Mono(6000), Offset(0), Offset(200)), None);
    }

    #[test]
    fn large_writes_and_those_for_distant_members_never_wait() {
        assert_eq!(committing(500, 50).delay(Mono(1001), Offset(0), Offset(1 << 20)), None);
        assert_eq!(committing(500, 1000).delay(Mono(1001), Offset(0), Offset(200)), None);
    }
}
