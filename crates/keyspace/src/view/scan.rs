//! Looks for keys without knowing their names: SCAN, KEYS and RANDOMKEY.

use quorate_values::dict::{position_of_cursor, short_cursor};

use super::{Expired, Expiry, KeyView, MOST_OVERDUE};
use crate::entry::Record;
use crate::slot::Slot;
use crate::space::Db;
use crate::table::Table;

impl KeyView<'_> {
    /// Scans about `budget` entries of a database from `cursor` on, without expired ones. Returns the next cursor; 0 at
    /// the end. Each key that exists from the first call to the last is seen.
    pub fn scan(&mut self, db: Db, cursor: u64, budget: usize, mut each: impl FnMut(&Record)) -> u64 {
        let scope = self.scope;
        let mut overdue = Vec::new();
        let next = self.scan_raw(db, cursor, budget, |entry| {
            let due = entry.expiry().is_some_and(|at| at <= scope.now);
            if !due || scope.expiry == Expiry::Ignore {
                each(entry);
            } else if overdue.len() < MOST_OVERDUE {
                overdue.push(Expired { db, key: entry.key().into() });
            }
        });
        self.note_overdue(overdue);
        next
    }

    /// Remembers expired keys, if this node may remove them.
    fn note_overdue(&mut self, mut keys: Vec<Expired>) {
        if !keys.is_empty() && self.scope.expiry == Expiry::Remove {
            let all = &mut self.rare().overdue;
            keys.truncate(MOST_OVERDUE - all.len());
            all.append(&mut keys);
        }
    }

    /// Takes the expired keys that scans have met. A caller that locks their slots may remove them with
    /// [`KeyView::settle`].
    pub fn take_overdue(&mut self) -> Vec<Expired> {
        self.rare.as_mut().map(|rare| std::mem::take(&mut rare.overdue)).unwrap_or_default()
    }

    /// As [`KeyView::scan`], including expired keys.
    pub fn scan_raw(&mut self, db: Db, cursor: u64, budget: usize, mut each: impl FnMut(&Record)) -> u64 {
        let (mut slot_number, mut inner) = split_cursor(cursor);
        let mut left = budget.max(1);
        while let Some(first) = self.space.next_occupied(db, slot_number) {
            if first.index() != slot_number {
                slot_number = first.index();
                inner = 0;
            }
            if left == 0 {
                return join_cursor(slot_number, 0);
            }
            self.held.visit_tables(self.space, db, first, left, |slot, table| {
                let mut seen = 0;
                let mut visit = |entry: &Record| {
                    seen += 1;
                    each(entry);
                };
                // SAFETY: the slot is held for the time of the visit.
                inner = match unsafe { self.hidden_draft(slot) } {
                    None => table.map_or(0, |table| table.scan(inner, left, visit)),
                    Some(draft) => draft.scan(db, table, inner, left, &mut visit as &mut dyn FnMut(&Record)),
                };
                slot_number = slot.index() + usize::from(inner == 0);
                left = left.saturating_sub(seen);
                inner == 0 && left > 0
            });
            if inner != 0 {
                return join_cursor(slot_number, inner);
            }
        }
        0
    }

    /// Chooses a random key, each with nearly the same probability. Expired keys are left out. `None` if the database
    /// is empty, or if hardly any key is alive.
    pub fn random_key(&mut self, db: Db) -> Option<Box<[u8]>> {
        let space = self.space;
        let scope = self.scope;
        let mut rng = scope.rng.borrow_mut();
        // Slots differ in their numbers of keys. By rejection, a slot is chosen with a probability that grows with its
        // keys. The number of tries is bounded, so that an uneven keyspace does not cost much.
        let mut largest = 1;
        let mut overdue = Vec::new();
        let mut found = None;
        for attempt in 0..64 {
            let from = rng.below(crate::slot::SLOTS as u64) as usize;
            let occupied = |from| {
                std::iter::successors(space.next_occupied(db, from), |slot| space.next_occupied(db, slot.index() + 1))
            };
            // A slot counts as occupied if it has keys with its draft or without it.
            let has_keys = |slot: &Slot| !space.drafts().has(*slot) || self.count_in(db, *slot) > 0;
            let Some(slot) = occupied(from).chain(occupied(0)).find(has_keys) else { break };
            found = self.held.visit(space, slot, || {
                // SAFETY: the slot is held for the time of the visit.
                let (table, draft) = unsafe { (space.data(slot).table(db), self.hidden_draft(slot)) };
                let len = draft.map_or(table.map_or(0, Table::len), |draft| draft.count(db, table));
                largest = largest.max(len);
                let taken = attempt == 63 || rng.below(largest as u64) < len as u64;
                let entry = match draft {
                    _ if !taken => None,
                    None => table?.random(&mut rng),
                    Some(draft) => draft.random(db, table, &mut rng),
                }?;
                let due = entry.expiry().is_some_and(|at| at <= scope.now);
                if due && scope.expiry != Expiry::Ignore {
                    let expired = Expired { db, key: entry.key().into() };
                    if !overdue.contains(&expired) {
                        overdue.push(expired);
                    }
                    return None;
                }
                Some(Box::from(entry.key()))
            });
            if found.is_some() {
                break;
            }
        }
        drop(rng);
        self.note_overdue(overdue);
        found
    }
}

/// Bits of a slot's number.
const SLOT_BITS: u32 = crate::slot::SLOTS.ilog2();

/// A cursor as clients see it: the short form of the position within the slot, and below it the slot's number. It has
/// 30 bits while the slot has up to 400 keys, and one more each time that they double.
fn join_cursor(slot: usize, position: u64) -> u64 {
    short_cursor(position) << SLOT_BITS | slot as u64
}

fn split_cursor(cursor: u64) -> (usize, u64) {
    (cursor as usize % crate::slot::SLOTS, position_of_cursor(cursor >> SLOT_BITS))
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{Keyspace, Scope, Slot, SlotSet};

    /// Slots with one key, with a few, and with more than a scan holds together.
    fn keys() -> Vec<Vec<u8>> {
        let tagged = (0..300).map(|number| format!("{{{}}}{number}", number % 40 / 36));
        (0..3000).map(|number| number.to_string()).chain(tagged).map(String::into_bytes).collect()
    }

    fn filled(scope: &Scope) -> Arc<Keyspace> {
        let space = Arc::new(Keyspace::new(1));
        space.join().exclusively(|all| {
            for key in &keys() {
                all.view(scope).set_str(Db(0), key, b"v", None);
            }
        });
        space
    }

    #[test]
    fn a_scan_sees_each_key_once_and_keeps_to_its_budget() {
        let scope = Scope::for_test(0, Expiry::Remove);
        let mut member = filled(&scope).join();
        let mut expected = keys();
        member.enter();
        expected.sort();
        for budget in [1, 2, 10, 127, 128, 129, 1000, 5000] {
            let mut seen = Vec::new();
            let mut cursor = 0;
            for _ in 0..expected.len() {
                let before = seen.len();
                let mut view = member.view(SlotSet::None, &scope);
                cursor = view.scan(Db(0), cursor, budget, |entry| seen.push(entry.key().to_vec()));
                // A scan never stops between keys with the same tag in their table.
                assert!(seen.len() - before <= budget + 2, "budget {budget}");
                if cursor == 0 {
                    break;
                }
            }
            seen.sort();
            assert!(cursor == 0 && seen == expected, "budget {budget}");
        }
    }

    #[test]
    fn a_scan_stays_out_of_a_slot_that_another_thread_holds() {
        let scope = Scope::for_test(0, Expiry::Remove);
        let space = filled(&scope);
        let mut member = space.join();
        let mut other = space.join();
        member.enter();
        other.enter();
        let slots = Vec::from_iter(Slot::all().filter(|slot| space.next_occupied(Db(0), slot.index()) == Some(*slot)));
        let _held = other.view(SlotSet::One(slots[3]), &scope);
        let mut visited = Vec::new();
        member.view(SlotSet::None, &scope).held.visit_tables(&space, Db(0), slots[0], 100, |slot, _| {
            visited.push(slot);
            true
        });
        assert_eq!(visited, slots[..3]);
    }

    #[test]
    fn a_cursor_survives_its_way_through_the_client() {
        for (slot, inner) in [(0, 1 << 63), (16383, 0), (5, 0xffff_ffff_ffff_8000), (1, 1 << 15)] {
            assert_eq!(split_cursor(join_cursor(slot, inner)), (slot, inner));
            assert_ne!(join_cursor(slot, inner), 0);
        }
    }
}
