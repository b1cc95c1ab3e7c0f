//! Expiries in arguments: in seconds or milliseconds, from now or since 1970.

use quorate_stdx::UnixMs;
use quorate_values::parse_i64;

use crate::{Args, CommandError, Outcome};

/// The unit of an expiry, and the time from which it counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    /// Seconds from now.
    Seconds,
    /// Milliseconds from now.
    Milliseconds,
    /// Seconds since 1970.
    UnixSeconds,
    /// Milliseconds since 1970.
    UnixMilliseconds,
}

impl Unit {
    /// The unit for the option EX, PX, EXAT or PXAT, ignoring case.
    pub(crate) fn of(word: &[u8]) -> Option<Unit> {
        let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
        if is(b"EX") {
            Some(Unit::Seconds)
        } else if is(b"PX") {
            Some(Unit::Milliseconds)
        } else if is(b"EXAT") {
            Some(Unit::UnixSeconds)
        } else if is(b"PXAT") {
            Some(Unit::UnixMilliseconds)
        } else {
            None
        }
    }

    /// Converts `value` to a point in time; `None` if that exceeds 64 bits.
    pub(crate) fn at(self, value: i64, now: UnixMs) -> Option<UnixMs> {
        match self {
            Unit::Seconds => value.checked_mul(1000)?.checked_add(now.0),
            Unit::Milliseconds => value.checked_add(now.0),
            Unit::UnixSeconds => value.checked_mul(1000),
            Unit::UnixMilliseconds => Some(value),
        }
        .map(UnixMs)
    }
}

/// Parses an expiry, which must be positive and in range. Errors name `command`.
pub(crate) fn parse(text: &[u8], unit: Unit, now: UnixMs, command: &'static str) -> Outcome<UnixMs> {
    let value = parse_i64(text).ok_or(CommandError::NotInteger)?;
    if value <= 0 {
        return Err(CommandError::InvalidExpire(command));
    }
    unit.at(value, now).ok_or(CommandError::InvalidExpire(command))
}

/// The expiry options of a command. Their value is not parsed yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wish<'a> {
    /// No option.
    None,
    /// KEEPTTL or PERSIST. Each command takes only one of the two.
    Word,
    /// EX, PX, EXAT or PXAT with its value.
    At(Unit, &'a [u8]),
}

impl<'a> Wish<'a> {
    /// Reads the expiry option at `at`, and returns its number of arguments. `word` is the option without a value that
    /// the command takes. `None` if the argument is no such option, or contradicts an earlier one. An option may be
    /// repeated; the last value counts.
    pub(crate) fn option(&mut self, args: Args<'a>, at: usize, word: &str) -> Option<usize> {
        if args.is(at, word) {
            return matches!(self, Wish::None | Wish::Word).then(|| {
                *self = Wish::Word;
                1
            });
        }
        let unit = Unit::of(args.get(at)?)?;
        let agrees = match self {
            Wish::None => true,
            Wish::Word => false,
            Wish::At(before, _) => *before == unit,
        };
        let value = args.get(at + 1).filter(|_| agrees)?;
        *self = Wish::At(unit, value);
        Some(2)
    }
}
