//! Recognizes the keys of `quorate lock` and of the crate `quorate-redlock`, which eviction must spare.
//!
//! Only the data decide. So a lock stays one in every copy: at a replica, in a snapshot, and at another shard. `SET NX PX` alone proves
//! nothing, because caches are filled with it too.

use quorate_keyspace::Record;
use quorate_values::{StrRef, ValueRef, parse_i64};

/// The key of a fencing counter is this prefix, followed by the key of its lock.
const COUNTER_PREFIX: &[u8] = b"redlock:fence:";
const TOKEN_LEN: usize = 40;
/// A token begins with this many random digits. Four zeros and the number of the attempt follow.
const RANDOM_DIGITS: usize = 32;
/// The random part has fewer different digits with a probability below 10^-15. A number padded with zeros often has.
const DIFFERENT_DIGITS_MIN: u32 = 5;

/// Whether the entry is a token with an expiry.
#[inline]
pub fn is_lock(entry: &Record) -> bool {
    entry.expiry().is_some() && matches!(entry.value(), ValueRef::Str(StrRef::Bytes(text)) if is_token(text))
}

fn is_token(text: &[u8]) -> bool {
    if text.len() != TOKEN_LEN || !text[RANDOM_DIGITS..].starts_with(b"0000") {
        return false;
    }
    let mut seen_digits = 0u16;
    for byte in &text[..RANDOM_DIGITS] {
        let Some(digit) = char::from(*byte).to_digit(16) else { return false };
        seen_digits |= 1 << digit;
    }
    seen_digits.count_ones() >= DIFFERENT_DIGITS_MIN
}

/// The value of a fencing counter; `None` for any other entry.
#[inline]
pub fn fence_of(entry: &Record) -> Option<i64> {
    if entry.expiry().is_none() || !entry.key().starts_with(COUNTER_PREFIX) {
        return None;
    }
    let ValueRef::Str(text) = entry.value() else { return None };
    parse_i64(&text.to_vec())
}

/// The key of the lock to which a fencing counter belongs.
pub fn lock_of(counter: &[u8]) -> &[u8] {
    &counter[COUNTER_PREFIX.len()..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_and_padded_numbers_are_no_tokens() {
        assert!(is_token(b"9f86d081884c7d659a2feaa0c55ad01500000001"));
        assert!(!is_token(b"9f86d081884c7d659a2feaa0c55ad015a3bf4f1b"));
        assert!(!is_token(format!("{:040}", 17).as_bytes()));
        assert!(!is_token(b"0000"));
    }
}
