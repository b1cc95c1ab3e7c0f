//! Lazy freeing: a background thread frees the values that take long to free.
//!
//! A value with few allocations is freed at once by the thread that removes it, because handing it over would cost
//! more. Without a freeing thread every value is freed at once.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::{Condvar, Mutex};

use crate::entry::{Entry, Record};
use crate::space::Flushed;

/// A value with more allocations than this is handed to the freeing thread.
const LARGE: usize = 64;
/// Elements of a value, or keys of a database, from which its size is estimated.
const SAMPLES: usize = 64;

/// Which removals leave large values to the freeing thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lazy {
    /// For expired keys (`lazyfree-lazy-expire`).
    pub expire: bool,
    /// For values that a command replaces (`lazyfree-lazy-server-del`).
    pub server_del: bool,
}

/// The queue of the freeing thread, and its counters.
#[derive(Default)]
pub struct Reclaim {
    /// Each with the estimated bytes of one of its objects.
    queue: Mutex<VecDeque<(Garbage, usize)>>,
    arrived: Condvar,
    running: AtomicBool,
    pending: AtomicUsize,
    pending_bytes: AtomicUsize,
    freed: AtomicU64,
}

enum Garbage {
    Entry(Entry),
    Tables(Flushed),
}

impl Garbage {
    /// Number of keys in it.
    fn objects(&self) -> usize {
        match self {
            Garbage::Entry(_) => 1,
            Garbage::Tables(flushed) => flushed.keys(),
        }
    }

    /// Estimated bytes of each of these keys.
    fn bytes_each(&self) -> usize {
        match self {
            Garbage::Entry(entry) => entry.sampled_bytes(SAMPLES),
            Garbage::Tables(flushed) => {
                let mut sizes = Vec::new();
                for table in flushed.tables.iter().take(SAMPLES) {
                    table.scan(0, 1, |entry| sizes.push(entry.weight()));
                }
                sizes.iter().sum::<usize>() / sizes.len().max(1)
            }
        }
    }
}

impl Record {
    /// Whether freeing the entry takes too long for a thread that serves clients.
    pub(crate) fn is_large(&self) -> bool {
        self.is_collection() && self.value().allocations() > LARGE
    }
}

impl Reclaim {
    /// Frees an entry, on the freeing thread if it is large.
    pub fn entry(&self, entry: Entry) {
        if entry.is_large() {
            self.push(Garbage::Entry(entry));
        }
    }

    /// Frees the tables of a flushed database, on the freeing thread.
    pub fn tables(&self, flushed: Flushed) {
        if flushed.keys() > 0 {
            self.push(Garbage::Tables(flushed));
        }
    }

    fn push(&self, garbage: Garbage) {
        if !self.running.load(Ordering::Acquire) {
            return;
        }
        self.pending.fetch_add(garbage.objects(), Ordering::Relaxed);
        let bytes_each = garbage.bytes_each();
        self.pending_bytes.fetch_add(garbage.objects() * bytes_each, Ordering::Relaxed);
        self.queue.lock().push_back((garbage, bytes_each));
        self.arrived.notify_one();
    }

    /// `lazyfree_pending_objects`: objects that wait to be freed.
    pub fn pending(&self) -> usize {
        self.pending.load(Ordering::Relaxed)
    }

    /// Estimated bytes of these objects.
    pub fn pending_bytes(&self) -> usize {
        self.pending_bytes.load(Ordering::Relaxed)
    }

    /// `lazyfreed_objects`: objects freed in this way.
    pub fn freed(&self) -> u64 {
        self.freed.load(Ordering::Acquire)
    }

    /// Resets the number of freed objects (CONFIG RESETSTAT).
    pub fn reset(&self) {
        self.freed.store(0, Ordering::Relaxed);
    }

    /// Wakes the freeing thread, so that it checks whether to stop.
    pub fn wake(&self) {
        // With this lock held, the wake-up can't fall between the thread's check and its sleep.
        let _queue = self.queue.lock();
        self.arrived.notify_one();
    }

    /// Runs the freeing thread: frees queued objects until `stopped` returns true. [`Reclaim::wake`] makes the thread
    /// check that. After each small piece it calls `pause`, in which other threads may go first.
    pub fn run(&self, stopped: impl Fn() -> bool, mut pause: impl FnMut()) {
        self.running.store(true, Ordering::Release);
        while !stopped() {
            let mut queue = self.queue.lock();
            if queue.is_empty() && !stopped() {
                self.arrived.wait(&mut queue);
            }
            let garbage = queue.pop_front();
            drop(queue);
            if let Some((garbage, bytes_each)) = garbage {
                self.free(garbage, bytes_each, &mut pause);
            }
        }
        self.running.store(false, Ordering::Release);
    }

    fn free(&self, garbage: Garbage, bytes_each: usize, pause: &mut impl FnMut()) {
        let count = |objects: usize| {
            self.pending_bytes.fetch_sub(objects * bytes_each, Ordering::Relaxed);
            self.pending.fetch_sub(objects, Ordering::Relaxed);
            // Publishes the lower numbers of pending objects and bytes.
            self.freed.fetch_add(objects as u64, Ordering::Release);
        };
        match garbage {
            Garbage::Entry(entry) => {
                entry.into_value().free_in_pieces(pause);
                count(1);
            }
            // Table by table, so that the counters show the progress.
            Garbage::Tables(flushed) => {
                for table in flushed.tables {
                    let keys = table.len();
                    drop(table);
                    count(keys);
                    pause();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_values::{Limits, Set, Value};

    use super::*;
    use crate::{Db, Expiry, Keyspace, Member, Scope, SlotSet};

    fn large(key: &str) -> Entry {
        let members = (0..1000).map(|number| format!("member {number}"));
        let set = Set::from_members(members, &Limits::default()).unwrap();
        Entry::new(key.as_bytes(), Value::Set(Box::new(set)))
    }

    /// Waits until `objects` objects were freed.
    fn await_freed(space: &Keyspace, objects: u64) {
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
        while space.reclaim().freed() < objects {
            assert!(std::time::Instant::now() < deadline, "only {} were freed", space.reclaim().freed());
            std::thread::yield_now();
        }
        assert_eq!((space.reclaim().freed(), space.reclaim().pending()), (objects, 0));
    }

    #[test]
    fn large_values_and_whole_databases_are_freed_elsewhere_and_counted() {
        static STOP: AtomicBool = AtomicBool::new(false);
        static PAUSES: AtomicUsize = AtomicUsize::new(0);
        let (space, mut member) = Member::for_test(2);
        let shared = Arc::clone(&space);
        let pause = || _ = PAUSES.fetch_add(1, Ordering::Relaxed);
        let thread = std::thread::spawn(move || shared.reclaim().run(|| STOP.load(Ordering::Acquire), pause));
        while !space.reclaim().running.load(Ordering::Acquire) {
            std::thread::yield_now();
        }
        let scope = Scope::for_test(1, Expiry::Remove);
        let keys = ["a", "b", "c", "d"];
        let mut view = member.view(SlotSet::of_keys(keys.into_iter().map(str::as_bytes)), &scope);
        for key in &keys {
            view.insert(Db(0), large(key));
        }
        let entry = view.remove(Db(0), b"a").unwrap();
        view.discard(entry, true);
        await_freed(&space, 1);
        assert!(PAUSES.load(Ordering::Relaxed) > 1, "a value of a thousand members is freed in pieces");
        let entry = view.remove(Db(0), b"b").unwrap();
        view.discard(entry, false);
        view.set_str(Db(0), b"b", b"small", None);
        drop(view);
        member.leave();
        let flushed = member.exclusively(|exclusive| exclusive.flush(Db(0)));
        assert_eq!(flushed.keys(), 3);
        space.reclaim().tables(flushed);
        await_freed(&space, 4);
        STOP.store(true, Ordering::Release);
        space.reclaim().wake();
        thread.join().unwrap();
    }

    #[test]
    fn the_bytes_that_wait_are_known_until_they_are_free() {
        let reclaim = Reclaim { running: AtomicBool::new(true), ..Reclaim::default() };
        let entry = large("k");
        let bytes = large("k").heap_bytes();
        reclaim.entry(entry);
        assert!(reclaim.pending_bytes().abs_diff(bytes) < bytes / 10, "{} of {bytes}", reclaim.pending_bytes());
        reclaim.run(|| reclaim.pending() == 0, || assert!(reclaim.pending_bytes() > 0));
        assert_eq!(reclaim.pending_bytes(), 0);
    }

    #[test]
    fn without_a_freeing_thread_nothing_waits() {
        let space = Keyspace::new(1);
        space.reclaim().entry(large("k"));
        assert_eq!((space.reclaim().pending(), space.reclaim().freed()), (0, 0));
    }
}
