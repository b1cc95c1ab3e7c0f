//! Old values of changed keys, with which a view can undo everything that was changed through it.
//!
//! A script that runs beside others holds the slots of the keys that it declared. If it turns out to need more, it must
//! not wait for another slot while it holds these: two such scripts could deadlock. So its changes are undone, its
//! slots are released, and it runs again with exclusive access.
//!
//! A view that keeps an [`Undo`] copies the old value of each key before its first change. A deleted entry is moved. For a large
//! value, the caller can supply an [`Inverse`] of each command instead, which holds only the elements that the command changes.
//!
//! Values and expiries are restored, and clients that watch a key learn only of changes that stay. Hints and statistics (access
//! times, hits, invalidation messages) may stay changed: they are allowed to be wrong in that direction.

use std::cell::RefCell;

use foldhash::HashMap;
use smallvec::SmallVec;

use crate::entry::{Entry, Record};
use crate::slot::Slot;
use crate::space::Db;

/// Restores an entry as it was before one command. It also runs if that command has changed nothing.
pub type Inverse = Box<dyn FnOnce(&mut Entry) + Send>;

/// The old entries of one key name, per database; `None` if the key did not exist.
type Before = SmallVec<(Db, Option<Entry>), 1>;

/// A change of the number of keys in a slot.
pub(crate) struct Resize {
    pub(crate) db: Db,
    pub(crate) slot: Slot,
    /// Positive for created keys, negative for removed ones.
    pub(crate) keys: i64,
}

/// The old values of the keys that a view has changed. All inverses of a key are older than its copy.
#[derive(Default)]
pub struct Undo {
    pub(crate) copies: HashMap<Box<[u8]>, Before>,
    pub(crate) inverses: Vec<(Db, Box<[u8]>, Inverse)>,
    /// Number of the last inverses that belong to the running command.
    pub(crate) current: usize,
    /// Changed keys that clients watch.
    pub(crate) watched: RefCell<Vec<(Db, Box<[u8]>)>>,
    /// Each key that was created (1) or removed (-1). A slot that has lost its last key counts as occupied until the undo ends.
    pub(crate) resized: SmallVec<Resize, 2>,
    /// The changes are being undone, so nothing is saved.
    pub(crate) is_reverting: bool,
    weight: usize,
}

impl Undo {
    /// Whether the key's old value is copied already.
    pub(crate) fn has(&self, db: Db, key: &[u8]) -> bool {
        self.copies.get(key).is_some_and(|saved| saved.iter().any(|(at, _)| *at == db))
    }

    /// Whether the running command has an inverse for the key.
    pub(crate) fn has_inverse(&self, db: Db, key: &[u8]) -> bool {
        self.inverses.iter().rev().take(self.current).any(|(at, name, _)| *at == db && **name == *key)
    }

    /// Whether the next change of the key must save its old value.
    pub(crate) fn lacks(&self, db: Db, key: &[u8]) -> bool {
        !self.is_reverting && !self.has(db, key)
    }

    /// Keeps the old value of a key that has none here yet.
    pub(crate) fn keep(&mut self, db: Db, key: &[u8], old: Option<Entry>) {
        self.weight += old.as_deref().map_or(0, Record::weight);
        self.copies.entry(key.into()).or_default().push((db, old));
    }

    /// The old entry of a key; `None` if it has no copy, and `Some(None)` if the key did not exist.
    pub(crate) fn old_entry(&self, db: Db, key: &[u8]) -> Option<Option<&Record>> {
        self.copies.get(key)?.iter().find(|(at, _)| *at == db).map(|(_, old)| old.as_deref())
    }

    pub(crate) fn old_entries(&self, db: Db) -> impl Iterator<Item = &Record> {
        self.copies.values().flatten().filter(move |(at, _)| *at == db).filter_map(|(_, old)| old.as_deref())
    }

    /// The keys that may have changed. A key may occur several times.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (Db, &[u8])> {
        let copied = self.copies.iter().flat_map(|(key, copies)| copies.iter().map(move |(db, _)| (*db, &**key)));
        copied.chain(self.inverses.iter().map(|(db, key, _)| (*db, &**key)))
    }

    /// Rough size of the copies in bytes.
    pub(crate) fn weight(&self) -> usize {
        self.weight
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Expiry, Member, Scope, SlotSet};
    use quorate_stdx::UnixMs;
    use quorate_values::{Limits, Set, Value};

    #[test]
    fn what_is_taken_back_was_never_there() {
        let (space, mut member) = Member::for_test(2);
        let early = Scope::for_test(1_000, Expiry::Remove);
        let keys: [&[u8]; 4] = [b"{t}changed", b"{t}gone", b"{t}fresh", b"{t}due"];
        {
            let mut view = member.view(SlotSet::of_keys(keys.into_iter()), &early);
            view.set_str(Db(0), keys[0], b"old", Some(UnixMs(9_000)));
            view.insert_value(Db(0), keys[1], Value::Set(Box::new(Set::for_member(b"1", &Limits::default()))));
            view.set_str(Db(1), keys[3], b"soon", Some(UnixMs(2_000)));
        }
        let late = Scope::for_test(3_000, Expiry::Remove);
        let mut view = member.view(SlotSet::of_keys(keys.into_iter()), &late);
        view.keep_undo();
        view.set_str(Db(0), keys[0], b"new", None);
        view.set_str(Db(0), keys[0], b"newer", None);
        assert!(view.remove(Db(0), keys[1]).is_some());
        view.set_str(Db(0), keys[2], b"fresh", None);
        assert!(view.read(Db(1), keys[3]).is_none());
        assert!(view.undo_weight(Db(0), keys.into_iter()) > 0);
        view.take_back();
        assert_eq!(view.peek(Db(0), keys[0]).and_then(|entry| entry.expiry()), Some(UnixMs(9_000)));
        assert_eq!(view.peek(Db(0), keys[1]).map(|entry| entry.value().type_name()), Some("set"));
        assert!(view.peek_raw(Db(0), keys[2]).is_none());
        assert!(view.peek_raw(Db(1), keys[3]).is_some());
        assert!(!view.has_notices());
        drop(view);
        assert_eq!((space.len(Db(0)), space.volatile(Db(0)), space.len(Db(1)), space.volatile(Db(1))), (2, 1, 1, 1));
    }
}
