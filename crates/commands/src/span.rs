//! Ranges as requests give them: both ends are included, and negative indices count from the end.

use std::ops::Range;

/// The indices from `start` to `end` among `len` elements of a list or sorted set.
#[inline]
pub(crate) fn of_elements(start: i64, end: i64, len: usize) -> Range<usize> {
    let len = i64::try_from(len).unwrap_or(i64::MAX);
    let absolute = |index: i64| if index < 0 { index + len } else { index };
    let start = absolute(start).max(0);
    let end = absolute(end).min(len - 1);
    if start > end { 0..0 } else { start as usize..end as usize + 1 }
}

/// The same among `len` bytes or bits of a string. Here an `end` before the string stands for its first element.
#[inline]
pub(crate) fn of_string(start: i64, end: i64, len: usize) -> Range<usize> {
    if start < 0 && end < 0 && start > end { 0..0 } else { of_elements(start, end.max(-(len as i64)), len) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indices_are_those_of_redis() {
        for (start, end, expected) in [
            (0, -1, 0..5),
            (1, 1, 1..2),
            (1, 3, 1..4),
            (-2, -1, 3..5),
            (-100, 1, 0..2),
            (-100, 100, 0..5),
            (3, 100, 3..5),
            (3, 2, 0..0),
            (5, 9, 0..0),
            (0, -6, 0..0),
            (i64::MIN, i64::MAX, 0..5),
            (i64::MAX, i64::MIN, 0..0),
        ] {
            assert_eq!(of_elements(start, end, 5), expected, "{start} {end}");
        }
        assert_eq!(of_elements(0, -1, 0), 0..0);
    }
}
