//! Sets of hash slots: one bit for each of the 16384 slots, as the cluster bus carries them.

use std::sync::Arc;

/// Number of hash slots.
pub const SLOTS: u16 = 16384;

/// Size of a set in a packet, in bytes.
const BYTES: usize = SLOTS as usize / 8;

const WORDS: usize = SLOTS as usize / 64;

static NOTHING: [u64; WORDS] = [0; WORDS];

/// A set of hash slots. Clones share their bitmap until one of them changes. If the result of an operation equals its first
/// operand, it shares the bitmap, too. This saves memory in a large cluster, where every node keeps a set for every other node.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Slots {
    count: u16,
    /// `None` for an empty set, as every replica has.
    bits: Option<Arc<[u64; WORDS]>>,
}

impl Slots {
    pub const fn none() -> Slots {
        Slots { count: 0, bits: None }
    }

    pub fn all() -> Slots {
        Slots::of_bits([u64::MAX; WORDS])
    }

    /// Reads the bits of a packet: slot n is bit n % 8, counted from the lowest, of byte n / 8.
    pub fn from_bytes(bytes: &[u8; BYTES]) -> Slots {
        let mut bits = [0; WORDS];
        for (word, chunk) in bits.iter_mut().zip(bytes.as_chunks::<8>().0) {
            *word = u64::from_le_bytes(*chunk);
        }
        Slots::of_bits(bits)
    }

    fn of_bits(bits: [u64; WORDS]) -> Slots {
        let count = bits.iter().map(|word| word.count_ones() as u16).sum();
        Slots::of_counted(bits, count)
    }

    fn of_counted(bits: [u64; WORDS], count: u16) -> Slots {
        Slots { count, bits: (count > 0).then(|| Arc::new(bits)) }
    }

    #[inline]
    fn words(&self) -> &[u64; WORDS] {
        self.bits.as_deref().unwrap_or(&NOTHING)
    }

    fn words_mut(&mut self) -> &mut [u64; WORDS] {
        Arc::make_mut(self.bits.get_or_insert_with(|| Arc::new(NOTHING)))
    }

    /// All slots from `first` to `last`.
    ///
    /// # Panics
    /// If `last` is not below [`SLOTS`].
    pub fn of_range(first: u16, last: u16) -> Slots {
        assert!(last < SLOTS, "a slot's number is checked where it is read");
        let mut bits = [0; WORDS];
        for word in first / 64..=last / 64 {
            let from = first.saturating_sub(word * 64);
            let to = (last - word * 64).min(63);
            bits[usize::from(word)] = (u64::MAX << from) & (u64::MAX >> (63 - to));
        }
        Slots::of_bits(bits)
    }

    /// The inverse of [`Slots::from_bytes`].
    pub fn to_bytes(&self) -> [u8; BYTES] {
        let mut bytes = [0; BYTES];
        for (chunk, word) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(self.words()) {
            *chunk = word.to_le_bytes();
        }
        bytes
    }

    #[inline]
    pub fn has(&self, slot: u16) -> bool {
        self.words()[usize::from(slot / 64)] & (1 << (slot % 64)) != 0
    }

    /// Returns whether `slot` is new.
    ///
    /// # Panics
    /// If `slot` is not below [`SLOTS`].
    pub fn insert(&mut self, slot: u16) -> bool {
        assert!(slot < SLOTS, "a slot's number is checked where it is read");
        let is_new = !self.has(slot);
        if is_new {
            self.words_mut()[usize::from(slot / 64)] |= 1 << (slot % 64);
            self.count += 1;
        }
        is_new
    }

    /// Returns whether `slot` was in the set.
    pub fn remove(&mut self, slot: u16) -> bool {
        let was_there = self.has(slot);
        if was_there {
            self.words_mut()[usize::from(slot / 64)] &= !(1 << (slot % 64));
            self.count -= 1;
            self.bits.take_if(|_| self.count == 0);
        }
        was_there
    }

    pub fn intersection(&self, other: &Slots) -> Slots {
        self.combined(other, |own, other| own & other)
    }

    /// The difference.
    pub fn without(&self, other: &Slots) -> Slots {
        self.combined(other, |own, other| own & !other)
    }

    pub fn union(&self, other: &Slots) -> Slots {
        if self.is_empty() {
            return other.clone();
        }
        self.combined(other, |own, other| own | other)
    }

    /// Combines 64 slots at a time. `combine` must either only add to this set or only remove from it: then an equal count means an
    /// equal set.
    fn combined(&self, other: &Slots, combine: impl Fn(u64, u64) -> u64) -> Slots {
        if self.is_empty() {
            return Slots::none();
        }
        let mut bits = [0; WORDS];
        for ((word, &own), &other) in bits.iter_mut().zip(self.words()).zip(other.words()) {
            *word = combine(own, other);
        }
        let count = bits.iter().map(|word| word.count_ones() as u16).sum();
        if count == self.count { self.clone() } else { Slots::of_counted(bits, count) }
    }

    /// Whether this is a subset of `other`.
    pub fn are_in(&self, other: &Slots) -> bool {
        self.count <= other.count && self.words().iter().zip(other.words()).all(|(own, other)| own & !other == 0)
    }

    #[inline]
    pub fn len(&self) -> usize {
        usize::from(self.count)
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// In ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        self.words().iter().zip((0..SLOTS).step_by(64)).flat_map(|(&word, start)| {
            let mut rest = word;
            std::iter::from_fn(move || {
                let bit = rest.trailing_zeros() as u16;
                rest &= rest.wrapping_sub(1);
                (bit < 64).then_some(start + bit)
            })
        })
    }

    /// Ranges of consecutive slots, first and last, in ascending order.
    pub fn ranges(&self) -> Vec<(u16, u16)> {
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        // Most nodes of a large cluster have few slots, and replicas have none.
        let mut left = self.count;
        for (&word, start) in self.words().iter().zip((0..SLOTS).step_by(64)) {
            if left == 0 {
                break;
            }
            left -= word.count_ones() as u16;
            let mut rest = word;
            while rest != 0 {
                let first = rest.trailing_zeros() as u16;
                let length = (rest >> first).trailing_ones() as u16;
                let last = first + length - 1;
                rest = if last == 63 { 0 } else { rest & (u64::MAX << (last + 1)) };
                let first = start + first;
                let last = start + last;
                match ranges.last_mut() {
                    Some((_, end)) if *end + 1 == first => *end = last,
                    _ => ranges.push((first, last)),
                }
            }
        }
        ranges
    }

    /// `0-5`, `7` and so on, separated by `between`; empty for an empty set.
    pub fn to_words(&self, between: &str) -> String {
        let word = |(first, last)| if first == last { format!("{first}") } else { format!("{first}-{last}") };
        self.ranges().into_iter().map(word).collect::<Vec<_>>().join(between)
    }
}

impl<'a> std::iter::Sum<&'a Slots> for Slots {
    fn sum<I: Iterator<Item = &'a Slots>>(sets: I) -> Slots {
        sets.fold(Slots::none(), |all, slots| all.union(slots))
    }
}

impl FromIterator<u16> for Slots {
    fn from_iter<T: IntoIterator<Item = u16>>(slots: T) -> Slots {
        let mut bits = [0_u64; WORDS];
        for slot in slots {
            assert!(slot < SLOTS, "a slot's number is checked where it is read");
            bits[usize::from(slot / 64)] |= 1 << (slot % 64);
        }
        Slots::of_bits(bits)
    }
}

impl std::fmt::Debug for Slots {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{{{}}}", self.to_words(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_holds_what_was_put_in_and_not_taken_out() {
        let mut slots: Slots = [0, 5, 6, 7, 63, 64, 16383].into_iter().collect();
        let before = slots.clone();
        assert!(slots.remove(6) && !slots.remove(6) && slots.insert(100) && !slots.insert(100));
        assert_eq!(slots.iter().collect::<Vec<_>>(), [0, 5, 7, 63, 64, 100, 16383]);
        assert_eq!(slots.ranges(), [(0, 0), (5, 5), (7, 7), (63, 64), (100, 100), (16383, 16383)]);
        assert_eq!((slots.len(), before.len()), (7, 7));
        assert!(before.has(6));
    }

    #[test]
    fn sets_are_combined_slot_by_slot() {
        let one: Slots = [1, 2, 64, 16383].into_iter().collect();
        let other: Slots = [2, 64, 65].into_iter().collect();
        assert_eq!(one.intersection(&other), [2, 64].into_iter().collect());
        assert_eq!(one.without(&other), [1, 16383].into_iter().collect());
        assert_eq!(one.union(&other), [1, 2, 64, 65, 16383].into_iter().collect());
        assert_eq!((one.without(&one).len(), one.union(&Slots::all()).len()), (0, 16384));
    }

    #[test]
    fn the_bits_of_a_packet_are_those_of_the_set() {
        let slots: Slots = [0, 9, 16383].into_iter().collect();
        let bytes = slots.to_bytes();
        assert_eq!((bytes[0], bytes[1], bytes[2047]), (1, 2, 128));
        assert_eq!(Slots::from_bytes(&bytes), slots);
        assert_eq!(Slots::all().to_bytes(), [255; BYTES]);
        assert_eq!(Slots::all().len(), Slots::from_bytes(&[255; BYTES]).len());
    }
}
