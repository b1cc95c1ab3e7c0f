//! Data that few slots have: watched keys, keys that clients wait for or hold copies of, keys saved for a snapshot, and a draft.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::by_key::ByKey;
use crate::space::Db;
use crate::tracking::Held;
use crate::view::drafts::Draft;

/// Raised when a watched key changes (WATCH). A connection shares it with the slots of its watched keys.
pub type WatchFlag = Arc<AtomicBool>;

/// Identifies a blocked client's request. A later request has a greater number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The clients that watch a key, by the addresses of their flags.
#[derive(Default)]
struct Watchers {
    /// Flags that the next change of the key must raise.
    armed: BTreeMap<usize, WatchFlag>,
    /// Flags that a change has raised. Further changes needn't visit them.
    raised: BTreeMap<usize, WatchFlag>,
}

fn address(flag: &WatchFlag) -> usize {
    Arc::as_ptr(flag).addr()
}

/// Guarded by the slot's lock.
#[derive(Default)]
pub(crate) struct Extras {
    watched: ByKey<Watchers>,
    waiting: ByKey<BTreeSet<Ticket>>,
    /// The clients that may hold copies of keys (client-side caching).
    pub(crate) held: Held,
    /// Keys whose old value the walk already has, or knows to have been absent.
    pub(crate) saved: HashSet<(Db, Box<[u8]>)>,
    pub(crate) draft: Option<Box<Draft>>,
}

impl Extras {
    pub(crate) fn is_empty(&self) -> bool {
        self.watched.is_empty()
            && self.waiting.is_empty()
            && self.held.is_empty()
            && self.saved.is_empty()
            && self.draft.is_none()
    }

    /// Returns whether this is the first watch of the key.
    pub(crate) fn watch(&mut self, db: Db, key: &[u8], flag: &WatchFlag) -> bool {
        self.watched.add(db, key, |watchers| drop(watchers.armed.insert(address(flag), Arc::clone(flag))))
    }

    /// Returns whether this was the last watch of the key.
    pub(crate) fn unwatch(&mut self, db: Db, key: &[u8], flag: &WatchFlag) -> bool {
        self.watched.remove_if(db, key, |Watchers { armed, raised }| {
            armed.remove(&address(flag));
            raised.remove(&address(flag));
            armed.is_empty() && raised.is_empty()
        })
    }

    pub(crate) fn is_watched(&self, db: Db, key: &[u8]) -> bool {
        self.watched.get(db, key).is_some()
    }

    pub(crate) fn is_watched_by(&self, db: Db, key: &[u8], flag: &WatchFlag) -> bool {
        let has = |flags: &BTreeMap<usize, WatchFlag>| flags.contains_key(&address(flag));
        self.watched.get(db, key).is_some_and(|watchers| has(&watchers.armed) || has(&watchers.raised))
    }

    pub(crate) fn touch(&mut self, db: Db, key: &[u8]) {
        let Some(watchers) = self.watched.get_mut(db, key) else { return };
        for (address, flag) in std::mem::take(&mut watchers.armed) {
            flag.store(true, Ordering::Release);
            watchers.raised.insert(address, flag);
        }
    }

    /// Raises the flags of the watched keys for which `changes` returns true.
    pub(crate) fn touch_where(&self, changes: impl Fn(Db, &[u8]) -> bool) {
        for (_, _, watchers) in self.watched.iter().filter(|(db, key, _)| changes(*db, key)) {
            for flag in watchers.armed.values() {
                flag.store(true, Ordering::Release);
            }
        }
    }

    /// Returns whether this is the first request that waits for the key.
    pub(crate) fn wait(&mut self, db: Db, key: &[u8], ticket: Ticket) -> bool {
        self.waiting.add(db, key, |queue| _ = queue.insert(ticket))
    }

    /// Returns whether this was the last request that waited for the key.
    pub(crate) fn forget(&mut self, db: Db, key: &[u8], ticket: Ticket) -> bool {
        self.waiting.remove_if(db, key, |queue| queue.remove(&ticket) && queue.is_empty())
    }

    pub(crate) fn next_waiter(&self, db: Db, key: &[u8], after: Option<Ticket>) -> Option<Ticket> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.waiting.get(db, key)?.range((from, Bound::Unbounded)).next().copied()
    }

    pub(crate) fn awaits(&self, db: Db, key: &[u8]) -> bool {
        !self.waiting.is_empty() && self.waiting.get(db, key).is_some()
    }

    pub(crate) fn watched(&self) -> impl Iterator<Item = (Db, &[u8])> {
        self.watched.iter().map(|(db, key, _)| (db, key))
    }

    pub(crate) fn awaited(&self) -> impl Iterator<Item = (Db, &[u8])> {
        self.waiting.iter().map(|(db, key, _)| (db, key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_counts_from_its_first_client_to_its_last() {
        let mut extras = Extras::default();
        let db = Db(0);
        let [first, second] = [WatchFlag::default(), WatchFlag::default()];
        let watches = [extras.watch(db, b"a", &first), extras.watch(db, b"a", &second), extras.watch(db, b"b", &first)];
        assert_eq!(watches, [true, false, true]);
        extras.touch(Db(1), b"a");
        extras.touch(db, b"b");
        assert_eq!([&first, &second].map(|flag| flag.load(Ordering::Relaxed)), [true, false]);
        assert_eq!([&first, &second].map(|flag| extras.is_watched_by(db, b"b", flag)), [true, false]);
        let ends = [(b"a", &first), (b"b", &first), (b"a", &second), (b"a", &second)];
        assert_eq!(ends.map(|(key, flag)| extras.unwatch(db, key, flag)), [false, true, true, false]);
        assert_eq!([extras.wait(db, b"a", Ticket(1)), extras.wait(db, b"a", Ticket(2))], [true, false]);
        let order = [None, Some(1), Some(2)].map(|after| extras.next_waiter(db, b"a", after.map(Ticket)));
        assert_eq!(order, [Some(Ticket(1)), Some(Ticket(2)), None]);
        assert_eq!([1, 2].map(|ticket| extras.forget(db, b"a", Ticket(ticket))), [false, true]);
        assert!(extras.is_empty());
    }
}
