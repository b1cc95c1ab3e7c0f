//! The arguments `FIELDS numfields field [field ...]`, which commands since Redis 7.4 use.

use crate::{Args, CommandError, Outcome};

/// The error for a `numfields` that is not a positive number. Its text depends on the command.
pub(super) type Wording = &'static str;

pub(super) const MISSING: CommandError =
    CommandError::text("ERR Mandatory argument FIELDS is missing or not at the right position");
const MISMATCH: CommandError = CommandError::text("ERR The `numfields` parameter must match the number of arguments");

/// The arguments after `FIELDS numfields`, which stands at `at`. There must be exactly `numfields` groups of `each`
/// arguments.
pub(super) fn parse<'a>(args: Args<'a>, at: usize, each: usize, wording: Wording) -> Outcome<&'a [&'a [u8]]> {
    if !args.is(at, "FIELDS") {
        return Err(MISSING);
    }
    let count = args.positive(at + 1).ok_or(CommandError::text(wording))?;
    let words = args.from(at + 2);
    if count.checked_mul(each) == Some(words.len()) { Ok(words) } else { Err(MISMATCH) }
}

/// As [`parse`], for a command whose options may stand before and behind the fields, from `at` on. `option` reads the
/// option at an index and returns its number of arguments, or `None` if there is none. `unknown` is the error for such
/// a word before the fields.
pub(super) fn parse_among<'a>(
    args: Args<'a>,
    mut at: usize,
    (each, wording): (usize, Wording),
    unknown: CommandError,
    mut option: impl FnMut(usize) -> Option<usize>,
) -> Outcome<&'a [&'a [u8]]> {
    while at < args.len() && !args.is(at, "FIELDS") {
        at += option(at).ok_or_else(|| unknown.clone())?;
    }
    let count = args.count(at + 1);
    let end = count.map_or(args.len(), |count| count.saturating_mul(each).saturating_add(at + 2).min(args.len()));
    let fields = parse(Args::new(&args.words()[..end]), at, each, wording)?;
    at = end;
    while at < args.len() {
        at += option(at).ok_or(MISMATCH)?;
    }
    Ok(fields)
}

/// Builds a request from `head`, `FIELDS`, `count` and `words`.
pub(super) fn request<'a>(head: &[&'a [u8]], count: &'a str, words: &[&'a [u8]]) -> Vec<&'a [u8]> {
    [head, &[b"FIELDS", count.as_bytes()], words].concat()
}
