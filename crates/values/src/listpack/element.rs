//! One element of a listpack, and its encoding.

use std::borrow::Cow;

use crate::number::parse_i64;

/// Bytes of the longest encoded integer. The prefix of a string is shorter.
const PREFIX_MAX: usize = 9;
/// Bytes of the longest backlen. The backlen follows an element, gives its length, and is read backwards.
pub(super) const BACKLEN_MAX: usize = 5;

/// An element of a listpack, or one to be added.
///
/// Bytes that are a canonical integer are stored as that integer. So both forms give the same element.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Item<'a> {
    Int(i64),
    Bytes(&'a [u8]),
}

impl<'a> From<&'a [u8]> for Item<'a> {
    fn from(bytes: &'a [u8]) -> Item<'a> {
        Item::Bytes(bytes)
    }
}

impl<'a> From<&'a Vec<u8>> for Item<'a> {
    fn from(bytes: &'a Vec<u8>) -> Item<'a> {
        Item::Bytes(bytes)
    }
}

impl<'a, const N: usize> From<&'a [u8; N]> for Item<'a> {
    fn from(bytes: &'a [u8; N]) -> Item<'a> {
        Item::Bytes(bytes)
    }
}

impl From<i64> for Item<'_> {
    fn from(number: i64) -> Self {
        Item::Int(number)
    }
}

impl<'a> Item<'a> {
    /// The stored form: an integer, if the text is a canonical one. In this form, two items are equal if their texts are.
    #[inline]
    pub fn canonical(self) -> Item<'a> {
        match self {
            Item::Bytes(bytes) => parse_i64(bytes).map_or(self, Item::Int),
            Item::Int(_) => self,
        }
    }

    /// Whether the element's text is `text`.
    #[inline]
    pub fn is(&self, text: &[u8]) -> bool {
        match self {
            Item::Bytes(bytes) => *bytes == text,
            Item::Int(number) => parse_i64(text) == Some(*number),
        }
    }

    /// The element's text. `buffer` holds the text of an integer.
    #[inline]
    pub fn text<'b>(&self, buffer: &'b mut itoa::Buffer) -> &'b [u8]
    where
        'a: 'b,
    {
        match *self {
            Item::Bytes(bytes) => bytes,
            Item::Int(number) => buffer.format(number).as_bytes(),
        }
    }

    /// Appends the element's text.
    pub fn write_to(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.text(&mut itoa::Buffer::new()));
    }

    /// The text, copied only if it is stored as an integer.
    pub fn to_cow(self) -> Cow<'a, [u8]> {
        match self {
            Item::Int(number) => Cow::Owned(number.to_string().into_bytes()),
            Item::Bytes(bytes) => Cow::Borrowed(bytes),
        }
    }

    pub fn to_vec(&self) -> Vec<u8> {
        self.text(&mut itoa::Buffer::new()).to_vec()
    }

    /// Length of the element's text, bytes.
    pub fn text_len(self) -> usize {
        match self {
            Item::Bytes(bytes) => bytes.len(),
            Item::Int(number) => usize::from(number < 0) + number.unsigned_abs().max(1).ilog10() as usize + 1,
        }
    }

    /// Whether the element's text has at most `most` bytes.
    #[inline]
    pub fn is_within(&self, most: usize) -> bool {
        match *self {
            Item::Bytes(bytes) => bytes.len() <= most,
            // No integer has more characters.
            Item::Int(_) => most >= 20 || self.text_len() <= most,
        }
    }

    /// The element as an integer, if its text is a canonical one.
    #[inline]
    pub fn as_int(self) -> Option<i64> {
        match self {
            Item::Int(number) => Some(number),
            Item::Bytes(bytes) => parse_i64(bytes),
        }
    }

    /// Bytes that the element takes in a listpack. It must be in its [stored](Item::canonical) form.
    #[inline]
    pub(super) fn stored_len(self) -> usize {
        let len = match self {
            Item::Int(number) => encode_int(&mut [0; PREFIX_MAX], number),
            Item::Bytes(bytes) => encode_length(&mut [0; PREFIX_MAX], bytes.len()) + bytes.len(),
        };
        len + backlen_bytes(len)
    }

    /// Writes the element to `room`, which must be exactly [`Item::stored_len`] bytes long.
    #[inline]
    pub(super) fn write(self, room: &mut [u8]) {
        // Most elements are short, so each of their two lengths takes one byte.
        match (self, room) {
            (Item::Int(number), [kind, backlen]) => {
                *kind = number as u8;
                *backlen = 1;
            }
            (Item::Int(number), [high, low, backlen]) => {
                *high = 0b1100_0000 | (number >> 8) as u8 & 0b0001_1111;
                *low = number as u8;
                *backlen = 2;
            }
            (Item::Bytes(bytes), [kind, payload @ .., backlen]) if bytes.len() <= 63 => {
                *kind = 0b1000_0000 | bytes.len() as u8;
                *backlen = bytes.len() as u8 + 1;
                payload.copy_from_slice(bytes);
            }
            (Item::Bytes(bytes), [high, low, payload @ .., backlen]) if bytes.len() <= 125 => {
                *high = 0b1110_0000;
                *low = bytes.len() as u8;
                *backlen = bytes.len() as u8 + 2;
                payload.copy_from_slice(bytes);
            }
            (_, room) => self.write_long(room),
        }
    }

    /// A close upper bound of [`Item::stored_len`] that takes fewer steps.
    #[inline]
    pub(crate) fn len_max(self) -> usize {
        match self {
            Item::Int(0..=127) => 2,
            Item::Int(_) => PREFIX_MAX + 1,
            Item::Bytes(bytes) => bytes.len() + 5 + BACKLEN_MAX,
        }
    }

    /// Appends the element, which must be in its stored form. `out` must have room for it.
    ///
    /// Each form is written out, because the compiler turns a copy of a known length into one or two instructions. Any
    /// other copy is a function call.
    #[inline]
    pub(super) fn append_to(self, out: &mut Vec<u8>) {
        match self {
            Item::Int(number) => {
                let [a, b, c, d, e, f, g, h] = number.to_le_bytes();
                match number {
                    0..=127 => out.extend_from_slice(&[a, 1]),
                    -4096..=4095 => out.extend_from_slice(&[0b1100_0000 | b & 0b0001_1111, a, 2]),
                    -0x8000..=0x7fff => out.extend_from_slice(&[0xF1, a, b, 3]),
                    -0x80_0000..=0x7f_ffff => out.extend_from_slice(&[0xF2, a, b, c, 4]),
                    -0x8000_0000..=0x7fff_ffff => out.extend_from_slice(&[0xF3, a, b, c, d, 5]),
                    _ => out.extend_from_slice(&[0xF4, a, b, c, d, e, f, g, h, 9]),
                }
            }
            Item::Bytes(bytes) => {
                let len = bytes.len();
                match len {
                    0..=63 => out.push(0b1000_0000 | len as u8),
                    64..=4095 => out.extend_from_slice(&[0b1110_0000 | (len >> 8) as u8, len as u8]),
                    _ => {
                        let mut prefix = [0; PREFIX_MAX];
                        let prefix_len = encode_length(&mut prefix, len);
                        out.extend_from_slice(&prefix[..prefix_len]);
                    }
                }
                out.extend_from_slice(bytes);
                match len {
                    0..=63 => out.push(len as u8 + 1),
                    64..=125 => out.push(len as u8 + 2),
                    _ => {
                        let mut backlen = [0; BACKLEN_MAX];
                        let prefix_len = if len <= 4095 { 2 } else { 5 };
                        let backlen_len = encode_backlen(&mut backlen, prefix_len + len);
                        out.extend_from_slice(&backlen[..backlen_len]);
                    }
                }
            }
        }
    }

    fn write_long(self, room: &mut [u8]) {
        let mut prefix = [0; PREFIX_MAX];
        let mut backlen = [0; BACKLEN_MAX];
        let (prefix_len, payload): (usize, &[u8]) = match self {
            Item::Int(number) => (encode_int(&mut prefix, number), &[]),
            Item::Bytes(bytes) => (encode_length(&mut prefix, bytes.len()), bytes),
        };
        let behind = prefix_len + payload.len();
        let backlen_len = encode_backlen(&mut backlen, behind);
        room[..prefix_len].copy_from_slice(&prefix[..prefix_len]);
        room[prefix_len..behind].copy_from_slice(payload);
        room[behind..].copy_from_slice(&backlen[..backlen_len]);
    }
}

#[inline]
fn encode_int(out: &mut [u8; PREFIX_MAX], number: i64) -> usize {
    let bytes = number.to_le_bytes();
    let (kind, width) = match number {
        0..=127 => {
            out[0] = number as u8;
            return 1;
        }
        -4096..=4095 => {
            out[0] = 0b1100_0000 | (bytes[1] & 0b0001_1111);
            out[1] = bytes[0];
            return 2;
        }
        -0x8000..=0x7fff => (0xF1, 2),
        -0x80_0000..=0x7f_ffff => (0xF2, 3),
        -0x8000_0000..=0x7fff_ffff => (0xF3, 4),
        _ => (0xF4, 8),
    };
    out[0] = kind;
    out[1..=width].copy_from_slice(&bytes[..width]);
    1 + width
}

#[inline]
fn encode_length(out: &mut [u8; PREFIX_MAX], len: usize) -> usize {
    match len {
        0..=63 => {
            out[0] = 0b1000_0000 | len as u8;
            1
        }
        64..=4095 => {
            out[0] = 0b1110_0000 | (len >> 8) as u8;
            out[1] = len as u8;
            2
        }
        _ => {
            out[0] = 0xF0;
            out[1..5].copy_from_slice(&u32::try_from(len).expect("refused by the safety bound").to_le_bytes());
            5
        }
    }
}

/// Bytes of the backlen of an element of `len` bytes. From two bytes on, the limits are one below the largest number
/// that 7 bits a byte can hold. This is Redis' format.
#[inline]
pub(super) const fn backlen_bytes(len: usize) -> usize {
    match len {
        0..=127 => 1,
        128..=16_382 => 2,
        16_383..=2_097_150 => 3,
        2_097_151..=268_435_454 => 4,
        _ => 5,
    }
}

/// Writes the backlen with 7 bits a byte, the most significant first. The highest bit of a byte says that another byte
/// stands before it.
#[inline]
pub(super) fn encode_backlen(out: &mut [u8; BACKLEN_MAX], len: usize) -> usize {
    let bytes = backlen_bytes(len);
    for (index, byte) in out[..bytes].iter_mut().enumerate() {
        let bits = (len >> (7 * (bytes - 1 - index))) as u8 & 0x7f;
        *byte = if index == 0 { bits } else { bits | 0x80 };
    }
    bytes
}

/// Reads the backlen that ends before `end`.
#[inline]
pub(super) fn decode_backlen(bytes: &[u8], end: usize) -> usize {
    let mut len = 0;
    for index in 0..BACKLEN_MAX {
        let byte = bytes[end - 1 - index];
        len |= usize::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            break;
        }
    }
    len
}

/// Bytes of prefix and payload of the element that starts at `rest[0]`, according to the prefix. `None` if the prefix
/// is cut off or invalid.
#[inline]
pub(super) fn encoded_len(rest: &[u8]) -> Option<usize> {
    let first = *rest.first()?;
    Some(match first {
        0x00..=0x7f => 1,
        0x80..=0xbf => 1 + usize::from(first & 0x3f),
        0xc0..=0xdf => 2,
        0xe0..=0xef => 2 + (usize::from(first & 0x0f) << 8 | usize::from(*rest.get(1)?)),
        0xf0 => 5 + u32::from_le_bytes(rest.get(1..5)?.try_into().ok()?) as usize,
        0xf1 => 3,
        0xf2 => 4,
        0xf3 => 5,
        0xf4 => 9,
        _ => return None,
    })
}

/// All bytes of the element that starts at `rest[0]`. `None` if it is cut off, or if its backlen contradicts its prefix.
#[inline]
pub(super) fn checked_len(rest: &[u8]) -> Option<usize> {
    let len = encoded_len(rest)?;
    if backlen_bytes(len) == 1 {
        return (usize::from(*rest.get(len)?) == len).then_some(len + 1);
    }
    let mut backlen = [0; BACKLEN_MAX];
    let backlen_len = encode_backlen(&mut backlen, len);
    rest.get(len..)?.starts_with(&backlen[..backlen_len]).then_some(len + backlen_len)
}

/// The integer in the first `LEN` bytes, little endian.
#[inline]
pub(super) fn decode_int<const LEN: usize>(bytes: &[u8]) -> i64 {
    let mut wide = [0; 8];
    wide[8 - LEN..].copy_from_slice(&bytes[..LEN]);
    i64::from_le_bytes(wide) >> (64 - 8 * LEN)
}
