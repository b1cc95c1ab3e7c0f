//! The memory of strings of 14 to 128 KiB.
//!
//! jemalloc gives each of them whole pages and a description of 128 bytes. That wastes up to a fifth. So they have size classes of
//! their own, in steps of 256 bytes, and the program's allocator takes those from a pool (`pool.rs`). A string stays an ordinary
//! vector. With another allocator these sizes do no harm.

use std::alloc::Layout;
use std::ops::RangeInclusive;
use std::ptr::NonNull;
use std::sync::{Mutex, MutexGuard};

use crate::pool::{CHUNK, LARGEST, Pool};
use crate::size_class::{PAGE, size_class};

const UNIT: usize = 256;
/// The bytes of a block before its string. They keep the string aligned for vector instructions.
const HEAD: usize = 32;
/// Shorter strings lie in slabs. For longer ones, the end of a chunk wastes more than the end of a page.
pub const POOLED: RangeInclusive<usize> = (14 << 10) + 1..=LARGEST * UNIT - HEAD;

/// One lock is enough, because the string takes a hundred times as long to arrive as its block takes to find.
static POOL: Mutex<Pool<UNIT>> = Mutex::new(Pool::EMPTY);

fn lock() -> MutexGuard<'static, Pool<UNIT>> {
    POOL.lock().expect("no operation of a pool panics")
}

/// The capacity with which a string of this length takes the least memory.
#[inline]
pub fn capacity_for(len: usize) -> usize {
    let class = size_class(len);
    if !POOLED.contains(&len) {
        return class;
    }
    let units = (len + HEAD).div_ceil(UNIT);
    let share_of_chunk = CHUNK * UNIT / ((CHUNK - 1) / units);
    if share_of_chunk < class { units * UNIT - HEAD } else { class }
}

/// Whether the pool serves this layout. A buffer that has such a size by chance is served as well.
#[inline]
pub fn serves(layout: Layout) -> bool {
    POOLED.contains(&layout.size()) && (layout.size() + HEAD).is_multiple_of(UNIT) && layout.align() == 1
}

/// Returns null if there is no memory.
///
/// # Safety
/// The pool [`serves`] the layout.
pub unsafe fn allocate(layout: Layout) -> *mut u8 {
    let block = lock().take((layout.size() + HEAD) / UNIT);
    block.map_or(std::ptr::null_mut(), |block| block.as_ptr().cast::<u8>().wrapping_add(HEAD))
}

/// # Safety
/// `place` came from [`allocate`], is not null, and is not used afterwards.
pub unsafe fn free(place: *mut u8) {
    // SAFETY: the block begins that far before its string.
    unsafe { lock().give_back(NonNull::new_unchecked(place.sub(HEAD)).cast()) }
}

/// The memory of the pool, bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// Taken from the allocator.
    pub total: usize,
    /// The part of it that no string has.
    pub spare: usize,
    /// The part of that which the system has got back.
    pub released: usize,
}

/// The present figures.
pub fn usage() -> Usage {
    let pool = lock();
    Usage { total: pool.total_bytes(), spare: pool.spare_bytes(), released: pool.released_bytes() }
}

/// Passes one of the largest resident gaps to `release`, which may destroy its content. The pool is not locked meanwhile. Returns
/// false if no gap is left that is sure to contain a page.
pub fn release_gap(release: impl FnOnce(NonNull<[u8]>)) -> bool {
    let Some((block, bytes)) = lock().begin_release(2 * PAGE / UNIT + 1) else { return false };
    release(bytes);
    // SAFETY: the block has just been set aside.
    unsafe { lock().end_release(block) };
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_string_is_pooled_only_where_that_saves_memory() {
        let mut pooled = 0;
        for len in 1..200_000 {
            let capacity = capacity_for(len);
            assert!((len..=size_class(len)).contains(&capacity), "{len}");
            if serves(Layout::array::<u8>(capacity).unwrap()) {
                assert!(capacity - len < UNIT, "{len}");
                pooled += 1;
            } else {
                assert_eq!(capacity, size_class(len));
            }
        }
        assert_eq!([16_000, 16_384, 17_000, 65_500].map(capacity_for), [16_096, 16_384, 17_120, 65_536]);
        assert!(pooled > 50_000, "{pooled}");
    }
}
