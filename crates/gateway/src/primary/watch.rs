//! Decides from a log whether keys may have changed since a client has watched them at an earlier primary, or on an earlier link.

use std::collections::BTreeSet;

use quorate_stdx::{Lineage, Offset, ReplId};

use crate::wire::query::LogPosition;
use crate::wire::scanner::Scanner;

/// These commands of a replication stream change no key.
const WITHOUT_KEYS: [&str; 5] = ["ping", "select", "replconf", "publish", "spublish"];
/// These can change keys that they don't name.
const ON_ANY_KEY: [&str; 9] =
    ["flushall", "flushdb", "swapdb", "sflush", "trimslots", "cluster", "debug", "eval", "evalsha"];

/// The offset in the log of `shard` behind which each write is later than the watch. `None` if that log has another history.
pub fn start_of_search(since: LogPosition, shard: ReplId, lineage: &Lineage) -> Option<Offset> {
    let (_, branch_end) = lineage.branch_ends().find(|(id, _)| *id == since.branch && shard == since.shard)?;
    // A failover may have cut off writes before the watch. No client has seen them.
    Some(Offset(since.offset).min(branch_end))
}

/// Whether one of the requests in `pieces` may change one of these keys. Any argument counts as a key, in any database.
pub fn may_change<'l>(pieces: impl Iterator<Item = &'l [u8]>, keys: &[&[u8]]) -> bool {
    find_change(Scanner::new(pieces, Offset(0)), keys).unwrap_or(true)
}

fn find_change<'l>(mut log: Scanner<'l, impl Iterator<Item = &'l [u8]>>, keys: &[&[u8]]) -> Option<bool> {
    let longest = keys.iter().map(|key| key.len()).max()? as u64;
    let keys = BTreeSet::from_iter(keys.iter().copied());
    loop {
        match log.has_request() {
            Some(true) => {}
            Some(false) => return Some(false),
            // Filler stands only for requests that change no data.
            None => continue,
        }
        let argument_count = log.read_name()?;
        let is_among = |names: &[&str]| names.iter().any(|name| log.name.eq_ignore_ascii_case(name.as_bytes()));
        if is_among(&ON_ANY_KEY) {
            return Some(true);
        }
        let has_keys = !is_among(&WITHOUT_KEYS);
        for _ in 0..argument_count {
            let is_read = log.read_word(longest)?;
            if has_keys && is_read && keys.contains(log.text.as_slice()) {
                return Some(true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_that_names_a_key_or_may_use_any_counts_as_a_change() {
        for (requests, is_change) in [
            ("SET locker 1; PUBLISH lock 1; PING lock; MULTI; DEL a; EXEC", false),
            ("SET a 1; RENAME a lock", true),
            ("MULTI; unlink lock; EXEC", true),
            ("SET a 1; flushDB", true),
            ("SWAPDB 0 1", true),
        ] {
            let mut log = vec![b'\n'; 200];
            for request in requests.split("; ") {
                quorate_resp::encode_request(&mut log, &Vec::from_iter(request.split(' ')));
            }
            for piece_len in 1..20 {
                assert_eq!(may_change(log.chunks(piece_len), &[b"", b"lock"]), is_change, "{requests}");
            }
            assert!(may_change(log[..log.len() - 1].chunks(7), &[b"lock"]), "a torn log proves nothing");
        }
    }
}
