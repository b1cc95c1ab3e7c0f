//! Expired fields of hashes.
//!
//! They follow the rules for keys ([`Expiry`]). A node that may remove them does so when it looks up their hash, a
//! bounded number at once. The rest stays hidden until the next lookup, or until the slot is swept. A node that may not
//! remove them only hides them.
//!
//! The readers of the log still have the hidden fields, so no write may depend on their absence. A command removes those that it names
//! first ([`KeyView::settle_fields`]), and a hash without a visible field is removed as a whole.

use super::{EntryMut, Expiry, KeyView, Notice};
use crate::entry::{Record, ValueMut};
use crate::space::Db;
use quorate_values::{Hash, ValueRef};

/// Most fields removed per lookup.
const MOST: usize = 256;

impl<'a> KeyView<'a> {
    /// Removes or hides the expired fields of a hash, as [`Expiry`] says; `None` if no field is left to see.
    ///
    /// The change ends each earlier reference into the slot. So this returns a new one, which is valid as that of `look` is.
    #[cold]
    pub(super) fn look_after_fields(&mut self, db: Db, key: &[u8]) -> Option<&'a Record> {
        self.expire_fields(db, key);
        let until = (self.scope.expiry != Expiry::Ignore).then_some(self.scope.now);
        let hash = self.hash_at(db, key)?;
        hash.hide_due(until);
        if !hash.is_empty() {
            // SAFETY: the slot is held, and no mutable reference into it is alive.
            let data = unsafe { self.space.data(self.slot_of(key)) };
            return data.table(db)?.find(self.hash_of(key), key);
        }
        let count = hash.len_of_all();
        if self.may_expire(key) {
            self.note_expired_fields(db, key, count, Vec::new());
        }
        None
    }

    fn hash_at(&self, db: Db, key: &[u8]) -> Option<&Hash> {
        if let ValueRef::Hash(hash) = self.peek_raw(db, key)?.value() { Some(hash) } else { None }
    }

    /// Removes those of `fields` that are hidden, if this node may. The hash must have been looked up under this scope.
    #[cold]
    pub fn settle_fields<'f>(&mut self, db: Db, key: &[u8], fields: impl Iterator<Item = &'f [u8]>) {
        let Some(hash) = self.hash_at(db, key) else { return };
        let mut hidden: Vec<Box<[u8]>> = fields.filter(|field| hash.hides(field)).map(Box::from).collect();
        hidden.sort_unstable();
        hidden.dedup();
        if !hidden.is_empty() {
            self.remove_fields(db, key, |hash| {
                for field in &hidden {
                    hash.remove(field);
                }
                hidden
            });
        }
    }

    /// Removes up to [`MOST`] expired fields of a hash, and the hash if none is left. Returns the number of removed
    /// fields.
    pub(super) fn expire_fields(&mut self, db: Db, key: &[u8]) -> usize {
        let now = self.scope.now;
        let is_due = self.hash_at(db, key).and_then(Hash::soonest_expiry).is_some_and(|at| at <= now);
        if is_due { self.remove_fields(db, key, |hash| hash.remove_due(now, MOST)) } else { 0 }
    }

    /// Lets `remove` take expired fields out of a hash, if this node may. Returns their number.
    fn remove_fields(&mut self, db: Db, key: &[u8], remove: impl FnOnce(&mut Hash) -> Vec<Box<[u8]>>) -> usize {
        if !self.may_expire(key) {
            return 0;
        }
        let slot = self.slot_of(key);
        let hash = self.hash_of(key);
        self.before_change(slot, db, hash, key);
        let space = self.space;
        let counters = self.counters;
        // SAFETY: the slot is held. Other references into it borrow the view, except that of `look`, which is not used again.
        let data = unsafe { space.data_mut(slot) };
        let Some(entry) = data.table_mut(db).get_mut(hash, key) else { return 0 };
        let mut entry = EntryMut::new(entry, space, counters, slot, db);
        let ValueMut::Hash(value) = entry.value_mut() else { return 0 };
        let fields = remove(value);
        drop(entry);
        // SAFETY: as above; the entry, which held the earlier reference, is gone.
        self.announce(unsafe { space.data_mut(slot) }, slot, db, key, 0);
        let count = fields.len();
        self.note_expired_fields(db, key, count, fields);
        count
    }

    /// Counts and reports expired fields, and removes their hash if no other field is left. No names stand for all fields.
    fn note_expired_fields(&mut self, db: Db, key: &[u8], count: usize, fields: Vec<Box<[u8]>>) {
        let emptied = fields.is_empty() || self.hash_at(db, key).is_some_and(|hash| hash.len_of_all() == 0);
        if emptied && let Some(entry) = self.take_out(db, key, 0) {
            self.discard(entry, self.scope.lazy.expire);
        }
        self.space.note_expired(self.slot_of(key), self.scope.now);
        self.counters.expired_fields.add(count as i64);
        self.rare().notices.push(Notice::Fields { db, key: key.into(), fields, emptied });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_stdx::UnixMs;
    use quorate_values::{Limits, Value};

    use super::*;
    use crate::{Entry, Keyspace, Member, Scope, Slot, SlotSet, Sweep};

    fn hash(fields: &[(&str, Option<i64>)]) -> Value {
        let mut hash = Hash::new();
        for (field, at) in fields {
            hash.insert(field.as_bytes(), b"v", &Limits::default());
            hash.set_expiry(field.as_bytes(), at.map(UnixMs));
        }
        Value::Hash(Box::new(hash))
    }

    fn member(fields: &[(&str, Option<i64>)]) -> (Arc<Keyspace>, Member) {
        let (space, mut member) = Member::for_test(1);
        let scope = Scope::for_test(0, Expiry::Remove);
        view(&mut member, &scope).insert(Db(0), Entry::new(b"h", hash(fields)));
        (space, member)
    }

    fn view<'m>(member: &'m mut Member, scope: &'m Scope) -> KeyView<'m> {
        member.view(SlotSet::One(Slot::of(b"h")), scope)
    }

    fn fields(names: &[&str], emptied: bool) -> Notice {
        let fields = names.iter().map(|name| name.as_bytes().into()).collect();
        Notice::Fields { db: Db(0), key: b"h"[..].into(), fields, emptied }
    }

    fn len(view: &mut KeyView<'_>) -> Option<usize> {
        view.read(Db(0), b"h").map(|entry| entry.value().elements())
    }

    #[test]
    fn who_may_remove_fields_does_so_at_a_look_and_the_hash_goes_with_the_last() {
        let (space, mut member) = member(&[("a", Some(5)), ("b", Some(6)), ("c", Some(7))]);
        for (now, seen, notices) in [
            (4, Some(3), vec![]),
            (5, Some(2), vec![fields(&["a"], false)]),
            (7, None, vec![fields(&["b", "c"], true)]),
            (8, None, vec![]),
        ] {
            let scope = Scope::for_test(now, Expiry::Remove);
            let mut view = view(&mut member, &scope);
            assert_eq!((len(&mut view), view.take_notices()), (seen, notices), "{now}");
        }
        assert_eq!((space.len(Db(0)), space.counts(Db(0))[2]), (0, 0));
        assert_eq!(member.counters().expired_fields.get(), 3);
    }

    #[test]
    fn who_may_not_sees_none_of_them_and_who_must_not_know_sees_all() {
        let (space, mut member) = member(&[("a", Some(5)), ("b", Some(6))]);
        for (now, expiry, seen) in [
            (5, Expiry::Hide, Some(1)),
            (6, Expiry::Hide, None),
            (6, Expiry::Ignore, Some(2)),
            (4, Expiry::Hide, Some(2)),
        ] {
            let scope = Scope::for_test(now, expiry);
            let mut view = view(&mut member, &scope);
            assert_eq!((len(&mut view), view.take_notices()), (seen, vec![]), "{now} {expiry:?}");
        }
        assert_eq!((space.len(Db(0)), space.counts(Db(0))[2]), (1, 1));
    }

    #[test]
    fn a_sweep_removes_what_nobody_looks_at_however_much_it_is() {
        let names: Vec<String> = (0..2000).map(|number| format!("f{number}")).collect();
        let all: Vec<(&str, Option<i64>)> =
            names.iter().enumerate().map(|(number, name)| (&**name, (number % 4 != 0).then_some(10))).collect();
        let (space, mut member) = member(&all);
        let slot = Slot::of(b"h");
        assert_eq!((space.next_due(0, UnixMs(9)), space.next_due(0, UnixMs(10))), (None, Some(slot)));
        let late = Scope::for_test(10, Expiry::Remove);
        for _ in 0..1000 {
            let Some(slot) = space.next_due(0, UnixMs(10)) else { break };
            let mut sweep = Sweep::new(slot);
            while !member.view(SlotSet::One(slot), &late).sweep(&mut sweep, 64).finished {}
        }
        assert_eq!((space.next_due(0, UnixMs(i64::MAX - 1)), space.counts(Db(0))[2]), (None, 0));
        assert_eq!(len(&mut view(&mut member, &late)), Some(500));
    }

    #[test]
    fn hashes_with_fields_that_expire_are_counted_wherever_they_go() {
        let (space, mut member) = member(&[("a", Some(5))]);
        let scope = Scope::for_test(0, Expiry::Remove);
        let mut counts = vec![space.counts(Db(0))[2]];
        let mut count = |member: &mut Member, change: &dyn Fn(&mut KeyView<'_>)| {
            change(&mut view(member, &scope));
            counts.push(space.counts(Db(0))[2]);
        };
        count(&mut member, &|view| {
            let mut entry = view.modify(Db(0), b"h").unwrap();
            let ValueMut::Hash(hash) = entry.value_mut() else { panic!("a hash") };
            hash.set_expiry(b"a", None);
        });
        count(&mut member, &|view| view.insert(Db(0), Entry::new(b"h", hash(&[("a", Some(9))]))));
        count(&mut member, &|view| view.insert(Db(0), Entry::new(b"h", hash(&[("a", Some(8))]))));
        count(&mut member, &|view| view.set_str(Db(0), b"h", b"v", None));
        count(&mut member, &|view| view.insert(Db(0), Entry::new(b"h", hash(&[("a", Some(9))]))));
        count(&mut member, &|view| drop(view.remove(Db(0), b"h")));
        assert_eq!(counts, [1, 0, 1, 1, 0, 1, 0]);
    }
}
