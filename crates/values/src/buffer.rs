//! A growable buffer of bytes that takes 13 bytes, where a vector takes 24.
//!
//! A small collection is one buffer, which lies beside the collection's key. Two words have room for the buffer, the
//! variant of an enum, and the count of a list.
//!
//! Everything that changes the length works on a vector: [`Buffer::edit`] turns the buffer into one and back.

use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};

/// The most bytes of unused memory that a buffer can count.
const UNUSED_MAX: usize = (1 << 24) - 1;

const POINTER_BITS: u32 = 48;

/// At most 4 GiB.
#[repr(C, packed)]
pub(crate) struct Buffer {
    /// The low 8 bits of the number of allocated bytes behind the content.
    unused: u8,
    len: u32,
    /// The pointer, and above it the other 16 bits of that number.
    start: u64,
}

impl Buffer {
    #[inline]
    fn start(&self) -> *mut u8 {
        std::ptr::with_exposed_provenance_mut((self.start & ((1 << POINTER_BITS) - 1)) as usize)
    }

    /// Bytes allocated, including unused ones.
    #[inline]
    pub(crate) fn capacity(&self) -> usize {
        self.len as usize + (self.start >> POINTER_BITS << 8) as usize + usize::from(self.unused)
    }

    /// Passes the content to `change` as a vector, and returns the result. The buffer is empty if `change` panics.
    #[inline]
    pub(crate) fn edit<R>(&mut self, change: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        let mut bytes = Vec::from(std::mem::take(self));
        let result = change(&mut bytes);
        // The buffer is the empty one now, which owns nothing. To drop it would only cost a look at its capacity.
        std::mem::forget(std::mem::replace(self, Buffer::from(bytes)));
        result
    }
}

impl From<Vec<u8>> for Buffer {
    /// # Panics
    /// If there are 4 GiB or more. The parser and the file formats refuse strings of 2 GiB.
    #[inline]
    fn from(bytes: Vec<u8>) -> Buffer {
        let unused = bytes.capacity() - bytes.len();
        if unused > UNUSED_MAX {
            return Buffer::from(without_unused(bytes));
        }
        let len = u32::try_from(bytes.len()).expect("strings of 2 GiB are refused");
        let start = ManuallyDrop::new(bytes).as_mut_ptr().expose_provenance() as u64;
        assert!(start >> POINTER_BITS == 0, "the heap lies below 2^48");
        Buffer { unused: unused as u8, len, start: (unused as u64) >> 8 << POINTER_BITS | start }
    }
}

/// The same bytes with a capacity that equals their length.
#[cold]
fn without_unused(bytes: Vec<u8>) -> Vec<u8> {
    bytes.into_boxed_slice().into_vec()
}

impl From<Buffer> for Vec<u8> {
    #[inline]
    fn from(buffer: Buffer) -> Vec<u8> {
        let buffer = ManuallyDrop::new(buffer);
        // SAFETY: `Buffer::from` has taken these parts from a vector that was not dropped. They were changed together
        // only, and the buffer is not used or dropped afterwards.
        unsafe { Vec::from_raw_parts(buffer.start(), buffer.len as usize, buffer.capacity()) }
    }
}

impl Drop for Buffer {
    #[inline]
    fn drop(&mut self) {
        // SAFETY: as above; nothing uses the buffer after its drop.
        drop(unsafe { Vec::from_raw_parts(self.start(), self.len as usize, self.capacity()) });
    }
}

impl Deref for Buffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: the buffer owns `len` bytes from `start` on, which the vector had initialised.
        unsafe { std::slice::from_raw_parts(self.start(), self.len as usize) }
    }
}

impl DerefMut for Buffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and the buffer is held mutably.
        unsafe { std::slice::from_raw_parts_mut(self.start(), self.len as usize) }
    }
}

impl Default for Buffer {
    /// An empty buffer; allocates nothing.
    #[inline]
    fn default() -> Buffer {
        Buffer::from(Vec::new())
    }
}

impl Clone for Buffer {
    fn clone(&self) -> Buffer {
        Buffer::from(self.to_vec())
    }
}

impl PartialEq for Buffer {
    fn eq(&self, other: &Buffer) -> bool {
        **self == **other
    }
}

impl Eq for Buffer {}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn an_enum_needs_no_further_word_to_tell_its_variants() {
        assert_eq!(size_of::<Buffer>(), 13);
        assert_eq!(size_of::<Result<Result<Buffer, u64>, Box<u8>>>(), 16);
    }

    #[test]
    fn more_unused_memory_than_it_can_count_is_given_back() {
        let mut buffer = Buffer::from(Vec::with_capacity(UNUSED_MAX));
        assert_eq!((buffer.len(), buffer.capacity()), (0, UNUSED_MAX));
        buffer.edit(|bytes| {
            bytes.extend_from_slice(b"some");
            bytes.reserve_exact(UNUSED_MAX + 1);
        });
        assert_eq!((&*buffer, buffer.capacity()), (&b"some"[..], 4));
    }

    #[test]
    fn a_change_that_panics_leaves_an_empty_buffer() {
        let mut buffer = Buffer::from(vec![7; 100]);
        let change = std::panic::AssertUnwindSafe(|| buffer.edit(|bytes| assert!(bytes.is_empty(), "wanted")));
        assert!(std::panic::catch_unwind(change).is_err());
        assert_eq!((buffer.len(), buffer.capacity()), (0, 0));
    }

    proptest! {
        #[test]
        fn it_holds_what_a_vector_would_hold(
            steps in prop::collection::vec((0_u8..6, any::<u8>(), 0_usize..300), 0..100),
        ) {
            let mut buffer = Buffer::default();
            let mut model = Vec::new();
            for (step, byte, count) in steps {
                let change = |bytes: &mut Vec<u8>| match step {
                    0 => bytes.extend(std::iter::repeat_n(byte, count)),
                    1 => bytes.truncate(count),
                    2 => bytes.reserve_exact(count),
                    3 => bytes.shrink_to_fit(),
                    4 => bytes.clear(),
                    _ => bytes.push(byte),
                };
                buffer.edit(change);
                change(&mut model);
                if let Some(last) = buffer.last_mut() {
                    *last = last.wrapping_add(1);
                    *model.last_mut().expect("both are equally long") = *last;
                }
                prop_assert_eq!(&*buffer, &model[..]);
                prop_assert!(buffer.capacity() >= buffer.len());
                prop_assert!(buffer.clone() == buffer);
            }
            prop_assert_eq!(Vec::from(buffer), model);
        }
    }
}
