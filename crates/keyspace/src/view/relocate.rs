//! Active defragmentation (`activedefrag`): copies a slot's entries to other memory.
//!
//! An allocator keeps allocations of similar size together and can't move them. Where most of them were freed, the few
//! that remain keep whole pages. A copy goes into free room of a page in use, or beside other copies. So once each
//! entry has been copied, the entries lie dense, and their old pages are free.

use quorate_values::dict::hash_bytes;

use super::KeyView;
use crate::entry::{Entry, Record, ValueMut};
use crate::slot::Slot;
use crate::space::Db;

/// Largest entry, in bytes, that is moved together with others in one step.
const SMALL: usize = 4 << 10;
/// Largest entry, in bytes, that is moved at once; larger collections are moved in parts.
const WHOLE: usize = 64 << 10;

/// An entry that is not small, and the progress within it.
#[derive(Debug)]
struct Postponed {
    db: Db,
    key: Box<[u8]>,
    cursor: u64,
}

/// The progress of a relocation through all entries of a slot.
#[derive(Debug)]
pub struct Relocation {
    slot: Slot,
    db: usize,
    cursor: u64,
    later: Vec<Postponed>,
}

/// The result of one step of a relocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Moved {
    /// Entries that were moved.
    pub entries: usize,
    /// Entries that stay in place, because they are large and can't be moved in parts.
    pub left: usize,
    /// Whether the whole slot is done.
    pub finished: bool,
}

impl Relocation {
    /// Starts at the beginning of `slot`.
    pub fn new(slot: Slot) -> Relocation {
        Relocation { slot, db: 0, cursor: 0, later: Vec::new() }
    }

    /// The slot; a view for [`KeyView::relocate`] has to cover it.
    pub fn slot(&self) -> Slot {
        self.slot
    }
}

impl KeyView<'_> {
    /// Moves about `budget` small entries of the relocation's slot, or `budget` elements of a large one. Clients notice
    /// no difference. `beside` gets each entry before it is copied, and can tell the allocator where to place the copy.
    ///
    /// # Panics
    /// If the view does not cover the slot.
    pub fn relocate(&mut self, relocation: &mut Relocation, budget: usize, beside: impl Fn(&Record)) -> Moved {
        let databases = self.space.databases();
        let mut moved = Moved::default();
        self.require(relocation.slot);
        // SAFETY: the slot is held, and no other reference into it is alive.
        let data = unsafe { self.space.data_mut(relocation.slot) };
        if let Some(Postponed { db, key, cursor }) = relocation.later.pop() {
            // It may have been removed or replaced since.
            if data.table(db).is_some()
                && let Some((mut entry, _)) = data.table_mut(db).get_mut(hash_bytes(&key), &key)
            {
                beside(&entry);
                match relocate_part(&mut entry, cursor, budget) {
                    Some(0) => moved.entries = 1,
                    Some(next) => relocation.later.push(Postponed { db, key, cursor: next }),
                    None => moved.left = 1,
                }
            }
        } else {
            while moved.entries == 0 && relocation.later.is_empty() && relocation.db < databases {
                let db = Db(relocation.db as u16);
                if data.table(db).is_some() {
                    relocation.cursor = data.table_mut(db).renew(relocation.cursor, budget, |entry| {
                        if entry.weight() > SMALL {
                            relocation.later.push(Postponed { db, key: entry.key().into(), cursor: 0 });
                            return None;
                        }
                        beside(entry);
                        moved.entries += 1;
                        Some(entry.to_entry())
                    });
                }
                relocation.db += usize::from(relocation.cursor == 0);
            }
        }
        moved.finished = relocation.later.is_empty() && relocation.db == databases;
        moved
    }
}

/// Moves an entry, or a part of it if it is large. Returns the position to continue from, 0 at the end; `None` if the
/// entry can't be moved in parts.
fn relocate_part(entry: &mut Entry, cursor: u64, budget: usize) -> Option<u64> {
    if entry.weight() <= WHOLE {
        *entry = entry.to_entry();
        return Some(0);
    }
    match entry.value_mut() {
        ValueMut::List(list) => Some(list.relocate(cursor, budget)),
        ValueMut::Set(set) => Some(set.relocate(cursor, budget)),
        ValueMut::ZSet(zset) => Some(zset.relocate(cursor, budget)),
        ValueMut::Hash(hash) => Some(hash.relocate(cursor, budget)),
        ValueMut::Stream(_) | ValueMut::Str => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::UnixMs;
    use quorate_values::{Hash, Limits, List, Set, Value, ValueRef, ZSet};

    use super::*;
    use crate::{Expiry, Member, Scope, SlotSet};

    /// One of four kinds of collections, with `elements` elements.
    fn collection(kind: i64, elements: u32) -> Value {
        let limits = Limits::default();
        let names = (0..elements).map(|number| format!("element {number}"));
        match kind % 4 {
            0 => {
                let mut list = List::new();
                for name in names {
                    list.push_back(name.as_bytes(), &limits);
                }
                Value::List(Box::new(list))
            }
            1 => Value::Set(Box::new(Set::from_members(names, &limits).unwrap())),
            2 => {
                let members = names.zip(0..).map(|(name, score)| (name.into_bytes(), f64::from(score % 100)));
                Value::ZSet(Box::new(ZSet::from_members(members.collect(), &limits).unwrap()))
            }
            _ => {
                let mut hash = Hash::new();
                for name in names {
                    hash.insert(name.as_bytes(), name.as_bytes(), &limits);
                }
                Value::Hash(Box::new(hash))
            }
        }
    }

    fn content(entry: &Record) -> Vec<Vec<u8>> {
        match entry.value() {
            ValueRef::Str(text) => vec![text.to_vec()],
            ValueRef::List(list) => list.iter().map(|element| element.to_vec()).collect(),
            ValueRef::Set(set) => set.iter().map(|member| member.to_vec()).collect(),
            ValueRef::ZSet(zset) => {
                zset.iter().map(|(member, score)| format!("{member:?} {score}").into_bytes()).collect()
            }
            ValueRef::Hash(hash) => hash.iter().flat_map(|(field, value)| [field.to_vec(), value.to_vec()]).collect(),
            ValueRef::Stream(_) => panic!("there is none"),
        }
    }

    #[test]
    #[should_panic(expected = "does not cover")]
    fn a_relocation_needs_the_lock_of_its_slot() {
        let (_, mut member) = Member::for_test(1);
        let scope = Scope::for_test(0, Expiry::Remove);
        let mut view = member.view(SlotSet::One(Slot::of(b"a")), &scope);
        view.relocate(&mut Relocation::new(Slot::of(b"b")), 1, |_| ());
    }

    #[test]
    fn entries_lie_elsewhere_and_are_the_same() {
        let (space, mut member) = Member::for_test(3);
        let scope = Scope::for_test(1000, Expiry::Remove);
        let slot = Slot::of(b"t");
        let mut entries = Vec::new();
        for number in 0..200 {
            let key = format!("{{t}}{number}").into_bytes();
            let value = match number % 5 {
                0 => Value::Int(number),
                1 => Value::Str(vec![b'x'; number as usize]),
                2 => Value::Str(vec![b'y'; 50 * number as usize]),
                3 => Value::Str(vec![b'z'; if number == 3 { 2 * WHOLE } else { 7 }]),
                _ => collection(number / 5, if number < 20 { 3000 } else { 3 }),
            };
            let mut entry = Entry::new(&key, value);
            entry.set_expiry((number % 3 == 0).then_some(UnixMs(5000 + number)));
            entries.push((Db(2 * (number % 2) as u16), entry));
        }
        let shown = |entry: &Record| (content(entry), entry.encoding(), entry.expiry(), entry.access());
        let names: Vec<_> = entries.iter().map(|(db, entry)| (*db, entry.key().to_vec())).collect();
        let mut view = member.view(SlotSet::One(slot), &scope);
        for (db, entry) in entries {
            view.insert(db, entry);
        }
        for ((db, key), access) in names.iter().zip(1..) {
            view.peek_raw(*db, key).unwrap().set_access(access);
        }
        let all = |view: &KeyView<'_>| -> Vec<_> {
            names.iter().map(|(db, key)| shown(view.peek_raw(*db, key).unwrap())).collect()
        };
        let before = all(&view);
        let places = |view: &KeyView<'_>| -> Vec<*const Record> {
            names.iter().map(|(db, key)| &raw const *view.peek_raw(*db, key).unwrap()).collect()
        };
        let old = places(&view);
        let mut relocation = Relocation::new(slot);
        let mut sum = Moved::default();
        while !sum.finished {
            let moved = view.relocate(&mut relocation, 16, |_| ());
            assert!(moved.entries <= 20);
            sum = Moved { entries: sum.entries + moved.entries, left: sum.left + moved.left, ..moved };
        }
        assert_eq!((sum.entries, sum.left), (199, 1));
        // The allocator may reuse the memory of one entry for another, but not for all of them.
        assert!(places(&view).iter().zip(&old).filter(|(new, old)| new != old).count() > 150);
        assert_eq!(all(&view), before);
        assert_eq!((space.len(Db(0)), space.len(Db(2)), space.volatile(Db(0)) + space.volatile(Db(2))), (100, 100, 67));
    }
}
