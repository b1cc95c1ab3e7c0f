//! Keys and values are bytes. The page shows them as text, and sends the name of a key back, so the text must keep every byte.

use std::fmt::Write as _;

use serde_json::{Value, json};

/// The longest element of a value that is shown as a whole, in bytes.
const LONGEST: usize = 512;

/// Writes readable characters as they are, a backslash as `\\`, and all other bytes as `\xHH`.
pub(super) fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => text.push_str("\\\\"),
                c if is_hidden(c) => push_hex(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes()),
                c => text.push(c),
            }
        }
        push_hex(&mut text, chunk.invalid());
    }
    text
}

/// Reads the text that [`escape`] writes. None if a backslash is followed by anything else.
pub(super) fn unescape(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    loop {
        let (byte, length) = match rest {
            [] => return Some(bytes),
            [b'\\', b'\\', ..] => (b'\\', 2),
            [b'\\', b'x', high, low, ..] => (u8::try_from(digit(high)? * 16 + digit(low)?).ok()?, 4),
            [b'\\', ..] => return None,
            [byte, ..] => (*byte, 1),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
}

/// An element of a value for the page: its text. If it is long, its beginning with its length in bytes.
pub(super) fn element(bytes: &[u8]) -> Value {
    match bytes.get(..LONGEST) {
        Some(begin) if bytes.len() > LONGEST => json!({ "text": escape(begin), "bytes": bytes.len() }),
        _ => json!(escape(bytes)),
    }
}

fn push_hex(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        // Writing to a string can't fail.
        let _ = write!(text, "\\x{byte:02x}");
    }
}

/// Whether a character is invisible, or changes the order of others. It could make one key look like another.
fn is_hidden(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    #[test]
    fn text_stays_readable_and_everything_else_becomes_visible() {
        for (bytes, text) in [
            ("user:17 é 漢".as_bytes(), "user:17 é 漢"),
            (b"a\\b\r\n\xff", r"a\\b\x0d\x0a\xff"),
            ("x\u{202e}y".as_bytes(), r"x\xe2\x80\xaey"),
        ] {
            assert_eq!(escape(bytes), text);
        }
        for bad in [r"\", r"\n", r"\x1", r"\xgg", r"a\"] {
            assert_eq!(unescape(bad), None, "{bad}");
        }
        assert_eq!(element(&[b'a'; 513]), json!({ "text": "a".repeat(512), "bytes": 513 }));
    }

    #[test]
    fn every_byte_comes_back() {
        let mut rng = Rng::new(7);
        let pieces: [&[u8]; 8] = [b"\\", b"x", b"4", b"\xc3", b"\xa9", "é".as_bytes(), b"\0", "\u{feff}".as_bytes()];
        for _ in 0..5000 {
            let count = rng.below(12);
            let bytes: Vec<u8> = (0..count)
                .flat_map(|_| match rng.below(2) {
                    0 => pieces[rng.below(8) as usize].to_vec(),
                    _ => vec![rng.next_u64() as u8],
                })
                .collect();
            let text = escape(&bytes);
            assert_eq!(unescape(&text), Some(bytes), "{text}");
            assert!(!text.contains(is_hidden), "{text:?}");
        }
    }
}
