//! The only access to data: a view of the keys whose slots are locked, or of all keys with exclusive access.
//!
//! Each read or change of a key has side effects, and they all happen here, once. Expired keys are hidden or removed,
//! access times updated and keys counted. Clients that watch the key are told, and a key that clients wait for is noted
//! as ready. The old value is saved for a snapshot that has not reached the key.

pub(crate) mod by_slot;
mod changing;
pub(crate) mod drafts;
mod fields;
mod ownership;
mod prefetching;
mod relocate;
mod reverting;
mod sample;
mod scan;
mod sweep;
mod waiting;

use std::cell::{Cell, RefCell};
use std::mem::ManuallyDrop;
use std::sync::atomic::Ordering;

use quorate_stdx::{Rng, UnixMs};
use quorate_values::dict::hash_bytes;
use quorate_values::{Value, ValueRef};
use smallvec::SmallVec;

use crate::access::AccessPolicy;
use crate::counters::Counters;
use crate::entry::{Entry, Record};
use crate::reclaim::Lazy;
use crate::slot::Slot;
use crate::slot_set::SlotSet;
use crate::space::{Db, Held, Keyspace, Place};
use crate::table::Table;
use crate::undo::Undo;

pub use changing::EntryMut;
pub use relocate::{Moved, Relocation};
pub use sweep::{Bite, Sweep};

/// How a view treats expired keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// Removes and reports them: on a primary.
    Remove,
    /// Hides them, and removes only those that a write meets: on a primary that changes nothing by itself at the moment.
    Defer,
    /// Hides them, but leaves their removal to the primary: on a replica.
    Hide,
    /// Treats them as alive: for the replication stream itself, and for loading.
    Ignore,
}

/// The context of a command; all commands of a batch share it.
#[derive(Debug)]
pub struct Scope {
    /// The time by which keys expire; it stands still during a command, a transaction or a script.
    pub now: UnixMs,
    pub expiry: Expiry,
    /// How to record an access.
    pub access: AccessPolicy,
    /// Whether reads leave the access time unchanged (`CLIENT NO-TOUCH`).
    pub no_touch: bool,
    /// Which large values the freeing thread frees.
    pub lazy: Lazy,
    /// Whether to report new keys (keyspace events of class `n`).
    pub reports_new: bool,
    /// Whether a client tracks every change ([`crate::Tracking`]).
    pub broadcasts: bool,
    /// ID of the client that makes the changes, if it wants no messages about its own; else 0.
    pub acting: Cell<u64>,
    /// For the LFU counter and for random keys.
    pub rng: RefCell<Rng>,
}

/// An event to report besides the command's own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// A key was removed because it had expired.
    Expired(Expired),
    /// A key was created; only reported if [`Scope::reports_new`] is set.
    New {
        /// The database of the new key.
        db: Db,
        key: Box<[u8]>,
    },
    /// Fields of a hash were removed because they had expired.
    Fields {
        db: Db,
        key: Box<[u8]>,
        /// Empty if the hash was removed with all its fields in it.
        fields: Vec<Box<[u8]>>,
        /// Whether the hash was removed too, because these were its last fields.
        emptied: bool,
    },
}

/// An expired key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expired {
    pub db: Db,
    pub key: Box<[u8]>,
}

/// Access to the keys of the locked slots; see the module's text.
pub struct KeyView<'a> {
    pub(crate) space: &'a Keyspace,
    held: Held,
    counters: &'a Counters,
    pub(crate) scope: &'a Scope,
    /// A key whose hash is known. Its bytes are borrowed for as long as the view lives, so their address identifies it.
    known: Option<(&'a [u8], u64)>,
    /// State that only few views need; the other views are created and dropped with one word for it.
    rare: Option<Box<Rare>>,
    /// See [`KeyView::set_writes`].
    writes: bool,
}

#[derive(Default)]
struct Rare {
    notices: Vec<Notice>,
    ready: SmallVec<(Db, Box<[u8]>), 1>,
    /// Large values that were removed; they are freed after the slots are unlocked.
    garbage: Vec<Entry>,
    undo: Option<Undo>,
    /// Expired keys that a scan has met. It held their slots for a moment only, and so could not remove them.
    overdue: Vec<Expired>,
}

/// Whether clients that wait for the entry may have to hear that it is gone: readers of a stream's consumer groups do.
fn is_stream(entry: &Entry) -> bool {
    matches!(entry.value(), ValueRef::Stream(_))
}

/// Most expired keys that a view remembers.
const MOST_OVERDUE: usize = 256;

impl Drop for KeyView<'_> {
    #[inline]
    fn drop(&mut self) {
        self.held.release(self.space);
    }
}

impl<'a> KeyView<'a> {
    #[inline]
    pub(crate) fn new(space: &'a Keyspace, held: Held, counters: &'a Counters, scope: &'a Scope) -> KeyView<'a> {
        KeyView { space, held, counters, scope, known: None, rare: None, writes: false }
    }

    /// Drops the view. This is fast if it holds one slot and nothing unusual has happened under it.
    #[inline(always)]
    pub fn end(self) {
        let view = ManuallyDrop::new(self);
        match (&view.held, &view.rare) {
            // SAFETY: the view holds the slot, is not used any more, and neither variant owns anything.
            (Held::Slots(SlotSet::One(slot)), None) => unsafe { view.space.unlock(*slot) },
            _ => drop(ManuallyDrop::into_inner(view)),
        }
    }

    /// Tells the view the place of `key`, so that it need not compute the hash again.
    #[inline]
    pub fn set_known_hash(&mut self, key: &'a [u8], place: Place) {
        debug_assert_eq!(place, Place::of(place.db, key));
        self.known = Some((key, place.hash));
    }

    #[inline]
    fn hash_of(&self, key: &[u8]) -> u64 {
        match self.known {
            // The bytes can't have changed, since they are still borrowed.
            Some((known, hash)) if std::ptr::eq(known, key) => hash,
            _ => hash_bytes(key),
        }
    }

    fn rare(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }

    pub fn scope(&self) -> &'a Scope {
        self.scope
    }

    /// Gives the next commands another context. Returns the present one.
    pub fn replace_scope(&mut self, scope: &'a Scope) -> &'a Scope {
        std::mem::replace(&mut self.scope, scope)
    }

    /// The keyspace, for its counts and hints.
    pub fn space(&self) -> &'a Keyspace {
        self.space
    }

    /// The slot of a view that covers exactly one.
    #[inline]
    pub fn only_slot(&self) -> Option<Slot> {
        if let Held::Slots(SlotSet::One(slot)) = self.held { Some(slot) } else { None }
    }

    /// Empty with exclusive access.
    #[inline]
    pub fn locked_slots(&self) -> &[Slot] {
        if let Held::Slots(slots) = &self.held { slots.as_slice() } else { &[] }
    }

    /// Whether the view covers all of `slots`.
    pub fn covers(&self, slots: &SlotSet) -> bool {
        match &self.held {
            Held::All => true,
            Held::Slots(held) => held.covers(slots),
        }
    }

    /// # Panics
    /// If the view does not cover `slot`, because access to its data would be a data race.
    fn require(&self, slot: Slot) {
        assert!(self.covers(&SlotSet::One(slot)), "the view does not cover this slot");
    }

    /// The slot of `key`. The view must cover it, because access to another slot would be a data race.
    #[inline]
    pub(crate) fn slot_of(&self, key: &[u8]) -> Slot {
        match &self.held {
            Held::Slots(SlotSet::One(slot)) => {
                debug_assert_eq!(Slot::of(key), *slot, "the command declared another key");
                *slot
            }
            Held::Slots(slots) => {
                let slot = Slot::of(key);
                assert!(slots.contains(slot), "the command did not declare this key");
                slot
            }
            Held::All => Slot::of(key),
        }
    }

    #[inline]
    fn table(&self, slot: Slot, db: Db) -> Option<&Table> {
        // SAFETY: the callers know that the slot is held. Changes need the view mutably, and the table borrows it.
        unsafe { self.space.data(slot) }.table(db)
    }

    #[inline]
    fn is_due(&self, entry: &Record) -> bool {
        entry.expiry().is_some_and(|at| at <= self.scope.now)
    }

    /// The entry of `key`, without counting the read. Expired keys are hidden but not removed.
    #[inline]
    pub fn peek(&self, db: Db, key: &[u8]) -> Option<&Record> {
        let entry = self.table(self.slot_of(key), db)?.find(self.hash_of(key), key)?;
        if self.scope.expiry != Expiry::Ignore && self.is_due(entry) { None } else { Some(entry) }
    }

    /// The entry of `key`, expired or not.
    pub fn peek_raw(&self, db: Db, key: &[u8]) -> Option<&Record> {
        self.table(self.slot_of(key), db)?.find(self.hash_of(key), key)
    }

    #[cold]
    fn note_new(&mut self, db: Db, key: &[u8]) {
        self.rare().notices.push(Notice::New { db, key: key.into() });
    }

    /// Removes `key` if it has expired (on a primary).
    pub fn settle(&mut self, db: Db, key: &[u8]) {
        if matches!(self.scope.expiry, Expiry::Hide | Expiry::Ignore) {
            return;
        }
        if self.peek_raw(db, key).is_some_and(|entry| self.is_due(entry)) {
            self.expire_now(db, key);
        }
    }

    /// Removes the expired `key` without reporting it, because no other node has this key.
    pub fn expire_own(&mut self, db: Db, key: &[u8]) {
        drop(self.take_out(db, key, 0));
        self.counters.expired.add(1);
    }

    #[cold]
    fn expire_now(&mut self, db: Db, key: &[u8]) {
        if !self.may_expire(key) {
            return;
        }
        if let Some(at) = self.peek_raw(db, key).and_then(Record::expiry) {
            self.space.note_expired(self.slot_of(key), at);
        }
        self.dispose(db, key, 0, self.scope.lazy.expire);
        self.counters.expired.add(1);
        self.rare().notices.push(Notice::Expired(Expired { db, key: key.into() }));
    }

    /// Reads `key`: removes it if it has expired, updates its access time, counts a hit or a miss.
    #[inline]
    pub fn read(&mut self, db: Db, key: &[u8]) -> Option<&Record> {
        let found = self.look(db, key, !self.scope.no_touch);
        if found.is_some() {
            self.counters.hits.add(1)
        } else {
            self.counters.misses.add(1)
        }
        found
    }

    /// Reads a property of `key` other than its value (its type, its expiry ...). As [`KeyView::read`], but the access
    /// time stays.
    pub fn inspect(&mut self, db: Db, key: &[u8]) -> Option<&Record> {
        let found = self.look(db, key, false);
        let tally = if found.is_some() { &self.counters.hits } else { &self.counters.misses };
        tally.add(1);
        found
    }

    /// As [`KeyView::read`], but updates the access time also under `CLIENT NO-TOUCH`.
    pub fn access(&mut self, db: Db, key: &[u8]) -> bool {
        self.read(db, key).is_some() && (!self.scope.no_touch || self.look(db, key, true).is_some())
    }

    /// Looks up `key` in order to change it: as [`KeyView::read`], but counts no hit or miss.
    #[inline]
    pub fn find(&mut self, db: Db, key: &[u8]) -> Option<&Record> {
        self.look(db, key, !self.scope.no_touch)
    }

    /// The entry is valid until the view changes or ends. So a caller may return it only for as long as it borrows the
    /// view.
    #[inline]
    fn look(&mut self, db: Db, key: &[u8], touch: bool) -> Option<&'a Record> {
        let slot = self.slot_of(key);
        // SAFETY: the slot is held, and no mutable reference into it is alive.
        let mut entry = unsafe { self.space.data(slot) }.table(db)?.find(self.hash_of(key), key)?;
        if self.scope.expiry != Expiry::Ignore && self.is_due(entry) {
            self.expire_now(db, key);
            return None;
        }
        if entry.field_expiry().is_some() {
            entry = self.look_after_fields(db, key)?;
        }
        if touch {
            let access = self.scope.access.after_read(entry.access(), self.scope.now, &mut self.scope.rng.borrow_mut());
            if access != entry.access() {
                entry.set_access(access);
            }
        }
        Some(entry)
    }

    #[inline]
    fn note_access(&self, entry: &Record) {
        let access = self.scope.access.touched(entry.access(), self.scope.now, &mut self.scope.rng.borrow_mut());
        if access != entry.access() {
            entry.set_access(access);
        }
    }

    /// The entry of `key`, to be changed. Its old value is saved if a snapshot or an undo needs it. A caller that
    /// changes the entry calls [`KeyView::touch`] too.
    #[inline]
    pub fn modify(&mut self, db: Db, key: &[u8]) -> Option<EntryMut<'_>> {
        let slot = self.slot_of(key);
        let hash = self.hash_of(key);
        let space = self.space;
        let counters = self.counters;
        let find = || {
            // SAFETY: the slot is held, and no other reference into it is alive.
            let data = unsafe { space.data_mut(slot) };
            data.table(db)?;
            data.table_mut(db).get_mut(hash, key)
        };
        if !self.saves_old() {
            let (entry, expiring) = find()?;
            // Usually the entry has no expiry, and one lookup is enough.
            if entry.expiry().is_none() && entry.field_expiry().is_none() {
                if !self.scope.no_touch {
                    self.note_access(&entry);
                }
                return Some(EntryMut::new((entry, expiring), space, counters, slot, db));
            }
        }
        // Clients can't change the hidden keys of a replica.
        let entry = self.look(db, key, false)?;
        if !self.scope.no_touch {
            self.note_access(entry);
        }
        if self.undo().is_some_and(|undo| undo.has_inverse(db, key)) {
            self.save_for_walk(slot, db, hash, key);
        } else {
            self.before_change(slot, db, hash, key);
        }
        Some(EntryMut::new(find()?, space, counters, slot, db))
    }

    /// Inserts an entry and replaces an existing one of the same key.
    #[inline]
    pub fn insert(&mut self, db: Db, entry: Entry) {
        let hash = hash_bytes(entry.key());
        self.insert_at(db, hash, entry);
    }

    /// Reserves memory for `keys` new keys in `slot`, if its table has no memory yet. The caller must add a key next.
    pub fn expect(&mut self, db: Db, slot: Slot, keys: usize) {
        self.require(slot);
        // SAFETY: the slot is held, and no other reference into it is alive.
        unsafe { self.space.data_mut(slot) }.table_mut(db).expect(keys);
    }

    /// Inserts an entry whose key does not exist yet.
    ///
    /// # Errors
    /// If the key exists, expired or not: returns `entry`, and the keyspace is unchanged.
    pub fn add(&mut self, db: Db, entry: Entry) -> Result<(), Entry> {
        let hash = hash_bytes(entry.key());
        let table = self.table(self.slot_of(entry.key()), db);
        if table.is_some_and(|table| table.find(hash, entry.key()).is_some()) {
            return Err(entry);
        }
        self.insert_at(db, hash, entry);
        Ok(())
    }

    #[inline]
    fn insert_at(&mut self, db: Db, hash: u64, entry: Entry) {
        let slot = self.slot_of(entry.key());
        self.before_change(slot, db, hash, entry.key());
        if self.scope.reports_new && self.peek_raw(db, entry.key()).is_none() {
            self.note_new(db, entry.key());
        }
        if entry.access() == 0 {
            entry.set_access(self.scope.access.initial(self.scope.now));
        }
        let expiry = entry.expiry();
        let field_expiry = entry.field_expiry();
        let wakes = matches!(entry.value(), ValueRef::List(_) | ValueRef::ZSet(_) | ValueRef::Stream(_));
        // SAFETY: the slot is held, and no other reference into it is alive.
        let data = unsafe { self.space.data_mut(slot) };
        self.announce(data, slot, db, entry.key(), self.scope.acting.get());
        if wakes && data.extras.as_ref().is_some_and(|extras| extras.awaits(db, entry.key())) {
            self.note_ready(db, entry.key());
        }
        let table = data.table_mut(db);
        let old = table.insert(hash, entry);
        let (keys, was_volatile, was_fielded) = match &old {
            Some(old) => (0, old.expiry().is_some(), old.field_expiry().is_some()),
            None => (1, false, false),
        };
        if keys == 1 && table.len() == 1 {
            self.space.set_occupied(db, slot, true);
        }
        let volatile = i64::from(expiry.is_some()) - i64::from(was_volatile);
        table.expiring.volatile.add(volatile);
        self.count(db, slot, keys, volatile);
        let fielded = i64::from(field_expiry.is_some()) - i64::from(was_fielded);
        if fielded != 0 {
            table.expiring.fielded.add(fielded);
            self.counters.fielded[db.index()].add(fielded);
        }
        for at in [expiry, field_expiry].into_iter().flatten() {
            note_expiry(self.space, slot, at);
        }
        if let Some(old) = old {
            if is_stream(&old) {
                self.signal(db, old.key());
            }
            self.discard(old, self.scope.lazy.server_del);
        }
    }

    /// Frees a removed entry. A large value is freed after the slots are unlocked, or on the freeing thread if `lazily`
    /// is set.
    #[inline]
    pub fn discard(&mut self, entry: Entry, lazily: bool) {
        if entry.is_collection() {
            self.discard_collection(entry, lazily);
        }
    }

    #[cold]
    fn discard_collection(&mut self, entry: Entry, lazily: bool) {
        if lazily {
            self.space.reclaim().entry(entry);
        } else if entry.is_large() {
            self.rare().garbage.push(entry);
        }
    }

    /// Stores a string, in place if possible: SET's fast path.
    #[inline]
    pub fn set_str(&mut self, db: Db, key: &[u8], bytes: &[u8], expiry: Option<UnixMs>) {
        let slot = self.slot_of(key);
        let hash = self.hash_of(key);
        self.before_change(slot, db, hash, key);
        // SAFETY: the slot is held, and no other reference into it is alive.
        let data = unsafe { self.space.data_mut(slot) };
        self.announce(data, slot, db, key, self.scope.acting.get());
        let table = data.table_mut(db);
        let mut replaced = None;
        let (keys, volatile) = if let Some((mut entry, _)) = table.get_mut(hash, key) {
            let before = entry.expiry().is_some();
            if entry.is_collection() {
                let access = entry.access();
                replaced = Some(std::mem::replace(&mut *entry, Entry::string(key, bytes, expiry)));
                entry.set_access(access);
            } else {
                entry.set_str(bytes, expiry);
            }
            let access = self.scope.access.touched(entry.access(), self.scope.now, &mut self.scope.rng.borrow_mut());
            entry.set_access(access);
            (0, i64::from(expiry.is_some()) - i64::from(before))
        } else {
            let entry = Entry::string(key, bytes, expiry);
            entry.set_access(self.scope.access.initial(self.scope.now));
            table.insert_new(hash, entry);
            if table.len() == 1 {
                self.space.set_occupied(db, slot, true);
            }
            if self.scope.reports_new {
                self.note_new(db, key);
            }
            (1, i64::from(expiry.is_some()))
        };
        if volatile != 0 {
            table.expiring.volatile.add(volatile);
        }
        self.count(db, slot, keys, volatile);
        if let Some(at) = expiry {
            note_expiry(self.space, slot, at);
        }
        if let Some(replaced) = replaced {
            if replaced.field_expiry().is_some() {
                table.expiring.fielded.add(-1);
                self.counters.fielded[db.index()].add(-1);
            }
            if is_stream(&replaced) {
                self.signal(db, key);
            }
            self.discard(replaced, self.scope.lazy.server_del);
        }
    }

    /// Removes `key`; `None` if it does not exist, or is expired and thus hidden.
    pub fn remove(&mut self, db: Db, key: &[u8]) -> Option<Entry> {
        self.settle(db, key);
        self.peek(db, key)?;
        self.remove_raw(db, key)
    }

    /// Removes and frees `key`, and returns whether it existed. With `lazily`, a large value is freed on another thread.
    pub fn delete(&mut self, db: Db, key: &[u8], lazily: bool) -> bool {
        self.settle(db, key);
        self.peek(db, key).is_some() && self.dispose(db, key, self.scope.acting.get(), lazily)
    }

    /// Removes `key`, expired or not.
    pub fn remove_raw(&mut self, db: Db, key: &[u8]) -> Option<Entry> {
        self.take_out(db, key, self.scope.acting.get())
    }

    /// Removes `key` for client `by`; 0 if no client did it.
    fn take_out(&mut self, db: Db, key: &[u8], by: u64) -> Option<Entry> {
        let slot = self.slot_of(key);
        let hash = self.hash_of(key);
        self.before_change(slot, db, hash, key);
        self.unlink(slot, db, hash, key, by)
    }

    /// As [`KeyView::take_out`], when the old value is saved.
    #[inline]
    fn unlink(&mut self, slot: Slot, db: Db, hash: u64, key: &[u8], by: u64) -> Option<Entry> {
        // SAFETY: the slot is held, and no other reference into it is alive.
        let data = unsafe { self.space.data_mut(slot) };
        let table = data.table_mut(db);
        let entry = table.remove(hash, key)?;
        let volatile = -i64::from(entry.expiry().is_some());
        table.expiring.volatile.add(volatile);
        if entry.field_expiry().is_some() {
            table.expiring.fielded.add(-1);
            self.counters.fielded[db.index()].add(-1);
        }
        if table.is_empty() {
            // Scans must still find the keys from before a draft.
            self.space.set_occupied(db, slot, self.undo().is_some());
            if db != Db(0) {
                data.give_back();
            }
        }
        self.announce(data, slot, db, key, by);
        self.count(db, slot, -1, volatile);
        if is_stream(&entry) {
            self.signal(db, key);
        }
        Some(entry)
    }

    /// Removes `key` if it holds a collection without elements.
    pub fn remove_if_empty(&mut self, db: Db, key: &[u8]) -> bool {
        let empty = self.peek_raw(db, key).is_some_and(|entry| match entry.value() {
            ValueRef::List(list) => list.is_empty(),
            ValueRef::Set(set) => set.is_empty(),
            ValueRef::ZSet(zset) => zset.is_empty(),
            ValueRef::Hash(hash) => hash.len_of_all() == 0,
            ValueRef::Str(_) | ValueRef::Stream(_) => false,
        });
        empty && self.remove_raw(db, key).is_some()
    }

    /// Inserts `value` as a new entry without expiry.
    pub fn insert_value(&mut self, db: Db, key: &[u8], value: Value) {
        self.insert(db, Entry::new(key, value));
    }

    #[inline]
    fn count(&mut self, db: Db, slot: Slot, keys: i64, volatile: i64) {
        if keys != 0 {
            self.counters.keys[db.index()].add(keys);
            if self.rare.is_some() {
                self.note_resized(db, slot, keys);
            }
        }
        if volatile != 0 {
            self.counters.expires[db.index()].add(volatile);
        }
    }

    /// Whether old values must be saved before a change, for a snapshot or an undo.
    #[inline]
    fn saves_old(&self) -> bool {
        // SAFETY: a view exists only while its member is active or has exclusive access.
        let is_walked = unsafe { self.space.walk() }.is_some();
        is_walked || self.rare.as_ref().is_some_and(|rare| rare.undo.is_some())
    }

    /// Saves the old value of `key` for an undo, and for a walk that has not reached the key.
    #[inline]
    fn before_change(&mut self, slot: Slot, db: Db, hash: u64, key: &[u8]) {
        if self.rare.is_some() {
            self.save_for_undo(slot, db, hash, key);
        }
        self.save_for_walk(slot, db, hash, key);
    }

    #[inline]
    fn save_for_walk(&mut self, slot: Slot, db: Db, hash: u64, key: &[u8]) {
        // SAFETY: a view exists only while its member is active or has exclusive access.
        if let Some(walk) = unsafe { self.space.walk() } {
            // SAFETY: the slot is held, and no other reference into it is alive.
            let data = unsafe { self.space.data_mut(slot) };
            walk.before_change(data, slot, db, hash, key);
        }
    }

    /// Takes the events to report besides the command's own, in order.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        self.rare.as_mut().map(|rare| std::mem::take(&mut rare.notices)).unwrap_or_default()
    }

    /// Whether nothing unusual has happened under this view: no notices, and no key that a client waits for.
    #[inline]
    pub fn is_ordinary(&self) -> bool {
        self.rare.is_none()
    }

    /// Whether there are notices, such as expired keys.
    #[inline]
    pub fn has_notices(&self) -> bool {
        self.rare.as_ref().is_some_and(|rare| !rare.notices.is_empty())
    }
}

fn note_expiry(space: &Keyspace, slot: Slot, at: UnixMs) {
    let soonest = space.soonest(slot);
    if at.0 < soonest.load(Ordering::Relaxed) {
        soonest.store(at.0, Ordering::Relaxed);
    }
}

impl Scope {
    /// The context in which changes are taken back.
    pub(crate) fn for_reverting() -> Scope {
        Scope {
            now: UnixMs(0),
            expiry: Expiry::Ignore,
            access: AccessPolicy::Lru,
            no_touch: false,
            lazy: Lazy::default(),
            reports_new: false,
            broadcasts: false,
            acting: 0.into(),
            rng: Rng::new(1).into(),
        }
    }

    /// A default context for tests.
    #[cfg(test)]
    pub(crate) fn for_test(now: i64, expiry: Expiry) -> Scope {
        Scope { now: UnixMs(now), expiry, ..Scope::for_reverting() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Member;

    #[test]
    fn walks_keep_in_mind_what_has_expired_where_it_may_be_removed() {
        let (_, mut member) = Member::for_test(1);
        let early = Scope::for_test(0, Expiry::Remove);
        for (key, at) in [("stays", None), ("goes", Some(UnixMs(5))), ("went", Some(UnixMs(4)))] {
            let key = key.as_bytes();
            member.view(SlotSet::One(Slot::of(key)), &early).set_str(Db(0), key, b"v", at);
        }
        let cases = [(Expiry::Remove, &["goes", "went"][..]), (Expiry::Hide, &[]), (Expiry::Ignore, &[])];
        for (expiry, expected) in cases {
            let late = Scope::for_test(5, expiry);
            let mut names = |walk: &mut dyn FnMut(&mut KeyView<'_>)| {
                let mut view = member.view(SlotSet::None, &late);
                walk(&mut view);
                let overdue = view.take_overdue();
                assert!(view.take_overdue().is_empty(), "they are told once");
                let mut names: Vec<_> =
                    overdue.iter().map(|expired| String::from_utf8_lossy(&expired.key).into_owned()).collect();
                names.sort();
                names
            };
            assert_eq!(names(&mut |view| assert_eq!(view.scan(Db(0), 0, 10, |_| ()), 0)), expected, "{expiry:?}");
            // A random key is drawn until a live one is found.
            let met = names(&mut |view| assert!(view.random_key(Db(0)).is_some()));
            assert!(met.iter().all(|name| expected.contains(&name.as_str())), "{expiry:?}: {met:?}");
        }
    }

    #[test]
    fn what_befalls_keys_is_told_in_order_and_what_is_new_only_to_who_wants_it() {
        let told = |reports_new| {
            let (_, mut member) = Member::for_test(1);
            let scope = Scope { reports_new, ..Scope::for_test(5, Expiry::Remove) };
            let mut view = member.view(SlotSet::One(Slot::of(b"k")), &scope);
            view.set_str(Db(0), b"k", b"v", Some(UnixMs(5)));
            view.set_str(Db(0), b"k", b"w", Some(UnixMs(5)));
            view.settle(Db(0), b"k");
            view.insert(Db(0), Entry::string(b"k", b"v", None));
            view.insert(Db(0), Entry::string(b"k", b"w", None));
            view.take_notices()
        };
        let new = Notice::New { db: Db(0), key: b"k"[..].into() };
        let expired = Notice::Expired(Expired { db: Db(0), key: b"k"[..].into() });
        assert_eq!(told(true), [new.clone(), expired.clone(), new]);
        assert_eq!(told(false), [expired]);
    }

    #[test]
    fn an_entry_is_added_only_where_none_is() {
        let (_, mut member) = Member::for_test(1);
        let scope = Scope::for_test(5, Expiry::Remove);
        let mut view = member.view(SlotSet::of_keys([&b"k"[..]].into_iter()), &scope);
        assert!(view.add(Db(0), Entry::string(b"k", b"old", None)).is_ok());
        let refused = view.add(Db(0), Entry::string(b"k", b"new", None)).expect_err("the key is there");
        assert_eq!(refused.key(), b"k");
        assert!(matches!(view.peek(Db(0), b"k").unwrap().value(), ValueRef::Str(text) if text.to_vec() == b"old"));
    }

    /// Both read the slot's data at the same time. Miri reports it if one of them claims them for itself.
    #[test]
    fn a_scan_of_a_slot_may_look_up_its_keys() {
        let (_, mut member) = Member::for_test(1);
        let scope = Scope::for_test(5, Expiry::Remove);
        let mut view = member.view(SlotSet::One(Slot::of(b"t")), &scope);
        for key in &[&b"{t}a"[..], b"{t}b"] {
            view.set_str(Db(0), key, b"v", None);
        }
        let mut found = 0;
        view.scan_slot(Db(0), Slot::of(b"t"), 0, 10, |entry| {
            found += usize::from(view.peek(Db(0), entry.key()).is_some());
        });
        assert_eq!(found, 2);
    }
}
