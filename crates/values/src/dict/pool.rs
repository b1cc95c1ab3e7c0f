//! The memory of segments: best fit with boundary tags, in chunks from the program's allocator.
//!
//! The tables of all slots grow at the same pace, and so do the segments of a large table. In an allocator with size
//! classes, they leave one class after the other behind, with gaps that nothing fills. That can double their memory. Here
//! neighbouring gaps merge, and then hold a segment of the next size.
//!
//! ```text
//!  chunk  [ head │ segment │ head │ links, free │ head │ segment │ … │ head of the end ]
//! ```
//!
//! All sizes are in words of 8 bytes. A block is a head with the words behind it. No two free blocks are neighbours.

use std::alloc::{Layout, alloc, alloc_zeroed, dealloc, handle_alloc_error};
use std::cell::Cell;
use std::ops::RangeInclusive;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, MutexGuard};

use crate::size_class::size_class;

/// The sizes that pools serve. The smallest has room for [`Links`].
const POOLED: RangeInclusive<usize> = 2..=512;
const CHUNK: usize = 8192;
/// Free blocks below this size have a list for each size. Larger ones fit every request, and share lists.
const EXACT: usize = *POOLED.end() + 2;
const LISTS: usize = list_of(CHUNK) + 1;

/// Only one half of the pools serves requests. A thread allocates from the first of these that no other thread holds.
static POOLS: [Mutex<Pool>; 2 * HALF as usize] = [const { Mutex::new(Pool::EMPTY) }; _];
const HALF: u8 = 8;
/// The first pool of that half.
static FIRST: AtomicU8 = AtomicU8::new(0);

thread_local! {
    static SPARE_ADDED: Cell<isize> = const { Cell::new(0) };
}

/// Bytes that the pools have taken from the allocator, and that no segment uses.
pub fn spare_bytes() -> usize {
    (0..2 * HALF).map(|number| lock(number).spare * 8).sum()
}

/// The change of [`spare_bytes`] that the calling thread has caused since its start.
#[inline]
pub fn spare_bytes_added() -> isize {
    SPARE_ADDED.get() * 8
}

/// Call it before all segments are moved. If more than a third of the pools is spare, the other half serves from now on, so
/// that the present chunks become empty. Best fit alone would leave some segments in each.
pub fn prepare_compaction() {
    let first = FIRST.load(Ordering::Relaxed);
    let pools = (first..first + HALF).map(lock);
    let (spare, chunks) = pools.fold((0, 0), |(spare, chunks), pool| (spare + pool.spare, chunks + pool.chunks));
    if spare * 3 > chunks * CHUNK {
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
    let block = pool.take(words + 1);
    drop(pool);
    // SAFETY: the block is ours, and has that many words behind its head.
    unsafe {
        (*block.as_ptr()).pool = number;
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
            lock((*block.as_ptr()).pool).give_back(block);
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

const fn list_of(size: usize) -> usize {
    if size < EXACT { size } else { EXACT + (size - EXACT) / 128 }
}

/// The first word of a block. Only single fields are read, because the block's user has `pool` without the lock.
#[repr(C, align(8))]
struct Head {
    /// 0 at the end of a chunk.
    size: u16,
    /// The size of the block before this one; 0 if there is none.
    before: u16,
    is_free: bool,
    pool: u8,
}

type Block = NonNull<Head>;

/// The words behind the head of a free block. A block that is too small for any request has none, and is in no list.
struct Links {
    next: Option<Block>,
    previous: Option<Block>,
}

fn links(block: Block) -> *mut Links {
    block.as_ptr().wrapping_add(1).cast()
}

struct Pool {
    lists: [Option<Block>; LISTS],
    /// A bit for each list that is not empty.
    filled: [u64; LISTS.div_ceil(64)],
    chunks: usize,
    /// The size of all chunks, without the blocks in use.
    spare: usize,
}

// SAFETY: a pool owns the free blocks that it points to.
unsafe impl Send for Pool {}

impl Pool {
    const EMPTY: Pool = Pool { lists: [None; LISTS], filled: [0; LISTS.div_ceil(64)], chunks: 0, spare: 0 };

    /// Cuts a block of less than [`EXACT`] words from the smallest free one that is large enough.
    fn take(&mut self, size: usize) -> Block {
        let block = self.best_fit(size).unwrap_or_else(|| self.add_chunk());
        // SAFETY: the block is free, and has at least that size.
        unsafe {
            let rest = self.unlist(block) - size;
            (*block.as_ptr()).size = size as u16;
            (*block.as_ptr()).is_free = false;
            if rest > 0 {
                self.make_free(block.add(size), rest, size as u16);
            }
        }
        self.add_spare(-size.cast_signed());
        block
    }

    fn best_fit(&self, size: usize) -> Option<Block> {
        let mut word = size / 64;
        let mut bits = self.filled[size / 64] & u64::MAX << (size % 64);
        while bits == 0 {
            word += 1;
            bits = *self.filled.get(word)?;
        }
        self.lists[word * 64 + bits.trailing_zeros() as usize]
    }

    /// Returns the only block of the new chunk, which is free.
    #[cold]
    fn add_chunk(&mut self) -> Block {
        // SAFETY: the layout is not empty.
        let Some(chunk) = NonNull::new(unsafe { alloc(layout(CHUNK)) }) else { handle_alloc_error(layout(CHUNK)) };
        let block = chunk.cast::<Head>();
        // SAFETY: both heads are within the chunk.
        unsafe {
            block.add(CHUNK - 1).write(Head { size: 0, before: 0, is_free: false, pool: 0 });
            self.make_free(block, CHUNK - 1, 0);
        }
        self.chunks += 1;
        self.add_spare(CHUNK.cast_signed());
        block
    }

    /// Merges a block with its free neighbours. An empty chunk returns to the allocator, unless it is the last one.
    ///
    /// # Safety
    /// The block was taken from this pool, and is not used afterwards.
    unsafe fn give_back(&mut self, mut block: Block) {
        // SAFETY: the sizes in a head lead to heads of the same chunk. The first block leads to itself, and is not free.
        unsafe {
            let mut size = usize::from((*block.as_ptr()).size);
            self.add_spare(size.cast_signed());
            let left = block.sub((*block.as_ptr()).before.into());
            let right = block.add(size);
            if (*right.as_ptr()).is_free {
                size += self.unlist(right);
            }
            if (*left.as_ptr()).is_free {
                size += self.unlist(left);
                block = left;
            }
            if size < CHUNK - 1 || self.chunks == 1 {
                return self.make_free(block, size, (*block.as_ptr()).before);
            }
            dealloc(block.as_ptr().cast(), layout(CHUNK));
        }
        self.chunks -= 1;
        self.add_spare(-CHUNK.cast_signed());
    }

    /// # Safety
    /// These words of one of our chunks are unused and in no list, and a head follows them.
    unsafe fn make_free(&mut self, block: Block, size: usize, before: u16) {
        // SAFETY: the caller vouches for the block. Those in lists are free, and large enough for links.
        unsafe {
            block.write(Head { size: size as u16, before, is_free: true, pool: 0 });
            (*block.add(size).as_ptr()).before = size as u16;
            if size > *POOLED.start() {
                let list = list_of(size);
                let next = self.lists[list].replace(block);
                links(block).write(Links { next, previous: None });
                match next {
                    Some(next) => (*links(next)).previous = Some(block),
                    None => self.filled[list / 64] |= 1 << (list % 64),
                }
            }
        }
    }

    /// Takes a block out of its list, and returns its size.
    ///
    /// # Safety
    /// It is a free block of this pool.
    unsafe fn unlist(&mut self, block: Block) -> usize {
        // SAFETY: `make_free` has written its head and its links, and those of its neighbours in the list.
        unsafe {
            let size = usize::from((*block.as_ptr()).size);
            if size > *POOLED.start() {
                let list = list_of(size);
                let Links { next, previous } = links(block).read();
                match previous {
                    Some(previous) => (*links(previous)).next = next,
                    None => self.lists[list] = next,
                }
                match next {
                    Some(next) => (*links(next)).previous = previous,
                    None if previous.is_none() => self.filled[list / 64] &= !(1 << (list % 64)),
                    None => {}
                }
            }
            size
        }
    }

    fn add_spare(&mut self, words: isize) {
        self.spare = self.spare.wrapping_add_signed(words);
        SPARE_ADDED.set(SPARE_ADDED.get() + words);
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;
    use crate::dict::segment::cells_for;

    #[test]
    fn tables_that_grow_together_leave_few_gaps_and_none_when_they_are_gone() {
        let mut pool = Pool::EMPTY;
        let mut rng = Rng::new(1);
        let added = spare_bytes_added();
        let sizes = Vec::from_iter((0..400).map(|len| cells_for(len) + 2));
        let mut tables = Vec::from_iter((0..4000).map(|_| (20, pool.take(sizes[20]))));
        for _ in 0..1_000_000 {
            let (len, block) = &mut tables[rng.below(4000) as usize];
            *len += 1;
            if sizes[*len] > sizes[*len - 1] {
                let old = std::mem::replace(block, pool.take(sizes[*len]));
                // SAFETY: the block is of this pool, and has been replaced.
                unsafe { pool.give_back(old) };
                assert!(pool.spare < CHUNK + pool.chunks * CHUNK / 5, "{} in {} chunks", pool.spare, pool.chunks);
            }
        }
        assert_eq!(pool.chunks * CHUNK - pool.spare, tables.iter().map(|table| sizes[table.0]).sum::<usize>());
        for (_, block) in tables {
            // SAFETY: each block is given back once.
            unsafe { pool.give_back(block) };
        }
        assert_eq!((pool.chunks, pool.spare, spare_bytes_added() - added), (1, CHUNK, 8 * CHUNK.cast_signed()));
    }

    #[test]
    fn allocations_are_zeroed_and_keep_their_content_whichever_thread_frees_them() {
        struct Filled(&'static mut [u64], NonNull<u64>, u64);
        // SAFETY: it owns its allocation.
        unsafe impl Send for Filled {}
        let shared = Vec::from_iter((0..2000).map(|_| Mutex::new(None)));
        let exchange = |rng: &mut Rng| {
            let words = 1 + rng.below(530) as usize;
            let mark = rng.below(u64::MAX);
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
                scope.spawn(move || {
                    for _ in 0..50_000 {
                        exchange(&mut rng);
                    }
                });
            }
        });
    }
}
