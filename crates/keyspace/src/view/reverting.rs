//! Keeps and undoes the changes of a view; see [`crate::undo`].

use super::{EntryMut, KeyView};
use crate::entry::Record;
use crate::space::Db;
use crate::undo::{Inverse, Undo};

impl KeyView<'_> {
    /// Saves old values from here on. The caller ends with [`KeyView::take_back`] or [`KeyView::keep_changes`].
    pub fn keep_undo(&mut self) {
        self.rare().undo = Some(Undo::default());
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
        if self.undo().is_none_or(|undo| undo.has(db, key)) {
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
        let Some(undo) = self.rare.as_mut().and_then(|rare| rare.undo.take()) else { return };
        for (db, key) in undo.watched.take() {
            // SAFETY: `slot_of` has checked that the slot is held. No other reference into it is alive.
            unsafe { self.space.data_mut(self.slot_of(&key)) }.touch(db, &key);
        }
    }

    /// Undoes all changes since [`KeyView::keep_undo`], including the removal of expired keys.
    pub fn take_back(&mut self) {
        let Some(undo) = self.undo_mut() else { return };
        undo.is_reverting = true;
        let (copies, inverses) = (std::mem::take(&mut undo.copies), std::mem::take(&mut undo.inverses));
        for (key, copies) in copies {
            for (db, old) in copies {
                match old {
                    Some(old) => self.insert(db, old),
                    None => drop(self.remove_raw(db, &key)),
                }
            }
        }
        for (db, key, inverse) in inverses.into_iter().rev() {
            let (slot, hash) = (self.slot_of(&key), self.hash_of(&key));
            self.before_change(slot, db, hash, &key);
            // SAFETY: the slot is held, and no other reference into it is alive.
            let entry = unsafe { self.space.data_mut(slot) }.table_mut(db).get_mut(hash, &key);
            let entry = entry.expect("a key that was removed has come back as a copy");
            inverse(&mut EntryMut::new(entry, self.space, self.counters, slot, db));
        }
        let rare = self.rare();
        rare.undo = None;
        rare.notices.clear();
        rare.ready.clear();
    }
}
