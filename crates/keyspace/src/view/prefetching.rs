//! Hides the latency of memory from commands on many keys.

use quorate_values::dict::hash_bytes;
use smallvec::SmallVec;

use super::KeyView;
use crate::space::{Db, prefetch_entries};
use crate::table::Table;

impl KeyView<'_> {
    /// The number of keys that [`KeyView::prefetch`] takes at a time. A processor has about as many reads under way.
    pub const PREFETCHED: usize = 16;

    /// Prefetches the memory that the lookups of these keys read, for all of them at the same time. The view must cover them.
    /// A single key would gain nothing.
    #[inline]
    pub fn prefetch<'k>(&self, db: Db, keys: impl ExactSizeIterator<Item = &'k &'k [u8]>) {
        if keys.len() < 2 {
            return;
        }
        let mut lookups: SmallVec<[(&Table, u64); 16]> = SmallVec::new();
        lookups.extend(keys.take(Self::PREFETCHED).filter_map(|key| {
            // SAFETY: `slot_of` has checked that the slot is held, and the view is borrowed, so nothing changes it.
            let table = unsafe { self.space.data(self.slot_of(key)) }.table(db)?;
            Some((table, hash_bytes(key)))
        }));
        prefetch_entries(lookups.iter().copied());
    }
}
