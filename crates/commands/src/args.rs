//! A command's arguments, its name at index 0.

use quorate_stdx::UnixMs;
use quorate_values::{LongDouble, parse_double, parse_double_bound, parse_i64};

use crate::{CommandError, Outcome};

pub(crate) const NO_KEYS: CommandError = CommandError::text("ERR numkeys should be greater than 0");

/// The arguments of one request. Borrows the words.
#[derive(Debug, Clone, Copy)]
pub struct Args<'a>(&'a [&'a [u8]]);

impl<'a> Args<'a> {
    /// `words` begins with the command's name. Panics if it is empty.
    pub fn new(words: &'a [&'a [u8]]) -> Args<'a> {
        assert!(!words.is_empty(), "an empty request is skipped before it gets here");
        Args(words)
    }

    /// The arguments, with the command's name at index 0.
    pub fn words(self) -> &'a [&'a [u8]] {
        self.0
    }

    /// Panics if there is no argument at `index`. The arity check guarantees the declared ones.
    #[inline]
    pub fn at(self, index: usize) -> &'a [u8] {
        self.0[index]
    }

    pub fn get(self, index: usize) -> Option<&'a [u8]> {
        self.0.get(index).copied()
    }

    /// Counts the command's name too.
    #[inline]
    pub fn len(self) -> usize {
        self.0.len()
    }

    /// Always false, because the name is always there.
    pub fn is_empty(self) -> bool {
        false
    }

    /// The arguments from `index` on; empty if there are none.
    pub fn from(self, index: usize) -> &'a [&'a [u8]] {
        self.0.get(index..).unwrap_or(&[])
    }

    /// Whether the argument at `index` equals `word`, ignoring case.
    #[inline]
    pub fn is(self, index: usize, word: &str) -> bool {
        self.0.get(index).is_some_and(|argument| argument.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// Parses the argument at `index` as a 64-bit integer. A missing argument is an error too.
    pub fn int(self, index: usize) -> Outcome<i64> {
        self.get(index).and_then(parse_i64).ok_or(CommandError::NotInteger)
    }

    /// The argument at `index` as a count; `None` if it is missing, negative or no integer.
    #[inline]
    pub fn count(self, index: usize) -> Option<usize> {
        usize::try_from(self.int(index).ok()?).ok()
    }

    /// As [`Args::count`], but refuses 0 too.
    pub(crate) fn positive(self, index: usize) -> Option<usize> {
        self.count(index).filter(|count| *count > 0)
    }

    /// The meaning of the argument at `index`, if it is one of `words`.
    pub fn choice<T: Copy>(self, index: usize, words: &[(&str, T)]) -> Option<T> {
        words.iter().find(|(word, _)| self.is(index, word)).map(|(_, meaning)| *meaning)
    }

    /// As [`Args::int`], but returns `error` for a value outside of `low` to `high`, both included.
    pub fn int_within(self, index: usize, low: i64, high: i64, error: CommandError) -> Outcome<i64> {
        let value = self.int(index)?;
        if (low..=high).contains(&value) { Ok(value) } else { Err(error) }
    }

    /// As [`Args::int`], but refuses the lowest integer, which has no opposite.
    pub fn negatable(self, index: usize) -> Outcome<i64> {
        const RANGE: CommandError = CommandError::text(
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        );
        self.int_within(index, -i64::MAX, i64::MAX, RANGE)
    }

    pub fn int32(self, index: usize) -> Outcome<i32> {
        const BOUNDS: CommandError =
            CommandError::text("ERR value is out of range, value must between -2147483648 and 2147483647");
        i32::try_from(self.int(index)?).map_err(|_| BOUNDS)
    }

    /// Parses the argument at `index` as a timeout in seconds, and returns when it ends. `None` (0 seconds) is no
    /// timeout.
    pub fn deadline(self, index: usize, now: UnixMs) -> Outcome<Option<UnixMs>> {
        let text = self.get(index).ok_or(CommandError::TimeoutNotFloat)?;
        // Redis reads a `long double`, which can be larger than any double.
        let beyond = || LongDouble::parse(text).and(parse_double_bound(text)).filter(|seconds| seconds.is_infinite());
        let seconds = parse_double(text).or_else(beyond).ok_or(CommandError::TimeoutNotFloat)?;
        let wait = (seconds * 1000.0).ceil();
        // The largest double below 2^63.
        if wait > 9_223_372_036_854_774_784.0 {
            return Err(CommandError::TimeoutOutOfRange);
        }
        match wait as i64 {
            ..0 => Err(CommandError::TimeoutNegative),
            0 => Ok(None),
            wait => now.0.checked_add(wait).map(|at| Some(UnixMs(at))).ok_or(CommandError::TimeoutOutOfRange),
        }
    }
}

/// Parses the `[LIMIT limit]` of SINTERCARD and ZINTERCARD from the argument at `from` on. 0 is no limit.
pub(crate) fn parse_limit(args: Args<'_>, from: usize) -> Outcome<usize> {
    let mut limit = 0;
    for at in (from..args.len()).step_by(2) {
        if !args.is(at, "LIMIT") || at + 1 == args.len() {
            return Err(CommandError::Syntax);
        }
        limit = args.count(at + 1).ok_or(CommandError::text("ERR LIMIT can't be negative"))?;
    }
    Ok(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_rounded_up_and_has_bounds() {
        let deadline = |text: &str| Args::new(&[text.as_bytes()]).deadline(0, UnixMs(10)).map(|at| at.map(|at| at.0));
        assert_eq!(deadline("0"), Ok(None));
        assert_eq!(deadline("-0.0"), Ok(None));
        assert_eq!(deadline("1.5"), Ok(Some(1510)));
        assert_eq!(deadline("0.0001"), Ok(Some(11)));
        assert_eq!(deadline("-1"), Err(CommandError::TimeoutNegative));
        assert_eq!(deadline("-inf"), Err(CommandError::TimeoutNegative));
        assert_eq!(deadline("x"), Err(CommandError::TimeoutNotFloat));
        assert_eq!(deadline("0x7FFFFFFFFFFFFF"), Err(CommandError::TimeoutOutOfRange));
        assert_eq!(deadline("inf"), Err(CommandError::TimeoutOutOfRange));
        assert_eq!(deadline("1e400"), Err(CommandError::TimeoutOutOfRange));
        assert_eq!(deadline("-1e400"), Err(CommandError::TimeoutNegative));
        assert_eq!(deadline("1e5000"), Err(CommandError::TimeoutNotFloat));
        assert_eq!(deadline("9223372036854775"), Err(CommandError::TimeoutOutOfRange));
    }
}
