//! Client-side caching: records which clients may hold copies of which keys, and which copies are stale.
//!
//! The records of a key lie with its slot and are guarded by the slot's lock. So a read and its record are one step,
//! and so are a change and the search for the clients concerned. A slot without records costs nothing. As the protocol
//! demands, a record holds for the key's name in every database.
//!
//! The thread that changes a key queues the stale copies under the slot's lock, after the change. [`Tracking::pass_on`]
//! takes them from the queue. So no client is told of a change that it can't read yet.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::bitmap::Bitmap;
use crate::slot::{SLOTS, Slot};
use crate::space::{Db, SlotData};
use crate::view::KeyView;

/// The ID of a client that may hold a copy of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder(pub u64);

/// Copies that have become stale.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stale {
    /// The copies of one key.
    Key {
        key: Box<[u8]>,
        /// The clients that may hold a copy.
        holders: Box<[Holder]>,
        /// ID of the client that changed the key, if that is known and may matter; else 0.
        by: u64,
        /// True if the key has changed: then clients that track every change (BCAST) are told too. False if only the
        /// record of its holders was dropped.
        changed: bool,
    },
    /// All copies: databases were emptied or exchanged.
    All,
}

/// The holders of copies of one slot's keys; guarded by the slot's lock.
pub(crate) type Held = HashMap<Box<[u8]>, Vec<Holder>>;

/// The state shared by all slots; see the module's text.
#[derive(Default)]
pub struct Tracking {
    keys: AtomicUsize,
    items: AtomicUsize,
    /// The slots that have records.
    slots: Bitmap,
    /// Whether anything is queued.
    any: AtomicBool,
    stale: Mutex<Vec<Stale>>,
}

impl Tracking {
    /// Number of keys of which clients may hold copies.
    pub fn keys(&self) -> usize {
        self.keys.load(Ordering::Relaxed)
    }

    /// Number of copies that clients may hold, over all keys.
    pub fn items(&self) -> usize {
        self.items.load(Ordering::Relaxed)
    }

    /// The first slot from `from` on that has records; a hint unless its lock is held.
    pub fn next_slot(&self, from: usize) -> Option<Slot> {
        self.slots.next(from)
    }

    /// Whether stale copies are queued. A thread always sees the entries that it queued itself.
    #[inline]
    pub fn has_stale(&self) -> bool {
        self.any.load(Ordering::Acquire)
    }

    /// Takes all queued entries and passes them on, in order. When this returns, everything that any thread queued
    /// before the call has been passed on.
    pub fn pass_on(&self, pass: impl FnOnce(Vec<Stale>)) {
        let mut stale = self.stale.lock();
        let taken = std::mem::take(&mut *stale);
        if !taken.is_empty() {
            // Under the lock: a thread that finds the queue empty can be sure that its entries were passed on.
            pass(taken);
        }
        self.any.store(false, Ordering::Release);
    }

    fn queue(&self, what: Stale) {
        let mut stale = self.stale.lock();
        if what != Stale::All || stale.last() != Some(&Stale::All) {
            stale.push(what);
        }
        self.any.store(true, Ordering::Relaxed);
    }

    /// Drops all records, slot by slot, and queues that every copy is stale. The caller has exclusive access and
    /// provides each slot's data.
    pub(crate) fn forget_all<'d>(&self, data: impl Fn(Slot) -> &'d mut SlotData) {
        let mut from = if self.keys.load(Ordering::Relaxed) == 0 { SLOTS } else { 0 };
        while let Some(slot) = self.slots.next(from) {
            from = slot.index() + 1;
            let data = data(slot);
            if let Some(extras) = &mut data.extras {
                extras.held = Held::default();
                data.trim_extras();
            }
            self.slots.set(slot, false);
        }
        self.keys.store(0, Ordering::Relaxed);
        self.items.store(0, Ordering::Relaxed);
        self.queue(Stale::All);
    }

    fn note(&self, held: &mut Held, slot: Slot, key: &[u8], holder: Holder) {
        if held.is_empty() {
            self.slots.set(slot, true);
        }
        if !held.contains_key(key) {
            self.keys.fetch_add(1, Ordering::Relaxed);
            held.insert(key.into(), Vec::new());
        }
        let holders = held.get_mut(key).expect("it was inserted");
        // Sorted by client ID; a newer client has a higher one.
        if let Err(at) = holders.binary_search(&holder) {
            holders.insert(at, holder);
            self.items.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn take(&self, held: &mut Held, slot: Slot, key: &[u8]) -> Box<[Holder]> {
        let Some(holders) = held.remove(key) else { return Box::default() };
        self.keys.fetch_sub(1, Ordering::Relaxed);
        self.items.fetch_sub(holders.len(), Ordering::Relaxed);
        if held.is_empty() {
            *held = HashMap::new();
            self.slots.set(slot, false);
        }
        holders.into_boxed_slice()
    }
}

impl KeyView<'_> {
    /// Records that a client may hold a copy of `key` from now on, so that it is told of the next change.
    pub fn remember(&mut self, key: &[u8], holder: Holder) {
        let space = self.space;
        let slot = self.slot_of(key);
        // SAFETY: `slot_of` has checked that the slot is held.
        let data = unsafe { space.data_mut(slot) };
        space.tracking().note(&mut data.extras().held, slot, key, holder);
    }

    /// Drops the record of one key of `slot` and queues its copies as stale; false if the slot has no records. The view
    /// must cover the slot.
    pub fn forget_some(&mut self, slot: Slot) -> bool {
        assert!(self.covers(&crate::SlotSet::One(slot)), "the lock of a slot guards its records");
        let space = self.space;
        // SAFETY: the view covers the slot.
        let data = unsafe { space.data_mut(slot) };
        let Some(extras) = &mut data.extras else { return false };
        let Some(key) = extras.held.keys().next().cloned() else { return false };
        let holders = space.tracking().take(&mut extras.held, slot, &key);
        data.trim_extras();
        space.tracking().queue(Stale::Key { key, holders, by: 0, changed: false });
        true
    }

    /// Tells the clients that watch `key`, or may hold a copy of it, that client `by` has changed it.
    #[inline]
    pub(crate) fn announce(&self, data: &mut SlotData, slot: Slot, db: Db, key: &[u8], by: u64) {
        if data.extras.is_some() || self.scope.broadcasts {
            self.tell(data, slot, db, key, by);
        }
    }

    #[cold]
    fn tell(&self, data: &mut SlotData, slot: Slot, db: Db, key: &[u8], by: u64) {
        match self.undo() {
            None => data.touch(db, key),
            Some(undo) if data.extras.as_ref().is_some_and(|extras| extras.is_watched(db, key)) => {
                undo.watched.borrow_mut().push((db, key.into()));
            }
            Some(_) => {}
        }
        let tracking = self.space.tracking();
        let holders = match &mut data.extras {
            Some(extras) if !extras.held.is_empty() => {
                let holders = tracking.take(&mut extras.held, slot, key);
                data.trim_extras();
                holders
            }
            _ => Box::default(),
        };
        if self.scope.broadcasts || !holders.is_empty() {
            tracking.queue(Stale::Key { key: key.into(), holders, by, changed: true });
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::UnixMs;

    use super::*;
    use crate::{Expiry, Keyspace, Member, Scope, SlotSet};

    const ONE: Holder = Holder(1);
    const TWO: Holder = Holder(2);

    fn scope(now: i64, broadcasts: bool) -> Scope {
        Scope { broadcasts, ..Scope::for_test(now, Expiry::Remove) }
    }

    fn view<'m>(member: &'m mut Member, scope: &'m Scope, key: &str) -> KeyView<'m> {
        member.view(SlotSet::One(Slot::of(key.as_bytes())), scope)
    }

    fn stale(space: &Keyspace) -> Vec<Stale> {
        let mut stale = Vec::new();
        space.tracking().pass_on(|taken| stale = taken);
        stale
    }

    fn changed(key: &str, holders: &[Holder], by: u64) -> Stale {
        Stale::Key { key: key.as_bytes().into(), holders: holders.into(), by, changed: true }
    }

    #[test]
    fn a_change_is_told_once_to_each_who_has_read_the_key_in_whatever_database() {
        let (space, mut member) = Member::for_test(2);
        let scope = scope(0, false);
        for holder in [TWO, ONE, TWO] {
            view(&mut member, &scope, "k").remember(b"k", holder);
        }
        assert_eq!((space.tracking().keys(), space.tracking().items()), (1, 2));
        assert!(!space.tracking().has_stale());
        scope.acting.set(2);
        view(&mut member, &scope, "k").set_str(Db(1), b"k", b"v", None);
        view(&mut member, &scope, "k").set_str(Db(0), b"k", b"v", None);
        assert_eq!(stale(&space), [changed("k", &[ONE, TWO], 2)]);
        assert_eq!((space.tracking().keys(), space.tracking().items(), space.tracking().next_slot(0)), (0, 0, None));
        assert!(!space.tracking().has_stale());
    }

    #[test]
    fn what_expires_is_nobodys_deed() {
        let (space, mut member) = Member::for_test(2);
        let scope = scope(0, true);
        scope.acting.set(7);
        view(&mut member, &scope, "k").set_str(Db(0), b"k", b"v", Some(UnixMs(5)));
        let scope = Scope { now: UnixMs(5), rng: scope.rng.clone(), acting: scope.acting.clone(), ..scope };
        assert!(view(&mut member, &scope, "k").read(Db(0), b"k").is_none());
        assert_eq!(stale(&space), [changed("k", &[], 7), changed("k", &[], 0)]);
    }

    #[test]
    fn who_wants_to_hear_of_every_change_hears_of_those_of_keys_that_nobody_holds() {
        for broadcasts in [false, true] {
            let (space, mut member) = Member::for_test(2);
            let scope = scope(0, broadcasts);
            view(&mut member, &scope, "k").set_str(Db(0), b"k", b"v", None);
            view(&mut member, &scope, "k").remove(Db(0), b"k");
            view(&mut member, &scope, "k").remove(Db(0), b"k");
            assert_eq!(stale(&space).len(), if broadcasts { 2 } else { 0 });
        }
    }

    #[test]
    fn a_key_is_forgotten_to_make_room_and_its_copies_are_stale() {
        let (space, mut member) = Member::for_test(2);
        let scope = scope(0, true);
        view(&mut member, &scope, "k").remember(b"k", ONE);
        let slot = space.tracking().next_slot(0).unwrap();
        assert!(member.view(SlotSet::One(slot), &scope).forget_some(slot));
        assert!(!member.view(SlotSet::One(slot), &scope).forget_some(slot));
        let forgotten = Stale::Key { key: b"k"[..].into(), holders: [ONE].into(), by: 0, changed: false };
        assert_eq!(stale(&space), [forgotten]);
    }

    #[test]
    fn when_databases_are_emptied_or_exchanged_everything_is_stale() {
        let (space, mut member) = Member::for_test(2);
        let scope = scope(0, false);
        for what in ["flush", "swap"] {
            view(&mut member, &scope, "k").remember(b"k", ONE);
            member.leave();
            member.exclusively(|exclusive| match what {
                "flush" => {
                    for db in 0..2 {
                        drop(exclusive.flush(Db(db)));
                    }
                }
                _ => exclusive.swap(Db(0), Db(1)),
            });
            member.enter();
            let tracking = space.tracking();
            assert_eq!((tracking.keys(), tracking.items(), tracking.next_slot(0)), (0, 0, None));
            assert_eq!(stale(&space), [Stale::All], "{what}");
        }
    }
}
