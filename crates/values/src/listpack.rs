//! A sequence of strings and integers in one allocation, in the byte format of Redis' listpack. So a compact value is
//! loaded and dumped by copying its bytes.
//!
//! ```text
//!  ┌───────────────┬───────────┬─────────┬─────────┬───┬──────┐
//!  │ total bytes   │ elements  │ element │ element │ … │ 0xFF │
//!  │ u32           │ u16       │         │         │   │      │
//!  └───────────────┴───────────┴─────────┴─────────┴───┴──────┘
//!  element = kind and length │ payload │ length of both, 7 bits a byte, read backwards
//!
//!  0xxxxxxx                 integer 0..=127          110xxxxx x            integer of 13 bits
//!  10xxxxxx …               up to 63 bytes           1110xxxx x …          up to 4095 bytes
//!  11110000 u32 …           longer strings           1111000{1,2,3,4} …    integers of 16, 24, 32, 64 bits
//! ```
//!
//! All numbers are little endian. A count of 65535 means that the elements must be counted. Text that is a canonical
//! integer is stored as an integer, always in the shortest form. So the same sequence of changes gives the same bytes
//! as in Redis.
//!
//! [`Listpack::from_bytes`] checks every element of bytes from outside. All other functions trust the format
//! afterwards, and can't run out of bounds. A [`Pos`] is a byte offset. It is valid until the listpack changes, and
//! only in the listpack that returned it.

mod element;
mod iter;

use std::fmt;

use smallvec::SmallVec;

use crate::buffer::Buffer;
use crate::dict::{LINE, are_equal, prefetch};
use crate::number::parse_i64;
use crate::size_class::{Growth, make_room, reserve, resize_gap};

use element::{backlen_bytes, checked_len, decode_backlen, decode_int, encoded_len};

pub use element::Item;
pub use iter::{Iter, IterRev};

const HEADER: usize = 6;
const END: u8 = 0xFF;
/// This count in the header means that the elements must be counted.
const UNCOUNTED: u16 = u16::MAX;
/// Size limit of a listpack, bytes. The format's length field allows 4 GiB.
const SAFE_BYTES: usize = 1 << 30;
/// The most cache lines that are prefetched of a listpack. A network thread prefetches for 16 requests at a time, and
/// the lines of 16 listpacks fit into the L1 cache.
const LINES_AHEAD: usize = 8;

/// Invalid bytes of a listpack, or of another compact encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("corrupt listpack at byte {at}")]
pub struct Corrupt {
    /// Byte offset of the element or header field that contradicts the rest. Some functions of sets, hashes and sorted
    /// sets give the index of an element instead.
    pub at: usize,
}

/// The position of an element, or [`Listpack::end`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pos(u32);

#[derive(Clone, PartialEq, Eq)]
pub struct Listpack {
    bytes: Buffer,
}

impl Default for Listpack {
    fn default() -> Listpack {
        Listpack::new()
    }
}

impl fmt::Debug for Listpack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl Listpack {
    /// Prefetches the start of the listpack, where every search begins. A short listpack is prefetched whole.
    #[inline]
    pub fn prefetch(&self) {
        let first = self.bytes.as_ptr();
        let ahead = first.addr() % LINE + self.bytes.len();
        for line in 0..ahead.div_ceil(LINE).min(LINES_AHEAD) {
            prefetch(first.wrapping_add(line * LINE));
        }
    }

    pub fn new() -> Listpack {
        Listpack::with_capacity(0)
    }

    /// An empty listpack with room for `bytes` bytes of encoded elements.
    pub fn with_capacity(bytes: usize) -> Listpack {
        let mut buffer = Vec::new();
        reserve(&mut buffer, HEADER + 1 + bytes);
        buffer.extend_from_slice(&[HEADER as u8 + 1, 0, 0, 0, 0, 0, END]);
        Listpack { bytes: buffer.into() }
    }

    /// Checks bytes of unknown origin, and takes them over.
    ///
    /// # Errors
    /// If an element, a length or the count contradicts the rest.
    pub fn from_bytes(bytes: Vec<u8>) -> Result<Listpack, Corrupt> {
        let Some((&END, _)) = bytes.split_last() else { return Err(Corrupt { at: bytes.len() }) };
        let end = bytes.len() - 1;
        if end < HEADER || bytes[..4] != u32::try_from(bytes.len()).map_err(|_| Corrupt { at: 0 })?.to_le_bytes() {
            return Err(Corrupt { at: 0 });
        }
        let mut at = HEADER;
        let mut count = 0usize;
        while at < end {
            at += checked_len(&bytes[at..end]).ok_or(Corrupt { at })?;
            count += 1;
        }
        let stated = u16::from_le_bytes([bytes[4], bytes[5]]);
        if stated != UNCOUNTED && usize::from(stated) != count {
            return Err(Corrupt { at: 4 });
        }
        Ok(Listpack { bytes: bytes.into() })
    }

    /// The number of elements. From 65535 on, they are counted one by one.
    #[inline]
    pub fn len(&self) -> usize {
        match self.stated() {
            UNCOUNTED => self.iter().count(),
            count => usize::from(count),
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.byte_len() == HEADER + 1
    }

    /// Length of the whole listpack in bytes, with header and end mark.
    #[inline]
    pub fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    /// Length of all elements in bytes.
    pub fn elements_bytes(&self) -> usize {
        self.byte_len() - HEADER - 1
    }

    /// The whole listpack in Redis' format.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Bytes allocated, including unused ones.
    pub fn heap_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    pub fn shrink_to_fit(&mut self) {
        self.bytes.edit(|bytes| bytes.shrink_to_fit());
    }

    /// Bytes that `item` takes as an element.
    #[inline]
    pub fn element_bytes<'a>(item: impl Into<Item<'a>>) -> usize {
        item.into().canonical().stored_len()
    }

    /// Whether `bytes` more bytes of text may be added: a listpack has at most 1 GiB. Callers must ask before they add
    /// text that can be that long.
    #[inline]
    pub fn has_room_for(&self, bytes: usize) -> bool {
        self.byte_len().saturating_add(bytes) <= SAFE_BYTES
    }

    // ---- Positions ----------------------------------------------------------------------------------

    /// The position behind the last element.
    #[inline]
    pub fn end(&self) -> Pos {
        Pos((self.bytes.len() - 1) as u32)
    }

    #[inline]
    pub fn first(&self) -> Option<Pos> {
        self.at_or_end(HEADER)
    }

    #[inline]
    pub fn last(&self) -> Option<Pos> {
        self.prev(self.end())
    }

    /// The element behind the one at `pos`.
    #[inline]
    pub fn next(&self, pos: Pos) -> Option<Pos> {
        self.at_or_end(self.skip(pos.0 as usize))
    }

    /// The element before `pos`. `pos` may be the end.
    #[inline]
    pub fn prev(&self, pos: Pos) -> Option<Pos> {
        let at = pos.0 as usize;
        if at == HEADER {
            return None;
        }
        let len = decode_backlen(&self.bytes, at);
        Some(Pos((at - len - backlen_bytes(len)) as u32))
    }

    /// The position of the element at `index`. Negative indexes count from the end, where -1 is the last element.
    pub fn at(&self, index: i64) -> Option<Pos> {
        let steps = index.unsigned_abs();
        let (from_start, from_end) = match (self.stated(), index) {
            (UNCOUNTED, 0..) => (steps, u64::MAX),
            (UNCOUNTED, _) => (u64::MAX, steps),
            (count, 0..) => (steps, u64::from(count).checked_sub(steps).filter(|&from_end| from_end > 0)?),
            (count, _) => (u64::from(count).checked_sub(steps)?, steps),
        };
        if from_start < from_end {
            (0..from_start).try_fold(self.first()?, |pos, _| self.next(pos))
        } else {
            (0..from_end).try_fold(self.end(), |pos, _| self.prev(pos))
        }
    }

    /// The element at `pos`, which must not be the end.
    #[inline]
    pub fn item(&self, pos: Pos) -> Item<'_> {
        self.read(pos.0 as usize).0
    }

    /// The element at the offset `at`, and the offset behind it.
    #[inline]
    fn read(&self, at: usize) -> (Item<'_>, usize) {
        // Most elements are short, so each of their two lengths takes one byte.
        match self.bytes[at] {
            small @ 0x00..=0x7f => (Item::Int(i64::from(small)), at + 2),
            first @ 0x80..=0xbf => {
                let end = at + 1 + usize::from(first & 0x3f);
                (Item::Bytes(&self.bytes[at + 1..end]), end + 1)
            }
            _ => self.read_long(at),
        }
    }

    fn read_long(&self, at: usize) -> (Item<'_>, usize) {
        let rest = &self.bytes[at..];
        let text = |prefix: usize, len: usize| (Item::Bytes(&rest[prefix..prefix + len]), prefix + len);
        let (item, len) = match rest[0] {
            first @ 0xc0..=0xdf => {
                // The shift to the top and back extends the sign of the 13 bits.
                let bits = (u16::from(first) << 8 | u16::from(rest[1])) << 3;
                (Item::Int(i64::from(bits as i16 >> 3)), 2)
            }
            first @ 0xe0..=0xef => text(2, usize::from(first & 0x0f) << 8 | usize::from(rest[1])),
            0xf0 => text(5, u32::from_le_bytes([rest[1], rest[2], rest[3], rest[4]]) as usize),
            0xf1 => (Item::Int(decode_int::<2>(&rest[1..])), 3),
            0xf2 => (Item::Int(decode_int::<3>(&rest[1..])), 4),
            0xf3 => (Item::Int(decode_int::<4>(&rest[1..])), 5),
            0xf4 => (Item::Int(decode_int::<8>(&rest[1..])), 9),
            _ => unreachable!("from_bytes refuses unknown encodings, and we write none"),
        };
        (item, at + len + backlen_bytes(len))
    }

    /// The element at `index`; see [`Listpack::at`].
    #[inline]
    pub fn get(&self, index: i64) -> Option<Item<'_>> {
        self.at(index).map(|pos| self.item(pos))
    }

    /// Finds the first element that equals `needle`, from `from` on. It compares every `step`th element: 1 means each
    /// element, 2 the fields of field-value pairs.
    pub fn find(&self, from: Option<Pos>, needle: &[u8], step: usize) -> Option<Pos> {
        let end = self.bytes.len() - 1;
        let mut at = from?.0 as usize;
        let number = parse_i64(needle);
        while at < end {
            let (item, mut behind) = self.read(at);
            let hit = match (item, number) {
                (Item::Bytes(bytes), _) => are_equal(bytes, needle),
                (Item::Int(found), Some(wanted)) => found == wanted,
                (Item::Int(_), None) => false,
            };
            if hit {
                return Some(Pos(at as u32));
            }
            for _ in 1..step {
                if behind == end {
                    return None;
                }
                behind = self.skip(behind);
            }
            at = behind;
        }
        None
    }

    #[inline]
    pub fn iter(&self) -> Iter<'_> {
        self.iter_from(Pos(HEADER as u32))
    }

    /// The elements from `pos` on. `pos` may be the end.
    #[inline]
    pub fn iter_from(&self, pos: Pos) -> Iter<'_> {
        Iter { listpack: self, at: pos }
    }

    #[inline]
    pub fn iter_rev(&self) -> IterRev<'_> {
        self.iter_before(self.end())
    }

    /// The elements before `pos`, backwards.
    #[inline]
    pub(crate) fn iter_before(&self, pos: Pos) -> IterRev<'_> {
        IterRev { listpack: self, at: pos }
    }

    /// The elements two by two: fields with their values, or members with their scores.
    #[inline]
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (Item<'_>, Item<'_>)> {
        let mut items = self.iter();
        std::iter::from_fn(move || Some((items.next()?, items.next()?)))
    }

    // ---- Changes ------------------------------------------------------------------------------------

    #[inline]
    pub fn push_back<'a>(&mut self, item: impl Into<Item<'a>>) {
        self.insert_before(self.end(), item);
    }

    pub fn push_front<'a>(&mut self, item: impl Into<Item<'a>>) {
        self.insert_before(Pos(HEADER as u32), item);
    }

    /// Adds an element before `pos`, and returns its position. `pos` may be the end.
    #[inline]
    pub fn insert_before<'a>(&mut self, pos: Pos, item: impl Into<Item<'a>>) -> Pos {
        self.insert_all_before(pos, [item.into()])
    }

    /// Adds elements in their order before `pos`, and returns the position of the first. The elements behind them move
    /// only once.
    #[inline]
    pub fn insert_all_before<const N: usize>(&mut self, pos: Pos, items: [Item<'_>; N]) -> Pos {
        let items = items.map(Item::canonical);
        if pos == self.end() {
            self.append_stored(items.into_iter(), Growth::Slow);
        } else {
            self.insert_stored_within(pos, &items);
        }
        pos
    }

    /// Adds elements at the end, and makes room for more. It is meant for listpacks that are appended to again and
    /// again.
    pub fn extend<'a>(&mut self, items: impl Iterator<Item = Item<'a>>) {
        let items: SmallVec<Item<'a>, 16> = items.map(Item::canonical).collect();
        self.append_stored(items.iter().copied(), Growth::Steady);
    }

    /// A listpack of these elements, without room for more. The caller checks [`Listpack::has_room_for`].
    pub(crate) fn of(items: &[Item<'_>]) -> Listpack {
        let mut pack = Listpack::new();
        pack.append_stored(items.iter().map(|item| item.canonical()), Growth::Slow);
        pack
    }

    /// Like [`Listpack::extend`], but in fewer steps because the number of elements is known.
    #[inline]
    pub fn extend_by<const N: usize>(&mut self, items: [Item<'_>; N]) {
        self.append_stored(items.map(Item::canonical).into_iter(), Growth::Steady);
    }

    /// Appends elements. Nothing has to move for them, so while there is room enough, their exact length is not
    /// computed.
    #[inline]
    fn append_stored<'a>(&mut self, items: impl ExactSizeIterator<Item = Item<'a>> + Clone, growth: Growth) {
        let count = items.len();
        self.bytes.edit(|bytes| {
            let most: usize = items.clone().map(Item::len_max).sum();
            if bytes.capacity() - bytes.len() < most {
                let exactly = items.clone().map(Item::stored_len).sum();
                assert!(
                    bytes.len() + exactly <= u32::MAX as usize,
                    "callers check has_room_for, whose limit is far lower"
                );
                make_room(bytes, exactly, growth);
            }
            bytes.pop();
            for item in items {
                item.append_to(bytes);
            }
            bytes.push(END);
        });
        self.state_total();
        self.recount(count as isize);
    }

    #[inline]
    fn insert_stored_within(&mut self, pos: Pos, items: &[Item<'_>]) {
        let mut at = pos.0 as usize;
        self.resize_gap(at, 0, items.iter().map(|item| item.stored_len()).sum());
        for item in items {
            let behind = at + item.stored_len();
            item.write(&mut self.bytes[at..behind]);
            at = behind;
        }
        self.recount(items.len() as isize);
    }

    /// Replaces the element at `pos`. The position stays valid.
    pub fn replace<'a>(&mut self, pos: Pos, item: impl Into<Item<'a>>) {
        let item = item.into().canonical();
        let at = pos.0 as usize;
        if let (Item::Int(number @ 0..=127), 0..=127) = (item, self.bytes[at]) {
            self.bytes[at] = number as u8;
            return;
        }
        let len = item.stored_len();
        self.resize_gap(at, self.skip(at) - at, len);
        item.write(&mut self.bytes[at..at + len]);
    }

    /// Moves the elements from `pos` up to `behind` to the place before `to`. `to` lies outside of them, and may be the
    /// end.
    pub fn shift(&mut self, pos: Pos, behind: Pos, to: Pos) {
        let [pos, behind, to] = [pos, behind, to].map(|pos| pos.0 as usize);
        if to <= pos {
            self.bytes[to..behind].rotate_right(behind - pos);
        } else {
            self.bytes[pos..to].rotate_left(behind - pos);
        }
    }

    /// Removes the element at `pos`. Afterwards `pos` is the position of the next element, or the end.
    #[inline]
    pub fn delete(&mut self, pos: Pos) {
        self.delete_from(pos, 1);
    }

    /// Removes up to `count` elements from `pos` on, and returns how many it removed. `pos` may be the end. Afterwards
    /// it is the position of the next element, or the end.
    pub fn delete_from(&mut self, pos: Pos, count: usize) -> usize {
        let end = self.bytes.len() - 1;
        let mut at = pos.0 as usize;
        let mut deleted = 0;
        while deleted < count && at < end {
            at = self.skip(at);
            deleted += 1;
        }
        if deleted > 0 {
            self.resize_gap(pos.0 as usize, at - pos.0 as usize, 0);
            self.recount(-(deleted as isize));
        }
        deleted
    }

    /// Splits off the elements from `pos` on, and returns them. `pos` may be the end.
    pub fn split_off(&mut self, pos: Pos) -> Listpack {
        let at = pos.0 as usize;
        let end = self.bytes.len() - 1;
        let mut tail = Listpack::with_capacity(end - at);
        tail.resize_gap(HEADER, 0, end - at);
        tail.bytes[HEADER..HEADER + end - at].copy_from_slice(&self.bytes[at..end]);
        // Write both counts anew. The header may have lost count before the split, but a part may be short enough to be
        // counted.
        let moved = tail.iter().count();
        let kept = self.len() - moved;
        self.resize_gap(at, end - at, 0);
        tail.set_stated(moved);
        self.set_stated(kept);
        tail
    }

    pub fn append(&mut self, other: &Listpack) {
        // If either has lost count, the sum is too large for the header as well.
        let count = usize::from(self.stated()) + usize::from(other.stated());
        let body = &other.bytes[HEADER..other.bytes.len() - 1];
        let at = self.bytes.len() - 1;
        self.resize_gap(at, 0, body.len());
        self.bytes[at..at + body.len()].copy_from_slice(body);
        self.set_stated(count);
    }

    // ---- The bytes ----------------------------------------------------------------------------------

    #[inline]
    fn at_or_end(&self, at: usize) -> Option<Pos> {
        (at < self.bytes.len() - 1).then_some(Pos(at as u32))
    }

    /// The offset behind the element at the offset `at`.
    #[inline]
    fn skip(&self, at: usize) -> usize {
        match self.bytes[at] {
            0x00..=0x7f => at + 2,
            first @ 0x80..=0xbf => at + 2 + usize::from(first & 0x3f),
            _ => self.skip_long(at),
        }
    }

    fn skip_long(&self, at: usize) -> usize {
        let len = encoded_len(&self.bytes[at..]).expect("an element starts at each position");
        at + len + backlen_bytes(len)
    }

    #[inline]
    fn stated(&self) -> u16 {
        u16::from_le_bytes([self.bytes[4], self.bytes[5]])
    }

    fn set_stated(&mut self, count: usize) {
        let stated = u16::try_from(count).unwrap_or(UNCOUNTED);
        self.bytes[4..6].copy_from_slice(&stated.to_le_bytes());
    }

    /// Adds `change` to the count in the header, unless the elements must be counted.
    #[inline]
    fn recount(&mut self, change: isize) {
        if self.stated() != UNCOUNTED {
            let count = usize::from(self.stated()).checked_add_signed(change);
            self.set_stated(count.expect("the count never falls below 0"));
        }
    }

    /// Resizes the `old` bytes at `at` to `new` bytes, which the caller must fill, and updates the length in the
    /// header.
    #[inline]
    fn resize_gap(&mut self, at: usize, old: usize, new: usize) {
        let len = self.bytes.len();
        if new == old {
            return;
        }
        let total = len - old + new;
        assert!(total <= u32::MAX as usize, "callers check has_room_for, whose limit is far lower");
        self.bytes.edit(|bytes| resize_gap(bytes, at, old, new));
        self.state_total();
    }

    /// Writes the length in bytes into the header.
    #[inline]
    fn state_total(&mut self) {
        let total = self.bytes.len() as u32;
        self.bytes[..4].copy_from_slice(&total.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::element::{BACKLEN_MAX, encode_backlen};
    use super::*;

    fn listpack(elements: &[&[u8]]) -> Listpack {
        let mut listpack = Listpack::new();
        for &element in elements {
            listpack.push_back(element);
        }
        listpack
    }

    /// The same listpack, but built from the front, so that other elements have to move.
    fn from_the_front(elements: &[&[u8]]) -> Listpack {
        let mut listpack = listpack(&[b"last"]);
        for &element in elements.iter().rev() {
            listpack.push_front(element);
        }
        listpack.delete(listpack.last().expect("it was put in"));
        listpack
    }

    fn texts(listpack: &Listpack) -> Vec<Vec<u8>> {
        listpack.iter().map(|item| item.to_vec()).collect()
    }

    /// Checks the properties of every listpack: it can be loaded, the count is right, and it reads the same backwards.
    fn check(listpack: &Listpack) {
        let loaded = Listpack::from_bytes(listpack.as_bytes().to_vec());
        assert_eq!(loaded.as_ref(), Ok(listpack));
        let mut backwards: Vec<_> = listpack.iter_rev().collect();
        backwards.reverse();
        assert_eq!(backwards, listpack.iter().collect::<Vec<_>>());
        assert_eq!(listpack.len(), backwards.len());
        assert_eq!(listpack.is_empty(), backwards.is_empty());
    }

    #[test]
    fn integers_take_the_shortest_form() {
        let cases: [(i64, &[u8]); 16] = [
            (0, &[0x00, 1]),
            (127, &[0x7f, 1]),
            (128, &[0xc0, 0x80, 2]),
            (-1, &[0xdf, 0xff, 2]),
            (4095, &[0xcf, 0xff, 2]),
            (-4096, &[0xd0, 0x00, 2]),
            (4096, &[0xf1, 0x00, 0x10, 3]),
            (-32768, &[0xf1, 0x00, 0x80, 3]),
            (32768, &[0xf2, 0x00, 0x80, 0x00, 4]),
            (-8_388_608, &[0xf2, 0x00, 0x00, 0x80, 4]),
            (8_388_608, &[0xf3, 0x00, 0x00, 0x80, 0x00, 5]),
            (-2_147_483_648, &[0xf3, 0x00, 0x00, 0x00, 0x80, 5]),
            (2_147_483_648, &[0xf4, 0x00, 0x00, 0x00, 0x80, 0, 0, 0, 0, 9]),
            (-2_147_483_649, &[0xf4, 0xff, 0xff, 0xff, 0x7f, 0xff, 0xff, 0xff, 0xff, 9]),
            (i64::MAX, &[0xf4, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f, 9]),
            (i64::MIN, &[0xf4, 0, 0, 0, 0, 0, 0, 0, 0x80, 9]),
        ];
        for (number, bytes) in cases {
            let text = number.to_string();
            let listpack = listpack(&[text.as_bytes()]);
            assert_eq!(from_the_front(&[text.as_bytes()]), listpack, "{number}");
            assert_eq!(&listpack.as_bytes()[HEADER..listpack.byte_len() - 1], bytes, "{number}");
            assert_eq!(listpack.get(0), Some(Item::Int(number)));
            assert_eq!(Listpack::element_bytes(number), bytes.len());
        }
    }

    #[test]
    fn text_that_only_resembles_an_integer_stays_text() {
        for text in ["", "-", "-0", "+1", "01", " 1", "1 ", "1.0", "9223372036854775808", "-9223372036854775809"] {
            assert_eq!(listpack(&[text.as_bytes()]).get(0), Some(Item::Bytes(text.as_bytes())));
        }
    }

    #[test]
    fn lengths_change_their_form_where_the_format_says_so() {
        let lengths =
            [0, 1, 63, 64, 125, 126, 127, 128, 4095, 4096, 16_377, 16_378, 16_379, 2_097_144, 2_097_146, 2_097_147];
        for len in lengths {
            let text = vec![b'x'; len];
            let listpack = listpack(&[b"before", &text, b"behind"]);
            check(&listpack);
            assert_eq!(from_the_front(&[b"before", &text, b"behind"]), listpack, "{len}");
            assert_eq!(listpack.get(1), Some(Item::Bytes(&text)), "{len}");
            assert_eq!(listpack.get(-3), Some(Item::Bytes(b"before")), "{len}");
        }
        let mut backlen = [0; BACKLEN_MAX];
        assert_eq!(encode_backlen(&mut backlen, 16_382), 2);
        assert_eq!(encode_backlen(&mut backlen, 16_383), 3);
    }

    #[test]
    fn an_empty_listpack_is_seven_bytes_and_has_no_elements() {
        let mut empty = Listpack::new();
        assert_eq!(empty.as_bytes(), [7, 0, 0, 0, 0, 0, 0xff]);
        assert_eq!((empty.first(), empty.last(), empty.get(0), empty.get(-1)), (None, None, None, None));
        assert_eq!(empty.find(empty.first(), b"x", 1), None);
        assert_eq!(empty.delete_from(empty.end(), 5), 0);
        assert_eq!(empty.heap_bytes(), 8);
    }

    #[test]
    fn find_looks_only_at_whole_steps() {
        let pairs = listpack(&[b"a", b"b", b"b", b"1", b"1", b"a"]);
        let index = |needle: &[u8], step| {
            let pos = pairs.find(pairs.first(), needle, step)?;
            pairs.iter_from(pos).next().expect("found").is(needle).then_some(pos)
        };
        assert_eq!(index(b"b", 2), pairs.at(2));
        assert_eq!(index(b"b", 1), pairs.at(1));
        assert_eq!(index(b"1", 2), pairs.at(4));
        assert_eq!(index(b"a", 2), pairs.at(0));
        assert_eq!(pairs.find(pairs.at(2), b"a", 2), None);
        assert_eq!(pairs.find(pairs.at(1), b"a", 2), pairs.at(5));
        assert_eq!(index(b"01", 1), None);
    }

    #[test]
    fn more_elements_than_the_header_counts_are_still_counted() {
        let mut many = Listpack::new();
        for number in 0..65_534 {
            many.push_back(number);
        }
        assert_eq!(many.stated(), 65_534);
        many.push_back(1);
        assert_eq!((many.stated(), many.len()), (UNCOUNTED, 65_535));
        many.push_front(2);
        assert_eq!((many.len(), many.get(65_535), many.get(65_536)), (65_536, Some(Item::Int(1)), None));
        assert_eq!((many.get(-65_536), many.get(-65_537)), (Some(Item::Int(2)), None));
        check(&many);
        let tail = many.split_off(many.at(10).expect("there are more"));
        assert_eq!((many.stated(), tail.stated()), (10, 65_526));
        many.append(&tail);
        assert_eq!(many.len(), 65_536);
    }

    #[test]
    fn corrupt_bytes_are_refused() {
        let good = listpack(&[b"hello", b"1024", &[b'x'; 100], b"7"]).as_bytes().to_vec();
        assert!(Listpack::from_bytes(good.clone()).is_ok());
        for cut in 0..good.len() {
            assert!(Listpack::from_bytes(good[..cut].to_vec()).is_err(), "cut at {cut}");
        }
        let mut wrong_count = good.clone();
        wrong_count[4] = 5;
        assert_eq!(Listpack::from_bytes(wrong_count), Err(Corrupt { at: 4 }));
        // An end mark inside would hide the rest.
        let mut early_end = good.clone();
        early_end[HEADER] = END;
        assert_eq!(Listpack::from_bytes(early_end), Err(Corrupt { at: HEADER }));
        // A length that reaches past the end.
        let mut long = good;
        long[HEADER] = 0xbf;
        long[HEADER + 1] = 0xff;
        assert!(Listpack::from_bytes(long).is_err());
    }

    #[test]
    fn growth_is_amortised_and_shrinking_exact() {
        let mut listpack = Listpack::new();
        let mut allocations = 0;
        let mut capacity = 0;
        for number in 0..100_000i64 {
            listpack.push_back(number);
            if listpack.heap_bytes() != capacity {
                capacity = listpack.heap_bytes();
                allocations += 1;
            }
        }
        assert!(allocations < 100, "{allocations}");
        listpack.shrink_to_fit();
        assert_eq!(listpack.heap_bytes(), listpack.byte_len());
    }

    #[derive(Debug, Clone)]
    enum Change {
        Insert(usize, Vec<u8>),
        InsertPair(usize, Vec<u8>, i64),
        Replace(usize, Vec<u8>),
        Delete(usize, usize),
        DeleteFromEnd(usize, usize),
        SplitAndJoin(usize),
    }

    fn element() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            4 => any::<i64>().prop_map(|number| number.to_string().into_bytes()),
            4 => (-5000i64..5000).prop_map(|number| number.to_string().into_bytes()),
            8 => proptest::collection::vec(any::<u8>(), 0..20),
            4 => proptest::collection::vec(any::<u8>(), 60..140),
            1 => (4000usize..4200).prop_map(|len| vec![b'y'; len]),
            1 => (16_360usize..16_400).prop_map(|len| vec![b'z'; len]),
        ]
    }

    fn change() -> impl Strategy<Value = Change> {
        let at = any::<prop::sample::Index>().prop_map(|index| index.index(1 << 16));
        prop_oneof![
            8 => (at.clone(), element()).prop_map(|(at, text)| Change::Insert(at, text)),
            4 => (at.clone(), element(), any::<i64>()).prop_map(|(at, text, n)| Change::InsertPair(at, text, n)),
            4 => (at.clone(), element()).prop_map(|(at, text)| Change::Replace(at, text)),
            3 => (at.clone(), 0usize..4).prop_map(|(at, count)| Change::Delete(at, count)),
            1 => (at.clone(), 0usize..4).prop_map(|(at, count)| Change::DeleteFromEnd(at, count)),
            1 => at.prop_map(Change::SplitAndJoin),
        ]
    }

    fn apply(listpack: &mut Listpack, model: &mut Vec<Vec<u8>>, change: Change) {
        let index = |at: usize| (at % (model.len() + 1)) as i64;
        let pos = |listpack: &Listpack, at: i64| listpack.at(at).unwrap_or(listpack.end());
        match change {
            Change::Insert(at, text) => {
                let at = index(at);
                let new = listpack.insert_before(pos(listpack, at), &text);
                assert!(listpack.item(new).is(&text));
                model.insert(at as usize, text);
            }
            Change::InsertPair(at, text, number) => {
                let at = index(at);
                listpack.insert_all_before(pos(listpack, at), [Item::Bytes(&text), Item::Int(number)]);
                model.splice(at as usize..at as usize, [text, number.to_string().into_bytes()]);
            }
            Change::Replace(at, text) => {
                let Some(at) = (at % (model.len() + 1)).checked_sub(1) else { return };
                listpack.replace(listpack.at(at as i64).expect("counted"), &text);
                model[at] = text;
            }
            Change::Delete(at, count) => {
                let at = index(at) as usize;
                let expected = count.min(model.len() - at);
                assert_eq!(listpack.delete_from(pos(listpack, at as i64), count), expected);
                model.drain(at..at + expected);
            }
            Change::DeleteFromEnd(at, count) => {
                let from_end = index(at) as usize;
                let at = model.len() - from_end;
                let expected = if from_end == 0 { 0 } else { count.min(from_end) };
                if from_end > 0 {
                    assert_eq!(listpack.delete_from(pos(listpack, -(from_end as i64)), count), expected);
                }
                model.drain(at..at + expected);
            }
            Change::SplitAndJoin(at) => {
                let at = index(at);
                let tail = listpack.split_off(pos(listpack, at));
                check(listpack);
                check(&tail);
                assert_eq!(texts(listpack), model[..at as usize]);
                listpack.append(&tail);
            }
        }
    }

    proptest! {
        #[test]
        fn any_changes_leave_what_a_vector_would_hold(changes in proptest::collection::vec(change(), 1..60)) {
            let mut listpack = Listpack::new();
            let mut model = Vec::new();
            for change in changes {
                apply(&mut listpack, &mut model, change);
                check(&listpack);
                prop_assert_eq!(&texts(&listpack), &model);
            }
            let fresh = self::listpack(&model.iter().map(Vec::as_slice).collect::<Vec<_>>());
            prop_assert_eq!(fresh.as_bytes(), listpack.as_bytes());
            for (index, text) in model.iter().enumerate() {
                prop_assert!(listpack.get(index as i64).is_some_and(|item| item.is(text)));
                prop_assert!(listpack.get(index as i64 - model.len() as i64).is_some_and(|item| item.is(text)));
                let first = model.iter().position(|other| other == text).map(|at| at as i64);
                let found = listpack.find(listpack.first(), text, 1);
                prop_assert_eq!(found, first.and_then(|at| listpack.at(at)));
            }
        }

        #[test]
        fn whatever_passes_the_door_can_be_read_without_harm(
            elements in proptest::collection::vec(element(), 0..8),
            damage in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        ) {
            let mut bytes = listpack(&elements.iter().map(Vec::as_slice).collect::<Vec<_>>()).as_bytes().to_vec();
            for (at, byte) in damage {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            if let Ok(mut listpack) = Listpack::from_bytes(bytes) {
                check(&listpack);
                listpack.find(listpack.first(), b"17", 2);
                listpack.delete(listpack.at(0).unwrap_or(listpack.end()));
                listpack.push_front(b"front");
                listpack.push_back(b"back");
                check(&listpack);
            }
        }
    }
}
