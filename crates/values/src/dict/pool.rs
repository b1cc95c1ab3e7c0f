//! Allocates the segments of hash tables from pools (`crate::pool`). Sizes are in words of 8 bytes.
//!
//! The tables of all slots grow at the same pace, and so do the segments of a large table. In an allocator with size
//! classes, they leave one class after the other behind, with gaps that nothing fills. That can double their memory. Here
//! neighbouring gaps merge, and then hold a segment of the next size.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::ops::RangeInclusive;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, MutexGuard};

use crate::pool::{Head, LARGEST, SMALLEST};
use crate::size_class::size_class;

type Pool = crate::pool::Pool<8>;

/// The sizes that pools serve, without the head.
const POOLED: RangeInclusive<usize> = SMALLEST - 1..=LARGEST - 1;

/// Only one half of the pools serves requests. A thread allocates from the first of these that no other thread holds.
static POOLS: [Mutex<Pool>; 2 * HALF as usize] = [const { Mutex::new(Pool::EMPTY) }; _];
const HALF: u8 = 8;
/// The first pool of that half.
static FIRST: AtomicU8 = AtomicU8::new(0);

/// Bytes that the pools have taken from the allocator, and that no segment uses.
pub fn spare_bytes() -> usize {
    (0..2 * HALF).map(|number| lock(number).spare_bytes()).sum()
}

/// Call it before all segments are moved. If more than a third of the pools is spare, the other half serves from now on, so
/// that the present chunks become empty. Best fit alone would leave some segments in each.
pub fn prepare_compaction() {
    let first = FIRST.load(Ordering::Relaxed);
    let pools = (first..first + HALF).map(lock);
    let (spare, total) =
        pools.fold((0, 0), |(spare, total), pool| (spare + pool.spare_bytes(), total + pool.total_bytes()));
    if spare * 3 > total {
        FIRST.store(HALF - first, Ordering::Relaxed);
    }
}

/// The bytes that an allocation of this size takes.
pub(super) fn bytes_for(words: usize) -> usize {
    if POOLED.contains(&words) { (words + 1) * 8 } else { size_class(words * 8) }
}

/// Allocates at least one word. All words are 0.
pub(super) fn allocate(words: usize) -> NonNull<u64> {
    if !POOLED.contains(&words) {
        // SAFETY: the layout is not empty.
        let place = NonNull::new(unsafe { alloc_zeroed(layout(words)) });
        return place.unwrap_or_else(|| handle_alloc_error(layout(words))).cast();
    }
    let first = FIRST.load(Ordering::Relaxed);
    let unheld = (first..first + HALF).find_map(|number| Some((number, POOLS[usize::from(number)].try_lock().ok()?)));
    let (number, mut pool) = unheld.unwrap_or_else(|| (first, lock(first)));
    let block = pool.take(words + 1).unwrap_or_else(|| handle_alloc_error(Pool::CHUNK_LAYOUT));
    drop(pool);
    // SAFETY: the block is ours, and has that many words behind its head.
    unsafe {
        (*block.as_ptr()).tag = number;
        block.add(1).write_bytes(0, words);
        block.add(1).cast()
    }
}

/// # Safety
/// `place` came from [`allocate`] with the same size, and is not used afterwards.
pub(super) unsafe fn free(place: NonNull<u64>, words: usize) {
    // SAFETY: the size tells where the place came from.
    unsafe {
        if POOLED.contains(&words) {
            let block = place.cast::<Head>().sub(1);
            lock((*block.as_ptr()).tag).give_back(block);
        } else {
            dealloc(place.as_ptr().cast(), layout(words));
        }
    }
}

fn lock(number: u8) -> MutexGuard<'static, Pool> {
    POOLS[usize::from(number)].lock().expect("no operation of a pool panics")
}

fn layout(words: usize) -> Layout {
    Layout::array::<u64>(words.max(1)).expect("a segment is small")
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;
    use crate::dict::segment::cells_for;
    use crate::pool::{CHUNK, spare_bytes_added};

    #[test]
    fn tables_that_grow_together_leave_few_gaps_and_none_when_they_are_gone() {
        let (mut pool, mut rng, added) = (Pool::EMPTY, Rng::new(1), spare_bytes_added());
        let sizes = Vec::from_iter((0..400).map(|len| cells_for(len) + 2));
        let mut tables = Vec::from_iter((0..4000).map(|_| (20, pool.take(sizes[20]).unwrap())));
        for _ in 0..1_000_000 {
            let (len, block) = &mut tables[rng.below(4000) as usize];
            *len += 1;
            if sizes[*len] > sizes[*len - 1] {
                let old = std::mem::replace(block, pool.take(sizes[*len]).unwrap());
                // SAFETY: the block is of this pool, and has been replaced.
                unsafe { pool.give_back(old) };
                let (spare, total) = (pool.spare_bytes(), pool.total_bytes());
                assert!(spare < 8 * CHUNK + total / 5, "{spare} of {total}");
            }
        }
        assert_eq!(
            pool.total_bytes() - pool.spare_bytes(),
            tables.iter().map(|table| 8 * sizes[table.0]).sum::<usize>()
        );
        // SAFETY: each block is given back once.
        tables.into_iter().for_each(|(_, block)| unsafe { pool.give_back(block) });
        assert_eq!(
            [pool.total_bytes(), pool.spare_bytes(), (spare_bytes_added() - added).cast_unsigned()],
            [8 * CHUNK; 3]
        );
    }

    #[test]
    fn allocations_are_zeroed_and_keep_their_content_whichever_thread_frees_them() {
        struct Filled(&'static mut [u64], NonNull<u64>, u64);
        // SAFETY: it owns its allocation.
        unsafe impl Send for Filled {}
        let shared = Vec::from_iter((0..2000).map(|_| Mutex::new(None)));
        let exchange = |rng: &mut Rng| {
            let (words, mark) = (1 + rng.below(530) as usize, rng.below(u64::MAX));
            let place = allocate(words);
            // SAFETY: the allocation has that many words.
            let content = unsafe { std::slice::from_raw_parts_mut(place.as_ptr(), words) };
            assert!(content.iter().all(|&word| word == 0));
            content.fill(mark);
            let old = shared[rng.below(2000) as usize].lock().unwrap().replace(Filled(content, place, mark));
            if let Some(Filled(content, place, mark)) = old {
                assert!(content.iter().all(|&word| word == mark));
                // SAFETY: no other thread has it any more.
                unsafe { free(place, content.len()) };
            }
        };
        std::thread::scope(|scope| {
            for mut rng in (0..4).map(Rng::new) {
                scope.spawn(move || (0..50_000).for_each(|_| exchange(&mut rng)));
            }
        });
    }
}
