//! Finds the time at which a subscription starts: that of its read, also if it has waited for earlier requests of its connection.
//!
//! The client must not get a message twice, nor that of its own earlier PUBLISH. So a name starts behind the last request that has
//! removed it, or has published to it.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hasher};

use quorate_stdx::Mono;

/// Most reads and most names that a client remembers. Without the others, a subscription may start later than its read.
const ENTRIES_MAX: usize = 64;

#[derive(Debug, Clone, Copy)]
struct Read {
    /// The number of bytes that the client had sent with it.
    input_end: u64,
    at: Mono,
}

#[derive(Debug, Clone, Copy)]
struct UsedName {
    hash: u64,
    done_at: Mono,
}

#[derive(Debug, Default)]
pub(crate) struct StartTimes {
    /// The reads before the latest one, if the client has gone on while it waited.
    earlier_reads: VecDeque<Read>,
    /// The hashes of the names that the requests under way remove, or publish to.
    names_in_use: Vec<u64>,
    used_names: VecDeque<UsedName>,
    /// A request is under way behind which one server would run the next ones late, too.
    is_blocking: bool,
    /// No subscription starts before this time.
    earliest: Mono,
}

fn hash_of(name: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(name);
    hasher.finish()
}

impl StartTimes {
    pub(crate) fn note_earlier_read(&mut self, input_end: u64, at: Mono) {
        if self.earlier_reads.len() == ENTRIES_MAX {
            self.earlier_reads.pop_front();
        }
        self.earlier_reads.push_back(Read { input_end, at });
    }

    /// The time at which the input up to `position` was there. `None` if the latest read has brought it.
    pub(crate) fn read_time(&self, position: u64) -> Option<Mono> {
        let first = self.earlier_reads.partition_point(|read| read.input_end < position);
        Some(self.earlier_reads.get(first)?.at)
    }

    pub(crate) fn use_name(&mut self, name: &[u8]) {
        self.names_in_use.push(hash_of(name));
    }

    pub(crate) fn note_blocking(&mut self) {
        self.is_blocking = true;
    }

    /// Whether [`StartTimes::on_requests_done`] has anything to do.
    #[inline]
    pub(crate) fn has_open_requests(&self) -> bool {
        self.is_blocking || !self.names_in_use.is_empty()
    }

    pub(crate) fn on_requests_done(&mut self, now: Mono) {
        if std::mem::take(&mut self.is_blocking) {
            self.earliest = now;
        }
        for hash in self.names_in_use.drain(..) {
            if self.used_names.len() == ENTRIES_MAX
                && let Some(oldest) = self.used_names.pop_front()
            {
                self.earliest = self.earliest.max(oldest.done_at);
            }
            self.used_names.push_back(UsedName { hash, done_at: now });
        }
        self.names_in_use.shrink_to(ENTRIES_MAX);
    }

    /// The earliest start of a subscription to this name.
    pub(crate) fn earliest_for(&self, name: &[u8]) -> Mono {
        let hash = hash_of(name);
        let last_use = self.used_names.iter().rfind(|used| used.hash == hash);
        last_use.map_or(self.earliest, |used| used.done_at.max(self.earliest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_the_time_of_the_read_that_has_completed_it() {
        let mut times = StartTimes::default();
        times.note_earlier_read(10, Mono(1));
        times.note_earlier_read(30, Mono(2));
        assert_eq!(
            [10, 11, 30, 31].map(|end| times.read_time(end)),
            [Some(Mono(1)), Some(Mono(2)), Some(Mono(2)), None]
        );
    }

    #[test]
    fn a_name_starts_behind_its_last_use_even_if_that_is_forgotten() {
        let mut times = StartTimes::default();
        times.use_name(b"own");
        times.on_requests_done(Mono(5));
        assert_eq!([times.earliest_for(b"own"), times.earliest_for(b"other")], [Mono(5), Mono(0)]);
        for number in 0..ENTRIES_MAX {
            times.use_name(&number.to_le_bytes());
        }
        times.on_requests_done(Mono(9));
        assert_eq!(times.earliest_for(b"own"), Mono(5));
    }
}
