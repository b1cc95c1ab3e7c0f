//! Splits a line into words, and quotes words. redis.conf and the manifest of append-only files have the same quotes.

/// Splits `line` into words at blanks. `"..."` may contain the escapes `\n \r \t \b \a \" \\ \xHH`, and `'...'` only
/// `\'`.
///
/// `None` if a quote is not closed, or if anything but a blank follows a closing quote.
pub fn split_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    let mut rest = line;
    loop {
        while let [first, tail @ ..] = rest
            && is_blank(*first)
        {
            rest = tail;
        }
        if rest.is_empty() {
            return Some(words);
        }
        let mut word = Vec::new();
        rest = take_word(rest, &mut word)?;
        words.push(word);
    }
}

fn is_blank(byte: u8) -> bool {
    byte.is_ascii_whitespace() || byte == 0x0b || byte == 0
}

fn take_word<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        match rest {
            [] => return Some(rest),
            [quote @ (b'"' | b'\''), tail @ ..] => return after_quote(take_quoted(*quote, tail, word)?),
            [byte, ..] if is_blank(*byte) => return Some(rest),
            [byte, tail @ ..] => {
                word.push(*byte);
                rest = tail;
            }
        }
    }
}

/// Appends the text up to the closing `quote` to `word`. Returns the text after the quote; `None` if it is not closed.
pub fn take_quoted<'a>(quote: u8, mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, tail) = match (quote, rest) {
            (_, []) => return None,
            (_, [byte, tail @ ..]) if *byte == quote => return Some(tail),
            (b'"', [b'\\', b'x', high, low, tail @ ..]) if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                ((hex_value(*high) << 4) | hex_value(*low), tail)
            }
            (b'"', [b'\\', escaped, tail @ ..]) => (unescaped(*escaped), tail),
            (b'\'', [b'\\', b'\'', tail @ ..]) => (b'\'', tail),
            (_, [byte, tail @ ..]) => (*byte, tail),
        };
        word.push(byte);
        rest = tail;
    }
}

fn unescaped(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    }
}

fn after_quote(rest: &[u8]) -> Option<&[u8]> {
    rest.first().is_none_or(|byte| is_blank(*byte)).then_some(rest)
}

fn hex_value(digit: u8) -> u8 {
    (digit as char).to_digit(16).map_or(0, |value| value as u8)
}

/// The word in double quotes, even if it does not need them.
pub fn always_quoted(word: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(word.len() + 2);
    push_quoted(&mut out, word);
    out
}

/// Appends `word` in quotes, with everything escaped that is not printable ASCII.
pub fn push_quoted(out: &mut Vec<u8>, word: &[u8]) {
    out.push(b'"');
    for &byte in word {
        match byte {
            b'\\' | b'"' => out.extend([b'\\', byte]),
            0x07 => out.extend(b"\\a"),
            0x08 => out.extend(b"\\b"),
            b' '..=b'~' => out.push(byte),
            _ => out.extend(byte.escape_ascii()),
        }
    }
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Option<Vec<String>> {
        split_words(line.as_bytes())
            .map(|words| words.into_iter().map(|word| String::from_utf8_lossy(&word).into_owned()).collect())
    }

    #[test]
    fn words_are_cut_at_blanks_and_quotes_keep_them_together() {
        assert_eq!(words("  set  k\tv \r\n"), Some(vec!["set".into(), "k".into(), "v".into()]));
        assert_eq!(
            words(r#"set k "a b\x41\n" 'it\'s'"#),
            Some(vec!["set".into(), "k".into(), "a bA\n".into(), "it's".into()])
        );
        assert_eq!(words(r#""""#), Some(vec![String::new()]));
        assert_eq!(words(""), Some(vec![]));
    }

    #[test]
    fn what_can_not_be_printed_is_escaped() {
        assert_eq!(always_quoted(b"a\x00\n\r\t\x07\x08'\"\\\x7f\xe4~"), br#""a\x00\n\r\t\a\b'\"\\\x7f\xe4~""#);
    }

    #[test]
    fn unbalanced_quotes_are_refused() {
        assert_eq!(words(r#"set "k"#), None);
        assert_eq!(words(r#"set "k"v"#), None);
        assert_eq!(words("set 'k"), None);
    }
}
