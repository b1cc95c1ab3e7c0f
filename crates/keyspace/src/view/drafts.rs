//! Drafts: changes of a slot that outlast their view, but are not committed yet.
//!
//! A transaction over shards changes keys in place, and leaves the undo with their slot. Its intent keeps other requests away from
//! the values. Commands that only list or count keys don't wait: they get the names as they were before the draft.
//!
//! Any thread may drop a draft at any time. The transaction has the effects of its commands, and applies them again.

use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use quorate_stdx::Rng;
use quorate_values::dict::hash_bytes;
use smallvec::SmallVec;

use super::{KeyView, Scope};
use crate::bitmap::Bitmap;
use crate::entry::Record;
use crate::slot::Slot;
use crate::space::{Db, Exclusive, Keyspace, SlotData};
use crate::table::Table;
use crate::undo::{Resize, Undo};

/// The totals of all drafts.
pub struct Drafts {
    pub(crate) slots: Bitmap,
    /// For each database, the keys that drafts have created, less those that they have removed.
    added: Box<[AtomicI64]>,
    bytes: AtomicUsize,
}

impl Drafts {
    pub(crate) fn new(databases: usize) -> Drafts {
        let added = (0..databases).map(|_| AtomicI64::new(0)).collect();
        Drafts { slots: Bitmap::default(), added, bytes: AtomicUsize::new(0) }
    }

    /// Whether the slot has a draft; a hint unless its lock is held.
    pub fn has(&self, slot: Slot) -> bool {
        self.slots.has(slot)
    }

    /// Rough size of the old values in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// The draft of one slot. The slot's lock guards it.
#[derive(Default)]
pub(crate) struct Draft {
    pub(crate) undo: Undo,
    /// As [`Drafts::added`].
    added: SmallVec<(Db, i64), 1>,
    bytes: usize,
}

impl Draft {
    /// Number of keys in the slot before the draft. `table` has the present ones.
    pub(crate) fn count(&self, db: Db, table: Option<&Table>) -> usize {
        let added = self.added.iter().find(|(at, _)| *at == db).map_or(0, |(_, added)| *added);
        table.map_or(0, Table::len).saturating_add_signed(-added as isize)
    }

    /// As [`quorate_values::dict::Dict::scan`], for the keys before the draft. A value that has changed in place is the present one.
    pub(crate) fn scan(
        &self,
        db: Db,
        table: Option<&Table>,
        from: u64,
        budget: usize,
        mut each: impl FnMut(&Record),
    ) -> u64 {
        let unchanged = |entry: &Record| {
            if !self.undo.has(db, entry.key()) {
                each(entry);
            }
        };
        let next = table.map_or(0, |table| table.scan(from, budget, unchanged));
        let is_passed = |key: &[u8]| {
            let at = hash_bytes(key);
            at >= from && (next == 0 || at < next)
        };
        for old_entry in self.undo.old_entries(db).filter(|entry| is_passed(entry.key())) {
            each(old_entry);
        }
        next
    }

    /// A random entry from before the draft.
    pub(crate) fn random<'d>(&'d self, db: Db, table: Option<&'d Table>, rng: &mut Rng) -> Option<&'d Record> {
        let unchanged = table.into_iter().flat_map(|table| table.iter());
        let mut all = unchanged.filter(|entry| !self.undo.has(db, entry.key())).chain(self.undo.old_entries(db));
        all.nth(rng.below(self.count(db, table).max(1) as u64) as usize)
    }
}

impl SlotData {
    pub(crate) fn draft(&self) -> Option<&Draft> {
        self.extras.as_ref()?.draft.as_deref()
    }
}

impl Keyspace {
    /// As [`Keyspace::len`], without the changes of drafts.
    pub fn committed_len(&self, db: Db) -> usize {
        self.len(db).saturating_add_signed(-self.drafts().added[db.index()].load(Ordering::Relaxed) as isize)
    }
}

impl Exclusive<'_> {
    /// Takes all drafts back, so that the keyspace has only committed data.
    pub fn drop_drafts(&mut self) {
        let scope = Scope::for_reverting();
        let mut view = self.view(&scope);
        while let Some(slot) = view.space.drafts().slots.next(0) {
            view.drop_draft(slot);
        }
    }
}

impl KeyView<'_> {
    /// The draft whose changes this view must hide. A view with an undo works for the draft's transaction.
    ///
    /// # Safety
    /// The slot is held while the reference lives, and nothing changes it.
    #[inline]
    pub(crate) unsafe fn hidden_draft(&self, slot: Slot) -> Option<&Draft> {
        // SAFETY: the caller vouches for it.
        unsafe { self.space.data(slot) }.draft().filter(|_| self.undo().is_none())
    }

    /// Whether `key` existed before the draft of its slot. Its slot need not be held, if the view holds no other one.
    pub fn has_committed(&self, db: Db, key: &[u8]) -> bool {
        let slot = Slot::of(key);
        self.held.visit(self.space, slot, || {
            // SAFETY: the slot is held for the time of the visit.
            let (data, draft) = unsafe { (self.space.data(slot), self.hidden_draft(slot)) };
            let present = || data.table(db)?.find(hash_bytes(key), key);
            let entry = draft.and_then(|draft| draft.undo.old_entry(db, key)).unwrap_or_else(present);
            entry.is_some_and(|entry| self.scope.expiry == super::Expiry::Ignore || !self.is_due(entry))
        })
    }

    /// Adds the changes since [`KeyView::keep_undo`] to the drafts of their slots.
    pub fn add_to_drafts(&mut self) {
        let Some(undo) = self.take_undo() else { return };
        let drafts = self.space.drafts();
        // A key's inverses are older than its copy.
        for (db, key, inverse) in undo.inverses {
            self.draft_mut(self.slot_of(&key)).undo.inverses.push((db, key, inverse));
        }
        for (key, copies) in undo.copies {
            let draft = self.draft_mut(self.slot_of(&key));
            for (db, old) in copies {
                let bytes = old.as_ref().map_or(0, |old| old.sampled_bytes(SAMPLES));
                draft.bytes += bytes;
                drafts.bytes.fetch_add(bytes, Ordering::Relaxed);
                draft.undo.keep(db, &key, old);
            }
        }
        for (db, key) in undo.watched.into_inner() {
            self.draft_mut(self.slot_of(&key)).undo.watched.get_mut().push((db, key));
        }
        for Resize { db, slot, keys } in undo.resized {
            drafts.added[db.index()].fetch_add(keys, Ordering::Relaxed);
            let added = &mut self.draft_mut(slot).added;
            match added.iter_mut().find(|(at, _)| *at == db) {
                Some((_, added)) => *added += keys,
                None => added.push((db, keys)),
            }
        }
    }

    /// Makes the draft of `slot` final. Returns false if it has none.
    pub fn keep_draft(&mut self, slot: Slot) -> bool {
        self.end_draft(slot, KeyView::keep_changes)
    }

    /// Takes the draft of `slot` back, if it has one.
    pub fn drop_draft(&mut self, slot: Slot) {
        self.end_draft(slot, KeyView::undo_changes);
    }

    /// The view must have no undo of its own.
    fn end_draft(&mut self, slot: Slot, end: impl FnOnce(&mut Self)) -> bool {
        self.require(slot);
        // SAFETY: the slot is held, and no other reference into it is alive.
        let data = unsafe { self.space.data_mut(slot) };
        let Some(draft) = data.extras.as_mut().and_then(|extras| extras.draft.take()) else { return false };
        let Draft { mut undo, added, bytes } = *draft;
        // A blocked client of another node may have looked at the draft.
        let is_awaited = |(db, key): &(Db, &[u8])| data.extras.as_ref().is_some_and(|extras| extras.awaits(*db, key));
        let awaited: Vec<(Db, Box<[u8]>)> = undo.keys().filter(is_awaited).map(|(db, key)| (db, key.into())).collect();
        data.trim_extras();
        undo.resized.extend(added.iter().map(|&(db, keys)| Resize { db, slot, keys }));
        self.resume_undo(undo);
        end(self);
        for (db, key) in &awaited {
            self.note_ready(*db, key);
        }

        let drafts = self.space.drafts();
        for (db, keys) in &added {
            drafts.added[db.index()].fetch_sub(*keys, Ordering::Relaxed);
        }
        drafts.bytes.fetch_sub(bytes, Ordering::Relaxed);
        drafts.slots.set(slot, false);
        true
    }

    fn draft_mut(&mut self, slot: Slot) -> &mut Draft {
        self.require(slot);
        self.space.drafts().slots.set(slot, true);
        // SAFETY: the slot is held. The view is borrowed mutably, so no other reference into the slot is alive.
        unsafe { self.space.data_mut(slot) }.extras().draft.get_or_insert_default()
    }
}

/// Elements by which the size of an old value is estimated.
const SAMPLES: usize = 16;

#[cfg(all(test, not(loom)))]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use quorate_values::ValueRef;

    use super::*;
    use crate::{Expiry, SlotSet};

    type Model = BTreeMap<Vec<u8>, Vec<u8>>;

    fn scanned(view: &mut KeyView<'_>, db: Db, budget: usize) -> Model {
        let mut found = Model::new();
        let mut cursor = 0;
        loop {
            cursor = view.scan(db, cursor, budget, |entry| {
                let ValueRef::Str(text) = entry.value() else { panic!("all values are strings") };
                found.insert(entry.key().to_vec(), text.to_vec());
            });
            if cursor == 0 {
                return found;
            }
        }
    }

    #[test]
    fn others_list_and_count_the_keys_from_before_a_draft_until_it_is_kept() {
        for seed in 0..200 {
            let space = Arc::new(Keyspace::new(2));
            let mut rng = Rng::new(seed);
            let mut member = space.join();
            let scope = Scope::for_test(0, Expiry::Remove);
            let db = Db(seed as u16 % 2);
            let slot = Slot::of(b"t");
            let names = 1 << rng.below(8);
            let mut committed = Model::new();
            let mut drafted = Model::new();
            for step in 0..100 {
                member.enter();
                let mut view = member.view(SlotSet::One(slot), &scope);
                let key = format!("{{t}}{}", rng.below(names)).into_bytes();
                match rng.below(20) {
                    0 => {
                        _ = view.keep_draft(slot);
                        committed = drafted.clone();
                    }
                    1 => {
                        () = view.drop_draft(slot);
                        drafted = committed.clone();
                    }
                    choice => {
                        view.keep_undo();
                        if choice < 9 {
                            assert_eq!(view.delete(db, &key, false), drafted.remove(&key).is_some());
                        } else {
                            view.set_str(db, &key, format!("v{step}").as_bytes(), None);
                            drafted.insert(key.clone(), format!("v{step}").into_bytes());
                        }
                        view.add_to_drafts();
                    }
                }
                drop(view);
                let mut view = member.view(SlotSet::None, &scope);
                assert_eq!(scanned(&mut view, db, 1 + rng.below(9) as usize), committed, "seed {seed}");
                assert_eq!([view.count_in(db, slot), space.committed_len(db)], [committed.len(); 2], "seed {seed}");
                assert_eq!(view.has_committed(db, &key), committed.contains_key(&key), "seed {seed}");
                let random = view.random_key(db);
                assert!(random.map_or(committed.is_empty(), |key| committed.contains_key(&*key)), "seed {seed}");
                view.keep_undo();
                assert_eq!(scanned(&mut view, db, 100), drafted, "seed {seed}");
                drop(view);
                member.leave();
            }
            member.exclusively(|exclusive| exclusive.drop_drafts());
            assert_eq!((space.len(db), space.drafts().bytes()), (committed.len(), 0));
            assert_eq!(space.next_occupied(db, 0).is_none(), committed.is_empty(), "seed {seed}");
        }
    }
}
