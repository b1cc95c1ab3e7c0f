//! A set of slots that are locked together.

use smallvec::SmallVec;

use crate::slot::Slot;

/// The slots that a view covers, ascending and without repetition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum SlotSet {
    /// No slot: a command without keys.
    #[default]
    None,
    /// One slot, as nearly all commands need.
    One(Slot),
    Many(Box<[Slot]>),
}

impl SlotSet {
    #[inline]
    pub fn of_keys<'k>(mut keys: impl Iterator<Item = &'k [u8]>) -> SlotSet {
        let Some(first) = keys.next().map(Slot::of) else { return SlotSet::None };
        let mut slots: SmallVec<Slot, 8> = SmallVec::new();
        for slot in keys.map(Slot::of) {
            if slot != first || !slots.is_empty() {
                slots.push(slot);
            }
        }
        if slots.is_empty() {
            return SlotSet::One(first);
        }
        slots.push(first);
        SlotSet::from_unordered(slots)
    }

    pub fn of_slots(slots: impl Iterator<Item = Slot>) -> SlotSet {
        SlotSet::from_unordered(slots.collect())
    }

    pub fn union(self, other: SlotSet) -> SlotSet {
        SlotSet::of_slots(self.iter().chain(other.iter()))
    }

    fn from_unordered(mut slots: SmallVec<Slot, 8>) -> SlotSet {
        slots.sort_unstable();
        slots.dedup();
        match slots[..] {
            [] => SlotSet::None,
            [slot] => SlotSet::One(slot),
            _ => SlotSet::Many(slots.into_boxed_slice()),
        }
    }

    /// Iterates over the slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        self.as_slice().iter().copied()
    }

    #[inline]
    pub fn as_slice(&self) -> &[Slot] {
        match self {
            SlotSet::None => &[],
            SlotSet::One(slot) => std::slice::from_ref(slot),
            SlotSet::Many(slots) => slots,
        }
    }

    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        match self {
            SlotSet::None => false,
            SlotSet::One(one) => *one == slot,
            SlotSet::Many(slots) => slots.binary_search(&slot).is_ok(),
        }
    }

    /// Whether every slot of `other` is in this set.
    pub fn covers(&self, other: &SlotSet) -> bool {
        other.iter().all(|slot| self.contains(slot))
    }
}
