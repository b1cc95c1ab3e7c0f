//! The keys of one database in one slot.

use std::ops::Deref;

use quorate_values::dict::{Dict, Handle};

use crate::entry::{Entry, Record};

/// A small table of entries, with their number and the number of those that have an expiry.
#[derive(Default)]
pub(crate) struct Table {
    entries: Dict<Entry>,
    /// Counted here too, because FLUSHALL and RANDOMKEY ask many tables, whose own memory is in no cache.
    len: u32,
    pub(crate) expiring: Expiring,
}

/// The numbers of a table's entries in which something expires.
#[derive(Default)]
pub(crate) struct Expiring {
    /// Entries with an expiry.
    pub(crate) volatile: Count,
    /// Hashes with fields that expire.
    pub(crate) fielded: Count,
}

#[derive(Default)]
pub(crate) struct Count(u32);

impl Count {
    pub(crate) fn get(&self) -> usize {
        self.0 as usize
    }

    #[inline]
    pub(crate) fn add(&mut self, by: i64) {
        self.0 = self.0.checked_add_signed(by as i32).expect("the count never falls below 0");
    }
}

/// An entry that may be changed, or replaced by another one with the same key, and the counts of its table.
pub(crate) type Lent<'t> = (Handle<'t, Entry>, &'t mut Expiring);

/// Only for reading, because changes have to keep the counts.
impl Deref for Table {
    type Target = Dict<Entry>;

    #[inline]
    fn deref(&self) -> &Dict<Entry> {
        &self.entries
    }
}

impl Table {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, hash: u64, key: &[u8]) -> Option<Lent<'_>> {
        Some((self.entries.find_mut(hash, key)?, &mut self.expiring))
    }

    /// See [`Dict::renew`].
    pub(crate) fn renew(&mut self, cursor: u64, budget: usize, copy: impl FnMut(&Record) -> Option<Entry>) -> u64 {
        self.entries.renew(cursor, budget, copy)
    }

    /// See [`Dict::reserve_for`].
    pub(crate) fn expect(&mut self, entries: usize) {
        self.entries.reserve_for(entries);
    }

    #[inline]
    pub(crate) fn insert_new(&mut self, hash: u64, entry: Entry) {
        self.entries.insert_new(hash, entry);
        self.len += 1;
    }

    pub(crate) fn insert(&mut self, hash: u64, entry: Entry) -> Option<Entry> {
        let old = self.entries.insert(hash, entry);
        self.len += u32::from(old.is_none());
        old
    }

    pub(crate) fn remove(&mut self, hash: u64, key: &[u8]) -> Option<Entry> {
        let entry = self.entries.remove(hash, key)?;
        self.len -= 1;
        Some(entry)
    }
}
