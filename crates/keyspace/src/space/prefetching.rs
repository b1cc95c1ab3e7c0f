//! Hides the latency of memory from the lookups of requests that have not run yet, and from scans.

use quorate_values::dict::prefetch;

use super::{Db, Held, Hold, Keyspace, Locker, Place};
use crate::slot::Slot;
use crate::table::Table;

impl Locker {
    /// Prefetches the slot of a key that will be passed to [`Locker::prefetch_keys`].
    #[inline]
    pub fn prefetch_slot(&self, place: Place) {
        prefetch(&raw const self.space.cells[place.slot.index()]);
    }

    /// Prefetches the memory that a lookup of these keys reads, for all of them at the same time. A lookup of an
    /// uncached key waits for memory several times in a row, because each read tells the next address.
    ///
    /// All slots are locked together for the few hundred nanoseconds that this takes. A lock orders memory, so none may
    /// stand between the reads. Slots that other threads hold are skipped, not waited for.
    ///
    /// # Panics
    /// If the thread is quiet.
    pub fn prefetch_keys(&self, places: &[Place]) {
        assert!(self.participant.is_active(), "a quiet thread touches no keys");
        let space = &*self.space;
        for places in places.chunks(PREFETCHED) {
            let mut holds = [const { None }; PREFETCHED];
            let mut lookups = [None; PREFETCHED];
            for ((place, hold), lookup) in places.iter().zip(&mut holds).zip(&mut lookups) {
                *hold = Hold::try_on(space, place.slot);
                if hold.is_some() {
                    // SAFETY: the slot is held for as long as the reference is used, so nothing changes its data.
                    *lookup = unsafe { space.data(place.slot) }.table(place.db).map(|table| (table, place.hash));
                }
            }
            prefetch_entries(&lookups[..places.len()]);
        }
    }
}

/// The most keys in the slots that a scan holds together.
const SCANNED: usize = 128;

impl Held {
    /// Passes `first` and some of the next occupied slots to `each`, with their tables of `db`, while it returns true. Together they
    /// have at most `wanted` keys, unless `first` has more.
    ///
    /// A slot of a small keyspace has a key or two, so a scan of one slot at a time would wait for memory three times for each.
    /// This locks the slots together, but waits only for `first`.
    #[inline]
    pub(crate) fn visit_tables(
        &self,
        space: &Keyspace,
        db: Db,
        first: Slot,
        wanted: usize,
        mut each: impl FnMut(Slot, Option<&Table>) -> bool,
    ) {
        self.visit(space, first, || {
            // SAFETY: it is called only for slots that stay held until this closure ends.
            let table_of = |slot| unsafe { space.data(slot) }.table(db);
            let mut holds = [const { None }; PREFETCHED];
            let first_table = table_of(first);
            let mut tables = [(first, first_table); PREFETCHED];
            let mut last = first;
            let mut count = 1;
            let mut keys = first_table.map_or(0, Table::len);
            while count < PREFETCHED
                && keys < wanted.min(SCANNED)
                && let Some(slot) = space.next_occupied(db, last.index() + 1)
            {
                if !matches!(self, Held::All) {
                    let Some(hold) = Hold::try_on(space, slot) else { break };
                    holds[count] = Some(hold);
                }
                let table = table_of(slot);
                keys += table.map_or(0, Table::len);
                if keys > wanted.min(SCANNED) {
                    break;
                }
                if let Some(table) = table {
                    table.prefetch_first_cells();
                }
                tables[count] = (slot, table);
                last = slot;
                count += 1;
            }
            let tables = &tables[..count];
            for table in tables[1..].iter().filter_map(|(_, table)| *table) {
                table.prefetch_first_items();
            }
            for &(slot, table) in tables {
                if !each(slot, table) {
                    break;
                }
            }
        });
    }
}

/// Lookups to prefetch at a time. A processor has about as many reads under way.
pub(crate) const PREFETCHED: usize = 16;

/// Prefetches the entries with these hashes in these tables, one level of all lookups after the other.
#[inline]
pub(crate) fn prefetch_entries(lookups: &[Option<(&Table, u64)>]) {
    for (table, hash) in lookups.iter().flatten() {
        table.prefetch_segment(*hash);
    }
    for (table, hash) in lookups.iter().flatten() {
        table.prefetch_home(*hash);
    }
    let mut entries = [None; PREFETCHED];
    for (lookup, entry) in lookups.iter().zip(&mut entries) {
        *entry = lookup.and_then(|(table, hash)| table.prefetch_item(hash));
    }
    for entry in entries[..lookups.len()].iter().flatten() {
        entry.prefetch_value();
    }
}
