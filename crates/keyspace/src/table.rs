//! The keys of one database in one slot.

use std::ops::{Deref, DerefMut};

use quorate_stdx::Rng;
use quorate_values::dict::{Dict, Handle};

use crate::entry::{Entry, Record};

/// A small table of entries, with their number and the number of those that have an expiry.
#[derive(Default)]
pub(crate) struct Table {
    entries: Dict<Entry>,
    /// Counted here too, because FLUSHALL and RANDOMKEY ask many tables, whose own memory is in no cache.
    len: u32,
    volatile: u32,
    /// Hashes with fields that expire.
    fielded: u32,
}

impl Table {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    pub(crate) fn volatile(&self) -> usize {
        self.volatile as usize
    }

    /// Adjusts the number of entries with an expiry.
    #[inline]
    pub(crate) fn add_volatile(&mut self, by: i64) {
        self.volatile = self.volatile.checked_add_signed(by as i32).expect("the count never falls below 0");
    }

    /// Number of hashes with fields that expire.
    pub(crate) fn fielded(&self) -> usize {
        self.fielded as usize
    }

    /// Adjusts the number of hashes with fields that expire.
    #[inline]
    pub(crate) fn add_fielded(&mut self, by: i64) {
        self.fielded = self.fielded.checked_add_signed(by as i32).expect("the count never falls below 0");
    }

    #[inline]
    pub(crate) fn get(&self, hash: u64, key: &[u8]) -> Option<&Record> {
        self.entries.find(hash, key)
    }

    /// The underlying table, for prefetching.
    #[inline]
    pub(crate) fn entries(&self) -> &Dict<Entry> {
        &self.entries
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, hash: u64, key: &[u8]) -> Option<EntryGuard<'_>> {
        let Table { entries, volatile, fielded, .. } = self;
        entries.find_mut(hash, key).map(|handle| EntryGuard { handle, volatile, fielded })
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

    pub(crate) fn scan(&self, cursor: u64, budget: usize, each: impl FnMut(&Record)) -> u64 {
        self.entries.scan(cursor, budget, each)
    }

    pub(crate) fn random(&self, rng: &mut Rng) -> Option<&Record> {
        self.entries.random(rng)
    }
}

/// An entry of a table that may be changed, or replaced by another one with the same key.
pub(crate) struct EntryGuard<'t> {
    handle: Handle<'t, Entry>,
    volatile: &'t mut u32,
    fielded: &'t mut u32,
}

impl EntryGuard<'_> {
    /// Adjusts the table's number of hashes with fields that expire.
    pub(crate) fn add_fielded(&mut self, by: i64) {
        *self.fielded = self.fielded.checked_add_signed(by as i32).expect("the count never falls below 0");
    }

    /// Adjusts the table's number of entries with an expiry.
    pub(crate) fn add_volatile(&mut self, by: i64) {
        *self.volatile = self.volatile.checked_add_signed(by as i32).expect("the count never falls below 0");
    }
}

impl Deref for EntryGuard<'_> {
    type Target = Entry;
    fn deref(&self) -> &Entry {
        &self.handle
    }
}

impl DerefMut for EntryGuard<'_> {
    fn deref_mut(&mut self) -> &mut Entry {
        &mut self.handle
    }
}
