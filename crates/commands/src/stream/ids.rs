//! Parses the ids in requests.

use quorate_values::{StreamId, parse_u64_leniently};

use crate::{CommandError, Outcome};

pub(super) const INVALID: CommandError =
    CommandError::text("ERR Invalid stream ID specified as stream command argument");

/// Parses `ms-seq`, or `ms` alone, which gets the sequence number `seq`.
pub(super) fn complete(text: &[u8], seq: u64) -> Outcome<StreamId> {
    let parts = match text.iter().position(|&byte| byte == b'-') {
        None => parse_u64_leniently(text).zip(Some(seq)),
        Some(dash) => parse_u64_leniently(&text[..dash]).zip(parse_u64_leniently(&text[dash + 1..])),
    };
    parts.map(|(ms, seq)| StreamId { ms, seq }).ok_or(INVALID)
}

/// As [`complete`], with the default sequence number 0.
pub(super) fn strict(text: &[u8]) -> Outcome<StreamId> {
    complete(text, 0)
}

/// As [`complete`], and accepts `-` and `+` for the lowest and the highest id.
pub(super) fn bound(text: &[u8], seq: u64) -> Outcome<StreamId> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        text => complete(text, seq),
    }
}

/// The first id of an interval. With `(` in front, the interval begins after the named id.
pub(super) fn start(text: &[u8]) -> Outcome<StreamId> {
    match text.strip_prefix(b"(").filter(|rest| !rest.is_empty()) {
        None => bound(text, 0),
        // Only a complete id can be excluded, and not - or +.
        Some(rest) => strict(rest)?.next().ok_or(CommandError::text("ERR invalid start ID for the interval")),
    }
}

/// The last id of an interval. With `(` in front, the interval ends before the named id.
pub(super) fn end(text: &[u8]) -> Outcome<StreamId> {
    match text.strip_prefix(b"(").filter(|rest| !rest.is_empty()) {
        None => bound(text, u64::MAX),
        Some(rest) => {
            complete(rest, u64::MAX)?.previous().ok_or(CommandError::text("ERR invalid end ID for the interval"))
        }
    }
}

/// The id that XADD asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    /// `*`: an id from the current time.
    Any,
    /// `ms-*`: the next id of that millisecond.
    Within(u64),
    /// Exactly this id.
    This(StreamId),
}

pub(super) fn wanted(text: &[u8]) -> Outcome<Wanted> {
    match text {
        b"*" => Ok(Wanted::Any),
        text => match text.strip_suffix(b"-*") {
            Some(ms) => parse_u64_leniently(ms).map(Wanted::Within).ok_or(INVALID),
            None => strict(text).map(Wanted::This),
        },
    }
}
