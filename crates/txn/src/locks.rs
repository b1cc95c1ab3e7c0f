//! The locks of a shard's slots, with a queue for each slot in the order of age.
//!
//! A waiter gets all its slots at once, when they are free and no older waiter wants one. The participant revokes the locks of
//! younger rivals (wound-wait). So a waiter waits only for older owners, and for those that need no further lock.

use std::collections::{BTreeMap, BTreeSet};

use crate::host::Ticket;
use crate::message::{Age, Slot, TxnId};
use crate::mistake::Mistake;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Owner {
    Txn(TxnId),
    /// An ordinary request. It holds its slots only to keep transactions away while it runs.
    Client(Ticket),
}

struct Waiter {
    age: Age,
    /// `None` stands for all slots.
    slots: Option<BTreeSet<Slot>>,
}

#[derive(Default)]
pub(crate) struct Locks {
    owners: BTreeMap<Slot, Owner>,
    held: BTreeMap<Owner, BTreeSet<Slot>>,
    owner_of_all: Option<Owner>,
    waiters: BTreeMap<Owner, Waiter>,
    queues: BTreeMap<Slot, BTreeSet<(Age, Owner)>>,
    queue_for_all: BTreeSet<(Age, Owner)>,
    /// Waiters that may have become able to get their slots.
    candidates: BTreeSet<Owner>,
}

impl Locks {
    /// Queues `owner`, which must not be waiting, for more slots. `None` stands for all slots.
    pub(crate) fn enqueue(&mut self, owner: Owner, age: Age, mut slots: Option<BTreeSet<Slot>>) {
        match &mut slots {
            Some(slots) => {
                slots.retain(|slot| self.owners.get(slot) != Some(&owner));
                for slot in slots.iter() {
                    self.queues.entry(*slot).or_default().insert((age, owner));
                }
                self.candidates.insert(owner);
            }
            None => _ = self.queue_for_all.insert((age, owner)),
        }
        let earlier = self.waiters.insert(owner, Waiter { age, slots });
        assert!(earlier.is_none(), "an owner waits for one set of slots at a time");
    }

    /// The owners of the slots that `waiter` waits for.
    pub(crate) fn rivals(&self, waiter: Owner) -> BTreeSet<Owner> {
        match self.waiters.get(&waiter).map(|waiter| &waiter.slots) {
            Some(Some(slots)) => slots.iter().filter_map(|slot| self.owners.get(slot).copied()).collect(),
            Some(None) => self.held.keys().copied().collect(),
            None => BTreeSet::new(),
        }
    }

    /// The waiters for slots of `owner`. A waiter may occur several times.
    pub(crate) fn behind(&self, owner: Owner) -> impl Iterator<Item = Owner> {
        let queues =
            self.held_by(owner).flat_map(|slot| self.queues.get(&slot).into_iter().chain([&self.queue_for_all]));
        queues.flatten().map(|(_, waiter)| *waiter)
    }

    /// Whether nobody holds these slots or waits for one.
    pub(crate) fn are_free(&self, slots: &BTreeSet<Slot>) -> bool {
        let is_free = |slot| !self.owners.contains_key(slot) && !self.queues.contains_key(slot);
        self.owner_of_all.is_none() && self.queue_for_all.is_empty() && slots.iter().all(is_free)
    }

    pub(crate) fn owner(&self, slot: Slot) -> Option<Owner> {
        self.owners.get(&slot).copied()
    }

    pub(crate) fn held_by(&self, owner: Owner) -> impl Iterator<Item = Slot> {
        self.held.get(&owner).into_iter().flatten().copied()
    }

    pub(crate) fn waiters(&self) -> impl ExactSizeIterator<Item = Owner> {
        self.waiters.keys().copied()
    }

    /// Gives slots to `owner` without a wait.
    pub(crate) fn give(&mut self, owner: Owner, slots: impl Iterator<Item = Slot>) {
        for slot in slots {
            self.owners.insert(slot, owner);
            self.held.entry(owner).or_default().insert(slot);
        }
    }

    /// Removes `owner` from the queues, and frees its slots.
    pub(crate) fn release(&mut self, owner: Owner) {
        self.dequeue(owner);
        let has_queues = !self.queues.is_empty() || !self.queue_for_all.is_empty();
        assert!(!has_queues || !self.waiters.is_empty(), "the queues hold only waiters");
        for slot in self.held.remove(&owner).unwrap_or_default() {
            self.owners.remove(&slot);
            if !Mistake::LostWakeUp.is_planted() {
                self.wake(slot);
            }
        }
        if self.owner_of_all.take_if(|held| *held == owner).is_some() {
            self.candidates.extend(self.waiters.keys());
        }
    }

    /// Gives a waiter its slots, if one can get them. Returns it with the slots that are new to it.
    pub(crate) fn grant(&mut self) -> Option<(Owner, BTreeSet<Slot>)> {
        if self.owner_of_all.is_some() {
            return None;
        }
        while let Some(owner) = self.candidates.pop_first() {
            if self.is_next(owner) {
                let slots = self.dequeue(owner);
                self.give(owner, slots.iter().copied());
                return Some((owner, slots));
            }
        }
        let (_, owner) = *self.queue_for_all.first().filter(|_| self.owners.is_empty())?;
        self.owner_of_all = Some(owner);
        Some((owner, self.dequeue(owner)))
    }

    fn is_next(&self, owner: Owner) -> bool {
        let Some(Waiter { age, slots: Some(slots) }) = self.waiters.get(&owner) else { return false };
        let place = (*age, owner);
        self.queue_for_all.first().is_none_or(|first| place < *first)
            && slots.iter().all(|slot| !self.owners.contains_key(slot) && self.queues[slot].first() == Some(&place))
    }

    /// Returns the slots that `owner` has waited for.
    fn dequeue(&mut self, owner: Owner) -> BTreeSet<Slot> {
        let Some(Waiter { age, slots }) = self.waiters.remove(&owner) else { return BTreeSet::new() };
        let Some(slots) = slots else {
            self.queue_for_all.remove(&(age, owner));
            self.candidates.extend(self.waiters.keys());
            return BTreeSet::new();
        };
        for slot in &slots {
            let queue = self.queues.get_mut(slot).expect("a waiter is in the queue of each of its slots");
            queue.remove(&(age, owner));
            if queue.is_empty() {
                self.queues.remove(slot);
            }
            self.wake(*slot);
        }
        slots
    }

    fn wake(&mut self, slot: Slot) {
        self.candidates.extend(self.queues.get(&slot).and_then(BTreeSet::first).map(|(_, owner)| *owner));
    }
}
