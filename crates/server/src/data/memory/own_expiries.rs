//! Expires the keys that clients have written to a writable replica. The primary doesn't know these keys and never
//! removes them, so the replica does.
//!
//! Keys from the primary are not among them. When one expires, the replica hides it until the primary removes it.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_commands::Origin;
use quorate_keyspace::{Db, KeyView, Member, Scope, SlotSet};

use crate::data::published::{Published, Role};

/// Keys to check in one sweep.
const BITE: usize = 256;

/// Keys with an expiry that clients of this replica have written.
#[derive(Default)]
pub struct OwnExpiries {
    keys: Mutex<BTreeSet<Name>>,
    any: AtomicBool,
    /// The last key that was checked; `None` if the next sweep begins with the first key.
    checked: Mutex<Option<Name>>,
}

type Name = (Db, Box<[u8]>);

impl OwnExpiries {
    /// Number of keys (`slave_expires_tracked_keys`).
    pub fn len(&self) -> usize {
        self.keys.lock().len()
    }

    pub fn is_empty(&self) -> bool {
        !self.any.load(Ordering::Relaxed)
    }

    /// Records the keys that a command has written, if this is a replica and the command is not from its primary.
    #[cold]
    pub fn note<'k>(
        &self,
        published: &Published,
        view: &KeyView<'_>,
        origin: Origin,
        db: Db,
        keys: impl Iterator<Item = &'k [u8]>,
    ) {
        if origin == Origin::Replication || published.role == Role::Primary {
            return;
        }
        for key in keys {
            if view.peek_raw(db, key).is_some_and(|entry| entry.expiry().is_some()) {
                self.keys.lock().insert((db, key.into()));
                self.any.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Forgets all keys, because the dataset was replaced or the role has changed.
    pub fn clear(&self) {
        self.keys.lock().clear();
        self.any.store(false, Ordering::Relaxed);
    }

    /// The keys that the next sweep checks: it goes on behind the last one, so that keys that expire late hide no others.
    fn next(&self) -> Vec<Name> {
        let mut checked = self.checked.lock();
        let start = checked.take().map_or(Bound::Unbounded, Bound::Excluded);
        let keys: Vec<Name> = self.keys.lock().range((start, Bound::Unbounded)).take(BITE).cloned().collect();
        *checked = keys.last().filter(|_| keys.len() == BITE).cloned();
        keys
    }

    /// Checks up to `BITE` keys. Removes those that have expired, and forgets those that no longer have an expiry
    /// or are gone.
    pub fn sweep(&self, member: &mut Member, scope: &Scope) {
        for (db, key) in self.next() {
            member.pause();
            let mut view = member.view(SlotSet::of_keys(std::iter::once(&*key)), scope);
            match view.peek_raw(db, &key).and_then(|entry| entry.expiry()) {
                Some(at) if at > scope.now => continue,
                Some(_) => view.expire_own(db, &key),
                None => {}
            }
            drop(view);
            self.keys.lock().remove(&(db, key));
        }
        // The flag falls under the lock, or it could hide a key that another thread has just added.
        let keys = self.keys.lock();
        if keys.is_empty() {
            self.any.store(false, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_has_its_turn() {
        let own = OwnExpiries::default();
        let names: Vec<Name> = (0..600_u32).map(|number| (Db(0), number.to_be_bytes().into())).collect();
        own.keys.lock().extend(names.iter().cloned());
        let sweeps: Vec<Vec<Name>> = (0..4).map(|_| own.next()).collect();
        assert_eq!(sweeps[..3].concat(), names);
        assert_eq!(sweeps[3], names[..BITE], "it begins again");
    }
}
