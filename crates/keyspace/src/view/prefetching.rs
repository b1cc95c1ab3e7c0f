//! Hides the latency of memory from commands on many keys.

use quorate_values::dict::hash_bytes;

use super::KeyView;
use crate::space::Db;
use crate::space::prefetching::{PREFETCHED, prefetch_entries};

/// The lines of more keys would push those of the first ones out of the processor's second cache.
const MOST_KEYS: usize = 1024;

impl KeyView<'_> {
    /// Prefetches the memory that the lookups of these keys read, for many of them at the same time. The view must cover them.
    pub fn prefetch<'k>(&self, db: Db, keys: impl Iterator<Item = &'k [u8]>) {
        let mut keys = keys.take(MOST_KEYS).peekable();
        while keys.peek().is_some() {
            let mut lookups = [None; PREFETCHED];
            for (lookup, key) in lookups.iter_mut().zip(&mut keys) {
                *lookup = self.table(self.slot_of(key), db).map(|table| (table, hash_bytes(key)));
            }
            prefetch_entries(&lookups);
        }
    }
}
