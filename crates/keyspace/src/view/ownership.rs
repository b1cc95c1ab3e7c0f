//! Decides whether this server may remove a key by itself, because it has expired or to make room.
//!
//! Two rules meet here. Only the server that takes the writes to a slot removes its keys: any other one may still get a write that
//! saves them. And a write never passes over hidden data: the readers of the log have no clock, so they would apply it to these data.

use super::{Expiry, KeyView};
use crate::slot::Slot;
use crate::space::Keyspace;

impl Keyspace {
    /// Sets the slots whose keys this server neither expires nor evicts. The caller must have exclusive access.
    pub fn set_foreign(&self, is_foreign: impl Fn(Slot) -> bool) {
        let changed = Slot::all().filter(|slot| is_foreign(*slot) != self.foreign.has(*slot));
        for slot in changed {
            self.foreign.set(slot, is_foreign(slot));
        }
    }
}

impl KeyView<'_> {
    /// Sets whether the next command may write. Needless under [`Expiry::Remove`] without foreign slots.
    #[inline]
    pub fn set_writes(&mut self, writes: bool) {
        self.writes = writes;
    }

    /// Whether the expired `key`, or its expired fields, may be removed now.
    pub(super) fn may_expire(&self, key: &[u8]) -> bool {
        let slot = self.slot_of(key);
        let is_allowed = match self.scope.expiry {
            Expiry::Remove => self.writes || !self.space.foreign.has(slot),
            Expiry::Defer => self.writes,
            Expiry::Hide | Expiry::Ignore => false,
        };
        is_allowed && !self.is_reserved(slot)
    }

    pub(super) fn may_evict(&self, key: &[u8]) -> bool {
        let slot = self.slot_of(key);
        !self.space.foreign.has(slot) && !self.is_reserved(slot)
    }

    /// Whether an intent keeps the keys of `slot`. The intent's owner runs commands under an undo.
    fn is_reserved(&self, slot: Slot) -> bool {
        self.space.intents().has(slot) && self.undo().is_none()
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::UnixMs;

    use super::*;
    use crate::{Db, Member, Scope, SlotSet, Sweep};

    #[test]
    fn only_the_owner_removes_a_key_and_a_write_meets_no_hidden_one() {
        // The rule for expiry, whether the slot is foreign and whether the command writes; then whether the key is removed.
        for (expiry, is_foreign, writes, is_removed) in [
            (Expiry::Remove, false, false, true),
            (Expiry::Remove, true, false, false),
            (Expiry::Remove, true, true, true),
            (Expiry::Defer, false, false, false),
            (Expiry::Defer, false, true, true),
            (Expiry::Hide, false, true, false),
        ] {
            let (space, mut member) = Member::for_test(1);
            space.set_foreign(|_| is_foreign);
            let scope = Scope::for_test(5, expiry);
            let mut view = member.view(SlotSet::One(Slot::of(b"k")), &scope);
            view.set_str(Db(0), b"k", b"v", Some(UnixMs(5)));
            view.set_writes(writes);
            assert!(view.read(Db(0), b"k").is_none());
            assert_eq!(view.has_notices(), is_removed, "{expiry:?} {is_foreign} {writes}");
        }
    }

    #[test]
    fn a_foreign_slot_is_swept_and_evicted_once_it_is_ours() {
        let (space, mut member) = Member::for_test(1);
        let scope = Scope::for_test(5, Expiry::Remove);
        let slot = Slot::of(b"t");
        let mut view = member.view(SlotSet::One(slot), &scope);
        view.set_str(Db(0), b"{t}expired", b"v", Some(UnixMs(5)));
        view.set_str(Db(0), b"{t}lasting", b"v", None);
        for is_foreign in [true, false] {
            space.set_foreign(|_| is_foreign);
            assert_eq!(space.next_due(0, UnixMs(5)), Some(slot));
            assert_eq!(view.sweep(&mut Sweep::new(slot), 64).removed, usize::from(!is_foreign));
            assert_eq!(view.evict(Db(0), b"{t}lasting", false, |_| true), !is_foreign);
        }
    }
}
