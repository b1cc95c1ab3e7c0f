//! Snapshots without a fork: the whole keyspace exactly as it was at one moment, in bounded memory.
//!
//! A walk begins with exclusive access; this is the snapshot's moment. It then visits slot after slot under the slot's
//! lock, in small steps, and passes each entry to a [`Sink`]. A thread that changes a key that the walk has not reached
//! passes the old value to the sink first. The walk skips that key later.
//!
//! ```text
//!   slots   0 ........ cursor ........ 16383
//!           walked   │ within: db,    not reached: old values are
//!           changes  │ position in    saved before the first change,
//!           are free │ hash order     and the key is remembered as saved
//! ```
//!
//! So every entry that existed at the moment is passed on exactly once, with its value of that moment. Later entries
//! are not.

use std::collections::HashSet;
use std::sync::{Arc, atomic};

use quorate_values::size_class;

use crate::entry::Record;
use crate::extras::Extras;
use crate::slot::{SLOTS, Slot};
use crate::slot_set::SlotSet;
use crate::space::{Db, Exclusive, Member, SlotData};
use crate::sync::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use crate::view::Scope;

/// Takes the entries of a snapshot, in no particular order of databases. It is called under a slot's lock. It must copy
/// and return, and not wait for anything that may wait for a slot or for exclusive access.
///
/// The walker and writing threads call it at the same time. Any lock within the sink must be held for short moments
/// only: the walker may lose its CPU while it holds one, and then delays every thread that waits for it.
pub trait Sink: Send + Sync {
    /// Takes one entry as it was at the snapshot's moment. Only the walker calls it.
    fn entry(&self, db: Db, entry: &Record);

    /// Takes the same from a thread that is about to change the entry.
    fn old(&self, db: Db, entry: &Record);

    /// Called by the walker after each step, with the step's result. It holds no slot then.
    fn bitten(&self, _: Step) {}
}

/// A walk under way.
pub struct Walk {
    databases: usize,
    /// The slot that the walk is in; all lower slots are done.
    cursor: AtomicUsize,
    cancelled: AtomicBool,
    /// Position within the current slot. That slot's lock orders every access.
    db: AtomicUsize,
    position: AtomicU64,
    sink: Box<dyn Sink>,
    /// See [`Walk::begin`].
    bytes: Arc<atomic::AtomicUsize>,
}

/// The result of a walk's step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Entries are left.
    More,
    /// All entries were passed on.
    Done,
    /// The walk was cancelled: the sink's data is not a snapshot.
    Cancelled,
}

impl Walk {
    /// Begins a walk; the snapshot shows this moment. While it walks, `bytes` includes the memory of the saved keys' names.
    ///
    /// # Panics
    /// If another walk is under way.
    pub fn begin(exclusive: &mut Exclusive<'_>, sink: Box<dyn Sink>, bytes: Arc<atomic::AtomicUsize>) -> Arc<Walk> {
        exclusive.drop_drafts();
        let space = exclusive.space();
        let walk = Arc::new(Walk {
            databases: space.databases(),
            cursor: AtomicUsize::new(0),
            cancelled: AtomicBool::new(false),
            db: AtomicUsize::new(0),
            position: AtomicU64::new(0),
            sink,
            bytes,
        });
        // SAFETY: `Exclusive` proves that no other thread is active.
        unsafe {
            assert!(space.walk().is_none(), "one walk at a time");
            space.set_walk(Some(Arc::clone(&walk)));
        }
        walk
    }

    /// Ends the walk, finished or not. Call it when the walker has stopped.
    pub fn end(exclusive: &mut Exclusive<'_>) {
        let space = exclusive.space();
        // SAFETY: `Exclusive` proves that no other thread is active.
        unsafe {
            // A finished walk has left no saved keys, and a search for them would delay every thread.
            if let Some(walk) = space.walk() {
                for slot in (walk.cursor.load(Ordering::Relaxed)..SLOTS).filter_map(Slot::new) {
                    walk.forget_saved(space.data_mut(slot));
                }
            }
            space.set_walk(None);
        }
    }

    /// Cancels the walk, because everything changes at once (FLUSHALL, SWAPDB, a full sync).
    pub fn cancel(&self) {
        // Publishes the caller's own flag, by which the snapshot's thread tells a cancellation from a failure.
        self.cancelled.store(true, Ordering::Release);
    }

    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Acquire)
    }

    /// Walks about `budget` more entries. The member must be active and hold no view.
    pub fn step(&self, member: &mut Member, scope: &Scope, budget: usize) -> Step {
        let step = self.bite(member, scope, budget);
        self.sink.bitten(step);
        step
    }

    fn bite(&self, member: &mut Member, scope: &Scope, budget: usize) -> Step {
        let mut left = budget;
        loop {
            if self.is_cancelled() {
                return Step::Cancelled;
            }
            let Some(slot) = Slot::new(self.cursor.load(Ordering::Relaxed)) else { return Step::Done };
            if left == 0 {
                return Step::More;
            }
            let view = member.view(SlotSet::One(slot), scope);
            // SAFETY: the view holds the slot's lock.
            let data = unsafe { view.space().data_mut(slot) };
            left = self.walk_slot(data, slot, left);
        }
    }

    /// Walks within one slot and returns the rest of the budget.
    fn walk_slot(&self, data: &mut SlotData, slot: Slot, budget: usize) -> usize {
        let mut number = self.db.load(Ordering::Relaxed);
        let mut at = self.position.load(Ordering::Relaxed);
        let mut left = budget;
        while number < self.databases {
            let db = Db(number as u16);
            if let Some(table) = data.table(db) {
                let saved = data.extras.as_ref().map(|extras| &extras.saved);
                at = table.scan(at, left, |entry| {
                    left = left.saturating_sub(1);
                    let skip =
                        saved.is_some_and(|saved| !saved.is_empty() && saved.contains(&(db, entry.key().into())));
                    if !skip {
                        self.sink.entry(db, entry);
                    }
                });
                if at != 0 {
                    self.db.store(number, Ordering::Relaxed);
                    self.position.store(at, Ordering::Relaxed);
                    return 0;
                }
            }
            number += 1;
            at = 0;
        }
        self.db.store(0, Ordering::Relaxed);
        self.position.store(0, Ordering::Relaxed);
        self.forget_saved(data);
        // A thread that locks the next slot and sees the cursor there also sees the position reset to the slot's
        // beginning.
        self.cursor.store(slot.index() + 1, Ordering::Release);
        left
    }

    fn forget_saved(&self, data: &mut SlotData) {
        let Some(extras) = &mut data.extras else { return };
        let saved = std::mem::take(&mut extras.saved);
        let bytes = table_bytes(&saved) + saved.into_iter().map(|(_, key)| size_class(key.len())).sum::<usize>();
        data.trim_extras();
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Called before `key` changes, under the lock of its slot.
    #[cold]
    pub(crate) fn before_change(&self, data: &mut SlotData, slot: Slot, db: Db, hash: u64, key: &[u8]) {
        // Only the walker moves the cursor, and only under the lock of its current slot. So for our slot the comparison
        // can't change while we hold the lock.
        let cursor = self.cursor.load(Ordering::Acquire);
        if slot.index() < cursor || self.is_cancelled() {
            return;
        }
        let within = || (self.db.load(Ordering::Relaxed), self.position.load(Ordering::Relaxed));
        if slot.index() == cursor && (db.index(), hash) < within() {
            return;
        }
        let saved = &mut data.extras().saved;
        let before = table_bytes(saved);
        let is_new = saved.insert((db, key.into()));
        let name = if is_new { size_class(key.len()) } else { 0 };
        self.bytes.fetch_add(table_bytes(saved) - before + name, Ordering::Relaxed);
        if !is_new {
            return;
        }
        if let Some(entry) = data.table(db).and_then(|table| table.find(hash, key)) {
            self.sink.old(db, entry);
        }
    }
}

/// Bytes that a slot takes for its saved keys, without their names.
fn table_bytes(saved: &HashSet<(Db, Box<[u8]>)>) -> usize {
    match saved.capacity() {
        0 => 0,
        // The set has a power of two of buckets, each with a control byte.
        keys => {
            let buckets = keys.next_power_of_two() * (size_of::<(Db, Box<[u8]>)>() + 1);
            size_class(size_of::<Extras>()) + size_class(buckets + 16)
        }
    }
}

#[cfg(all(test, loom))]
mod model {
    use loom::thread;
    use quorate_values::dict::hash_bytes;

    use super::*;
    use crate::entry::Entry;

    /// Counts the old values.
    struct OldValues(Arc<AtomicUsize>);

    impl Sink for OldValues {
        fn entry(&self, _: Db, _: &Record) {}

        fn old(&self, _: Db, _: &Record) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// A walk that has nearly finished slot 0.
    fn walk(old_values: Arc<AtomicUsize>) -> Arc<Walk> {
        Arc::new(Walk {
            databases: 1,
            cursor: AtomicUsize::new(0),
            cancelled: AtomicBool::new(false),
            db: AtomicUsize::new(0),
            position: AtomicU64::new(u64::MAX),
            sink: Box::new(OldValues(old_values)),
            bytes: Arc::default(),
        })
    }

    #[test]
    fn a_writer_saves_the_old_value_while_the_cursor_moves_to_its_slot() {
        loom::model(|| {
            let old_values = Arc::new(AtomicUsize::new(0));
            let walk = walk(Arc::clone(&old_values));
            let other = Arc::clone(&walk);
            let writer = thread::spawn(move || {
                let hash = hash_bytes(b"k");
                let mut data = SlotData::default();
                data.table_mut(Db(0)).insert_new(hash, Entry::string(b"k", b"old", None));
                other.before_change(&mut data, Slot::new(1).unwrap(), Db(0), hash, b"k");
            });
            walk.walk_slot(&mut SlotData::default(), Slot::new(0).unwrap(), 1);
            writer.join().unwrap();
            assert_eq!(old_values.load(Ordering::Relaxed), 1);
        });
    }

    #[test]
    fn a_thread_that_sees_the_cancellation_sees_its_reason() {
        loom::model(|| {
            let walk = walk(Arc::default());
            let is_unwanted = Arc::new(AtomicBool::new(false));
            let walker = {
                let walk = Arc::clone(&walk);
                let is_unwanted = Arc::clone(&is_unwanted);
                thread::spawn(move || walk.is_cancelled() && !is_unwanted.load(Ordering::Acquire))
            };
            is_unwanted.store(true, Ordering::Release);
            walk.cancel();
            let reports_failure = walker.join().unwrap();
            assert!(!reports_failure);
        });
    }
}
