//! A string outside of its entry: a vector of bytes in two words.
//!
//! The pointer has 48 bits, and length and capacity have 40 each. The buffer of small collections is as small, but it
//! can't keep the room that a long string needs to grow.
//!
//! A long string has a reference count, so that a reply can show it without a copy and without its slot's lock. A change copies the
//! string if a reply still has it.

use std::mem::ManuallyDrop;
use std::ops::Deref;
use std::sync::Arc;

const SIZE_BITS: u32 = 40;
const SIZE: u64 = (1 << SIZE_BITS) - 1;
/// The bits of the pointer in each word.
const HALF_BITS: u32 = 24;
/// From this length on, a copy for a reply costs more than a reference count, bytes.
pub const SHARED: usize = 16 << 10;

/// The length below the low half of the pointer, and the capacity below the high half. The pointer is that of an `Arc<Vec<u8>>` if
/// the length is at least [`SHARED`], and otherwise that of the bytes.
pub(super) struct RawString([u64; 2]);

impl RawString {
    #[inline]
    fn of_parts(pointer: *const u8, len: usize, capacity: usize) -> RawString {
        let start = pointer.expose_provenance() as u64;
        let capacity = capacity as u64;
        assert!(start >> (2 * HALF_BITS) == 0 && capacity <= SIZE, "the heap lies below 2^48, and no string has 1 TiB");
        RawString([start << SIZE_BITS | len as u64, start >> HALF_BITS << SIZE_BITS | capacity])
    }

    fn of_shared(bytes: Arc<Vec<u8>>) -> RawString {
        let len = bytes.len();
        let capacity = bytes.capacity();
        if len < SHARED {
            return Arc::unwrap_or_clone(bytes).into();
        }
        RawString::of_parts(Arc::into_raw(bytes).cast(), len, capacity)
    }

    #[inline]
    fn pointer(&self) -> *mut u8 {
        let low = self.0[0] >> SIZE_BITS;
        let high = self.0[1] >> SIZE_BITS;
        std::ptr::with_exposed_provenance_mut((high << HALF_BITS | low) as usize)
    }

    #[inline]
    fn len(&self) -> usize {
        (self.0[0] & SIZE) as usize
    }

    #[inline]
    pub(super) fn capacity(&self) -> usize {
        (self.0[1] & SIZE) as usize
    }

    /// Another reference to a long string; `None` for a short one.
    pub(super) fn share(&self) -> Option<Arc<Vec<u8>>> {
        // SAFETY: the pointer of a long string comes from `Arc::into_raw`, and its reference stays ours.
        (self.len() >= SHARED).then(|| Arc::clone(&ManuallyDrop::new(unsafe { Arc::from_raw(self.pointer().cast()) })))
    }

    /// Passes the content to `change` as a vector, and returns the result. The string is empty if `change` panics.
    #[inline]
    pub(super) fn edit<R>(&mut self, change: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        let mut owner = self.release();
        let result = change(match &mut owner {
            Owner::Sole(bytes) => bytes,
            Owner::Shared(bytes) => Arc::make_mut(bytes),
        });
        let changed = match owner {
            Owner::Sole(bytes) => bytes.into(),
            Owner::Shared(bytes) => RawString::of_shared(bytes),
        };
        // The empty string needs no drop.
        self.0 = ManuallyDrop::new(changed).0;
        result
    }

    /// Leaves an empty string, which owns nothing.
    pub(super) fn take(&mut self) -> Vec<u8> {
        match self.release() {
            Owner::Sole(bytes) => bytes,
            Owner::Shared(bytes) => Arc::unwrap_or_clone(bytes),
        }
    }

    #[inline]
    fn release(&mut self) -> Owner {
        let old = ManuallyDrop::new(std::mem::replace(self, RawString::of_parts(std::ptr::dangling(), 0, 0)));
        // SAFETY: the length tells what the parts were made from, and `old` is not dropped.
        unsafe {
            match old.len() {
                len @ ..SHARED => Owner::Sole(Vec::from_raw_parts(old.pointer(), len, old.capacity())),
                _ => Owner::Shared(Arc::from_raw(old.pointer().cast())),
            }
        }
    }
}

/// The content of a [`RawString`], unpacked.
enum Owner {
    Sole(Vec<u8>),
    Shared(Arc<Vec<u8>>),
}

impl From<Vec<u8>> for RawString {
    #[inline]
    fn from(bytes: Vec<u8>) -> RawString {
        if bytes.len() >= SHARED {
            return RawString::of_shared(Arc::new(bytes));
        }
        let mut bytes = ManuallyDrop::new(bytes);
        RawString::of_parts(bytes.as_mut_ptr(), bytes.len(), bytes.capacity())
    }
}

impl Deref for RawString {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: the string owns that many bytes, or a reference to a vector that nothing changes while it is shared.
        unsafe {
            match self.len() {
                len @ ..SHARED => std::slice::from_raw_parts(self.pointer(), len),
                _ => &*self.pointer().cast::<Vec<u8>>(),
            }
        }
    }
}

impl Drop for RawString {
    #[inline]
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vector_comes_back_as_it_was() {
        for (len, capacity) in [(0, 0), (0, 8), (5, 5), (SHARED - 1, SHARED), (70_000, 64 << 20)] {
            let mut bytes = Vec::with_capacity(capacity);
            bytes.resize(len, b'x');
            let start = bytes.as_ptr();
            let mut string = RawString::from(bytes);
            assert_eq!(string.edit(|bytes| (bytes.as_ptr(), bytes.len(), bytes.capacity())), (start, len, capacity));
            string.edit(|bytes| bytes.push(b'x'));
            assert_eq!((string.take(), string.len()), (vec![b'x'; len + 1], 0));
        }
    }

    #[test]
    fn a_shared_string_outlasts_each_change_of_its_owner() {
        let changes: [fn(&mut RawString); 4] = [
            |string| string.edit(|bytes| bytes[0] = 2),
            |string| string.edit(|bytes| bytes.truncate(SHARED - 1)),
            |string| string.take().fill(2),
            |string| *string = Vec::new().into(),
        ];
        for (change, len) in changes.into_iter().zip([SHARED, SHARED - 1, 0, 0]) {
            let mut string = RawString::from(vec![1; SHARED]);
            let shared = string.share().unwrap();
            assert_eq!(shared.as_ptr(), string.as_ptr());
            change(&mut string);
            assert_eq!((string[..].len(), string.share().is_some()), (len, len == SHARED));
            assert_eq!(Arc::into_inner(shared), Some(vec![1; SHARED]));
        }
    }
}
