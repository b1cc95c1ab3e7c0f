//! Best fit with boundary tags, in chunks from the program's allocator. It holds the segments of hash tables (`dict/pool.rs`) and
//! long strings (`long_string.rs`).
//!
//! ```text
//!  chunk  [ head │ content │ head │ links, free │ head │ content │ … │ head of the end ]
//! ```
//!
//! All sizes are in units of `UNIT` bytes. A block consists of a head and its content. A free block is merged with its free
//! neighbours at once.

use std::alloc::{Layout, alloc, dealloc};
use std::cell::Cell;
use std::ptr::NonNull;

/// The smallest block has room for [`Links`].
pub(crate) const SMALLEST: usize = 3;
pub(crate) const LARGEST: usize = 513;
pub(crate) const CHUNK: usize = 8192;
/// Free blocks below this size have a list for each size. Larger ones fit every request, and share lists.
const EXACT: usize = LARGEST + 1;
const LISTS: usize = list_of(CHUNK) + 1;

thread_local! {
    static SPARE_ADDED: Cell<isize> = const { Cell::new(0) };
}

/// The bytes by which the calling thread has changed the spare memory of all pools since its start.
#[inline]
pub fn spare_bytes_added() -> isize {
    SPARE_ADDED.get()
}

const fn list_of(size: usize) -> usize {
    if size < EXACT { size } else { EXACT + (size - EXACT) / 128 }
}

/// The first word of a block. Only single fields are read, because the block's user has `tag` without the pool's lock.
#[repr(C, align(8))]
pub(crate) struct Head {
    /// 0 at the end of a chunk.
    size: u16,
    /// The size of the block before this one; 0 if there is none.
    before: u16,
    /// `None` while the block is in use.
    gap: Option<Gap>,
    pub(crate) tag: u8,
}

pub(crate) type Block = NonNull<Head>;

/// The state of a free block's pages.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gap {
    Resident,
    /// The system has got them back.
    Released,
}

/// The words behind the head of a free block. A block that is too small for any request has none, and is in no list.
struct Links {
    next: Option<Block>,
    previous: Option<Block>,
}

fn links(block: Block) -> *mut Links {
    block.as_ptr().wrapping_add(1).cast()
}

/// The free blocks of one state, by size.
struct Gaps {
    /// The size of all blocks in the lists.
    listed: usize,
    /// A bit for each list that is not empty.
    filled: [u64; LISTS.div_ceil(64)],
    lists: [Option<Block>; LISTS],
}

impl Gaps {
    const NONE: Gaps = Gaps { listed: 0, filled: [0; LISTS.div_ceil(64)], lists: [None; LISTS] };

    fn best_fit(&self, size: usize) -> Option<Block> {
        let (mut word, mut bits) = (size / 64, self.filled[size / 64] & u64::MAX << (size % 64));
        while bits == 0 {
            word += 1;
            bits = *self.filled.get(word)?;
        }
        self.lists[word * 64 + bits.trailing_zeros() as usize]
    }

    /// A block of the last list that has one, if that list is for at least this size.
    fn largest(&self, least: usize) -> Option<Block> {
        let word = self.filled.iter().rposition(|&bits| bits != 0)?;
        let list = word * 64 + self.filled[word].ilog2() as usize;
        self.lists[list].filter(|_| list >= list_of(least))
    }

    /// # Safety
    /// The block is unused, is in no list, and has room for links.
    unsafe fn add(&mut self, block: Block, size: usize) {
        let list = list_of(size);
        let next = self.lists[list].replace(block);
        // SAFETY: the caller vouches for the block. Those in lists have links.
        unsafe {
            links(block).write(Links { next, previous: None });
            match next {
                Some(next) => (*links(next)).previous = Some(block),
                None => self.filled[list / 64] |= 1 << (list % 64),
            }
        }
        self.listed += size;
    }

    /// # Safety
    /// The block was added with this size, and was not removed since.
    unsafe fn remove(&mut self, block: Block, size: usize) {
        let list = list_of(size);
        // SAFETY: `add` has written its links, and those of its neighbours in the list.
        unsafe {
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
        self.listed -= size;
    }
}

/// A pool whose unit has `UNIT` bytes: a power of two, and at least the size of a head.
pub(crate) struct Pool<const UNIT: usize> {
    /// By [`Gap`].
    gaps: [Gaps; 2],
    chunks: usize,
    /// The size of all chunks, without the blocks in use.
    spare: usize,
}

// SAFETY: a pool owns the free blocks that it points to.
unsafe impl<const UNIT: usize> Send for Pool<UNIT> {}

impl<const UNIT: usize> Pool<UNIT> {
    pub(crate) const EMPTY: Self = Pool { gaps: [Gaps::NONE; 2], chunks: 0, spare: 0 };
    pub(crate) const CHUNK_LAYOUT: Layout = match Layout::from_size_align(CHUNK * UNIT, UNIT) {
        Ok(layout) => layout,
        Err(_) => panic!("a unit is a power of two"),
    };

    pub(crate) fn total_bytes(&self) -> usize {
        self.chunks * CHUNK * UNIT
    }

    /// The bytes that no block in use has.
    pub(crate) fn spare_bytes(&self) -> usize {
        self.spare * UNIT
    }

    /// The part of the spare bytes that the system has got back.
    pub(crate) fn released_bytes(&self) -> usize {
        self.gaps[Gap::Released as usize].listed * UNIT
    }

    /// Cuts a block of [`SMALLEST`] to [`LARGEST`] units from the smallest free one that is large enough, if possible from a
    /// resident one. `None` if the allocator has no further chunk.
    pub(crate) fn take(&mut self, size: usize) -> Option<Block> {
        let block = self.gaps[Gap::Resident as usize].best_fit(size).or_else(|| self.find_room(size))?;
        // SAFETY: the block is free, and has at least that size.
        unsafe {
            let (gap, rest) = ((*block.as_ptr()).gap?, self.claim(block) - size);
            (*block.as_ptr()).size = size as u16;
            if rest > 0 {
                self.make_free(block.byte_add(size * UNIT), rest, size as u16, gap);
            }
        }
        self.add_spare(-size.cast_signed());
        Some(block)
    }

    /// A released block of at least this size, or the only block of a new chunk.
    #[cold]
    fn find_room(&mut self, size: usize) -> Option<Block> {
        if let Some(block) = self.gaps[Gap::Released as usize].best_fit(size) {
            return Some(block);
        }
        // SAFETY: the layout is not empty.
        let block = NonNull::new(unsafe { alloc(Self::CHUNK_LAYOUT) })?.cast::<Head>();
        // SAFETY: both heads are within the chunk.
        unsafe {
            block.byte_add((CHUNK - 1) * UNIT).write(Head { size: 0, before: 0, gap: None, tag: 0 });
            self.make_free(block, CHUNK - 1, 0, Gap::Resident);
        }
        self.chunks += 1;
        self.add_spare(CHUNK.cast_signed());
        Some(block)
    }

    /// # Safety
    /// The block was taken from this pool, and is not used afterwards.
    pub(crate) unsafe fn give_back(&mut self, block: Block) {
        // SAFETY: the caller vouches for the block.
        unsafe {
            self.add_spare((*block.as_ptr()).size.cast_signed().into());
            self.merge(block, Gap::Resident);
        }
    }

    /// Sets aside one of the largest resident gaps, if it has at least this size. The bytes behind its head and its links are
    /// returned with it. Nothing uses them until [`Pool::end_release`].
    pub(crate) fn begin_release(&mut self, least: usize) -> Option<(Block, NonNull<[u8]>)> {
        const KEPT: usize = size_of::<Head>() + size_of::<Links>();
        let block = self.gaps[Gap::Resident as usize].largest(least)?;
        // SAFETY: a listed block is free, and has room for links.
        let (size, start) = unsafe { (self.claim(block), block.cast::<u8>().add(KEPT)) };
        Some((block, NonNull::slice_from_raw_parts(start, size * UNIT - KEPT)))
    }

    /// # Safety
    /// The block is from [`Pool::begin_release`] of this pool, and is not used afterwards.
    pub(crate) unsafe fn end_release(&mut self, block: Block) {
        // SAFETY: the caller vouches for the block.
        unsafe { self.merge(block, Gap::Released) }
    }

    /// Frees a block together with its free neighbours. An empty chunk returns to the allocator, unless it is the last one.
    ///
    /// # Safety
    /// The block is of this pool, is marked as in use, and is not used afterwards.
    unsafe fn merge(&mut self, mut block: Block, mut gap: Gap) {
        // SAFETY: the sizes in a head lead to heads of the same chunk. The first block leads to itself, and is not free.
        unsafe {
            let mut size = usize::from((*block.as_ptr()).size);
            let left = block.byte_sub(usize::from((*block.as_ptr()).before) * UNIT);
            for neighbour in [block.byte_add(size * UNIT), left] {
                if (*neighbour.as_ptr()).gap.is_some() {
                    size += self.claim(neighbour);
                    // A release of the whole will also find the page that the two have shared.
                    (block, gap) = (block.min(neighbour), Gap::Resident);
                }
            }
            if size < CHUNK - 1 || self.chunks == 1 {
                return self.make_free(block, size, (*block.as_ptr()).before, gap);
            }
            dealloc(block.as_ptr().cast(), Self::CHUNK_LAYOUT);
        }
        self.chunks -= 1;
        self.add_spare(-CHUNK.cast_signed());
    }

    /// # Safety
    /// These units of one of our chunks are unused and in no list, and a head follows them.
    unsafe fn make_free(&mut self, block: Block, size: usize, before: u16, gap: Gap) {
        // SAFETY: the caller vouches for the block.
        unsafe {
            block.write(Head { size: size as u16, before, gap: Some(gap), tag: 0 });
            (*block.byte_add(size * UNIT).as_ptr()).before = size as u16;
            if size >= SMALLEST {
                self.gaps[gap as usize].add(block, size);
            }
        }
    }

    /// Marks a block as in use, and returns its size.
    ///
    /// # Safety
    /// It is a free block of this pool.
    unsafe fn claim(&mut self, block: Block) -> usize {
        // SAFETY: `make_free` has written its head, and has listed it unless it is too small.
        unsafe {
            let size = usize::from((*block.as_ptr()).size);
            if let Some(gap) = (*block.as_ptr()).gap.take().filter(|_| size >= SMALLEST) {
                self.gaps[gap as usize].remove(block, size);
            }
            size
        }
    }

    fn add_spare(&mut self, units: isize) {
        self.spare = self.spare.wrapping_add_signed(units);
        SPARE_ADDED.set(SPARE_ADDED.get() + units * UNIT.cast_signed());
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    #[test]
    fn blocks_keep_their_content_while_gaps_are_released_between_other_operations() {
        const UNIT: usize = 32;
        // SAFETY: a block in use has all its bytes behind its head, and the test makes one slice of them at a time.
        let content = |block: Block, size: usize| unsafe {
            std::slice::from_raw_parts_mut(block.add(1).cast::<u8>().as_ptr(), size * UNIT - size_of::<Head>())
        };
        let (mut pool, mut rng) = (Pool::<UNIT>::EMPTY, Rng::new(1));
        let (mut used, mut releasing, mut most_released) = (Vec::new(), None, 0);
        for step in 0..60_000 {
            let grows = step / 10_000 % 2 == 0;
            if used.is_empty() || rng.below(100) < if grows { 55 } else { 45 } {
                let size = SMALLEST + rng.below((LARGEST - SMALLEST + 1) as u64) as usize;
                let (block, mark) = (pool.take(size).unwrap(), 1 + rng.below(255) as u8);
                content(block, size).fill(mark);
                used.push((block, size, mark));
            } else {
                let (block, size, mark) = used.swap_remove(rng.below(used.len() as u64) as usize);
                assert!(content(block, size) == vec![mark; content(block, size).len()], "step {step}");
                // SAFETY: the block is of this pool, and is forgotten.
                unsafe { pool.give_back(block) };
            }
            if let Some((block, mut bytes)) = releasing.take_if(|_| rng.below(4) == 0) {
                // SAFETY: the gap has been set aside.
                unsafe {
                    NonNull::<[u8]>::as_mut(&mut bytes).fill(0);
                    pool.end_release(block);
                }
            }
            releasing = releasing.or_else(|| pool.begin_release(100));
            most_released = most_released.max(pool.released_bytes());
            assert!(pool.released_bytes() <= pool.spare_bytes());
        }
        assert_eq!(pool.total_bytes() - pool.spare_bytes(), used.iter().map(|block| block.1 * UNIT).sum::<usize>());
        // SAFETY: each block is given back once.
        unsafe {
            releasing.into_iter().for_each(|(block, _)| pool.end_release(block));
            used.into_iter().for_each(|(block, ..)| pool.give_back(block));
        }
        assert_eq!([pool.total_bytes(), pool.spare_bytes()], [CHUNK * UNIT; 2]);
        assert!(most_released > 4 * CHUNK * UNIT, "{most_released}");
    }
}
