//! A sorted set of integers in one allocation, in the byte format of Redis' intset. Layout: `u32` width (2, 4 or 8
//! bytes), `u32` count, then the integers in ascending order, all little endian.

use crate::buffer::Buffer;
use crate::dict::prefetch;
use crate::listpack::Corrupt;
use crate::size_class::{resize_gap, size_class};

const HEADER: usize = 8;

#[derive(Clone, PartialEq, Eq)]
pub struct Intset {
    bytes: Buffer,
}

/// Bytes that a number needs: 2, 4 or 8.
fn width_of(value: i64) -> usize {
    if i16::try_from(value).is_ok() {
        2
    } else if i32::try_from(value).is_ok() {
        4
    } else {
        8
    }
}

impl Intset {
    /// Prefetches the first integers.
    #[inline]
    pub(crate) fn prefetch(&self) {
        prefetch(self.bytes.as_ptr());
    }

    pub(crate) fn new() -> Intset {
        Intset { bytes: vec![2, 0, 0, 0, 0, 0, 0, 0].into() }
    }

    /// Checks every number in bytes of unknown origin, and takes them over.
    pub fn from_bytes(bytes: Vec<u8>) -> Result<Intset, Corrupt> {
        if bytes.len() < HEADER || u32::try_from(bytes.len()).is_err() {
            return Err(Corrupt { at: 0 });
        }
        let set = Intset { bytes: bytes.into() };
        if !matches!(set.width(), 2 | 4 | 8) {
            return Err(Corrupt { at: 0 });
        }
        if set.len().checked_mul(set.width()).and_then(|len| len.checked_add(HEADER)) != Some(set.bytes.len()) {
            return Err(Corrupt { at: 4 });
        }
        match (1..set.len()).find(|&index| set.at(index - 1) >= set.at(index)) {
            Some(index) => Err(Corrupt { at: HEADER + index * set.width() }),
            None => Ok(set),
        }
    }

    /// The whole set in Redis' format.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn word(&self, at: usize) -> u32 {
        u32::from_le_bytes(*self.bytes[at..].first_chunk().expect("the header is there"))
    }

    fn width(&self) -> usize {
        self.word(0) as usize
    }

    pub fn len(&self) -> usize {
        self.word(4) as usize
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline]
    fn at(&self, index: usize) -> i64 {
        let rest = &self.bytes[HEADER + index * self.width()..];
        match self.width() {
            2 => i64::from(i16::from_le_bytes(*rest.first_chunk().expect("within the count"))),
            4 => i64::from(i32::from_le_bytes(*rest.first_chunk().expect("within the count"))),
            _ => i64::from_le_bytes(*rest.first_chunk().expect("within the count")),
        }
    }

    /// The number at `index`, in ascending order.
    pub fn get(&self, index: usize) -> Option<i64> {
        (index < self.len()).then(|| self.at(index))
    }

    fn search(&self, value: i64) -> Result<usize, usize> {
        let numbers = &self.bytes[HEADER..];
        match self.width() {
            2 => numbers.as_chunks().0.binary_search_by_key(&value, |bytes| i16::from_le_bytes(*bytes).into()),
            4 => numbers.as_chunks().0.binary_search_by_key(&value, |bytes| i32::from_le_bytes(*bytes).into()),
            _ => numbers.as_chunks().0.binary_search_by_key(&value, |bytes| i64::from_le_bytes(*bytes)),
        }
    }

    pub fn contains(&self, value: i64) -> bool {
        !self.is_empty() && (self.at(0)..=self.at(self.len() - 1)).contains(&value) && self.search(value).is_ok()
    }

    /// Keeps those of the ascending `numbers` that are members, or those that are not.
    pub fn sift(&self, numbers: &mut Vec<i64>, keeps_members: bool) {
        if self.len() / 8 > numbers.len() {
            return numbers.retain(|&number| self.contains(number) == keeps_members);
        }
        let mut own = &self.to_vec()[..];
        numbers.retain(|number| {
            own = &own[own.iter().take_while(|&member| member < number).count()..];
            (own.first() == Some(number)) == keeps_members
        });
    }

    /// The numbers in ascending order.
    pub fn to_vec(&self) -> Vec<i64> {
        let numbers = &self.bytes[HEADER..];
        match self.width() {
            2 => numbers.as_chunks().0.iter().map(|bytes| i16::from_le_bytes(*bytes).into()).collect(),
            4 => numbers.as_chunks().0.iter().map(|bytes| i32::from_le_bytes(*bytes).into()).collect(),
            _ => numbers.as_chunks().0.iter().map(|bytes| i64::from_le_bytes(*bytes)).collect(),
        }
    }

    /// Adds `value`; false if it is there already.
    pub fn insert(&mut self, value: i64) -> bool {
        let Err(index) = self.search(value) else { return false };
        if width_of(value) > self.width() {
            *self = Intset::from_ordered(self.iter(), width_of(value));
        }
        let width = self.width();
        let at = HEADER + index * width;
        self.bytes.edit(|bytes| resize_gap(bytes, at, 0, width));
        self.bytes[at..at + width].copy_from_slice(&value.to_le_bytes()[..width]);
        self.set_len(self.len() + 1);
        true
    }

    /// Removes `value`; false if it is not there. The width stays.
    pub fn remove(&mut self, value: i64) -> bool {
        let Ok(index) = self.search(value) else { return false };
        let at = HEADER + index * self.width();
        let behind = at + self.width();
        self.bytes.edit(|bytes| drop(bytes.drain(at..behind)));
        self.set_len(self.len() - 1);
        true
    }

    fn set_len(&mut self, len: usize) {
        let len = u32::try_from(len).expect("set-max-intset-entries is far below");
        self.bytes[4..8].copy_from_slice(&len.to_le_bytes());
    }

    /// A set of numbers that are all different.
    pub(crate) fn from_distinct(mut values: Vec<i64>) -> Intset {
        values.sort_unstable();
        let width = values.iter().map(|&value| width_of(value)).max().unwrap_or(2);
        Intset::from_ordered(values.into_iter(), width)
    }

    fn from_ordered(values: impl ExactSizeIterator<Item = i64>, width: usize) -> Intset {
        let len = values.len();
        let mut bytes = Vec::with_capacity(size_class(HEADER + len * width));
        bytes.extend_from_slice(&(width as u32).to_le_bytes());
        bytes.resize(HEADER, 0);
        match width {
            2 => bytes.extend(values.flat_map(|value| (value as i16).to_le_bytes())),
            4 => bytes.extend(values.flat_map(|value| (value as i32).to_le_bytes())),
            _ => bytes.extend(values.flat_map(i64::to_le_bytes)),
        }
        let mut set = Intset { bytes: bytes.into() };
        set.set_len(len);
        set
    }

    /// The numbers in ascending order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = i64> + '_ {
        (0..self.len()).map(|index| self.at(index))
    }

    pub fn heap_bytes(&self) -> usize {
        self.bytes.capacity()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    #[test]
    fn it_has_room_for_one_more_number_at_most_until_the_next_size_class() {
        let mut set = Intset::new();
        for number in 100_000..102_000 {
            assert!(set.insert(number));
            assert!(set.heap_bytes() <= size_class(set.as_bytes().len() + 4), "{} of {number}", set.heap_bytes());
        }
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_sorted_set(
            steps in prop::collection::vec(
                (any::<bool>(), prop_oneof![-50i64..50, any::<i64>(), any::<i32>().prop_map(i64::from)]),
                0..200,
            )
        ) {
            let mut set = Intset::new();
            let mut model = BTreeSet::new();
            for (insert, value) in steps {
                if insert {
                    prop_assert_eq!(set.insert(value), model.insert(value));
                } else {
                    prop_assert_eq!(set.remove(value), model.remove(&value));
                }
                prop_assert_eq!(set.contains(value), model.contains(&value));
            }
            prop_assert!(set.iter().eq(model.iter().copied()));
            prop_assert!(Intset::from_bytes(set.as_bytes().to_vec()) == Ok(set));
        }

        #[test]
        fn no_bytes_from_outside_make_it_panic(bytes in prop::collection::vec(0u8..9, 0..40)) {
            if let Ok(set) = Intset::from_bytes(bytes) {
                prop_assert_eq!(set.iter().count(), set.len());
            }
        }
    }
}
