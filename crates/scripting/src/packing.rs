//! The `struct` library: converts numbers and strings to C layouts and back, as a format string describes.
//!
//! | letter | means |
//! | --- | --- |
//! | `>` `<` | big, little byte order from here on; the machine's at first |
//! | `!`*n* | align to at most *n* bytes (8 without *n*) from here on |
//! | `x` | a byte of padding |
//! | `b` `B`, `h` `H`, `l` `L`, `T` | integers of 1, 2, 8 and 8 bytes; capitals and `T` are unsigned |
//! | `i`*n* `I`*n* | integers of *n* bytes (4 without *n*, at most 32) |
//! | `f` `d` | a float, a double |
//! | `s` | a string that ends with a zero byte |
//! | `c`*n* | *n* bytes (1 without *n*); `c0`: the whole string, or as many as the number before says |

use crate::lua::{Frame, Kind, Raised, Results};

/// Maximum size of an integer in bytes.
const MAX_INTEGER: usize = 32;

/// The alignment of `!` without a number, in bytes.
const MAX_ALIGNMENT: usize = 8;

/// Maximum number of values that one call unpacks.
const MOST_RESULTS: i32 = 7990;

pub(crate) fn push(frame: &mut Frame<'_>) {
    frame.push_table(0, 3);
    let table = frame.top();
    frame.set_function(table, c"pack", pack);
    frame.set_function(table, c"unpack", unpack);
    frame.set_function(table, c"size", size);
}

/// A letter of the format, with its size in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Item {
    Padding,
    Signed(usize),
    Unsigned(usize),
    Float,
    Double,
    /// A string with a zero byte at its end.
    Terminated,
    /// This number of bytes. With 0, the string or an unpacked number determines the size.
    Bytes(usize),
    /// A letter that changes the following items, or a blank.
    Control,
    Unknown(u8),
}

impl Item {
    /// The size in bytes, or 0 if it depends on the data.
    fn size(self) -> usize {
        match self {
            Item::Padding => 1,
            Item::Signed(size) | Item::Unsigned(size) | Item::Bytes(size) => size,
            Item::Float => 4,
            Item::Double => 8,
            Item::Terminated | Item::Control | Item::Unknown(_) => 0,
        }
    }
}

/// Parses a format letter by letter.
struct Format<'f> {
    rest: &'f [u8],
    big_endian: bool,
    alignment: usize,
}

impl<'f> Format<'f> {
    fn new(text: &'f [u8]) -> Format<'f> {
        // As in C, the format ends at its first zero byte.
        let end = text.iter().position(|&byte| byte == 0).unwrap_or(text.len());
        Format { rest: &text[..end], big_endian: cfg!(target_endian = "big"), alignment: 1 }
    }

    /// The next item, and the padding in bytes that aligns it after `offset` bytes.
    fn next(&mut self, frame: &mut Frame<'_>, offset: usize) -> Result<Option<(Item, usize)>, Raised> {
        let Some(&letter) = self.rest.split_off_first() else { return Ok(None) };
        let item = self.item(letter).map_err(|complaint| frame.raise_here(complaint.as_bytes()))?;
        Ok(Some((item, self.padding(item, offset))))
    }

    /// The item that begins with `letter`, or the reason why the format is refused.
    fn item(&mut self, letter: u8) -> Result<Item, String> {
        Ok(match letter {
            b'x' => Item::Padding,
            b'b' => Item::Signed(1),
            b'B' => Item::Unsigned(1),
            b'h' => Item::Signed(2),
            b'H' => Item::Unsigned(2),
            b'l' => Item::Signed(8),
            b'L' | b'T' => Item::Unsigned(8),
            b'i' => Item::Signed(self.integer_size()?),
            b'I' => Item::Unsigned(self.integer_size()?),
            b'f' => Item::Float,
            b'd' => Item::Double,
            b's' => Item::Terminated,
            b'c' => Item::Bytes(self.number(1)?),
            b' ' => Item::Control,
            b'>' | b'<' => {
                self.big_endian = letter == b'>';
                Item::Control
            }
            b'!' => {
                let alignment = self.number(MAX_ALIGNMENT)?;
                if !alignment.is_power_of_two() {
                    return Err(format!("alignment {alignment} is not a power of 2"));
                }
                self.alignment = alignment;
                Item::Control
            }
            other => Item::Unknown(other),
        })
    }

    fn integer_size(&mut self) -> Result<usize, String> {
        match self.number(4)? {
            size if size > MAX_INTEGER => Err(format!("integral size {size} is larger than limit of {MAX_INTEGER}")),
            size => Ok(size),
        }
    }

    /// Parses a number at the current position; without one, returns `default`.
    fn number(&mut self, default: usize) -> Result<usize, String> {
        if !self.rest.first().is_some_and(u8::is_ascii_digit) {
            return Ok(default);
        }
        let mut number = 0i32;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            number = number
                .checked_mul(10)
                .and_then(|number| number.checked_add(i32::from(digit - b'0')))
                .ok_or("integral size overflow")?;
            self.rest = rest;
        }
        Ok(number as usize)
    }

    fn padding(&self, item: Item, offset: usize) -> usize {
        let size = match item {
            Item::Bytes(_) => 0,
            item => item.size().min(self.alignment),
        };
        if size == 0 { 0 } else { (size - (offset & (size - 1))) & (size - 1) }
    }
}

/// `struct.pack(format, value, ...)`
fn pack(frame: &mut Frame<'_>) -> Results {
    let mut format = Format::new(frame.check_bytes(1)?);
    let mut bytes = Vec::new();
    let mut argument = 2;
    while let Some((item, padding)) = format.next(frame, bytes.len())? {
        bytes.resize(bytes.len() + padding, 0);
        match item {
            Item::Control => continue,
            Item::Unknown(letter) => return Err(unknown(frame, letter)),
            Item::Padding => {
                bytes.push(0);
                continue;
            }
            Item::Signed(size) | Item::Unsigned(size) => {
                put_integer(&mut bytes, to_bits(number(frame, argument)?), size, format.big_endian);
            }
            Item::Float => {
                let float = number(frame, argument)? as f32;
                put_integer(&mut bytes, float.to_bits().into(), 4, format.big_endian);
            }
            Item::Double => put_integer(&mut bytes, number(frame, argument)?.to_bits(), 8, format.big_endian),
            Item::Terminated => {
                bytes.extend_from_slice(string(frame, argument)?);
                bytes.push(0);
            }
            Item::Bytes(size) => {
                let string = string(frame, argument)?;
                let size = if size == 0 { string.len() } else { size };
                let taken = string.get(..size).ok_or_else(|| frame.argument_error(argument + 1, "string too short"))?;
                bytes.extend_from_slice(taken);
            }
        }
        argument += 1;
    }
    frame.push_bytes(&bytes);
    Ok(1)
}

/// The number argument at `index`.
fn number(frame: &mut Frame<'_>, index: i32) -> Result<f64, Raised> {
    frame.number(index).ok_or_else(|| type_error(frame, index, "number"))
}

fn string<'f>(frame: &mut Frame<'f>, index: i32) -> Result<&'f [u8], Raised> {
    if matches!(frame.kind(index), Kind::String | Kind::Number) {
        return frame.check_bytes(index);
    }
    Err(type_error(frame, index, "string"))
}

/// As [`Frame::type_error`], but calls a missing argument nil.
fn type_error(frame: &mut Frame<'_>, index: i32, wanted: &str) -> Raised {
    let given = if frame.kind(index) == Kind::None { "nil" } else { frame.kind_name(index) };
    frame.argument_error(index, &format!("{wanted} expected, got {given}"))
}

fn unknown(frame: &mut Frame<'_>, letter: u8) -> Raised {
    let complaint = format!("invalid format option '{}'", char::from(letter));
    frame.argument_error(1, &complaint)
}

/// The integer part of `number` in 64 bits, as an x86 processor converts it.
fn to_bits(number: f64) -> u64 {
    if number.is_nan() {
        1 << 63
    } else if number < 0.0 {
        (number as i64).cast_unsigned()
    } else if number < 18_446_744_073_709_551_616.0 {
        number as u64
    } else {
        0
    }
}

fn put_integer(bytes: &mut Vec<u8>, bits: u64, size: usize, big_endian: bool) {
    let start = bytes.len();
    bytes.extend_from_slice(&bits.to_le_bytes()[..size.min(8)]);
    bytes.resize(start + size, 0);
    if big_endian {
        bytes[start..].reverse();
    }
}

/// `struct.unpack(format, bytes [, position])`: returns the values, and the position after them.
fn unpack(frame: &mut Frame<'_>) -> Results {
    const TOO_SHORT: &str = "data string too short";
    let mut format = Format::new(frame.check_bytes(1)?);
    let data = frame.check_bytes(2)?;
    let mut at = match frame.kind(3) {
        Kind::None | Kind::Nil => 0,
        _ => match frame.check_number(3)? as i64 {
            0 => return Err(frame.argument_error(3, "offset must be 1 or greater")),
            // C converts a negative position to an unsigned size, which is beyond every end.
            position => usize::try_from(position - 1).unwrap_or(usize::MAX / 2),
        },
    };
    let mut results = 0;
    while let Some((item, padding)) = format.next(frame, at)? {
        at += padding;
        let Some(mut taken) = data.get(at..).and_then(|rest| rest.get(..item.size())) else {
            return Err(frame.argument_error(2, TOO_SHORT));
        };
        if results >= MOST_RESULTS {
            return Err(frame.raise_here(b"too many results to unpack"));
        }
        match item {
            Item::Control | Item::Padding => {
                at += taken.len();
                continue;
            }
            Item::Unknown(letter) => return Err(unknown(frame, letter)),
            Item::Signed(_) => frame.push_number(signed(taken, format.big_endian) as f64),
            Item::Unsigned(_) => frame.push_number(unsigned(taken, format.big_endian) as f64),
            Item::Float => frame.push_number(f32::from_bits(unsigned(taken, format.big_endian) as u32).into()),
            Item::Double => frame.push_number(f64::from_bits(unsigned(taken, format.big_endian))),
            Item::Bytes(0) => {
                let size = match frame.number(frame.top()) {
                    Some(size) if results > 0 => size,
                    _ => return Err(frame.raise_here(b"format 'c0' needs a previous size")),
                };
                frame.pop(1);
                results -= 1;
                let bytes = usize::try_from(size as i64).ok().and_then(|size| data[at..].get(..size));
                taken = bytes.ok_or_else(|| frame.argument_error(2, TOO_SHORT))?;
                frame.push_bytes(taken);
            }
            Item::Bytes(_) => frame.push_bytes(taken),
            Item::Terminated => {
                let Some(length) = data[at..].iter().position(|&byte| byte == 0) else {
                    return Err(frame.raise_here(b"unfinished string in data"));
                };
                frame.push_bytes(&data[at..at + length]);
                taken = &data[at..at + length + 1];
            }
        }
        at += taken.len();
        results += 1;
    }
    frame.push_number((at + 1) as f64);
    Ok(results + 1)
}

/// The low 64 bits of an unsigned integer.
fn unsigned(bytes: &[u8], big_endian: bool) -> u64 {
    let join = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
    if big_endian { bytes.iter().fold(0, join) } else { bytes.iter().rev().fold(0, join) }
}

fn signed(bytes: &[u8], big_endian: bool) -> i64 {
    let unused = 64 - 8 * bytes.len().clamp(1, 8);
    (unsigned(bytes, big_endian) << unused).cast_signed() >> unused
}

/// `struct.size(format)`
fn size(frame: &mut Frame<'_>) -> Results {
    let mut format = Format::new(frame.check_bytes(1)?);
    let mut total = 0usize;
    while let Some((item, padding)) = format.next(frame, total)? {
        match item {
            Item::Terminated => return Err(frame.argument_error(1, "option 's' has no fixed size")),
            Item::Bytes(0) => return Err(frame.argument_error(1, "option 'c0' has no fixed size")),
            _ => total = total.saturating_add(padding + item.size()),
        }
    }
    frame.push_number(total as f64);
    Ok(1)
}
