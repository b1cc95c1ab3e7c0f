//! Random samples of entries, for eviction.

use super::KeyView;
use crate::entry::Record;
use crate::slot::SLOTS;
use crate::space::{Db, Held};
use crate::table::Table;
use quorate_stdx::UnixMs;

/// Most slots visited for one sample.
const VISITS: usize = 16;
/// Most entries examined in one slot. Where hardly any entry expires, the sample may miss those that do; another sample
/// looks elsewhere.
const LOOKS: usize = 1024;

impl KeyView<'_> {
    /// Passes about `count` entries of `db` to `each`, only those with an expiry if `volatile` is set. The view must
    /// cover no slot or all slots, because one slot after another is locked for a moment.
    ///
    /// Within a slot the entries are neighbours in the order of their hashes, which is independent of their use. Slots
    /// that other threads hold are skipped when `gives_up` returns true.
    pub fn sample(
        &mut self,
        db: Db,
        volatile: bool,
        count: usize,
        gives_up: impl Fn() -> bool,
        mut each: impl FnMut(&Record),
    ) {
        let mut rng = self.scope.rng.borrow_mut();
        let mut from = rng.below(SLOTS as u64) as usize;
        let mut seen = 0;
        for _ in 0..VISITS {
            let next = |from| {
                if volatile {
                    self.space.next_due(from, UnixMs(i64::MAX - 1))
                } else {
                    self.space.next_occupied(db, from)
                }
            };
            let Some(slot) = next(from).or_else(|| next(0)) else { return };
            self.held.visit_unless(self.space, slot, &gives_up, || {
                // SAFETY: the slot is held for the time of the visit.
                let Some(table) = (unsafe { self.space.data(slot) }).table(db) else { return };
                if self.space.foreign.has(slot) {
                    return;
                }
                sample_table(table, volatile, count - seen, rng.next_u64(), |entry| {
                    seen += 1;
                    each(entry);
                });
            });
            if seen >= count {
                return;
            }
            from = (slot.index() + 1) % SLOTS;
        }
    }

    /// Evicts an entry if it still exists and `still` returns true for it. Its slot must be held.
    pub fn evict(&mut self, db: Db, key: &[u8], lazily: bool, still: impl FnOnce(&Record) -> bool) -> bool {
        debug_assert!(matches!(self.held, Held::Slots(_)), "eviction runs beside other threads");
        if !self.peek_raw(db, key).is_some_and(still) || !self.may_evict(key) {
            return false;
        }
        let Some(entry) = self.take_out(db, key, 0) else { return false };
        self.discard(entry, lazily);
        self.counters.evicted.add(1);
        true
    }
}

/// Passes at most `count` entries of a table to `each`, from position `start` on, and continues at the beginning when
/// it reaches the end.
fn sample_table(table: &Table, volatile: bool, count: usize, start: u64, mut each: impl FnMut(&Record)) {
    if table.is_empty() || (volatile && table.expiring.volatile.get() == 0) {
        return;
    }
    let mut seen = 0;
    let mut looked = 0;
    let mut wrapped = false;
    let most = table.len().min(LOOKS);
    let mut cursor = start;
    while seen < count && looked < most {
        cursor = table.scan(cursor, (count - seen).max(4), |entry| {
            looked += 1;
            if seen < count && looked <= most && (!volatile || entry.expiry().is_some()) {
                seen += 1;
                each(entry);
            }
        });
        if cursor == 0 && std::mem::replace(&mut wrapped, true) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use quorate_stdx::Rng;

    use super::*;
    use crate::{Expiry, Member, Scope, Slot, SlotSet};

    fn scope(seed: u64) -> Scope {
        Scope { rng: Rng::new(seed).into(), ..Scope::for_test(0, Expiry::Remove) }
    }

    /// Takes a thousand samples of five from keys of which every tenth expires.
    fn tally(volatile: bool) -> HashMap<Vec<u8>, usize> {
        let (_, mut member) = Member::for_test(2);
        let scope = scope(7);
        for number in 0..1000 {
            let key = format!("key:{number}");
            let at = (number % 10 == 0).then_some(UnixMs(5));
            member.view(SlotSet::One(Slot::of(key.as_bytes())), &scope).set_str(Db(1), key.as_bytes(), b"v", at);
        }
        let mut seen: HashMap<Vec<u8>, usize> = HashMap::new();
        for _ in 0..1000 {
            let count = |entry: &Record| *seen.entry(entry.key().to_vec()).or_default() += 1;
            member.view(SlotSet::None, &scope).sample(Db(1), volatile, 5, || false, count);
        }
        seen
    }

    #[test]
    fn a_sample_has_as_many_entries_as_were_wanted_and_leaves_none_out() {
        let seen = tally(false);
        assert_eq!((seen.values().sum::<usize>(), seen.len() > 950), (5000, true), "{} keys", seen.len());
    }

    #[test]
    fn only_entries_with_an_expiry_are_shown_where_those_are_wanted() {
        let seen = tally(true);
        assert_eq!((seen.values().sum::<usize>(), seen.len()), (5000, 100));
        assert!(seen.keys().all(|key| key.ends_with(b"0")));
    }

    #[test]
    fn an_entry_that_has_changed_its_mind_is_not_evicted() {
        let (space, mut member) = Member::for_test(1);
        let scope = scope(1);
        let mut view = member.view(SlotSet::One(Slot::of(b"k")), &scope);
        view.set_str(Db(0), b"k", b"v", None);
        assert!(!view.evict(Db(0), b"k", false, |_| false));
        assert!(view.evict(Db(0), b"k", false, |_| true));
        assert!(!view.evict(Db(0), b"k", false, |_| true));
        assert_eq!((space.len(Db(0)), space.sum(|counters| counters.evicted.get())), (0, 1));
    }
}
