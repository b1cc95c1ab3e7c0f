//! The ziplist, into which Redis before 7.0 packed small lists, hashes and sorted sets.
//!
//! It is only read here, to convert it to a listpack; it is not written any more. All numbers but the string lengths
//! are little-endian:
//!
//! ```text
//! u32 bytes of the whole | u32 offset of the last entry | u16 entries (65535: count them) | entries... | ff
//! entry: length of the entry before it (one byte, or fe and u32) | encoding | content
//! encoding: 00LLLLLL                        a string of L bytes
//!           01LLLLLL llllllll               a string of L:l bytes
//!           10xxxxxx and 4 bytes            a string, its length big-endian
//!           c0 / d0 / e0 / f0 / fe          an integer of 2 / 4 / 8 / 3 / 1 bytes
//!           1111nnnn, n from 1 to 13        the integer n - 1
//! ```
//!
//! The bytes are untrusted: all information that they hold twice must agree.

use quorate_values::listpack::Item;

use crate::rdb::{Malformed, require};

const HEADER: usize = 10;
const END: u8 = 0xff;

/// Passes the entries of `ziplist` to `each`, front to back. They are known to be complete only if no error follows.
pub(crate) fn read<'a>(
    ziplist: &'a [u8],
    mut each: impl FnMut(Item<'a>) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    let promised = ziplist.first_chunk().map(|bytes| u32::from_le_bytes(*bytes) as usize);
    require(ziplist.len() > HEADER && promised == Some(ziplist.len()), "a ziplist of the announced length")?;
    let mut input = Input { rest: &ziplist[4..], cut_off: Malformed("a ziplist entry that ends before the ziplist") };
    let last = u32::from_le_bytes(input.array()?) as usize;
    let count = u16::from_le_bytes(input.array()?);
    // The offset of the entry before this one, and the entries seen so far.
    let mut previous = HEADER;
    let mut seen = 0;
    while input.rest.first() != Some(&END) {
        let begin = ziplist.len() - input.rest.len();
        let before = match input.byte()? {
            0xfe => u32::from_le_bytes(input.array()?) as usize,
            short => usize::from(short),
        };
        require(before == begin - previous, "a ziplist entry with the length of the previous one")?;
        let element = element(&mut input)?;
        // The end mark lies behind every entry, so no entry may reach the last byte.
        require(!input.rest.is_empty(), "the end mark of a ziplist")?;
        each(element)?;
        previous = begin;
        seen += 1;
    }
    require(input.rest.len() == 1, "a ziplist that ends with its end mark")?;
    require(count == u16::MAX || usize::from(count) == seen, "a ziplist with the announced number of entries")?;
    require(last == previous, "a ziplist with the correct offset of its last entry")
}

fn element<'a>(input: &mut Input<'a>) -> Result<Item<'a>, Malformed> {
    let encoding = input.byte()?;
    let len = match encoding {
        0x00..=0x3f => usize::from(encoding),
        0x40..=0x7f => usize::from(encoding & 0x3f) << 8 | usize::from(input.byte()?),
        0x80..=0xbf => u32::from_be_bytes(input.array()?) as usize,
        0xc0 => return Ok(Item::Int(i16::from_le_bytes(input.array()?).into())),
        0xd0 => return Ok(Item::Int(i32::from_le_bytes(input.array()?).into())),
        0xe0 => return Ok(Item::Int(i64::from_le_bytes(input.array()?))),
        0xf0 => {
            let [a, b, c] = input.array()?;
            return Ok(Item::Int((i32::from_le_bytes([0, a, b, c]) >> 8).into()));
        }
        0xfe => return Ok(Item::Int(i8::from_le_bytes(input.array()?).into())),
        0xf1..=0xfd => return Ok(Item::Int(i64::from(encoding & 0x0f) - 1)),
        _ => return Err(Malformed("the encoding of a ziplist entry")),
    };
    input.bytes(len).map(Item::Bytes)
}

/// The unread part of a ziplist or a zipmap.
pub(crate) struct Input<'a> {
    pub(crate) rest: &'a [u8],
    /// The error for a read beyond the end.
    pub(crate) cut_off: Malformed,
}

impl<'a> Input<'a> {
    pub(crate) fn byte(&mut self) -> Result<u8, Malformed> {
        self.array().map(|[byte]| byte)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        Ok(*self.bytes(N)?.first_chunk().expect("as many bytes were taken"))
    }

    pub(crate) fn bytes(&mut self, len: usize) -> Result<&'a [u8], Malformed> {
        self.rest.split_off(..len).ok_or(self.cut_off)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The content of an entry as Redis would encode it; `wide` forces the longest string lengths.
    fn content(element: &Item<'_>, wide: bool) -> Vec<u8> {
        match *element {
            Item::Bytes(bytes) => {
                let mut out = match bytes.len() {
                    len @ 0..=63 if !wide => vec![len as u8],
                    len @ 64..=16383 if !wide => vec![0x40 | (len >> 8) as u8, len as u8],
                    len => [&[0x80], &(len as u32).to_be_bytes()[..]].concat(),
                };
                out.extend_from_slice(bytes);
                out
            }
            Item::Int(n @ 0..=12) => vec![0xf1 + n as u8],
            Item::Int(n) => {
                let bytes = n.to_le_bytes();
                let (encoding, width) = match n {
                    -0x80..=0x7f => (0xfe, 1),
                    -0x8000..=0x7fff => (0xc0, 2),
                    -0x80_0000..=0x7f_ffff => (0xf0, 3),
                    -0x8000_0000..=0x7fff_ffff => (0xd0, 4),
                    _ => (0xe0, 8),
                };
                [&[encoding], &bytes[..width]].concat()
            }
        }
    }

    /// A ziplist of `elements`; `wide` chooses the longest forms that are legal.
    fn ziplist(elements: &[Item<'_>], wide: bool) -> Vec<u8> {
        let mut out = vec![0; HEADER];
        let mut last = HEADER;
        let mut before = 0;
        for element in elements {
            last = out.len();
            if before < 254 && !wide {
                out.push(before as u8);
            } else {
                out.push(0xfe);
                out.extend_from_slice(&(before as u32).to_le_bytes());
            }
            out.extend_from_slice(&content(element, wide));
            before = out.len() - last;
        }
        out.push(END);
        let bytes = out.len() as u32;
        let count = elements.len().min(0xffff) as u16;
        out[0..4].copy_from_slice(&bytes.to_le_bytes());
        out[4..8].copy_from_slice(&(last as u32).to_le_bytes());
        out[8..10].copy_from_slice(&count.to_le_bytes());
        out
    }

    fn read(bytes: &[u8]) -> Result<Vec<Item<'_>>, Malformed> {
        let mut all = Vec::new();
        super::read(bytes, |item| {
            all.push(item);
            Ok(())
        })?;
        Ok(all)
    }

    #[test]
    fn a_ziplist_of_every_encoding_is_read() {
        let long = vec![b'x'; 300];
        let huge = vec![b'y'; 20_000];
        let strings = [&b""[..], b"short", &long, &huge].map(Item::Bytes);
        let integers = [0, 12, 13, -1, -129, 0x7f_ffff, -0x80_0000, i64::from(i32::MIN), i64::MAX].map(Item::Int);
        let elements = [&strings[..], &integers].concat();
        assert_eq!(read(&ziplist(&elements, false)).unwrap(), elements);
        assert_eq!(read(&ziplist(&elements, true)).unwrap(), elements);
        assert_eq!(read(&ziplist(&[], false)).unwrap(), []);
    }

    #[test]
    fn a_known_ziplist_is_read() {
        // "a", 5, "bc", built from the format's description.
        let bytes = b"\x14\0\0\0\x0f\0\0\0\x03\0\0\x01a\x03\xf6\x02\x02bc\xff";
        assert_eq!(read(bytes).unwrap(), [Item::Bytes(b"a"), Item::Int(5), Item::Bytes(b"bc")]);
    }

    #[test]
    fn whatever_contradicts_itself_is_refused() {
        let good = ziplist(&[Item::Bytes(b"abc"), Item::Int(7), Item::Bytes(b"z")], false);
        let change = |at: usize, to: u8| {
            let mut bad = good.clone();
            bad[at] = to;
            read(&bad).unwrap_err().0
        };
        assert_eq!(change(0, 5), "a ziplist of the announced length");
        assert_eq!(change(4, 10), "a ziplist with the correct offset of its last entry");
        assert_eq!(change(8, 2), "a ziplist with the announced number of entries");
        assert_eq!(change(15, 4), "a ziplist entry with the length of the previous one");
        assert_eq!(change(16, 0xff), "the encoding of a ziplist entry");
        assert_eq!(change(18, 0x3f), "a ziplist entry that ends before the ziplist");
        assert_eq!(change(18, 2), "the end mark of a ziplist");
        assert_eq!(change(15, 0xff), "a ziplist that ends with its end mark");
        assert_eq!(read(b"\x0a\0\0\0\x0a\0\0\0\0\0").unwrap_err().0, "a ziplist of the announced length");
    }

    fn element() -> impl Strategy<Value = Result<Vec<u8>, i64>> {
        prop_oneof![
            prop::collection::vec(any::<u8>(), 0..400).prop_map(Ok),
            any::<i64>().prop_map(Err),
            (-40_000i64..40_000).prop_map(Err),
        ]
    }

    proptest! {
        #[test]
        fn what_was_packed_is_read_back(owned in prop::collection::vec(element(), 0..30), wide in any::<bool>()) {
            let elements: Vec<_> =
                owned.iter().map(|e| e.as_deref().map_or_else(|n| Item::Int(*n), Item::Bytes)).collect();
            let packed = ziplist(&elements, wide);
            prop_assert_eq!(read(&packed).unwrap(), elements);
        }

        #[test]
        fn any_bytes_are_read_or_refused(mut bytes in prop::collection::vec(any::<u8>(), 11..60)) {
            let len = bytes.len() as u32;
            bytes[0..4].copy_from_slice(&len.to_le_bytes());
            let _ = read(&bytes);
        }
    }
}
