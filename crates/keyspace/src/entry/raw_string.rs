//! A string outside of its entry: a vector of bytes in two words.
//!
//! The pointer has 48 bits, and length and capacity have 40 each. The buffer of small collections is as small, but it
//! can't keep the room that a long string needs to grow.

use std::mem::ManuallyDrop;
use std::ops::Deref;

const SIZE_BITS: u32 = 40;
const SIZE: u64 = (1 << SIZE_BITS) - 1;
/// The bits of the pointer in each word.
const HALF_BITS: u32 = 24;

/// The length below the low half of the pointer, and the capacity below the high half.
pub(super) struct RawString([u64; 2]);

impl RawString {
    #[inline]
    fn start(&self) -> *mut u8 {
        let (low, high) = (self.0[0] >> SIZE_BITS, self.0[1] >> SIZE_BITS);
        std::ptr::with_exposed_provenance_mut((high << HALF_BITS | low) as usize)
    }

    #[inline]
    pub(super) fn capacity(&self) -> usize {
        (self.0[1] & SIZE) as usize
    }

    /// Passes the content to `change` as a vector, and returns the result. The string is empty if `change` panics.
    #[inline]
    pub(super) fn edit<R>(&mut self, change: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        let mut bytes = self.take();
        let result = change(&mut bytes);
        self.0 = words_of(bytes);
        result
    }

    /// Leaves an empty string, which owns nothing.
    #[inline]
    pub(super) fn take(&mut self) -> Vec<u8> {
        // SAFETY: these are the parts of a vector, and the next line forgets them.
        let bytes = unsafe { Vec::from_raw_parts(self.start(), self.len(), self.capacity()) };
        self.0 = words_of(Vec::new());
        bytes
    }
}

#[inline]
fn words_of(bytes: Vec<u8>) -> [u64; 2] {
    let mut bytes = ManuallyDrop::new(bytes);
    let (start, capacity) = (bytes.as_mut_ptr().expose_provenance() as u64, bytes.capacity() as u64);
    assert!(start >> (2 * HALF_BITS) == 0 && capacity <= SIZE, "the heap lies below 2^48, and no string has 1 TiB");
    [start << SIZE_BITS | bytes.len() as u64, start >> HALF_BITS << SIZE_BITS | capacity]
}

impl From<Vec<u8>> for RawString {
    #[inline]
    fn from(bytes: Vec<u8>) -> RawString {
        RawString(words_of(bytes))
    }
}

impl Deref for RawString {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: the string owns that many bytes.
        unsafe { std::slice::from_raw_parts(self.start(), (self.0[0] & SIZE) as usize) }
    }
}

impl Drop for RawString {
    fn drop(&mut self) {
        drop(self.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vector_comes_back_as_it_was() {
        for (len, capacity) in [(0, 0), (0, 8), (5, 5), (70_000, 64 << 20)] {
            let mut bytes = Vec::with_capacity(capacity);
            bytes.resize(len, b'x');
            let start = bytes.as_ptr();
            let mut string = RawString::from(bytes);
            assert_eq!(string.edit(|bytes| (bytes.as_ptr(), bytes.len(), bytes.capacity())), (start, len, capacity));
            string.edit(|bytes| bytes.push(b'x'));
            assert_eq!((string.take(), string.len()), (vec![b'x'; len + 1], 0));
        }
    }
}
