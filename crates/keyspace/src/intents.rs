//! Intents: marks on the slots that a transaction over shards has locked. They outlast the slots' own locks.
//!
//! A request looks for intents while it holds its slots, and waits elsewhere if it finds one. Keys in such a slot neither expire
//! nor are evicted, because the transaction's effects must meet the values that it has read. Set the first intent of a slot while
//! you hold that slot, so that no command sees it appear.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use crate::slot::{SLOTS, Slot};

#[derive(Default)]
pub struct Intents {
    total: AtomicUsize,
    /// The number of intents by slot; allocated for the first one.
    counts: OnceLock<Box<[AtomicU32]>>,
}

impl Intents {
    #[inline]
    pub fn any(&self) -> bool {
        self.total.load(Ordering::Acquire) > 0
    }

    #[inline]
    pub fn has(&self, slot: Slot) -> bool {
        self.any() && self.count_of(slot) > 0
    }

    pub fn count_of(&self, slot: Slot) -> u32 {
        self.count(slot).load(Ordering::Acquire)
    }

    pub fn add(&self, slot: Slot) {
        self.count(slot).fetch_add(1, Ordering::AcqRel);
        self.total.fetch_add(1, Ordering::AcqRel);
    }

    pub fn remove(&self, slot: Slot) {
        assert!(self.count(slot).fetch_sub(1, Ordering::AcqRel) > 0, "each intent is removed once");
        self.total.fetch_sub(1, Ordering::AcqRel);
    }

    /// Number of slots with an intent.
    pub fn slots(&self) -> usize {
        if self.any() { Slot::all().filter(|slot| self.has(*slot)).count() } else { 0 }
    }

    fn count(&self, slot: Slot) -> &AtomicU32 {
        &self.counts.get_or_init(|| (0..SLOTS).map(|_| AtomicU32::new(0)).collect())[slot.index()]
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::UnixMs;

    use crate::{Db, Expiry, Member, Scope, Slot, SlotSet, Sweep};

    #[test]
    fn a_key_under_an_intent_neither_expires_nor_is_evicted() {
        let (space, mut member) = Member::for_test(1);
        let slot = Slot::of(b"k");
        let scope = Scope::for_test(10, Expiry::Remove);
        let mut view = member.view(SlotSet::One(slot), &scope);
        view.set_str(Db(0), b"k", b"v", Some(UnixMs(5)));
        space.intents().add(slot);
        assert!(view.read(Db(0), b"k").is_none() && !view.evict(Db(0), b"k", false, |_| true));
        assert_eq!(view.sweep(&mut Sweep::new(slot), 100).removed, 0);
        assert!(view.peek_raw(Db(0), b"k").is_some());
        space.intents().remove(slot);
        assert_eq!(space.next_due(0, UnixMs(10)), Some(slot));
        assert_eq!(view.sweep(&mut Sweep::new(slot), 100).removed, 1);
    }
}
