//! Counters without contention: each thread writes its own set, and a reader adds them up.

use std::sync::Arc;

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::sync::{AtomicI64, Ordering};

/// A number with one writing thread and any number of readers.
#[derive(Default)]
pub struct Tally(AtomicI64);

impl Tally {
    /// Adds `by`. Only the owning thread may call it; otherwise an update may be lost.
    #[inline]
    pub fn add(&self, by: i64) {
        self.0.store(self.0.load(Ordering::Relaxed).wrapping_add(by), Ordering::Relaxed);
    }

    /// As [`Tally::add`], and publishes this thread's earlier writes to callers of [`Tally::get_acquire`].
    #[inline]
    pub fn add_release(&self, by: i64) {
        self.0.store(self.get().wrapping_add(by), Ordering::Release);
    }

    /// As [`Tally::get`]. The caller then sees all that the owner wrote before it reached this number with [`Tally::add_release`].
    pub fn get_acquire(&self) -> i64 {
        self.0.load(Ordering::Acquire)
    }

    /// Replaces the number, for values that are measured rather than counted. Only the owning thread may call it.
    pub fn set(&self, value: i64) {
        self.0.store(value, Ordering::Relaxed);
    }

    #[inline]
    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// One thread's changes to the keyspace.
#[derive(Default)]
pub struct Counters {
    /// Keys of each database: added minus removed by this thread, so it may be negative.
    pub keys: Box<[Tally]>,
    /// The same for keys with an expiry.
    pub expires: Box<[Tally]>,
    /// The same for hashes with fields that expire.
    pub fielded: Box<[Tally]>,
    /// Watched keys of all databases, counted in the same way. A key counts once, however many clients watch it.
    pub watched: Tally,
    /// The same for keys for which clients wait.
    pub awaited: Tally,
    /// Reads that found a key.
    pub hits: Tally,
    /// Reads that found none.
    pub misses: Tally,
    /// Keys removed because they had expired.
    pub expired: Tally,
    /// Hash fields removed because they had expired.
    pub expired_fields: Tally,
    /// Keys evicted to free memory.
    pub evicted: Tally,
}

impl Counters {
    fn new(databases: usize) -> Counters {
        let tallies = || (0..databases).map(|_| Tally::default()).collect();
        Counters { keys: tallies(), expires: tallies(), fielded: tallies(), ..Counters::default() }
    }
}

/// All threads' counters.
pub(crate) struct Registry {
    databases: usize,
    all: Mutex<Vec<Arc<CachePadded<Counters>>>>,
}

impl Registry {
    pub(crate) fn new(databases: usize) -> Registry {
        Registry { databases, all: Mutex::new(Vec::new()) }
    }

    /// Counters for a new member. They remain in the sums after it has left, and a later member continues them.
    pub(crate) fn join(&self) -> Arc<CachePadded<Counters>> {
        let mut all = self.all.lock();
        let unused = all.iter_mut().position(|counters| Arc::get_mut(counters).is_some()).unwrap_or_else(|| {
            all.push(Arc::new(CachePadded::new(Counters::new(self.databases))));
            all.len() - 1
        });
        Arc::clone(&all[unused])
    }

    pub(crate) fn sum(&self, pick: impl Fn(&Counters) -> i64) -> i64 {
        self.all.lock().iter().map(|counters| pick(counters)).sum()
    }

    pub(crate) fn sums<const N: usize>(&self, pick: impl Fn(&Counters) -> [&Tally; N]) -> [i64; N] {
        let mut sums = [0; N];
        for counters in &*self.all.lock() {
            for (sum, tally) in sums.iter_mut().zip(pick(counters)) {
                *sum += tally.get();
            }
        }
        sums
    }

    /// The indices below `len` at which the sum of a list of counts is positive.
    pub(crate) fn positive(&self, len: usize, pick: impl Fn(&Counters) -> &[Tally]) -> SmallVec<usize, 4> {
        let mut sums: SmallVec<i64, 16> = smallvec::from_elem(0, len);
        for counters in &*self.all.lock() {
            for (sum, tally) in sums.iter_mut().zip(pick(counters)) {
                *sum += tally.get();
            }
        }
        (0..len).filter(|index| sums[*index] > 0).collect()
    }

    /// Resets the counts of events, but not those of existing keys. Only while every thread is quiet.
    pub(crate) fn reset(&self) {
        for counters in &*self.all.lock() {
            let tallies =
                [&counters.hits, &counters.misses, &counters.expired, &counters.expired_fields, &counters.evicted];
            for tally in tallies {
                tally.add(-tally.get());
            }
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn members_that_have_left_still_count_but_take_no_more_memory() {
        let registry = Registry::new(1);
        let stays = registry.join();
        for _ in 0..100 {
            registry.join().hits.add(1);
        }
        assert_eq!((registry.sum(|counters| counters.hits.get()), stays.hits.get()), (100, 0));
        assert_eq!(registry.all.lock().len(), 2);
    }
}

#[cfg(all(test, loom))]
mod model {
    use super::*;

    #[test]
    fn a_thread_that_sees_the_end_of_a_turn_sees_its_held_replies() {
        loom::model(|| {
            let turns = Arc::new(Tally::default());
            let held = Arc::new(Tally::default());
            let handover = {
                let turns = Arc::clone(&turns);
                let held = Arc::clone(&held);
                loom::thread::spawn(move || turns.get_acquire() > 0 && held.get() == 0)
            };
            held.set(1);
            turns.add_release(1);
            let seems_drained = handover.join().unwrap();
            assert!(!seems_drained);
        });
    }
}
