//! Escapes characters that could control a terminal, or add a line to a log.
//!
//! A crate that prints texts of servers, clients or files begins with `#[macro_use] extern crate quorate_stdx;`. That replaces
//! `println!` and its relatives in the whole crate by the macros below, so no call can forget to escape.
//!
//! The escapes are those of JSON, so a JSON text keeps its meaning.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::io;

/// Whether a character moves the cursor, begins an escape sequence, or reorders the text around it.
pub fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// The text as a single line. Tabs stay.
#[inline]
pub fn line(text: &str) -> Cow<'_, str> {
    if is_plain(text) { Cow::Borrowed(text) } else { escaped(text, |rest| rest.starts_with('\t')) }
}

/// Like [`line()`], but LF and CRLF stay.
pub fn lines(text: &str) -> Cow<'_, str> {
    escaped(text, |rest| rest.starts_with(['\t', '\n']) || rest.starts_with("\r\n"))
}

/// Whether the text is all printable ASCII. It checks eight bytes at once, because most texts are too short for a vector loop.
#[inline]
fn is_plain(text: &str) -> bool {
    const ONES: u64 = u64::MAX / 0xff;
    let bytes = text.as_bytes();
    let Some(last) = bytes.last_chunk() else { return bytes.iter().all(|byte| (b' '..=b'~').contains(byte)) };
    // The high bit comes up in a byte below the space or above the tilde. Only such a byte carries into its neighbour.
    let flaws = |word: &[u8; 8]| {
        let word = u64::from_ne_bytes(*word);
        word | word.wrapping_sub(ONES * 0x20) | word.wrapping_add(ONES)
    };
    bytes.as_chunks().0.iter().fold(flaws(last), |found, word| found | flaws(word)) & (ONES * 0x80) == 0
}

/// `stays` gets the text from a control character on.
#[inline(never)]
fn escaped(text: &str, stays: impl Fn(&str) -> bool) -> Cow<'_, str> {
    let must_go = |&(at, c): &(usize, char)| is_control(c) && !stays(&text[at..]);
    let mut out = String::new();
    let mut copied = 0;
    for (at, c) in text.char_indices().filter(must_go) {
        out.push_str(&text[copied..at]);
        copied = at + c.len_utf8();
        match c {
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            // Writing to a string can't fail.
            _ => _ = write!(out, "\\u{:04x}", u32::from(c)),
        }
    }
    if copied == 0 { Cow::Borrowed(text) } else { Cow::Owned(out + &text[copied..]) }
}

/// Passes text on as [`lines`] makes it. Each write must consist of whole characters, as those of `write!` do.
#[derive(Debug)]
pub struct Writer<W>(pub W);

impl<W: io::Write> io::Write for Writer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(lines(&String::from_utf8_lossy(bytes)).as_bytes()).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Like `std::print!`, but escapes control characters.
#[macro_export]
macro_rules! print {
    ($($words:tt)+) => { ::std::print!("{}", $crate::printable::lines(&::std::format!($($words)+))) };
}

/// Like `std::println!`, but escapes control characters.
#[macro_export]
macro_rules! println {
    () => { ::std::println!() };
    ($($words:tt)+) => { ::std::println!("{}", $crate::printable::lines(&::std::format!($($words)+))) };
}

/// Like `std::eprint!`, but escapes control characters.
#[macro_export]
macro_rules! eprint {
    ($($words:tt)+) => { ::std::eprint!("{}", $crate::printable::lines(&::std::format!($($words)+))) };
}

/// Like `std::eprintln!`, but escapes control characters.
#[macro_export]
macro_rules! eprintln {
    () => { ::std::eprintln!() };
    ($($words:tt)+) => { ::std::eprintln!("{}", $crate::printable::lines(&::std::format!($($words)+))) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_can_steer_a_terminal_or_leave_its_line() {
        let text = "\u{1b}[2J\u{fc}\t\r\nb\rc\u{9b}\u{7f}\u{202e}\n";
        assert_eq!(line(text), "\\u001b[2J\u{fc}\t\\r\\nb\\rc\\u009b\\u007f\\u202e\\n");
        assert_eq!(lines(text), "\\u001b[2J\u{fc}\t\r\nb\\rc\\u009b\\u007f\\u202e\n");
        assert!(matches!(line("plain \u{fc}"), Cow::Borrowed(_)));
    }

    #[test]
    fn each_character_is_judged_at_each_place() {
        for (len, c) in (1..26).flat_map(|len| ('\0'..'\u{100}').map(move |c| (len, c))) {
            for at in 0..len {
                let text: String = (0..len).map(|place| if place == at { c } else { [' ', '~'][place % 2] }).collect();
                assert_eq!(is_plain(&text), (' '..='~').contains(&c), "{text:?}");
            }
        }
    }
}
