//! Makes the relative expiry times absolute that Redis sends before version 7. A replay may come days later.

use quorate_stdx::UnixMs;

const SECOND_MS: i64 = 1000;

/// The request with an absolute time; `None` if it has no relative one. `name` is its command in lower case.
///
/// # Panics
/// The request has too few words for its command.
pub fn made_absolute(name: &str, words: &[&[u8]], now: UnixMs) -> Option<Vec<Vec<u8>>> {
    let deadline = |index: usize, unit_ms: i64| {
        let amount: i64 = std::str::from_utf8(words.get(index)?).ok()?.parse().ok()?;
        Some(now.0.saturating_add(amount.saturating_mul(unit_ms)).max(1).to_string().into_bytes())
    };
    let find = |first: usize, option: &[u8]| (first..words.len()).find(|at| words[*at].eq_ignore_ascii_case(option));
    let join = |parts: &[&[&[u8]]]| parts.concat().into_iter().map(<[u8]>::to_vec).collect();
    let unit_ms = if name.starts_with('p') { 1 } else { SECOND_MS };
    Some(match name {
        "expire" | "pexpire" => join(&[&[b"PEXPIREAT", words[1], &deadline(2, unit_ms)?], &words[3..]]),
        "setex" | "psetex" => join(&[&[b"SET", words[1], words[3], b"PXAT", &deadline(2, unit_ms)?]]),
        "set" => {
            let (at, unit_ms) = find(3, b"ex").map(|at| (at, SECOND_MS)).or_else(|| Some((find(3, b"px")?, 1)))?;
            join(&[&words[..at], &[b"PXAT", &deadline(at + 1, unit_ms)?], &words[at + 2..]])
        }
        "restore" | "restore-asking" if words[2] != b"0" && find(4, b"absttl").is_none() => {
            join(&[&words[..2], &[&deadline(2, 1)?], &words[3..], &[b"ABSTTL"]])
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_relative_times_change() {
        for (request, expected) in [
            ("expire k 2", "PEXPIREAT k 7000"),
            ("pexpire k -9000", "PEXPIREAT k 1"),
            ("setex k 2 v", "SET k v PXAT 7000"),
            ("psetex k 2 v", "SET k v PXAT 5002"),
            ("set k v ex 2 NX", "set k v PXAT 7000 NX"),
            ("set ex px PX 2", "set ex px PXAT 5002"),
            ("restore k 2 v REPLACE", "restore k 5002 v REPLACE ABSTTL"),
            ("restore k 2 v ABSTTL", ""),
            ("restore k 0 v", ""),
            ("set k v PXAT 2", ""),
            ("set k v EX", ""),
        ] {
            let words = Vec::from_iter(request.split(' ').map(str::as_bytes));
            let changed = made_absolute(request.split(' ').next().unwrap(), &words, UnixMs(5000));
            assert_eq!(changed.unwrap_or_default().join(&b' '), expected.as_bytes(), "{request}");
        }
    }
}
