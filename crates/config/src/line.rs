//! Splits a line of redis.conf into arguments, and joins arguments to a line.
//!
//! Inline commands have the same syntax:
//!
//! - Blanks separate arguments. A line that begins with `#` is a comment. A `#` after a value does not begin one.
//! - `"..."` accepts the escapes `\n \r \t \a \b \xHH`; any other `\c` means `c`. `'...'` accepts only `\'`.
//! - A quote may open inside an argument (`a"b c"` is `ab c`). A blank or the end of the line must follow the closing
//!   quote.
//!
//! **Theory.** For all bytes, [`arguments`] reads back the argument that [`quoted`] has written. Quotes are added only
//! where they are necessary, so a rewritten file stays readable.

use quorate_resp::{always_quoted, take_quoted};

/// A quote is not closed, or text follows the closing quote directly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Unbalanced;

pub(crate) fn arguments(line: &[u8]) -> Result<Vec<Vec<u8>>, Unbalanced> {
    let mut rest = line;
    let mut found = Vec::new();
    loop {
        while let [b' ' | b'\t'..=b'\r', after @ ..] = rest {
            rest = after;
        }
        if rest.is_empty() {
            return Ok(found);
        }
        found.push(argument(&mut rest)?);
    }
}

/// Removes the first argument from `rest`, which must not begin with a blank.
fn argument(rest: &mut &[u8]) -> Result<Vec<u8>, Unbalanced> {
    let mut taken = Vec::new();
    loop {
        match **rest {
            [] | [b' ' | b'\t' | b'\n' | b'\r' | 0, ..] => {
                // Skip the separator here, because it may be a NUL, which the caller does not skip.
                *rest = rest.get(1..).unwrap_or_default();
                return Ok(taken);
            }
            [quote @ (b'"' | b'\''), ref inside @ ..] => {
                *rest = take_quoted(quote, inside, &mut taken).ok_or(Unbalanced)?;
                return match rest.first() {
                    None | Some(b' ' | b'\t'..=b'\r') => Ok(taken),
                    Some(_) => Err(Unbalanced),
                };
            }
            [byte, ref after @ ..] => {
                taken.push(byte);
                *rest = after;
            }
        }
    }
}

/// The argument as it is written to a file, in quotes only if necessary.
pub fn quoted(argument: &[u8]) -> Vec<u8> {
    if is_plain(argument) {
        return argument.to_vec();
    }
    always_quoted(argument)
}

/// Whether an argument can be written without quotes at any position of a line.
fn is_plain(argument: &[u8]) -> bool {
    let is_plain_byte = |&byte: &u8| matches!(byte, b'!'..=b'~') && !matches!(byte, b'"' | b'\'' | b'\\');
    argument.first().is_some_and(|&byte| byte != b'#') && argument.iter().all(is_plain_byte)
}

/// The line for these arguments, without a newline.
pub(crate) fn joined<A: AsRef<[u8]>>(arguments: &[A]) -> Vec<u8> {
    let quoted: Vec<Vec<u8>> = arguments.iter().map(|argument| quoted(argument.as_ref())).collect();
    quoted.join(&b' ')
}

/// The lines of a file, without the byte-order mark that some editors write at its beginning.
pub(crate) fn all(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text).split(|&byte| byte == b'\n')
}

/// The arguments of a line; none for a comment, or if its quotes are unbalanced.
pub(crate) fn words(line: &[u8]) -> Vec<Vec<u8>> {
    let line = trimmed(line);
    if line.starts_with(b"#") { Vec::new() } else { arguments(line).unwrap_or_default() }
}

/// The value of a line that has the directive `name` and one argument.
pub(crate) fn value_of(name: &[u8], line: &[u8]) -> Option<Vec<u8>> {
    let [own, value] = words(line).try_into().ok()?;
    own.eq_ignore_ascii_case(name).then_some(value)
}

/// Removes blanks at both ends, for messages and for the comparison with `#`.
pub(crate) fn trimmed(line: &[u8]) -> &[u8] {
    let is_blank = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
    let start = line.iter().position(|byte| !is_blank(byte)).unwrap_or(line.len());
    let end = line.iter().rposition(|byte| !is_blank(byte)).map_or(start, |last| last + 1);
    &line[start..end]
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check(line: &str, expected: &[&str]) {
        let expected: Vec<Vec<u8>> = expected.iter().map(|argument| argument.as_bytes().to_vec()).collect();
        assert_eq!(arguments(line.as_bytes()), Ok(expected), "{line}");
    }

    #[test]
    fn blanks_of_every_kind_separate_arguments() {
        check("", &[]);
        check(" \t\x0b\x0c\r\n", &[]);
        check("port 6379", &["port", "6379"]);
        check("  save\t900   1 \r", &["save", "900", "1"]);
        check("a\0b", &["a", "b"]);
    }

    #[test]
    fn quotes_hold_blanks_and_escapes_stand_for_bytes() {
        check(r#"a "b c" 'd "e'"#, &["a", "b c", "d \"e"]);
        check(r#""\x41\n\r\t\b\a\q\"\\" x"#, &["A\n\r\t\x08\x07q\"\\", "x"]);
        check(r"'a\'b\n'", &["a'b\\n"]);
        check(r#""" ''"#, &["", ""]);
        check(r#"a"b c" d"#, &["ab c", "d"]);
        check(r#""\xZZ""#, &["xZZ"]);
    }

    #[test]
    fn quotes_that_do_not_end_or_run_into_text_are_refused() {
        for line in ["\"a", "'a", "\"a\"b", "'a'b'", "\"a\"#c", "\"\\", "\"\\\"", "x \""] {
            assert_eq!(arguments(line.as_bytes()), Err(Unbalanced), "{line}");
        }
    }

    #[test]
    fn only_what_would_read_differently_is_quoted() {
        assert_eq!(joined(&["save", "900", "a b", "", "#x", "x#", "*&{}"]), br##"save 900 "a b" "" "#x" x# *&{}"##);
        assert_eq!(quoted(b"a\"\\\xff\n"), br#""a\"\\\xff\n""#);
    }

    #[test]
    fn trimming_leaves_inner_blanks() {
        assert_eq!(trimmed(b" \t a b\r\n"), b"a b");
        assert_eq!(trimmed(b" \r"), b"");
    }

    proptest! {
        #[test]
        fn what_is_written_reads_the_same(written in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..12), 1..5)) {
            let line = joined(&written);
            prop_assert!(!line.contains(&b'\n') && line[0] != b'#');
            prop_assert_eq!(trimmed(&line), &line[..]);
            prop_assert_eq!(arguments(&line), Ok(written));
        }

        #[test]
        fn any_bytes_split_without_panic(
            line in prop::collection::vec(prop_oneof![prop::sample::select(b"\"'\\x \0".to_vec()), any::<u8>()], 0..40)
        ) {
            if let Ok(found) = arguments(&line) {
                prop_assert_eq!(arguments(&joined(&found)), Ok(found));
            }
        }
    }
}
