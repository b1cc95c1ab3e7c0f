//! Datasets. Each write creates a key of its own, so a dataset is a set of numbers.

use quorate_cluster::{SLOTS, Slots};

pub(crate) type Key = u32;

/// Spreads successive keys over all slots.
pub(crate) fn slot_of(key: Key) -> u16 {
    (key.wrapping_mul(10_127) % u32::from(SLOTS)) as u16
}

/// A bit for each key.
#[derive(Clone, Default)]
pub(crate) struct Keys {
    words: Vec<u64>,
    count: u64,
}

impl Keys {
    pub(crate) fn set(&mut self, key: Key, is_there: bool) {
        let index = key as usize / 64;
        let bit = 1 << (key % 64);
        self.words.resize(self.words.len().max(index + 1), 0);
        if (self.words[index] & bit != 0) != is_there {
            self.words[index] ^= bit;
            self.count = if is_there { self.count + 1 } else { self.count - 1 };
        }
    }

    pub(crate) fn has(&self, key: Key) -> bool {
        self.words.get(key as usize / 64).is_some_and(|word| word & 1 << (key % 64) != 0)
    }

    pub(crate) fn len(&self) -> u64 {
        self.count
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The keys that `other` lacks.
    pub(crate) fn without<'a>(&'a self, other: &'a Keys) -> impl Iterator<Item = Key> + 'a {
        self.words.iter().enumerate().flat_map(|(index, word)| {
            let word = word & !other.words.get(index).unwrap_or(&0);
            let rests = std::iter::successors(Some(word), |rest| Some(rest & rest.wrapping_sub(1)));
            rests.take_while(|rest| *rest != 0).map(move |rest| index as Key * 64 + rest.trailing_zeros())
        })
    }

    pub(crate) fn covers(&self, other: &Keys) -> bool {
        other.without(self).next().is_none()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Key> {
        static NONE: Keys = Keys { words: Vec::new(), count: 0 };
        self.without(&NONE)
    }

    pub(crate) fn in_slots(&self, slots: &Slots) -> Vec<Key> {
        self.iter().filter(|key| slots.has(slot_of(*key))).collect()
    }
}

impl std::fmt::Debug for Keys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} keys", self.count)
    }
}

/// The clients' record of their writes.
#[derive(Default)]
pub(crate) struct Ledger {
    /// The number of keys that clients have tried to write.
    pub(crate) attempts: Key,
    /// All writes that clients have seen succeed.
    pub(crate) acknowledged: Keys,
    /// The keys that must survive.
    pub(crate) promised: Keys,
    /// The keys that a migration has sent. They are in the logs of two shards.
    pub(crate) exported: Keys,
    /// Whether an acknowledgement is a promise. Without durable writes, it is none around an accident.
    pub(crate) is_promising: bool,
    /// The time of the last acknowledgement.
    pub(crate) served_at: u64,
}

impl Ledger {
    pub(crate) fn acknowledge(&mut self, key: Key, now: u64) {
        self.acknowledged.set(key, true);
        self.promised.set(key, self.is_promising);
        self.served_at = now;
    }

    /// From now on, acknowledged writes must survive only in some file, and the primary may lack them.
    pub(crate) fn end_promise(&mut self) {
        self.is_promising = false;
        self.promised = Keys::default();
    }
}
