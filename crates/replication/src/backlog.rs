//! The range of our history that the log holds, and the time for which it is kept without a replica. The bytes
//! themselves are in the server's log.
//!
//! Without a replica there is no backlog, and writes are not counted. The first replica that asks creates one. A
//! primary releases it after `repl-backlog-ttl` without replicas. Both events give the history a new id, because the
//! uncounted writes between them have no offset. A primary with an append-only file keeps its backlog.
//!
//! ```text
//!            open(at)                     fed: end grows, start follows as blocks are dropped
//!   Closed ───────────► Open{start..end} ◄──┐
//!     ▲                     │  └────────────┘
//!     └─────────────────────┘ close: ttl passed without replicas, or the dataset is about to be replaced
//! ```
//!
//! The server manages the log itself, its blocks and the trimming to `repl-backlog-size`.

use std::ops::Range;
use std::time::Duration;

use quorate_stdx::{Mono, Offset};

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// `None` while the backlog is closed. Writes are not counted then, so `end` doesn't change.
    start: Option<Offset>,
    end: Offset,
    /// Start of the time without replicas, from which `repl-backlog-ttl` counts.
    alone_since: Option<Mono>,
}

impl Backlog {
    pub(crate) fn is_open(&self) -> bool {
        self.start.is_some()
    }

    /// Opens an empty backlog at `at`.
    pub(crate) fn open(&mut self, at: Offset) {
        self.open_from(at..at);
    }

    /// Opens the backlog at the end of `held`. The log already has the bytes of this range.
    pub(crate) fn open_from(&mut self, held: Range<Offset>) {
        self.start = Some(held.start);
        self.end = held.end;
    }

    pub(crate) fn close(&mut self) {
        self.start = None;
        self.alone_since = None;
    }

    /// Takes over the range that the driver reports. Reports may arrive late, so neither end moves back.
    pub(crate) fn fed(&mut self, held: Range<Offset>) {
        assert!(held.start <= held.end, "the log reported a range whose start is behind its end");
        if let Some(start) = &mut self.start {
            self.end = held.end.max(self.end);
            *start = held.start.max(*start).min(self.end);
        }
    }

    /// Our offset, `master_repl_offset`.
    pub(crate) fn end(&self) -> Offset {
        self.end
    }

    pub(crate) fn held(&self) -> Option<Range<Offset>> {
        Some(self.start?..self.end)
    }

    pub(crate) fn left_alone(&mut self, now: Mono) {
        if self.is_open() && self.alone_since.is_none() {
            self.alone_since = Some(now);
        }
    }

    pub(crate) fn has_company(&mut self) {
        self.alone_since = None;
    }

    /// The time at which a primary releases the backlog. `None` if it has a replica or no backlog, or if `ttl` is zero.
    pub(crate) fn release_at(&self, ttl: Duration) -> Option<Mono> {
        if ttl.is_zero() || !self.is_open() {
            return None;
        }
        self.alone_since.map(|since| since + ttl)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_news_move_neither_end_back() {
        let mut backlog = Backlog::default();
        backlog.open(Offset(10));
        backlog.fed(Offset(10)..Offset(50));
        backlog.fed(Offset(20)..Offset(60));
        backlog.fed(Offset(10)..Offset(50));
        assert_eq!(backlog.held(), Some(Offset(20)..Offset(60)));
    }

    #[test]
    fn what_a_file_brings_along_is_held_from_the_start() {
        let mut backlog = Backlog::default();
        backlog.open_from(Offset(30)..Offset(50));
        backlog.fed(Offset(30)..Offset(60));
        assert_eq!(backlog.held(), Some(Offset(30)..Offset(60)));
    }

    #[test]
    fn a_closed_backlog_keeps_its_offset_and_counts_nothing() {
        let mut backlog = Backlog::default();
        backlog.open(Offset(10));
        backlog.fed(Offset(10)..Offset(50));
        backlog.close();
        backlog.fed(Offset(10)..Offset(90));
        assert_eq!((backlog.end(), backlog.held()), (Offset(50), None));
    }

    #[test]
    fn the_time_to_live_runs_from_the_first_moment_alone_and_zero_means_never() {
        let mut backlog = Backlog::default();
        let ttl = Duration::from_secs(5);
        backlog.left_alone(Mono(1));
        assert_eq!(backlog.release_at(ttl), None, "there is nothing to release");
        backlog.open(Offset(0));
        backlog.left_alone(Mono(7));
        backlog.left_alone(Mono(9));
        assert_eq!(backlog.release_at(ttl), Some(Mono(5_000_007)));
        assert_eq!(backlog.release_at(Duration::ZERO), None);
        backlog.has_company();
        assert_eq!(backlog.release_at(ttl), None);
    }
}
