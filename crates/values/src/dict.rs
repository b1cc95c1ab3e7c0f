//! The hash table for the keys of a slot, the fields of a hash and the members of a set.
//!
//! A cell has 8 bytes: a 48-bit pointer to a heap item, and above it 16 bits of the item's hash, its tag.
//!
//! ```text
//!  hash   ┌── depth ──┬────── tag: 16 bits ──────┬─── rest ───┐
//!         │ segment   │ home cell, and the order │            │
//!
//!  cells  [ tag 3 │ · │ tag 9 │ tag 9 │ tag 12 │ · │ · │ tag 40 │ … ]     sorted by tag
//! ```
//!
//! Cells are sorted by tag. Each tag maps to a *home* cell. Its item lies there or to either side, with no empty cell in
//! between (bidirectional linear probing, Amble and Knuth 1974). So searches are short even in a full segment, and
//! deletion needs no tombstones. A scan's cursor is a position in hash space. It stays valid while the table grows,
//! splits or shrinks.
//!
//! A table grows by about a fifth at a time. A segment that is full at 511 cells is split.
//! The table is then a directory of segments, chosen by the first bits of the hash (extendible hashing, Fagin et al.
//! 1979). So an insertion or removal moves the cells of one segment only. Doubling the directory copies pointers only.

mod key;
mod pool;
mod segment;
mod sharing;

use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

use quorate_stdx::Rng;

pub(crate) use self::key::are_equal;
pub use self::key::hash_bytes;
pub use self::pool::{prepare_compaction, spare_bytes, spare_bytes_added};
use self::segment::{
    Header, POINTER, Segment, address_of, capacity, cell_of, cells_for, close_gap, home, next_cells, pointer_in,
    rebuilt, start_of, tag_in, tag_of,
};
use self::sharing::Copies;
pub(crate) use self::sharing::Retired;

/// An item's position in a scan is its hash, and scans go from low to high positions.
///
/// This is the form of a position for clients. Many keep it in a double or an `int`, or print it with 14 digits.
///
/// A scan stops only at positions that consist of a segment's prefix and a tag, with zeros behind them. So the reversed
/// bits are a small number: below 2^16 for a table of one segment, and twice as much each time that the table doubles.
#[inline]
pub fn short_cursor(position: u64) -> u64 {
    position.reverse_bits()
}

/// The inverse of [`short_cursor`].
#[inline]
pub fn position_of_cursor(cursor: u64) -> u64 {
    cursor.reverse_bits()
}

/// An owned heap item that is one pointer wide.
///
/// # Safety
/// `into_raw` gives up ownership of a unique pointer of at most 48 bits. The pointer stays valid until `from_raw` takes
/// it back. Until then, `body` and `key` of the pointer may be borrowed.
pub unsafe trait Item: Sized {
    /// The borrowed form of an item.
    type Body: ?Sized;
    /// Gives up ownership.
    fn into_raw(self) -> NonNull<u8>;
    /// Takes ownership back.
    ///
    /// # Safety
    /// The pointer came from `into_raw`, and is taken back only once.
    unsafe fn from_raw(raw: NonNull<u8>) -> Self;
    /// Borrows an item.
    ///
    /// # Safety
    /// The pointer came from `into_raw` and is not taken back during `'a`.
    unsafe fn body<'a>(raw: NonNull<u8>) -> &'a Self::Body;
    /// The key that identifies the item in a table.
    fn key(body: &Self::Body) -> &[u8];
}

/// A segment of at most this many cells does not shrink.
const SMALL: usize = 15;
/// A full segment with at least this many cells is split and not grown.
const SEGMENT: usize = 511;
/// From this depth on, full segments grow instead of being split, because hashes that still agree are practically
/// equal.
const DEEPEST: u32 = 32;

/// A hash table. In all functions, `hash` is the [`hash_bytes`] of the key.
///
/// It is one word, because a hash or a set keeps it beside its key. The items are counted in the segment or directory.
pub struct Dict<T: Item> {
    /// 0 if the table is empty. Otherwise a pointer to its only segment, with the number of cells in the upper 16 bits,
    /// so that a search need not read the segment's header. If the lowest bit is set, a pointer to a directory instead.
    root: u64,
    items: PhantomData<T>,
}

// SAFETY: a Dict owns its items, and nothing in it is shared.
unsafe impl<T: Item + Send> Send for Dict<T> {}
// SAFETY: through a shared reference items are only read.
unsafe impl<T: Item + Sync> Sync for Dict<T> {}

struct Directory {
    /// 2^depth pointers. A segment of lower depth has several consecutive entries.
    segments: Vec<Segment>,
    depth: u32,
    /// The number of items in all segments.
    len: usize,
    copies: Copies,
}

/// The segment in which a search continues, with the fields of its header that the search needs.
#[derive(Clone, Copy)]
struct Spot {
    segment: Segment,
    cells: usize,
    depth: u32,
}

/// Most items are at most this many cells from their home.
const NEAR: usize = 3;

/// A walk prefetches the item that is this many cells ahead.
const CELLS_AHEAD: usize = 8;

/// Size of a cache line, bytes.
pub(crate) const LINE: usize = 64;

/// Prefetches the cache line at `place` without waiting for it. The pointer need not be valid.
#[inline]
pub fn prefetch<T>(place: *const T) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: a prefetch reads nothing that the program sees, and never faults.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(place.cast());
    }
    #[cfg(all(target_arch = "aarch64", not(miri)))]
    // SAFETY: as above. Rust's function for this instruction is not stable.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) place, options(nostack, readonly, preserves_flags));
    }
    #[cfg(any(miri, not(any(target_arch = "x86_64", target_arch = "aarch64"))))]
    let _ = place;
}

/// Prefetches the first two cache lines of an item.
#[inline]
fn prefetch_item(item: NonNull<u8>) {
    prefetch(item.as_ptr());
    prefetch(item.as_ptr().wrapping_add(LINE));
}

/// The cells that hold items. Their items are prefetched a few cells ahead.
#[inline]
fn occupied(cells: &[u64]) -> impl Iterator<Item = u64> + '_ {
    let fetch = |cell: Option<&u64>| {
        if let Some(&cell) = cell.filter(|&&cell| cell != 0) {
            prefetch_item(pointer_in(cell));
        }
    };
    for index in 0..CELLS_AHEAD {
        fetch(cells.get(index));
    }
    let cells = cells.iter().enumerate().inspect(move |(index, _)| fetch(cells.get(index + CELLS_AHEAD)));
    cells.map(|(_, &cell)| cell).filter(|&cell| cell != 0)
}

enum Root<'a> {
    Empty,
    Single(Segment),
    Many(&'a Directory),
}

impl<T: Item> Default for Dict<T> {
    fn default() -> Dict<T> {
        Dict::new()
    }
}

impl<T: Item> Dict<T> {
    /// An empty table; allocates nothing.
    pub const fn new() -> Dict<T> {
        Dict { root: 0, items: PhantomData }
    }

    /// An empty table with the segments for `items` items.
    ///
    /// Use it for items from another table. They come in hash order, and would crowd into one end of each growing segment.
    pub fn with_capacity(items: usize) -> Dict<T> {
        let mut table = Dict::new();
        let count = items.div_ceil(capacity(SEGMENT) * 15 / 16).next_power_of_two();
        if count == 1 {
            table.reserve_for(items);
        } else {
            // Chance gives some segments more than their share.
            let cells = cells_for(items / count * 17 / 16);
            let depth = count.ilog2();
            let segments = (0..count).map(|_| Segment::new(cells, depth)).collect();
            let directory = Directory { segments, depth, len: 0, copies: Copies::default() };
            table.root = address_of(Box::into_raw(Box::new(directory))) + 1;
        }
        table
    }

    /// The number of items. It is read from the memory of the table.
    #[inline]
    pub fn len(&self) -> usize {
        match self.root() {
            Root::Empty => 0,
            Root::Single(segment) => segment.header().len,
            Root::Many(directory) => directory.len,
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds `change` to the number of items in the directory. Without a directory, the segment's own count is enough.
    #[inline]
    fn recount(&mut self, change: isize) {
        if self.root & 1 == 1 {
            let directory = self.directory_mut();
            directory.len = directory.len.wrapping_add_signed(change);
        }
    }

    #[inline]
    fn root(&self) -> Root<'_> {
        if self.root == 0 {
            return Root::Empty;
        }
        if self.root & 1 == 0 {
            return Root::Single(Segment(pointer_in(self.root).cast()));
        }
        // SAFETY: a root with its lowest bit set is a boxed directory, one byte further on.
        Root::Many(unsafe { pointer_in(self.root - 1).cast::<Directory>().as_ref() })
    }

    fn directory_mut(&mut self) -> &mut Directory {
        if self.root & 1 == 0 {
            let segment = Segment(pointer_in(self.root).cast());
            let len = segment.header().len;
            let directory = Box::new(Directory { segments: vec![segment], depth: 0, len, copies: Copies::default() });
            self.root = address_of(Box::into_raw(directory)) + 1;
        }
        // SAFETY: as in `root`, and the table is held mutably.
        unsafe { pointer_in(self.root - 1).cast::<Directory>().as_mut() }
    }

    /// Makes `segment` the only one of the table.
    fn set_single(&mut self, segment: Segment) {
        let header = segment.header();
        let cells = u16::try_from(header.cells).expect("a table with one segment is small");
        debug_assert_eq!(header.depth, 0);
        self.root = address_of(segment.0.as_ptr()) | u64::from(cells) << 48;
    }

    /// The segment in which the search for `hash` continues. If the table has only one, its header is not read.
    #[inline]
    fn spot(&self, hash: u64) -> Option<Spot> {
        match self.root() {
            Root::Empty => None,
            Root::Single(segment) => Some(Spot { segment, cells: (self.root >> 48) as usize, depth: 0 }),
            Root::Many(directory) => {
                let segment = directory.segments[directory.index(hash)];
                let Header { cells, depth, .. } = segment.header();
                Some(Spot { segment, cells, depth })
            }
        }
    }

    #[inline]
    fn segment(&self, hash: u64) -> Option<Segment> {
        self.spot(hash).map(|spot| spot.segment)
    }

    /// Prefetches the memory that a search for `hash` reads first.
    ///
    /// [`Dict::prefetch_home`] and [`Dict::prefetch_item`] do the same for the second and third step. Each of them
    /// reads the memory that the step before has prefetched. A caller that runs each step for many keys before the next
    /// step waits for memory about once a step.
    #[inline]
    pub fn prefetch_segment(&self, hash: u64) {
        if let Root::Many(directory) = self.root() {
            prefetch(directory.segments[directory.index(hash)].0.as_ptr());
        }
    }

    /// The second step of [`Dict::prefetch_segment`].
    #[inline]
    pub fn prefetch_home(&self, hash: u64) {
        if let Some(Spot { segment, cells, depth }) = self.spot(hash) {
            let home = segment.0.as_ptr().wrapping_add(1 + home(tag_of(hash, depth), cells));
            prefetch(home.wrapping_sub(NEAR));
            prefetch(home.wrapping_add(NEAR));
        }
    }

    /// The third step of [`Dict::prefetch_segment`]. Returns the item that the search will probably find. The item
    /// itself has not been read.
    #[inline]
    pub fn prefetch_item(&self, hash: u64) -> Option<&T::Body> {
        let Spot { segment, cells, depth } = self.spot(hash)?;
        let tag = tag_of(hash, depth);
        // SAFETY: the segment has that many cells, and the table is borrowed.
        let cells = unsafe { std::slice::from_raw_parts(segment.cell(0), cells) };
        let behind = (start_of(cells, tag)..cells.len()).map(|index| cells[index]);
        let item = behind.take_while(|&cell| cell != 0 && tag_in(cell) <= tag).find(|&cell| tag_in(cell) == tag)?;
        let item = pointer_in(item);
        prefetch_item(item);
        // SAFETY: the cell's item is alive while the table is borrowed.
        Some(unsafe { T::body(item) })
    }

    /// Prefetches the memory that a scan of a table with one segment reads first.
    #[inline]
    pub fn prefetch_first_cells(&self) {
        if let Root::Single(segment) = self.root() {
            prefetch(segment.0.as_ptr());
        }
    }

    /// The second step of [`Dict::prefetch_first_cells`].
    #[inline]
    pub fn prefetch_first_items(&self) {
        if let Root::Single(segment) = self.root() {
            // SAFETY: the table is borrowed.
            let cells = unsafe { segment.cells() }.iter().take(CELLS_AHEAD);
            for &cell in cells.filter(|&&cell| cell != 0) {
                prefetch(pointer_in(cell).as_ptr());
            }
        }
    }

    /// The segment and the index of the cell of `key`.
    #[inline]
    fn locate(&self, hash: u64, key: &[u8]) -> Option<(Segment, usize)> {
        let Spot { segment, cells, depth } = self.spot(hash)?;
        let tag = tag_of(hash, depth);
        // SAFETY: the segment has that many cells, and the table is borrowed.
        let cells = unsafe { std::slice::from_raw_parts(segment.cell(0), cells) };
        let mut index = start_of(cells, tag);
        while let Some(&cell) = cells.get(index) {
            if cell == 0 || tag_in(cell) > tag {
                return None;
            }
            // SAFETY: the cell's item is alive while the table is borrowed.
            if tag_in(cell) == tag && are_equal(T::key(unsafe { T::body(pointer_in(cell)) }), key) {
                return Some((segment, index));
            }
            index += 1;
        }
        None
    }

    #[inline]
    pub fn find(&self, hash: u64, key: &[u8]) -> Option<&T::Body> {
        let (segment, index) = self.locate(hash, key)?;
        // SAFETY: the cell is one of the segment's, and its item is alive while the table is borrowed.
        Some(unsafe { T::body(pointer_in(segment.cell(index).read())) })
    }

    pub fn contains(&self, hash: u64, key: &[u8]) -> bool {
        self.locate(hash, key).is_some()
    }

    /// The item of `key`, to change it or to replace it with another item of the same key.
    #[inline]
    pub fn find_mut(&mut self, hash: u64, key: &[u8]) -> Option<Handle<'_, T>> {
        let (segment, index) = self.locate(hash, key)?;
        // SAFETY: the table is held mutably as long as the handle lives. The cell is empty until the handle puts the
        // item back. So if the handle is leaked, the table has no pointer to an item that may have been replaced.
        unsafe {
            let cell = &mut *segment.cell(index);
            let full = std::mem::take(cell);
            Some(Handle { cell, tag: tag_in(full), item: ManuallyDrop::new(T::from_raw(pointer_in(full))) })
        }
    }

    /// Reserves room for `items` items if the table is empty, but for one segment at most. A table that grows step by
    /// step moves its items at each step.
    pub fn reserve_for(&mut self, items: usize) {
        if self.root == 0 && items > 0 {
            self.set_single(Segment::new(cells_for(items.min(capacity(SEGMENT))), 0));
        }
    }

    /// Adds an item whose key is not in the table yet.
    #[inline]
    pub fn insert_new(&mut self, hash: u64, item: T) {
        loop {
            let segment = match self.segment(hash) {
                Some(segment) => segment,
                None => {
                    let segment = Segment::new(1, 0);
                    self.set_single(segment);
                    segment
                }
            };
            let header = segment.header();
            if header.len < capacity(header.cells) {
                // SAFETY: the table is held mutably.
                unsafe { segment.add(cell_of(tag_of(hash, header.depth), item)) };
                return self.recount(1);
            }
            self.make_larger(segment, hash);
        }
    }

    /// Adds an item, and returns the item that had the same key.
    pub fn insert(&mut self, hash: u64, item: T) -> Option<T> {
        let raw = item.into_raw();
        // SAFETY: the item is ours until it is put in.
        let key = unsafe { T::key(T::body(raw)) };
        let found = self.locate(hash, key);
        // SAFETY: taken back from the line above.
        let item = unsafe { T::from_raw(raw) };
        let Some((segment, index)) = found else {
            self.insert_new(hash, item);
            return None;
        };
        // SAFETY: the table is held mutably. The old item has left its cell when it is taken back.
        unsafe {
            let cell = &mut segment.cells_mut()[index];
            let new = cell_of(tag_in(*cell), item);
            Some(T::from_raw(pointer_in(std::mem::replace(cell, new))))
        }
    }

    pub fn remove(&mut self, hash: u64, key: &[u8]) -> Option<T> {
        let (segment, index) = self.locate(hash, key)?;
        // SAFETY: the table is held mutably; the cell is closed right after its item is taken.
        let item = unsafe {
            let cells = segment.cells_mut();
            let item = T::from_raw(pointer_in(cells[index]));
            close_gap(cells, index);
            item
        };
        let header = segment.header();
        segment.set_header(Header { len: header.len - 1, ..header });
        self.recount(-1);
        if self.is_empty() {
            self.free_segments();
        } else if header.cells > SMALL && header.len * 3 < header.cells {
            self.replace(segment, hash, rebuilt(segment, cells_for(header.len + header.len / 4)));
        }
        Some(item)
    }

    /// Grows or splits a segment that has no room for `hash`.
    #[cold]
    fn make_larger(&mut self, segment: Segment, hash: u64) {
        let header = segment.header();
        if header.cells < SEGMENT || header.depth >= DEEPEST {
            self.replace(segment, hash, rebuilt(segment, next_cells(header.cells)));
        } else {
            self.split(segment, hash);
        }
    }

    /// Moves the segment at the scan cursor `position` to other memory. The items stay where they are.
    pub fn relocate(&mut self, position: u64) {
        if let Some(segment) = self.segment(position) {
            self.replace(segment, position, rebuilt(segment, segment.header().cells));
        }
    }

    /// Moves the segment at `cursor` to other memory, and replaces about `budget` items from there on with copies. An
    /// item stays where it is if `copy` returns `None`. Returns the cursor to continue from, 0 at the end.
    pub fn renew(&mut self, cursor: u64, budget: usize, mut copy: impl FnMut(&T::Body) -> Option<T>) -> u64 {
        self.relocate(cursor);
        let mut copies = Vec::new();
        let next = self.scan(cursor, budget, |item| {
            copies.extend(copy(item).map(|copy| (hash_bytes(T::key(item)), copy)));
        });
        let disposal = self.disposal();
        for (hash, copy) in copies {
            disposal.free(self.insert(hash, copy).expect("a copy has the key of its original"));
        }
        next
    }

    /// Replaces `old` by `new` in the table, and frees `old`.
    fn replace(&mut self, old: Segment, hash: u64, new: Segment) {
        if self.root & 1 == 0 {
            self.set_single(new);
        } else {
            let directory = self.directory_mut();
            let range = directory.range(hash, old.header().depth);
            directory.segments[range].fill(new);
        }
        // SAFETY: nothing points to it any more; its items have moved.
        unsafe { old.free() };
    }

    /// Splits a segment in two by the next bit of its items' hashes.
    fn split(&mut self, segment: Segment, hash: u64) {
        let depth = segment.header().depth;
        // SAFETY: the table is held mutably, and every occupied cell holds an item.
        let hashes: Vec<(u64, u64)> = unsafe {
            let mut hashes = Vec::with_capacity(segment.header().len);
            for cell in occupied(segment.cells()) {
                hashes.push((hash_bytes_of::<T>(cell), cell));
            }
            hashes
        };
        let goes_right = |hash: u64| hash << depth >> 63 == 1;
        let right_len = hashes.iter().filter(|(hash, _)| goes_right(*hash)).count();
        let halves =
            [hashes.len() - right_len, right_len].map(|len| Segment::new(cells_for(len + len / 8 + 1), depth + 1));
        for (hash, cell) in hashes {
            // SAFETY: the halves are not in the table yet.
            unsafe { halves[usize::from(goes_right(hash))].add(tag_of(hash, depth + 1) << 48 | cell & POINTER) };
        }
        let directory = self.directory_mut();
        if depth == directory.depth {
            directory.segments = directory.segments.iter().flat_map(|&segment| [segment, segment]).collect();
            directory.depth += 1;
        }
        let range = directory.range(hash, depth);
        let middle = range.start + range.len() / 2;
        directory.segments[range.start..middle].fill(halves[0]);
        directory.segments[middle..range.end].fill(halves[1]);
        // SAFETY: nothing points to it any more; its items have moved.
        unsafe { segment.free() };
    }

    /// The segments, each once, in hash order.
    fn segments(&self) -> impl Iterator<Item = Segment> + '_ {
        let (single, many) = match self.root() {
            Root::Empty => (None, None),
            Root::Single(segment) => (Some(segment), None),
            Root::Many(directory) => (None, Some(directory)),
        };
        let many = many.into_iter().flat_map(|directory| {
            let mut index = 0;
            std::iter::from_fn(move || {
                let segment = *directory.segments.get(index)?;
                index += 1 << (directory.depth - segment.header().depth);
                Some(segment)
            })
        });
        single.into_iter().chain(many)
    }

    /// All items, in hash order.
    pub fn iter(&self) -> impl Iterator<Item = &T::Body> {
        // SAFETY: the table is borrowed as long as the iterator lives.
        let cells = self.segments().flat_map(|segment| occupied(unsafe { segment.cells() }));
        // SAFETY: as above.
        cells.map(|cell| unsafe { T::body(pointer_in(cell)) })
    }

    /// Passes about `budget` items to `each`, from `cursor` on. Returns the cursor to continue from, 0 at the end.
    ///
    /// A call passes on each item whose position is at least `cursor` and below the returned cursor, exactly once. So
    /// an item that is in the table from the first call to the last is passed on exactly once.
    pub fn scan(&self, cursor: u64, budget: usize, mut each: impl FnMut(&T::Body)) -> u64 {
        // The slots of a small keyspace have too few keys for a prefetch.
        if let Root::Single(segment) = self.root()
            && cursor == 0
            && segment.header().len <= budget.min(CELLS_AHEAD)
        {
            // SAFETY: the table is borrowed.
            for &cell in unsafe { segment.cells() }.iter().filter(|&&cell| cell != 0) {
                // SAFETY: as above.
                each(unsafe { T::body(pointer_in(cell)) });
            }
            return 0;
        }
        let mut at = cursor;
        let mut left = budget.max(1);
        loop {
            let Some(segment) = self.segment(at) else { return 0 };
            let depth = segment.header().depth;
            // SAFETY: the table is borrowed.
            let cells = unsafe { segment.cells() };
            let first = tag_of(at, depth);
            let is_aligned = at << depth << 16 == 0;
            let mut previous = None;
            let following = || occupied(&cells[start_of(cells, first)..]).filter(|&cell| tag_in(cell) >= first);
            for cell in following().take(left.min(16)) {
                prefetch(pointer_in(cell).as_ptr());
            }
            for cell in following() {
                let tag = tag_in(cell);
                if left == 0 && previous != Some(tag) {
                    let prefix = if depth == 0 { 0 } else { at >> (64 - depth) << (64 - depth) };
                    return prefix | (tag << 48 >> depth);
                }
                // SAFETY: as above.
                let body = unsafe { T::body(pointer_in(cell)) };
                if tag > first || is_aligned || hash_bytes(T::key(body)) >= at {
                    each(body);
                    left = left.saturating_sub(1);
                }
                previous = Some(tag);
            }
            // The next segment starts at the first hash with a higher prefix.
            if depth == 0 {
                return 0;
            }
            let next = (at >> (64 - depth)).wrapping_add(1) << (64 - depth);
            if next == 0 {
                return 0;
            }
            at = next;
            // A segment counts as one item itself, because reading an empty one takes time too.
            left = left.saturating_sub(1);
            if left == 0 {
                return at;
            }
        }
    }

    /// Draws an item. All are equally likely, except that a segment that has outgrown 511 cells has its items drawn
    /// less often.
    pub fn random(&self, rng: &mut Rng) -> Option<&T::Body> {
        if self.is_empty() {
            return None;
        }
        for _ in 0..1000 {
            let (segment, weight_bits, bound) = match self.root() {
                Root::Empty => return None,
                Root::Single(segment) => (segment, 0, segment.header().cells),
                Root::Many(directory) => {
                    let segment = directory.segments[rng.below(directory.segments.len() as u64) as usize];
                    let header = segment.header();
                    (segment, directory.depth - header.depth, SEGMENT.max(header.cells))
                }
            };
            // A segment of lower depth has more directory entries, so it is drawn more often. It is rejected more often
            // by the same factor. Empty cells, and cells beyond the end of a smaller segment, are rejected too.
            if rng.below(1 << weight_bits) != 0 {
                continue;
            }
            // SAFETY: the table is borrowed.
            let cell = unsafe { segment.cells() }.get(rng.below(bound as u64) as usize).copied().unwrap_or(0);
            if cell != 0 {
                // SAFETY: as above.
                return Some(unsafe { T::body(pointer_in(cell)) });
            }
        }
        // Nearly all cells are empty: choose an item by its index instead.
        self.iter().nth(rng.below(self.len() as u64) as usize)
    }

    /// Whether it costs less to draw `amount` different items with [`Dict::random`] than to walk the table.
    pub fn is_cheap_to_draw(&self, amount: usize) -> bool {
        let cells = match self.root() {
            Root::Empty => 0,
            Root::Single(segment) => segment.header().cells,
            Root::Many(directory) => directory.segments.len() * SEGMENT,
        };
        let tries = cells / self.len().max(1) + 1;
        amount.saturating_mul(4 * tries) < self.len()
    }

    /// Bytes on the heap with the items. Only `samples` items are measured, and the others count as their mean.
    pub fn sampled_bytes(&self, samples: usize, bytes_of: impl Fn(&T::Body) -> usize) -> usize {
        let measured: usize = self.iter().take(samples).map(bytes_of).sum();
        let items = measured as u128 * self.len() as u128 / samples.min(self.len()).max(1) as u128;
        self.heap_bytes() + items as usize
    }

    /// Bytes on the heap, without the items.
    pub fn heap_bytes(&self) -> usize {
        let segments: usize = self.segments().map(Segment::heap_bytes).sum();
        match self.root() {
            Root::Many(directory) => segments + size_of::<Directory>() + directory.segments.capacity() * 8,
            Root::Empty | Root::Single(_) => segments,
        }
    }

    /// Removes all items, and calls `pause` after each segment, because it takes long to free millions of items.
    pub fn clear_in_pieces(&mut self, mut pause: impl FnMut()) {
        let disposal = self.disposal();
        for segment in self.segments().collect::<Vec<_>>() {
            // SAFETY: the table is held mutably, and the segments are freed below.
            for cell in unsafe { segment.cells_mut() }.iter_mut().filter(|cell| **cell != 0) {
                // SAFETY: the cell is emptied, so each item is taken once, even if `pause` panics.
                disposal.free(unsafe { T::from_raw(pointer_in(std::mem::take(cell))) });
            }
            pause();
        }
        self.free_segments();
    }

    /// Frees the segments and the directory, whose items must have been taken out before.
    fn free_segments(&mut self) {
        for segment in self.segments().collect::<Vec<_>>() {
            // SAFETY: each is freed once, and the root is cleared below.
            unsafe { segment.free() };
        }
        if self.root & 1 == 1 {
            // SAFETY: as in `root`; the box is taken back once.
            drop(unsafe { Box::from_raw(pointer_in(self.root - 1).cast::<Directory>().as_ptr()) });
        }
        self.root = 0;
    }
}

impl<T: Item> Drop for Dict<T> {
    fn drop(&mut self) {
        self.clear_in_pieces(|| {});
    }
}

impl Directory {
    #[inline]
    fn index(&self, hash: u64) -> usize {
        if self.depth == 0 { 0 } else { (hash >> (64 - self.depth)) as usize }
    }

    /// The directory entries of the segment of that depth to which `hash` belongs.
    fn range(&self, hash: u64, depth: u32) -> std::ops::Range<usize> {
        let count = 1 << (self.depth - depth);
        let start = self.index(hash) / count * count;
        start..start + count
    }
}

/// # Safety
/// The cell holds a live item.
unsafe fn hash_bytes_of<T: Item>(cell: u64) -> u64 {
    // SAFETY: the caller vouches for it.
    hash_bytes(T::key(unsafe { T::body(pointer_in(cell)) }))
}

/// An item taken out of its cell for a change. It is put back when the handle is dropped. If the handle is leaked, the
/// table loses the item.
pub struct Handle<'a, T: Item> {
    /// Empty while the handle lives.
    cell: &'a mut u64,
    tag: u64,
    item: ManuallyDrop<T>,
}

impl<T: Item> Deref for Handle<'_, T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.item
    }
}

impl<T: Item> DerefMut for Handle<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.item
    }
}

impl<T: Item> Drop for Handle<'_, T> {
    fn drop(&mut self) {
        // SAFETY: the item moves back into its cell, and the handle is not used again.
        *self.cell = cell_of(self.tag, unsafe { ManuallyDrop::take(&mut self.item) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::thin::ThinBytes;
    use proptest::prelude::*;
    use quorate_stdx::Rng;
    use std::collections::{BTreeMap, BTreeSet, HashMap};

    fn key(number: u32) -> Vec<u8> {
        format!("key:{number}").into_bytes()
    }

    fn insert(dict: &mut Dict<ThinBytes>, key: &[u8]) {
        dict.insert_new(hash_bytes(key), ThinBytes::new(key));
    }

    fn filled(items: u32) -> Dict<ThinBytes> {
        let mut dict = Dict::new();
        for number in 0..items {
            insert(&mut dict, &key(number));
        }
        dict
    }

    /// Checks that tags never fall. No gap may lie between an item and its home, and the counts must be right.
    fn check(dict: &Dict<ThinBytes>) {
        let mut total = 0;
        for segment in dict.segments() {
            let header = segment.header();
            // SAFETY: the table is borrowed.
            let cells = unsafe { segment.cells() };
            let mut last = 0;
            let mut count = 0;
            for (index, &cell) in cells.iter().enumerate().filter(|(_, cell)| **cell != 0) {
                let tag = tag_in(cell);
                assert!(tag >= last);
                last = tag;
                count += 1;
                let home = home(tag, cells.len());
                assert!(cells[home.min(index)..=home.max(index)].iter().all(|&cell| cell != 0));
                // SAFETY: as above.
                assert_eq!(tag, tag_of(unsafe { hash_bytes_of::<ThinBytes>(cell) }, header.depth));
            }
            assert_eq!(count, header.len);
            total += count;
        }
        assert_eq!(total, dict.len());
    }

    #[test]
    fn an_empty_table_is_one_word_and_no_allocation() {
        assert_eq!(size_of::<Dict<ThinBytes>>(), 8);
        assert_eq!(Dict::<ThinBytes>::new().heap_bytes(), 0);
    }

    #[test]
    fn it_grows_by_splitting_and_finds_everything() {
        let mut dict = filled(20_000);
        check(&dict);
        let mut cursor = 0;
        let mut steps = 0;
        while steps == 0 || cursor != 0 {
            cursor = dict.renew(cursor, 100, |item| Some(ThinBytes::new(item)));
            steps += 1;
        }
        assert!(steps >= 200, "{steps}");
        check(&dict);
        for number in 0..20_000 {
            assert!(dict.find(hash_bytes(&key(number)), &key(number)).is_some());
            assert!(dict.find(hash_bytes(&key(number + 20_000)), &key(number + 20_000)).is_none());
        }
        assert_eq!(dict.iter().map(<[u8]>::to_vec).collect::<BTreeSet<_>>().len(), 20_000);
        for number in 0..19_990 {
            assert!(dict.remove(hash_bytes(&key(number)), &key(number)).is_some());
        }
        check(&dict);
        dict.clear_in_pieces(|| {});
        assert_eq!((dict.len(), dict.heap_bytes()), (0, 0));
    }

    #[test]
    fn a_table_has_room_for_what_it_expects() {
        for items in [1, 2, 60, 400] {
            let mut dict = Dict::new();
            dict.reserve_for(items);
            let bytes = dict.heap_bytes();
            for number in 0..items as u32 {
                insert(&mut dict, &key(number));
            }
            check(&dict);
            assert_eq!(dict.heap_bytes(), bytes, "{items}");
            assert_eq!(dict.renew(0, items, |item| Some(ThinBytes::new(item))), 0);
            check(&dict);
            assert!(dict.len() == items && dict.heap_bytes() == bytes);
        }
        let mut large = Dict::<ThinBytes>::new();
        large.reserve_for(1_000_000);
        assert!(large.heap_bytes() < 5000 && large.random(&mut Rng::new(1)).is_none());
    }

    #[test]
    fn a_leaked_handle_leaves_no_pointer_to_its_item() {
        let mut dict = filled(100);
        let mut handle = dict.find_mut(hash_bytes(&key(7)), &key(7)).unwrap();
        *handle = ThinBytes::new(&key(7));
        std::mem::forget(handle);
        assert_eq!(dict.iter().count(), 99);
        assert!(dict.find(hash_bytes(&key(7)), &key(7)).is_none());
    }

    #[test]
    fn memory_per_item_is_near_the_load() {
        let bytes: f64 = (16..200).map(|items| filled(items).heap_bytes() as f64 / f64::from(items)).sum();
        let average = bytes / f64::from(200 - 16);
        assert!(average < 9.5, "{average}");
    }

    #[test]
    fn random_items_are_drawn_evenly() {
        let dict = filled(700);
        let mut rng = Rng::new(7);
        let mut drawn: HashMap<Vec<u8>, f64> = HashMap::new();
        let draws = 70_000.0;
        for _ in 0..draws as u32 {
            *drawn.entry(dict.random(&mut rng).unwrap().to_vec()).or_default() += 1.0;
        }
        let expected = draws / 700.0;
        let chi_square: f64 = drawn.values().map(|count| (count - expected).powi(2) / expected).sum();
        // 699 degrees of freedom: mean 699, standard deviation 37. The limit is six deviations above the mean.
        assert!(drawn.len() == 700 && chi_square < 921.0, "{chi_square}");
    }

    #[derive(Debug, Clone)]
    enum Step {
        Insert(u32),
        Remove(u32),
        Scan(usize),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            6 => (0u32..3000).prop_map(Step::Insert),
            4 => (0u32..3000).prop_map(Step::Remove),
            1 => (1usize..40).prop_map(Step::Scan),
        ];
        prop::collection::vec(step, 0..6000)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]
        #[test]
        fn a_scan_shows_what_stays_exactly_once_whatever_happens_meanwhile(preset in 0u32..3000, steps in steps()) {
            let mut dict = filled(preset);
            let mut model = BTreeSet::from_iter(0..preset);
            let mut stays = model.clone();
            let mut shown: BTreeMap<Vec<u8>, u32> = BTreeMap::new();
            let mut cursor = Some(0);
            let mut scan = |dict: &Dict<ThinBytes>, budget| {
                if let Some(from) = cursor {
                    let next = dict.scan(from, budget, |item| *shown.entry(item.to_vec()).or_default() += 1);
                    assert!(next == 0 || next > from);
                    cursor = (next != 0).then_some(next);
                }
            };
            for step in steps {
                match step {
                    Step::Insert(number) => {
                        if model.insert(number) {
                            insert(&mut dict, &key(number));
                        }
                    }
                    Step::Remove(number) => {
                        prop_assert_eq!(dict.remove(hash_bytes(&key(number)), &key(number)).is_some(), model.remove(&number));
                        stays.remove(&number);
                    }
                    Step::Scan(budget) => scan(&dict, budget),
                }
            }
            check(&dict);
            prop_assert_eq!(dict.len(), model.len());
            for _ in 0..10_000 {
                scan(&dict, 10);
            }
            prop_assert_eq!(cursor, None);
            for number in stays {
                prop_assert_eq!(shown.get(&key(number)), Some(&1));
            }
        }
    }
}
