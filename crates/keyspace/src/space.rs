//! The keyspace: 16384 slots, each with its own lock and its own small tables for every database.
//!
//! All locking of slots is decided here and in `exclusive.rs`:
//!
//! - a [`Member`] (one per thread) is *active* while it touches data and *quiet* otherwise;
//! - an active member locks the slots of a command in ascending order and gets a [`KeyView`];
//! - a quiet member may ask for exclusive access ([`Member::exclusively`]) and then gets a view of everything without a
//!   lock.
//!
//! So a thread sees a slot's data only under the slot's lock, or while all other threads are quiet. The few values that
//! are read without either are atomics and only hints.

pub(crate) mod prefetching;

use std::cell::UnsafeCell;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use crossbeam_utils::CachePadded;
use parking_lot::RawMutex;
use parking_lot::lock_api::{GuardNoSend, RawMutex as _, RawMutexTimed as _};
use quorate_stdx::UnixMs;
use quorate_values::dict::{hash_bytes, prefetch};

use crate::bitmap::Bitmap;
use crate::counters::{Counters, Registry, Tally};
use crate::exclusive::{Exclusion, GIVE_UP_CHECK, Participant};
use crate::extras::Extras;
use crate::intents::Intents;
use crate::reclaim::Reclaim;
use crate::slot::{SLOTS, Slot};
use crate::slot_set::SlotSet;
use crate::table::Table;
use crate::tracking::Tracking;
use crate::view::drafts::Drafts;
use crate::view::{KeyView, Scope};
use crate::walk::Walk;

/// The number of a database, as in SELECT.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Db(pub u16);

impl Db {
    #[inline]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// All data of a server; see the module's text.
pub struct Keyspace {
    /// An array, so that an access by [`Slot::index`] needs no check of bounds.
    cells: Box<[SlotCell; SLOTS]>,
    databases: usize,
    occupied: Box<[Bitmap]>,
    /// For each slot a lower bound of its expiries, in Unix milliseconds; `i64::MAX` if none is known.
    soonest: Box<[AtomicI64]>,
    /// See [`Keyspace::last_expiry`].
    last_expiry: Box<[AtomicI64]>,
    exclusion: Arc<Exclusion>,
    registry: Registry,
    reclaim: Reclaim,
    tracking: Tracking,
    intents: Intents,
    drafts: Drafts,
    /// See [`Keyspace::set_foreign`].
    pub(crate) foreign: Bitmap,
    walking: AtomicBool,
    /// Changed only with exclusive access, read only while active.
    walk: UnsafeCell<Option<Arc<Walk>>>,
}

#[repr(align(64))]
struct SlotCell {
    lock: RawMutex,
    data: UnsafeCell<SlotData>,
}

const _: () = assert!(size_of::<SlotCell>() == 64, "the lock and the tables of a slot share a cache line");

/// The data that a slot's lock guards.
#[derive(Default)]
pub(crate) struct SlotData {
    first: Table,
    /// Tables of the other databases that were written to, ascending. Few slots have keys in more than one or two
    /// databases.
    others: Vec<(Db, Table)>,
    pub(crate) extras: Option<Box<Extras>>,
}

// SAFETY: `SlotData` is reached only through a view, which holds the slot's lock or has exclusive access, and
// `walk` is written only with exclusive access and read only while active.
unsafe impl Sync for Keyspace {}
// SAFETY: everything inside is Send.
unsafe impl Send for Keyspace {}

// The compiler checks the types that the two implementations above hide from it.
const _: () = {
    const fn can_be_sent<T: Send>() {}
    const fn can_be_shared<T: Send + Sync>() {}
    can_be_sent::<SlotData>();
    can_be_shared::<Walk>();
};

/// A key's database, slot and hash, computed from its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    pub db: Db,
    pub slot: Slot,
    /// The key's hash in the slot's table.
    pub hash: u64,
}

impl Place {
    #[inline]
    pub fn of(db: Db, key: &[u8]) -> Place {
        Place { db, slot: Slot::of(key), hash: hash_bytes(key) }
    }
}

impl Keyspace {
    /// Creates an empty keyspace with `databases` databases (1 to 65535).
    pub fn new(databases: usize) -> Keyspace {
        assert!((1..=usize::from(u16::MAX)).contains(&databases), "the configuration bounds the databases");
        let cell = |_| SlotCell { lock: RawMutex::INIT, data: UnsafeCell::new(SlotData::default()) };
        let cells: Box<[SlotCell]> = (0..SLOTS).map(cell).collect();
        let Ok(cells) = Box::<[SlotCell; SLOTS]>::try_from(cells) else {
            unreachable!("there is a cell for each slot")
        };
        Keyspace {
            cells,
            databases,
            occupied: (0..databases).map(|_| Bitmap::default()).collect(),
            soonest: (0..SLOTS).map(|_| AtomicI64::new(i64::MAX)).collect(),
            last_expiry: (0..SLOTS).map(|_| AtomicI64::new(0)).collect(),
            exclusion: Arc::new(Exclusion::default()),
            registry: Registry::new(databases),
            reclaim: Reclaim::default(),
            tracking: Tracking::default(),
            intents: Intents::default(),
            drafts: Drafts::new(databases),
            foreign: Bitmap::default(),
            walking: AtomicBool::new(false),
            walk: UnsafeCell::new(None),
        }
    }

    pub fn databases(&self) -> usize {
        self.databases
    }

    /// The queue of the freeing thread.
    pub fn reclaim(&self) -> &Reclaim {
        &self.reclaim
    }

    /// The record of the copies that clients hold of keys.
    pub fn tracking(&self) -> &Tracking {
        &self.tracking
    }

    #[inline]
    pub fn intents(&self) -> &Intents {
        &self.intents
    }

    pub fn drafts(&self) -> &Drafts {
        &self.drafts
    }

    /// Makes the calling thread a member.
    pub fn join(self: &Arc<Keyspace>) -> Member {
        let participant = self.exclusion.join();
        let counters = self.registry.join();
        Member { locker: Locker { participant, counters, space: Arc::clone(self) } }
    }

    /// Sums a counter over all threads, including ended ones. The sum is exact while all threads are quiet, otherwise
    /// approximate.
    pub fn sum(&self, pick: impl Fn(&Counters) -> i64) -> i64 {
        self.registry.sum(pick)
    }

    /// As [`Keyspace::sum`], for several counters at once.
    pub fn sums<const N: usize>(&self, pick: impl Fn(&Counters) -> [&Tally; N]) -> [i64; N] {
        self.registry.sums(pick)
    }

    /// Resets the counts of hits, misses, and expired and evicted keys (CONFIG RESETSTAT). Requires exclusive access.
    pub fn reset_counters(&self) {
        self.registry.reset();
    }

    /// Number of keys in a database, including expired ones that are not yet removed.
    pub fn len(&self, db: Db) -> usize {
        usize::try_from(self.sum(|counters| counters.keys[db.index()].get())).unwrap_or(0)
    }

    /// Whether all databases are empty.
    pub fn is_empty(&self) -> bool {
        (0..self.databases).all(|db| self.len(Db(db as u16)) == 0)
    }

    /// The databases that have keys; with `volatile`, keys with an expiry.
    pub fn databases_in_use(&self, volatile: bool) -> impl Iterator<Item = Db> + use<> {
        let used = self
            .registry
            .positive(self.databases, |counters| if volatile { &counters.expires } else { &counters.keys });
        used.into_iter().map(|index| Db(index as u16))
    }

    /// Number of keys in a database that have an expiry.
    pub fn volatile(&self, db: Db) -> usize {
        usize::try_from(self.sum(|counters| counters.expires[db.index()].get())).unwrap_or(0)
    }

    /// A database's number of keys, of keys with an expiry, and of hashes with expiring fields, as [`Keyspace::sum`] counts.
    pub fn counts(&self, db: Db) -> [i64; 3] {
        self.sums(|all| [&all.keys[db.index()], &all.expires[db.index()], &all.fielded[db.index()]])
    }

    /// The first slot from `from` on that holds keys of `db`; a hint unless its lock is held.
    pub fn next_occupied(&self, db: Db, from: usize) -> Option<Slot> {
        self.occupied[db.index()].next(from)
    }

    /// The same for all databases.
    pub fn next_occupied_in_any(&self, from: usize) -> Option<Slot> {
        self.occupied.iter().filter_map(|slots| slots.next(from)).min_by_key(|slot| slot.index())
    }

    /// The first slot from `from` on in which a key may have expired at `now`; a hint.
    pub fn next_due(&self, from: usize, now: UnixMs) -> Option<Slot> {
        let rest = self.soonest.get(from..)?;
        rest.iter().position(|at| at.load(Ordering::Relaxed) <= now.0).and_then(|offset| Slot::new(from + offset))
    }

    /// Number of slots in which a key may have expired at `now`; a hint.
    pub fn count_due(&self, now: UnixMs) -> usize {
        self.soonest.iter().filter(|at| at.load(Ordering::Relaxed) <= now.0).count()
    }

    pub(crate) fn set_occupied(&self, db: Db, slot: Slot, value: bool) {
        self.occupied[db.index()].set(slot, value);
    }

    /// No key or field that this node has removed from `slot` as expired was alive at this time.
    pub fn last_expiry(&self, slot: Slot) -> UnixMs {
        UnixMs(self.last_expiry[slot.index()].load(Ordering::Relaxed))
    }

    pub(crate) fn note_expired(&self, slot: Slot, at: UnixMs) {
        self.last_expiry[slot.index()].fetch_max(at.0, Ordering::Relaxed);
    }

    pub(crate) fn soonest(&self, slot: Slot) -> &AtomicI64 {
        &self.soonest[slot.index()]
    }

    /// Locks a slot. Returns false if it had to wait and `gives_up` returned true.
    #[inline]
    fn lock_unless(&self, slot: Slot, gives_up: &impl Fn() -> bool) -> bool {
        self.cells[slot.index()].lock.try_lock().is_some() || self.lock_slowly(slot, gives_up)
    }

    #[cold]
    fn lock_slowly(&self, slot: Slot, gives_up: &impl Fn() -> bool) -> bool {
        while !gives_up() {
            if self.cells[slot.index()].lock.try_lock_for(GIVE_UP_CHECK).is_some() {
                return true;
            }
        }
        false
    }

    fn lock(&self, slot: Slot) {
        self.cells[slot.index()].lock.lock();
    }

    /// # Safety
    /// The calling thread holds the slot's lock.
    #[inline]
    pub(crate) unsafe fn unlock(&self, slot: Slot) {
        // SAFETY: the caller vouches for it, and the guard of this mutex has no state.
        unsafe { self.cells[slot.index()].lock.unlock(GuardNoSend::new()) }
    }

    /// # Safety
    /// While the reference lives, the caller holds the slot's lock or has exclusive access, and there is no mutable
    /// reference into the slot.
    #[inline]
    pub(crate) unsafe fn data(&self, slot: Slot) -> &SlotData {
        // SAFETY: the caller vouches that nothing changes the data.
        unsafe { &*self.cells[slot.index()].data.get() }
    }

    /// # Safety
    /// While the reference lives, the caller holds the slot's lock or has exclusive access, and there is no other
    /// reference into the slot.
    #[allow(clippy::mut_from_ref, reason = "the slot's lock, not the borrow, makes the access exclusive")]
    #[inline]
    pub(crate) unsafe fn data_mut(&self, slot: Slot) -> &mut SlotData {
        // SAFETY: the caller vouches for exclusive access.
        unsafe { &mut *self.cells[slot.index()].data.get() }
    }

    /// The walk under way, if there is one.
    ///
    /// # Safety
    /// The caller is active or has exclusive access.
    #[inline]
    pub(crate) unsafe fn walk(&self) -> Option<&Arc<Walk>> {
        if !self.walking.load(Ordering::Relaxed) {
            return None;
        }
        // SAFETY: only changed while every other thread is quiet.
        unsafe { (*self.walk.get()).as_ref() }
    }

    /// # Safety
    /// The caller has exclusive access.
    pub(crate) unsafe fn set_walk(&self, walk: Option<Arc<Walk>>) {
        self.walking.store(walk.is_some(), Ordering::Relaxed);
        // SAFETY: the caller vouches that no other thread reads it.
        unsafe { *self.walk.get() = walk };
    }
}

impl SlotData {
    /// All tables, by ascending database.
    pub(crate) fn tables(&self) -> impl Iterator<Item = (Db, &Table)> {
        std::iter::once((Db(0), &self.first)).chain(self.others.iter().map(|(db, table)| (*db, table)))
    }

    /// The table of `db`, for reading; `None` if the slot has none.
    #[inline]
    pub(crate) fn table(&self, db: Db) -> Option<&Table> {
        if db == Db(0) {
            return Some(&self.first);
        }
        self.others.iter().find(|(other, _)| *other == db).map(|(_, table)| table)
    }

    /// Whether `key` exists, expired or not.
    fn has(&self, db: Db, key: &[u8]) -> bool {
        self.table(db).is_some_and(|table| table.find(hash_bytes(key), key).is_some())
    }

    /// The table of `db`, created if the slot has none.
    #[inline]
    pub(crate) fn table_mut(&mut self, db: Db) -> &mut Table {
        if db == Db(0) { &mut self.first } else { self.other_mut(db) }
    }

    fn other_mut(&mut self, db: Db) -> &mut Table {
        let place = self.others.binary_search_by_key(&db, |(other, _)| *other).unwrap_or_else(|place| {
            self.others.reserve_exact(1);
            self.others.insert(place, (db, Table::default()));
            place
        });
        let (_, table) = &mut self.others[place];
        table
    }

    /// Frees the empty tables of the databases other than 0.
    #[cold]
    pub(crate) fn give_back(&mut self) {
        self.others.retain(|(_, table)| !table.is_empty());
        self.others.shrink_to_fit();
    }

    /// Marks `key` as changed for the clients that watch it.
    #[inline]
    pub(crate) fn touch(&mut self, db: Db, key: &[u8]) {
        if let Some(extras) = &mut self.extras {
            extras.touch(db, key);
        }
    }

    pub(crate) fn extras(&mut self) -> &mut Extras {
        self.extras.get_or_insert_default()
    }

    /// Frees the extras if they are empty.
    pub(crate) fn trim_extras(&mut self) {
        if self.extras.as_ref().is_some_and(|extras| extras.is_empty()) {
            self.extras = None;
        }
    }
}

/// Gives a thread views of the keyspace. It can't change whether the thread is active: that needs the [`Member`].
///
/// Views are safe because a member lends its locker mutably only while it is active, and stays active until it has the
/// locker back.
pub struct Locker {
    participant: Participant,
    counters: Arc<CachePadded<Counters>>,
    space: Arc<Keyspace>,
}

impl Locker {
    pub fn space(&self) -> &Arc<Keyspace> {
        &self.space
    }

    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Locks `slots` in ascending order and gives access to their keys.
    #[inline]
    pub fn view<'a>(&'a mut self, slots: SlotSet, scope: &'a Scope) -> KeyView<'a> {
        for slot in slots.iter() {
            self.space.lock(slot);
        }
        KeyView::new(&self.space, Held::Slots(slots), &self.counters, scope)
    }

    /// As [`Locker::view`], but calls `gives_up` regularly while it waits for a slot. If that returns true, it unlocks
    /// all slots and returns `None`.
    #[inline]
    pub fn view_unless<'a>(
        &'a mut self,
        slots: SlotSet,
        scope: &'a Scope,
        gives_up: impl Fn() -> bool,
    ) -> Option<KeyView<'a>> {
        if let SlotSet::Many(slots) = &slots {
            // A lock orders memory, so each would wait for its line alone.
            for slot in slots {
                prefetch(&raw const self.space.cells[slot.index()]);
            }
        }
        for (locked, slot) in slots.iter().enumerate() {
            if !self.space.lock_unless(slot, &gives_up) {
                for slot in slots.iter().take(locked) {
                    // SAFETY: it was locked above.
                    unsafe { self.space.unlock(slot) };
                }
                return None;
            }
        }
        Some(KeyView::new(&self.space, Held::Slots(slots), &self.counters, scope))
    }

    /// As [`Locker::view_unless`], for one slot.
    #[inline(always)]
    pub fn view_of<'a>(&'a mut self, slot: Slot, scope: &'a Scope, gives_up: impl Fn() -> bool) -> Option<KeyView<'a>> {
        let held = Held::Slots(SlotSet::One(slot));
        self.space.lock_unless(slot, &gives_up).then(|| KeyView::new(&self.space, held, &self.counters, scope))
    }

    /// Whether another thread wants exclusive access.
    #[inline]
    pub fn is_in_the_way(&self) -> bool {
        self.participant.is_in_the_way()
    }
}

/// A thread's membership in a keyspace.
pub struct Member {
    locker: Locker,
}

impl Deref for Member {
    type Target = Locker;

    #[inline]
    fn deref(&self) -> &Locker {
        &self.locker
    }
}

impl DerefMut for Member {
    /// # Panics
    /// If the member is quiet. Another thread could have exclusive access, and a view would be a data race.
    #[inline]
    fn deref_mut(&mut self) -> &mut Locker {
        assert!(self.locker.participant.is_active(), "a quiet thread touches no keys");
        &mut self.locker
    }
}

impl Member {
    /// Becomes active: see `crate::exclusive`.
    #[inline]
    pub fn enter(&mut self) {
        self.locker.participant.enter();
    }

    /// As [`Member::enter`], but gives up after `timeout`; see [`Participant::enter_within`].
    #[inline]
    pub fn enter_within(&mut self, timeout: Duration) -> bool {
        self.locker.participant.enter_within(timeout)
    }

    /// Becomes quiet.
    #[inline]
    pub fn leave(&mut self) {
        self.locker.participant.leave();
    }

    /// Makes way for a thread that wants exclusive access. Called between two commands.
    #[inline]
    pub fn pause(&mut self) {
        self.locker.participant.pause();
    }

    /// Waits until every other member is quiet and runs `work` with exclusive access to everything. The member must be
    /// quiet itself.
    pub fn exclusively<R>(&mut self, work: impl FnOnce(&mut Exclusive<'_>) -> R) -> R {
        let space = &self.locker.space;
        let counters = &self.locker.counters;
        self.locker.participant.exclusively(|| work(&mut Exclusive { space, counters }))
    }

    /// As [`Member::exclusively`], but the member is active afterwards, and no other thread has had exclusive access in
    /// between. It calls `gives_up` regularly while it waits. If that returns true, the result is `None` and the member
    /// is still quiet.
    pub fn exclusively_and_stay_unless<R>(
        &mut self,
        gives_up: impl Fn() -> bool,
        work: impl FnOnce(&mut Exclusive<'_>) -> R,
    ) -> Option<R> {
        let space = &self.locker.space;
        let counters = &self.locker.counters;
        self.locker.participant.exclusively_and_stay_unless(gives_up, || work(&mut Exclusive { space, counters }))
    }
}

#[cfg(test)]
impl Member {
    /// A new keyspace, and an active member of it.
    pub(crate) fn for_test(databases: usize) -> (Arc<Keyspace>, Member) {
        let space = Arc::new(Keyspace::new(databases));
        let mut member = space.join();
        member.enter();
        (space, member)
    }
}

/// Proof that no other thread touches data.
pub struct Exclusive<'a> {
    space: &'a Arc<Keyspace>,
    counters: &'a Counters,
}

impl<'a> Exclusive<'a> {
    pub fn space(&self) -> &Arc<Keyspace> {
        self.space
    }

    /// A view of every slot.
    pub fn view<'v>(&'v mut self, scope: &'v Scope) -> KeyView<'v> {
        KeyView::new(self.space, Held::All, self.counters, scope)
    }

    /// Removes every key of `db`. Cancels a walk under way, because its snapshot can't be completed any more. The
    /// tables are returned, so that another thread can drop them.
    pub fn flush(&mut self, db: Db) -> Flushed {
        self.before_replacement();
        let mut tables = Vec::new();
        let mut keys = 0;
        let mut volatile = 0;
        let mut fielded = 0;
        let mut from = 0;
        while let Some(slot) = self.space.next_occupied(db, from) {
            from = slot.index() + 1;
            // SAFETY: this thread has exclusive access.
            let data = unsafe { self.space.data_mut(slot) };
            if let Some(extras) = &data.extras {
                extras.touch_where(|at, key| at == db && data.has(db, key));
            }
            let table = std::mem::take(data.table_mut(db));
            keys += table.len();
            volatile += table.expiring.volatile.get();
            fielded += table.expiring.fielded.get();
            tables.push(table);
            data.give_back();
            self.space.set_occupied(db, slot, false);
        }
        recount(self.counters, db, [keys, volatile, fielded].map(|count| count as i64), [0; 3]);
        Flushed { tables, keys }
    }

    /// Exchanges two databases, for all clients (SWAPDB). Watched keys that exist in either count as changed.
    pub fn swap(&mut self, a: Db, b: Db) {
        if a == b {
            return;
        }
        self.before_replacement();
        let [of_a, of_b] = [self.space.counts(a), self.space.counts(b)];
        if [of_a, of_b] == [[0; 3]; 2] {
            return;
        }
        let mut from = 0;
        while let Some(slot) = self.space.occupied[a.index()].next_in_either(&self.space.occupied[b.index()], from) {
            from = slot.index() + 1;
            // SAFETY: this thread has exclusive access.
            let data = unsafe { self.space.data_mut(slot) };
            let has = [a, b].map(|db| data.table(db).is_some_and(|table| !table.is_empty()));
            if let Some(extras) = &data.extras {
                extras.touch_where(|at, key| (at == a || at == b) && (data.has(a, key) || data.has(b, key)));
            }
            let mut held = std::mem::take(data.table_mut(a));
            std::mem::swap(&mut held, data.table_mut(b));
            *data.table_mut(a) = held;
            data.give_back();
            self.space.set_occupied(a, slot, has[1]);
            self.space.set_occupied(b, slot, has[0]);
            // A sweep under way may have passed only one of the two databases, so the slot is due again.
            self.space.soonest(slot).store(0, Ordering::Relaxed);
        }
        for (db, before, after) in [(a, of_a, of_b), (b, of_b, of_a)] {
            recount(self.counters, db, before, after);
        }
    }

    /// Exchanges all data with another keyspace, at one moment for all clients. A key that is watched here counts as
    /// changed if it exists in either.
    ///
    /// # Panics
    /// If the numbers of databases differ.
    pub fn exchange(&mut self, other: &mut Exclusive<'_>) {
        assert_eq!(self.space.databases, other.space.databases, "both keyspaces have the same configuration");
        self.before_replacement();
        other.cancel_walk();
        let all = |space: &Keyspace| -> Vec<[i64; 3]> {
            (0..space.databases).map(|db| space.counts(Db(db as u16))).collect()
        };
        let ours = all(self.space);
        let theirs = all(other.space);
        for slot in Slot::all() {
            // SAFETY: exclusive access to both.
            let (data, fresh) = unsafe { (self.space.data_mut(slot), other.space.data_mut(slot)) };
            if let Some(extras) = &data.extras {
                extras.touch_where(|db, key| data.has(db, key) || fresh.has(db, key));
            }
            std::mem::swap(&mut data.first, &mut fresh.first);
            std::mem::swap(&mut data.others, &mut fresh.others);
            // Where neither has more than database 0, the others need no update.
            let databases = if data.others.is_empty() && fresh.others.is_empty() { 1 } else { self.space.databases };
            for (space, data) in [(self.space, &*data), (other.space, &*fresh)] {
                space.soonest(slot).store(0, Ordering::Relaxed);
                for number in 0..databases {
                    let db = Db(number as u16);
                    space.set_occupied(db, slot, data.table(db).is_some_and(|table| !table.is_empty()));
                }
            }
        }
        for (number, (old, new)) in ours.into_iter().zip(theirs).enumerate() {
            recount(self.counters, Db(number as u16), old, new);
            recount(other.counters, Db(number as u16), new, old);
        }
    }

    /// The keys that clients wait for, in all databases.
    pub fn awaited_keys(&mut self) -> Vec<(Db, Box<[u8]>)> {
        let count = self.space.sum(|counters| counters.awaited.get()) as usize;
        self.extras().flat_map(Extras::awaited).take(count).map(|(db, key)| (db, key.into())).collect()
    }

    /// The keys that clients watch, in all databases.
    pub fn watched_keys(&mut self) -> Vec<(Db, Box<[u8]>)> {
        let count = self.space.sum(|counters| counters.watched.get()) as usize;
        self.extras().flat_map(Extras::watched).take(count).map(|(db, key)| (db, key.into())).collect()
    }

    /// The extras of all slots. The walk reads 1 MiB, so callers end it when they have found all.
    fn extras(&mut self) -> impl Iterator<Item = &Extras> {
        // SAFETY: this thread has exclusive access, and the borrow keeps it from changing anything.
        Slot::all().filter_map(|slot| unsafe { self.space.data(slot) }.extras.as_deref())
    }

    /// Ends all that refers to the present keys: a walk, the drafts, and the copies that clients hold.
    fn before_replacement(&mut self) {
        self.cancel_walk();
        self.drop_drafts();
        let space = self.space;
        // SAFETY: this thread has exclusive access, and each slot is given once.
        space.tracking.forget_all(|slot| unsafe { space.data_mut(slot) });
    }

    fn cancel_walk(&mut self) {
        // SAFETY: this thread has exclusive access.
        if let Some(walk) = unsafe { self.space.walk() } {
            walk.cancel();
        }
    }
}

/// Corrects the counts of a database whose content was replaced.
fn recount(counters: &Counters, db: Db, before: [i64; 3], after: [i64; 3]) {
    let tallies = [&counters.keys, &counters.expires, &counters.fielded];
    for (tally, (before, after)) in tallies.into_iter().zip(before.into_iter().zip(after)) {
        tally[db.index()].add(after - before);
    }
}

/// The former content of a flushed database.
pub struct Flushed {
    pub(crate) tables: Vec<Table>,
    keys: usize,
}

impl Flushed {
    /// Number of keys that were removed.
    pub fn keys(&self) -> usize {
        self.keys
    }
}

/// The slots that a view holds; released when the view is dropped.
pub(crate) enum Held {
    Slots(SlotSet),
    All,
}

impl Held {
    #[inline]
    pub(crate) fn release(&self, space: &Keyspace) {
        if let Held::Slots(slots) = self {
            for slot in slots.iter() {
                // SAFETY: the view locked exactly these slots and is being dropped.
                unsafe { space.unlock(slot) };
            }
        }
    }

    /// Runs `work` with one more slot locked. Locks nothing if the view holds all slots, or just this one.
    pub(crate) fn visit<R>(&self, space: &Keyspace, slot: Slot, work: impl FnOnce() -> R) -> R {
        self.visit_unless(space, slot, || false, work).expect("the wait has no time limit")
    }

    /// As [`Held::visit`], but calls `gives_up` regularly while it waits for the slot; `None` if that returned true.
    pub(crate) fn visit_unless<R>(
        &self,
        space: &Keyspace,
        slot: Slot,
        gives_up: impl Fn() -> bool,
        work: impl FnOnce() -> R,
    ) -> Option<R> {
        match self {
            Held::All => Some(work()),
            Held::Slots(SlotSet::One(held)) if *held == slot => Some(work()),
            Held::Slots(slots) => {
                // A thread that holds one slot and waits for another out of order may deadlock.
                assert!(*slots == SlotSet::None, "a view that holds slots can't visit others");
                space.lock_unless(slot, &gives_up).then(|| {
                    let _hold = Hold { space, slot };
                    work()
                })
            }
        }
    }
}

/// A slot that this thread has locked; dropping it unlocks the slot.
struct Hold<'a> {
    space: &'a Keyspace,
    slot: Slot,
}

impl<'a> Hold<'a> {
    /// Locks a slot if it is free; never waits.
    #[inline]
    fn try_on(space: &'a Keyspace, slot: Slot) -> Option<Hold<'a>> {
        space.cells[slot.index()].lock.try_lock().map(|_| Hold { space, slot })
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        // SAFETY: made right after the slot was locked by this thread.
        unsafe { self.space.unlock(self.slot) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Entry, Expiry};

    fn scope() -> Scope {
        Scope::for_test(1000, Expiry::Hide)
    }

    fn filled(keys: &[(u16, &str)]) -> (Arc<Keyspace>, Member) {
        let space = Arc::new(Keyspace::new(3));
        let mut member = space.join();
        member.exclusively(|exclusive| {
            for (db, key) in keys {
                exclusive.view(&scope()).insert(Db(*db), Entry::string(key.as_bytes(), b"v", Some(UnixMs(5000))));
            }
        });
        (space, member)
    }

    #[test]
    fn a_slot_has_tables_of_those_databases_that_hold_keys_in_it() {
        let (_, mut member) = filled(&[(2, "{t}a"), (0, "{t}b"), (1, "{t}c"), (1, "{t}d")]);
        let others = |exclusive: &mut Exclusive<'_>| -> Vec<u16> {
            // SAFETY: this thread has exclusive access.
            let data = unsafe { exclusive.space().data(Slot::of(b"t")) };
            data.others.iter().map(|(db, _)| db.0).collect()
        };
        member.exclusively(|exclusive| {
            assert_eq!(others(exclusive), [1, 2]);
            exclusive.view(&scope()).remove(Db(2), b"{t}a");
            assert_eq!(others(exclusive), [1]);
            exclusive.swap(Db(1), Db(2));
            assert_eq!(others(exclusive), [2]);
            exclusive.view(&scope()).remove(Db(2), b"{t}c");
            assert!(exclusive.view(&scope()).peek(Db(2), b"{t}d").is_some());
            exclusive.flush(Db(2));
            assert!(others(exclusive).is_empty());
        });
    }

    #[test]
    fn to_expect_keys_waits_for_no_slot_and_keeps_none() {
        let (space, mut member) = filled(&[(0, "a"), (1, "b")]);
        member.enter();
        let held = Slot::of(b"a");
        let free = Slot::of(b"b");
        space.lock(held);
        for db in 0..3 {
            member.prefetch_keys(&[&b"a"[..], b"b", b"absent"].map(|key| Place::of(Db(db), key)));
        }
        assert!(space.cells[held.index()].lock.try_lock().is_none());
        assert!(space.cells[free.index()].lock.try_lock().is_some());
        // SAFETY: both were locked above.
        unsafe {
            space.unlock(held);
            space.unlock(free);
        }
        member.leave();
    }

    #[test]
    #[should_panic(expected = "a quiet thread touches no keys")]
    fn a_quiet_thread_gets_no_view() {
        Arc::new(Keyspace::new(1)).join().view(SlotSet::None, &scope()).end();
    }

    #[test]
    fn two_keyspaces_exchange_everything_but_those_who_watch() {
        let (ours, mut member) = filled(&[(0, "a"), (0, "b"), (2, "c")]);
        let (theirs, mut other) = filled(&[(0, "a"), (1, "d"), (1, "e")]);
        let flags: Vec<crate::WatchFlag> = (0..3).map(|_| crate::WatchFlag::default()).collect();
        member.exclusively(|exclusive| {
            let scope = scope();
            let mut view = exclusive.view(&scope);
            for (flag, (db, key)) in flags.iter().zip([(Db(2), "c"), (Db(1), "d"), (Db(0), "nowhere")]) {
                view.watch(db, key.as_bytes(), flag);
            }
        });
        other.exclusively(|theirs| member.exclusively(|ours| ours.exchange(theirs)));
        let lens = |space: &Keyspace| [0, 1, 2].map(|db| (space.len(Db(db)), space.volatile(Db(db))));
        assert_eq!(lens(&ours), [(1, 1), (2, 2), (0, 0)]);
        assert_eq!(lens(&theirs), [(2, 2), (0, 0), (1, 1)]);
        assert_eq!(flags.iter().map(|flag| flag.load(Ordering::Relaxed)).collect::<Vec<_>>(), [true, true, false]);
        assert!(ours.next_occupied(Db(2), 0).is_none() && ours.next_occupied(Db(1), 0).is_some());
        member.exclusively(|exclusive| assert!(exclusive.view(&scope()).peek(Db(1), b"e").is_some()));
    }
}
