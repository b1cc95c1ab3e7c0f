//! A segment of a hash table: one allocation with cells in the order of their tags. This file handles cells, and knows
//! nothing of the items that they point to.

use std::ptr::NonNull;

use super::{Item, pool};
use crate::size_class::growth_class;

pub(super) const POINTER: u64 = (1 << 48) - 1;

/// A pointer to a segment's allocation: one header word, then the cells.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Segment(pub(super) NonNull<u64>);

/// The first word of a segment, unpacked.
#[derive(Clone, Copy)]
pub(super) struct Header {
    pub(super) cells: usize,
    pub(super) len: usize,
    pub(super) depth: u32,
}

#[inline]
pub(super) fn tag_of(hash: u64, depth: u32) -> u64 {
    (hash << depth) >> 48
}

#[inline]
pub(super) fn tag_in(cell: u64) -> u64 {
    cell >> 48
}

#[inline]
pub(super) fn pointer_in(cell: u64) -> NonNull<u8> {
    NonNull::new(std::ptr::with_exposed_provenance_mut((cell & POINTER) as usize))
        .expect("an empty cell is never asked")
}

#[inline]
pub(super) fn cell_of<T: Item>(tag: u64, item: T) -> u64 {
    tag << 48 | address_of(item.into_raw().as_ptr())
}

#[inline]
pub(super) fn address_of<T>(pointer: *mut T) -> u64 {
    let address = pointer.expose_provenance() as u64;
    assert!(address & !POINTER == 0, "the heap lies below 2^48");
    address
}

impl Segment {
    pub(super) fn new(cells: usize, depth: u32) -> Segment {
        let segment = Segment(pool::allocate(cells + 1));
        segment.set_header(Header { cells, len: 0, depth });
        segment
    }

    pub(super) fn heap_bytes(self) -> usize {
        pool::bytes_for(self.header().cells + 1)
    }

    /// # Safety
    /// The segment is not used afterwards.
    pub(super) unsafe fn free(self) {
        // SAFETY: allocated with the same size.
        unsafe { pool::free(self.0, self.header().cells + 1) }
    }

    #[inline]
    pub(super) fn header(self) -> Header {
        // SAFETY: each segment starts with its header.
        let word = unsafe { self.0.read() };
        Header {
            cells: (word & 0xff_ffff) as usize,
            len: (word >> 24 & 0xff_ffff) as usize,
            depth: (word >> 48) as u32,
        }
    }

    #[inline]
    pub(super) fn set_header(self, header: Header) {
        assert!(header.cells < 1 << 24, "a segment this large would mean 2^24 equal hashes");
        let word = header.cells as u64 | (header.len as u64) << 24 | u64::from(header.depth) << 48;
        // SAFETY: as above; the caller holds the table mutably, or the segment is in no table yet.
        unsafe { self.0.write(word) }
    }

    /// Adds an item to a segment that has a free cell.
    ///
    /// # Safety
    /// Nothing else uses the segment.
    #[inline]
    pub(super) unsafe fn add(self, cell: u64) {
        let header = self.header();
        // SAFETY: the caller vouches for it.
        let cells = unsafe { self.cells_mut() };
        cells[make_room(cells, tag_in(cell))] = cell;
        self.set_header(Header { len: header.len + 1, ..header });
    }

    /// A pointer to the cell at `index`.
    ///
    /// # Safety
    /// `index` is below the segment's number of cells.
    #[inline]
    pub(super) unsafe fn cell(self, index: usize) -> *mut u64 {
        // SAFETY: the cells follow the header.
        unsafe { self.0.as_ptr().add(1 + index) }
    }

    /// # Safety
    /// The segment does not change during `'a`.
    #[inline]
    pub(super) unsafe fn cells<'a>(self) -> &'a [u64] {
        // SAFETY: the cells follow the header.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr().add(1), self.header().cells) }
    }

    /// # Safety
    /// Nothing else uses the segment during `'a`.
    #[inline]
    pub(super) unsafe fn cells_mut<'a>(self) -> &'a mut [u64] {
        // SAFETY: the cells follow the header.
        unsafe { std::slice::from_raw_parts_mut(self.0.as_ptr().add(1), self.header().cells) }
    }
}

#[inline]
pub(super) fn home(tag: u64, cells: usize) -> usize {
    (tag as usize * cells) >> 16
}

/// The most items that a segment of this many cells may hold.
///
/// Even in a full segment, the mean distance of an item from its home is only a third of the square root of the number
/// of cells. So small segments need no free cells, and large ones an eighth.
#[inline]
pub(super) fn capacity(cells: usize) -> usize {
    cells - ((cells * cells) >> 12).min(cells / 8)
}

/// The index at which a search for `tag` begins. All items before it have lower tags.
#[inline]
pub(super) fn start_of(cells: &[u64], tag: u64) -> usize {
    let mut index = home(tag, cells.len());
    // No pointer is null, so this holds for each item with at least that tag, and for no empty cell.
    while cells.get(index.wrapping_sub(1)).is_some_and(|&cell| cell > tag << 48) {
        index -= 1;
    }
    index
}

/// The number of cells that fill the next size class. There are at least two more, so that a small table
/// does not move for each new item.
pub(super) fn next_cells(cells: usize) -> usize {
    match cells {
        0 => 1,
        _ => growth_class((cells + 3) * 8) / 8 - 1,
    }
}

/// The number of cells that a segment of this many items needs.
pub(super) fn cells_for(items: usize) -> usize {
    let mut cells = 1;
    while capacity(cells) < items {
        cells = next_cells(cells);
    }
    cells
}

/// Opens a cell for `tag`, behind the cells with the same tag. The segment must have a free cell.
#[inline]
fn make_room(cells: &mut [u64], tag: u64) -> usize {
    let start = start_of(cells, tag);
    let index = start + cells[start..].iter().take_while(|&&cell| cell != 0 && tag_in(cell) <= tag).count();
    for distance in 0..cells.len() {
        let left = index.wrapping_sub(distance + 1);
        let right = index + distance;
        if cells.get(right) == Some(&0) {
            cells.copy_within(index..right, index + 1);
            return index;
        }
        if cells.get(left) == Some(&0) {
            cells.copy_within(left + 1..index, left);
            return index - 1;
        }
    }
    unreachable!("a full segment grows first")
}

/// Closes the cell at `index`. The items that a gap there would part from their homes move one cell towards them. Homes
/// are in the order of tags, so such items are on one side only.
pub(super) fn close_gap(cells: &mut [u64], index: usize) {
    let home_at = |cells: &[u64], index: usize| {
        cells.get(index).filter(|&&cell| cell != 0).map(|&cell| home(tag_in(cell), cells.len()))
    };
    let mut gap = index;
    while home_at(cells, gap + 1).is_some_and(|home| home <= gap) {
        cells[gap] = cells[gap + 1];
        gap += 1;
    }
    while home_at(cells, gap.wrapping_sub(1)).is_some_and(|home| home >= gap) {
        cells[gap] = cells[gap - 1];
        gap -= 1;
    }
    cells[gap] = 0;
}

/// A new segment with the same items and `cells` cells, which must be enough. Tags stay the same, because the depth does.
pub(super) fn rebuilt(old: Segment, cells: usize) -> Segment {
    let header = old.header();
    let new = Segment::new(cells, header.depth);
    // SAFETY: the caller holds the table mutably, and the new segment is not in it yet.
    let (from, to) = unsafe { (old.cells(), new.cells_mut()) };
    // The cells are in order already. So each goes to its home or right behind the cell before it, but no further than
    // leaves room for the rest.
    let mut free = 0;
    for (furthest, &cell) in (cells - header.len..).zip(from.iter().filter(|&&cell| cell != 0)) {
        let index = home(tag_in(cell), cells).max(free).min(furthest);
        to[index] = cell;
        free = index + 1;
    }
    new.set_header(Header { cells, ..header });
    new
}
