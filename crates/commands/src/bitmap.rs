//! Commands on bitmaps, which are strings. Bit 0 is the highest bit of the first byte.

pub(crate) mod bit;
pub(crate) mod field;
pub(crate) mod operate;
pub(crate) mod search;

use crate::{Args, CommandError, Outcome, Spec};

const BITMAP: Spec = Spec { group: crate::Group::Bitmap, ..Spec::BLANK };

/// A range as BITCOUNT and BITPOS take it: both ends are included, and negative indices count from the end.
#[derive(Debug, Clone, Copy)]
struct Range {
    start: i64,
    end: i64,
    /// Whether the indices count bits; otherwise they count bytes.
    of_bits: bool,
}

impl Range {
    /// Parses `[start [end [BYTE | BIT]]]` from the argument at `at` on. A missing bound is the start or end of the
    /// string.
    fn parse(args: Args<'_>, at: usize) -> Outcome<Range> {
        let mut range = Range { start: 0, end: -1, of_bits: false };
        if args.len() > at + 3 {
            return Err(CommandError::Syntax);
        }
        if args.len() > at {
            range.start = args.int(at)?;
        }
        if args.len() > at + 2 {
            range.of_bits = args.choice(at + 2, &[("BIT", true), ("BYTE", false)]).ok_or(CommandError::Syntax)?;
        }
        if args.len() > at + 1 {
            range.end = args.int(at + 1)?;
        }
        Ok(range)
    }

    /// The range in a string of `len` bytes, as the index of the first bit and that after the last one. `None` if it is
    /// empty.
    fn bits(self, len: usize) -> Option<(usize, usize)> {
        let (total, unit) = if self.of_bits { (len * 8, 1) } else { (len, 8) };
        let span = crate::span::of_string(self.start, self.end, total);
        (!span.is_empty()).then_some((span.start * unit, span.end * unit))
    }
}
