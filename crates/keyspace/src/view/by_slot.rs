//! The keys of one slot, for moving the slot to another node.

use quorate_values::dict::hash_bytes;

use super::KeyView;
use crate::entry::Record;
use crate::slot::Slot;
use crate::slot_set::SlotSet;
use crate::space::Db;

/// The position at which [`KeyView::scan_slot`] visits a key.
pub fn place_in_walk(key: &[u8]) -> u64 {
    hash_bytes(key)
}

/// Entries scanned at a time.
const BITE: usize = 1024;

impl KeyView<'_> {
    /// The slots that the view has locked; none with exclusive access.
    pub fn held_slots(&self) -> crate::SlotSet {
        if let crate::space::Held::Slots(slots) = &self.held { slots.clone() } else { crate::SlotSet::None }
    }

    /// Number of keys in a slot, including expired ones.
    pub fn count_in(&mut self, db: Db, slot: Slot) -> usize {
        self.held.visit(self.space, slot, || {
            // SAFETY: the slot is held for the time of the visit.
            let (table, draft) = unsafe { (self.space.data(slot).table(db), self.hidden_draft(slot)) };
            draft.map_or(table.map_or(0, |table| table.len()), |draft| draft.count(db, table))
        })
    }

    /// Number of keys in a slot in all databases, including expired ones.
    pub fn count_in_all(&mut self, slot: Slot) -> usize {
        // SAFETY: the slot is held for the time of the visit.
        self.held
            .visit(self.space, slot, || unsafe { self.space.data(slot) }.tables().map(|(_, table)| table.len()).sum())
    }

    /// The first database from `from` on in which a slot has keys.
    pub fn next_database(&mut self, slot: Slot, from: usize) -> Option<Db> {
        self.held.visit(self.space, slot, || {
            // SAFETY: the slot is held for the time of the visit.
            let mut tables = unsafe { self.space.data(slot) }.tables();
            tables.find(|(db, table)| db.index() >= from && !table.is_empty()).map(|(db, _)| db)
        })
    }

    /// Scans about `budget` entries of a slot from `cursor` on, including expired ones. Returns the next cursor; 0 at
    /// the end. An entry is visited before a cursor if and only if [`place_in_walk`] of its key is less. This also
    /// holds for keys that are created or removed between two calls.
    ///
    /// # Panics
    /// If the view doesn't cover the slot.
    pub fn scan_slot(&self, db: Db, slot: Slot, cursor: u64, budget: usize, each: impl FnMut(&Record)) -> u64 {
        assert!(self.covers(&SlotSet::One(slot)), "a scan of a slot needs its lock");
        // SAFETY: the view holds the slot's lock, or has exclusive access.
        match unsafe { (self.space.data(slot).table(db), self.hidden_draft(slot)) } {
            (table, None) => table.map_or(0, |table| table.scan(cursor, budget, each)),
            (table, Some(draft)) => draft.scan(db, table, cursor, budget, each),
        }
    }

    /// Up to `most` keys of a slot, including expired ones.
    pub fn keys_in(&mut self, db: Db, slot: Slot, most: usize) -> Vec<Box<[u8]>> {
        let mut keys: Vec<Box<[u8]>> = Vec::new();
        self.held.visit(self.space, slot, || {
            // SAFETY: the slot is held for the time of the visit.
            let (table, draft) = unsafe { (self.space.data(slot).table(db), self.hidden_draft(slot)) };
            let mut cursor = 0;
            while keys.len() < most {
                let each = |entry: &Record| keys.push(entry.key().into());
                cursor = match draft {
                    None => table.map_or(0, |table| table.scan(cursor, BITE, each)),
                    Some(draft) => draft.scan(db, table, cursor, BITE, each),
                };
                if cursor == 0 {
                    break;
                }
            }
        });
        keys.truncate(most);
        keys
    }
}
