//! Clients that watch a key (WATCH), and clients that wait for one (blocking commands).

use smallvec::SmallVec;

use super::KeyView;
use crate::extras::{Ticket, WatchFlag};
use crate::space::Db;

/// The number of latest keys among which a ready key is searched. A key that is noted twice only costs a second look.
const RECENT: usize = 8;

impl KeyView<'_> {
    /// Marks `key` as changed, without changing it, for clients that watch it or hold a copy.
    pub fn touch(&mut self, db: Db, key: &[u8]) {
        let slot = self.slot_of(key);
        // SAFETY: `slot_of` has checked that the slot is held. The view is borrowed mutably, so no reference into the
        // slot is alive.
        let data = unsafe { self.space.data_mut(slot) };
        self.announce(data, slot, db, key, self.scope.acting.get());
    }

    /// Raises `flag` when `key` changes.
    pub fn watch(&mut self, db: Db, key: &[u8], flag: &WatchFlag) {
        // SAFETY: as above.
        let is_first = unsafe { self.space.data_mut(self.slot_of(key)) }.extras().watch(db, key, flag);
        self.counters.watched.add(i64::from(is_first));
    }

    pub fn is_watched_by(&self, db: Db, key: &[u8], flag: &WatchFlag) -> bool {
        // SAFETY: `slot_of` has checked that the slot is held. No mutable reference into it is alive.
        let data = unsafe { self.space.data(self.slot_of(key)) };
        data.extras.as_ref().is_some_and(|extras| extras.is_watched_by(db, key, flag))
    }

    /// Ends the watch of `key` with `flag`.
    pub fn unwatch(&mut self, db: Db, key: &[u8], flag: &WatchFlag) {
        // SAFETY: as above.
        let data = unsafe { self.space.data_mut(self.slot_of(key)) };
        if let Some(extras) = &mut data.extras {
            self.counters.watched.add(-i64::from(extras.unwatch(db, key, flag)));
            data.trim_extras();
        }
    }

    /// Queues `ticket` for `key`, behind those that wait already.
    pub fn wait(&mut self, db: Db, key: &[u8], ticket: Ticket) {
        // SAFETY: as above.
        let is_first = unsafe { self.space.data_mut(self.slot_of(key)) }.extras().wait(db, key, ticket);
        self.counters.awaited.add(i64::from(is_first));
    }

    /// Removes `ticket` from the queue of `key`.
    pub fn forget(&mut self, db: Db, key: &[u8], ticket: Ticket) {
        // SAFETY: as above.
        let data = unsafe { self.space.data_mut(self.slot_of(key)) };
        if let Some(extras) = &mut data.extras {
            self.counters.awaited.add(-i64::from(extras.forget(db, key, ticket)));
            data.trim_extras();
        }
    }

    /// The first request in the queue of `key`, or the first one behind `after`.
    pub fn next_waiter(&self, db: Db, key: &[u8], after: Option<Ticket>) -> Option<Ticket> {
        // SAFETY: `slot_of` has checked that the slot is held. No mutable reference into it is alive.
        let data = unsafe { self.space.data(self.slot_of(key)) };
        data.extras.as_ref()?.next_waiter(db, key, after)
    }

    /// Notes that `key` may now serve the clients that wait for it.
    #[cold]
    pub(super) fn note_ready(&mut self, db: Db, key: &[u8]) {
        let ready = &mut self.rare().ready;
        if !ready.iter().rev().take(RECENT).any(|(at, name)| *at == db && **name == *key) {
            ready.push((db, key.into()));
        }
    }

    /// Notes `key` as ready if a client waits for it. The client may have to hear of a new element, or that the key has
    /// another type now.
    pub fn signal(&mut self, db: Db, key: &[u8]) {
        // SAFETY: `slot_of` has checked that the slot is held. No mutable reference into it is alive.
        let data = unsafe { self.space.data(self.slot_of(key)) };
        if data.extras.as_ref().is_some_and(|extras| extras.awaits(db, key)) {
            self.note_ready(db, key);
        }
    }

    /// Takes the keys from which waiting clients may be served.
    #[inline]
    pub fn take_ready(&mut self) -> SmallVec<(Db, Box<[u8]>), 1> {
        self.rare.as_mut().map(|rare| std::mem::take(&mut rare.ready)).unwrap_or_default()
    }
}
