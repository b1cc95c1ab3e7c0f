//! Parses the bounds of ranges.

use quorate_values::{LexBound, LexRange, ScoreBound, ScoreRange, parse_double_bound};

use crate::{CommandError, Outcome};

/// Parses a range of scores: `(1` excludes the score 1, `1` includes it.
pub(super) fn score_range(min: &[u8], max: &[u8]) -> Outcome<ScoreRange> {
    let bound = |text: &[u8]| match text {
        [b'(', rest @ ..] => parse_double_bound(rest).map(ScoreBound::Excluded),
        _ => parse_double_bound(text).map(ScoreBound::Included),
    };
    let range = bound(min).zip(bound(max));
    range.map(|(min, max)| ScoreRange { min, max }).ok_or(CommandError::MinMaxNotFloat)
}

/// Parses a range of members: `[a` includes the member, `(a` excludes it, `-` and `+` set no bound.
pub(super) fn lex_range<'a>(min: &'a [u8], max: &'a [u8]) -> Outcome<LexRange<'a>> {
    fn bound(text: &[u8]) -> Option<LexBound<'_>> {
        match text {
            b"-" => Some(LexBound::First),
            b"+" => Some(LexBound::Last),
            [b'[', member @ ..] => Some(LexBound::Included(member)),
            [b'(', member @ ..] => Some(LexBound::Excluded(member)),
            _ => None,
        }
    }
    let range = bound(min).zip(bound(max));
    range.map(|(min, max)| LexRange { min, max }).ok_or(CommandError::MinMaxNotString)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_read_or_refused() {
        assert_eq!(score_range(b"(1", b"+inf").map(|range| range.min), Ok(ScoreBound::Excluded(1.0)));
        for text in ["((1", "x", "nan", "(nan", "1 "] {
            assert_eq!(score_range(text.as_bytes(), b"0"), Err(CommandError::MinMaxNotFloat), "{text}");
            assert_eq!(score_range(b"0", text.as_bytes()), Err(CommandError::MinMaxNotFloat), "{text}");
        }
        assert_eq!(lex_range(b"[", b"(+").map(|range| range.max), Ok(LexBound::Excluded(b"+")));
        for text in ["", "a", "+x", "-x"] {
            assert_eq!(lex_range(text.as_bytes(), b"+"), Err(CommandError::MinMaxNotString), "{text}");
        }
    }
}
