//! Keeps and undoes the changes of a view; see [`crate::undo`].

use super::{EntryMut, KeyView};
use crate::entry::Record;
use crate::slot::Slot;
use crate::space::Db;
use crate::undo::{Inverse, Resize, Undo};

impl KeyView<'_> {
    /// Saves old values from here on. The caller ends with [`KeyView::take_back`] or [`KeyView::keep_changes`].
    pub fn keep_undo(&mut self) {
        self.rare().undo = Some(Undo::default());
    }

    /// Continues the undo of an earlier view. No other thread may have changed its keys since.
    pub fn resume_undo(&mut self, undo: Undo) {
        self.rare().undo = Some(undo);
    }

    /// Removes the undo from this view, for [`KeyView::resume_undo`].
    pub fn take_undo(&mut self) -> Option<Undo> {
        self.rare.as_mut()?.undo.take()
    }

    /// Whether the next change of `key` must save its old value: the view has an undo, and no draft has that value.
    pub(super) fn undo_lacks(&self, slot: Slot, db: Db, key: &[u8]) -> bool {
        self.undo().is_some_and(|undo| undo.lacks(db, key))
            // SAFETY: the slot is held, and no mutable reference into it is alive.
            && !unsafe { self.space.data(slot) }.draft().is_some_and(|draft| draft.undo.has(db, key))
    }

    /// Copies the old value of `key`, unless it is saved already.
    #[cold]
    pub(super) fn save_for_undo(&mut self, slot: Slot, db: Db, hash: u64, key: &[u8]) {
        if self.undo_lacks(slot, db, key) {
            let old = self.table(slot, db).and_then(|table| table.find(hash, key)).map(Record::to_entry);
            self.undo_mut().expect("only an undo lacks a value").keep(db, key, old);
        }
    }

    /// Removes `key` for client `by`, expired or not, and frees it. An undo takes the entry without a copy.
    pub(super) fn dispose(&mut self, db: Db, key: &[u8], by: u64, lazily: bool) -> bool {
        let slot = self.slot_of(key);
        let hash = self.hash_of(key);
        let is_wanted = self.undo_lacks(slot, db, key);
        self.save_for_walk(slot, db, hash, key);
        let Some(entry) = self.unlink(slot, db, hash, key, by) else { return false };
        match self.undo_mut().filter(|_| is_wanted) {
            Some(undo) => undo.keep(db, key, Some(entry)),
            None => self.discard(entry, lazily),
        }
        true
    }

    /// Records that a key was created or removed.
    #[cold]
    pub(super) fn note_resized(&mut self, db: Db, slot: Slot, keys: i64) {
        if let Some(undo) = self.undo_mut() {
            undo.resized.push(Resize { db, slot, keys });
        }
    }

    /// Marks the slots as empty that have lost their last key under this undo.
    fn vacate(&self, undo: &Undo) {
        for Resize { db, slot, .. } in &undo.resized {
            if self.table(*slot, *db).is_none_or(|table| table.is_empty()) {
                self.space.set_occupied(*db, *slot, false);
            }
        }
    }

    #[inline]
    pub(crate) fn undo(&self) -> Option<&Undo> {
        self.rare.as_ref()?.undo.as_ref()
    }

    fn undo_mut(&mut self) -> Option<&mut Undo> {
        self.rare.as_mut()?.undo.as_mut()
    }

    /// Rough size in bytes of the copies made so far, plus those that a change of `keys` would need; 0 without an undo.
    pub fn undo_weight<'k>(&self, db: Db, keys: impl Iterator<Item = &'k [u8]>) -> usize {
        let Some(undo) = self.undo() else { return 0 };
        let fresh = keys.filter(|key| !undo.has(db, key) && !undo.has_inverse(db, key));
        undo.weight() + fresh.filter_map(|key| self.peek_raw(db, key)).map(Record::weight).sum::<usize>()
    }

    /// Spares the copy of `key` until [`KeyView::end_inverses`], if `invert` returns an inverse of the next command. A
    /// command that removes or replaces the key still causes a copy.
    pub fn add_inverse(&mut self, db: Db, key: &[u8], invert: impl FnOnce(&Record) -> Option<Inverse>) {
        if !self.undo_lacks(self.slot_of(key), db, key) {
            return;
        }
        let inverse = self.peek(db, key).filter(|entry| entry.field_expiry().is_none()).and_then(invert);
        if let (Some(inverse), Some(undo)) = (inverse, self.undo_mut()) {
            undo.inverses.push((db, key.into(), inverse));
            undo.current += 1;
        }
    }

    /// The command that the last inverses belong to has run.
    #[inline]
    pub fn end_inverses(&mut self) {
        if let Some(undo) = self.undo_mut() {
            undo.current = 0;
        }
    }

    /// Makes the changes since [`KeyView::keep_undo`] final, and tells the clients that watch their keys.
    pub fn keep_changes(&mut self) {
        let Some(undo) = self.take_undo() else { return };
        self.vacate(&undo);
        for (db, key) in undo.watched.take() {
            // SAFETY: `slot_of` has checked that the slot is held. No other reference into it is alive.
            unsafe { self.space.data_mut(self.slot_of(&key)) }.touch(db, &key);
        }
        for copies_of_key in undo.copies.into_values() {
            for (_, old) in copies_of_key {
                if let Some(entry) = old.filter(|entry| entry.is_large()) {
                    self.discard(entry, true);
                }
            }
        }
    }

    /// Undoes all changes since [`KeyView::keep_undo`], including the removal of expired keys.
    pub fn take_back(&mut self) {
        self.undo_changes();
        if let Some(rare) = &mut self.rare {
            rare.ready.clear();
        }
    }

    pub(super) fn undo_changes(&mut self) {
        let Some(undo) = self.undo_mut() else { return };
        undo.is_reverting = true;
        let copies = std::mem::take(&mut undo.copies);
        let inverses = std::mem::take(&mut undo.inverses);
        for (key, copies) in copies {
            for (db, old) in copies {
                match old {
                    Some(old) => self.insert(db, old),
                    None => _ = self.dispose(db, &key, self.scope.acting.get(), true),
                }
            }
        }
        for (db, key, inverse) in inverses.into_iter().rev() {
            let slot = self.slot_of(&key);
            let hash = self.hash_of(&key);
            self.before_change(slot, db, hash, &key);
            // SAFETY: the slot is held, and no other reference into it is alive.
            let entry = unsafe { self.space.data_mut(slot) }.table_mut(db).get_mut(hash, &key);
            let entry = entry.expect("a key that was removed has come back as a copy");
            inverse(&mut EntryMut::new(entry, self.space, self.counters, slot, db));
        }
        let undo = self.take_undo().expect("it was there at the start");
        self.vacate(&undo);
        self.rare().notices.clear();
    }
}
