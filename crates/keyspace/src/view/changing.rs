//! An entry that a view lends for a change. Afterwards the counts of expiring keys and the slot's soonest expiry are
//! updated.

use quorate_stdx::UnixMs;
use quorate_values::dict::Handle;

use super::note_expiry;
use crate::counters::Counters;
use crate::entry::Entry;
use crate::slot::Slot;
use crate::space::{Db, Keyspace};
use crate::table::{Expiring, Lent};

#[derive(Clone, Copy, PartialEq)]
struct Expiries {
    key: Option<UnixMs>,
    /// The soonest expiry of a field.
    field: Option<UnixMs>,
}

/// An entry that may be changed. Dropping it updates the counts of keys with an expiry.
pub struct EntryMut<'v> {
    entry: Handle<'v, Entry>,
    expiring: &'v mut Expiring,
    /// The expiries before the change.
    before: Expiries,
    space: &'v Keyspace,
    counters: &'v Counters,
    slot: Slot,
    db: Db,
}

impl<'v> EntryMut<'v> {
    pub(super) fn new(lent: Lent<'v>, space: &'v Keyspace, counters: &'v Counters, slot: Slot, db: Db) -> EntryMut<'v> {
        let (entry, expiring) = lent;
        let before = Expiries { key: entry.expiry(), field: entry.field_expiry() };
        EntryMut { entry, expiring, before, space, counters, slot, db }
    }
}

impl std::ops::Deref for EntryMut<'_> {
    type Target = Entry;
    fn deref(&self) -> &Entry {
        &self.entry
    }
}

impl std::ops::DerefMut for EntryMut<'_> {
    fn deref_mut(&mut self) -> &mut Entry {
        &mut self.entry
    }
}

impl Drop for EntryMut<'_> {
    fn drop(&mut self) {
        let after = Expiries { key: self.entry.expiry(), field: self.entry.field_expiry() };
        if after == self.before {
            return;
        }
        let change =
            |after: Option<UnixMs>, before: Option<UnixMs>| i64::from(after.is_some()) - i64::from(before.is_some());
        let volatile = change(after.key, self.before.key);
        let fielded = change(after.field, self.before.field);
        if volatile != 0 {
            self.expiring.volatile.add(volatile);
            self.counters.expires[self.db.index()].add(volatile);
        }
        if fielded != 0 {
            self.expiring.fielded.add(fielded);
            self.counters.fielded[self.db.index()].add(fielded);
        }
        for at in [after.key, after.field].into_iter().flatten() {
            note_expiry(self.space, self.slot, at);
        }
    }
}
