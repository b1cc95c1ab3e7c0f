//! Decides whether a replica that asks to synchronise can continue, or needs a full resync.
//!
//! `PSYNC id n` means: I hold the first `n - 1` bytes of history `id`, send me byte `n`. The replica can continue if
//! these bytes are a prefix of our history, and if we still have every later byte:
//!
//! 1. `id` is the id of our history. Or it is the id of the previous history, and `n` is at most one past the point
//!    where the two part. (Beyond this point, the replica has bytes that were never ours.)
//! 2. `n` is a byte in the backlog, or the next one after it.
//!
//! In all other cases, the replica needs a full resync. The log names the reason. This file keeps no state.

use std::ops::Range;

use quorate_stdx::{Offset, ReplId};

use crate::History;

/// The arguments of PSYNC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Psync {
    /// The history that the replica holds.
    pub id: AskedId,
    /// The number of the next byte that it wants, which is one more than it holds. With `?`, replicas send -1.
    pub next: i64,
    /// The third argument FAILOVER: our primary steps down and asks us to take over.
    pub failover: bool,
    /// The arguments `REWIND id offset`: the replica can return to this position instead of loading a snapshot.
    pub rewind: Option<(ReplId, Offset)>,
}

/// The first argument of PSYNC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AskedId {
    /// `?`: the replica has no history to continue.
    Unknown,
    Id(ReplId),
    /// A text that is no valid replication id.
    Strange,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resync {
    /// The replica holds a prefix of our history, and gets all bytes after `from`.
    Continue {
        /// Number of bytes that the replica holds.
        from: Offset,
    },
    /// The replica must load a snapshot.
    Full(FullReason),
}

/// The reason for a full resync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FullReason {
    /// The replica asked for it.
    Requested,
    /// It holds another history.
    ForeignHistory,
    /// It holds more of the previous history than ours contains.
    Diverged {
        /// Number of bytes that both histories share.
        limit: Offset,
    },
    /// There is no backlog.
    NoBacklog,
    /// The backlog no longer has the bytes that the replica lacks.
    Trimmed,
    /// The replica claims to hold more than we do.
    Ahead,
}

/// The PSYNC decision. `held` is the range of our history in the log: `start` is the number of bytes before it, and
/// `end` is our offset. It is `None` without a backlog.
pub fn resync(history: &History, held: Option<Range<Offset>>, psync: &Psync) -> Resync {
    let id = match psync.id {
        AskedId::Unknown => return Resync::Full(FullReason::Requested),
        AskedId::Strange => return Resync::Full(FullReason::ForeignHistory),
        AskedId::Id(id) => id,
    };
    let from = psync.next.checked_sub(1).and_then(|from| u64::try_from(from).ok()).map(Offset);
    if id != history.id() {
        let Some((_, limit)) = history.previous().filter(|(previous, _)| *previous == id) else {
            return Resync::Full(FullReason::ForeignHistory);
        };
        if from.is_some_and(|from| from > limit) {
            return Resync::Full(FullReason::Diverged { limit });
        }
    }
    let Some(held) = held else { return Resync::Full(FullReason::NoBacklog) };
    match from {
        Some(from) if from > held.end => Resync::Full(FullReason::Ahead),
        Some(from) if from >= held.start => Resync::Continue { from },
        _ => Resync::Full(FullReason::Trimmed),
    }
}

/// Whether the replica could continue after the rewind that it offers.
pub(crate) fn continues_after_rewind(history: &History, held: Option<Range<Offset>>, psync: &Psync) -> bool {
    let (Some((id, to)), Some(held)) = (psync.rewind, held) else { return false };
    id == history.id() && (held.start..=held.end).contains(&to)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::tests::id;

    #[test]
    fn a_replica_continues_exactly_where_it_holds_a_prefix_and_the_rest_is_held() {
        use FullReason::*;
        let ours = AskedId::Id(id(b'b'));
        let old = AskedId::Id(id(b'a'));
        let other = AskedId::Id(id(b'c'));
        let go_on = |from| Resync::Continue { from: Offset(from) };
        let table = [
            (AskedId::Unknown, -1, Resync::Full(Requested)),
            (AskedId::Unknown, 101, Resync::Full(Requested)),
            (AskedId::Strange, 101, Resync::Full(ForeignHistory)),
            (other, 50, Resync::Full(ForeignHistory)),
            // Our own id: the first byte in the log, the last one, the next one, one beyond, and bytes before the log.
            (ours, 41, go_on(40)),
            (ours, 100, go_on(99)),
            (ours, 101, go_on(100)),
            (ours, 102, Resync::Full(Ahead)),
            (ours, 40, Resync::Full(Trimmed)),
            (ours, 0, Resync::Full(Trimmed)),
            (ours, -1, Resync::Full(Trimmed)),
            (ours, i64::MIN, Resync::Full(Trimmed)),
            (ours, i64::MAX, Resync::Full(Ahead)),
            // The previous id: valid up to one past the point where the histories part.
            (old, 41, go_on(40)),
            (old, 61, go_on(60)),
            (old, 62, Resync::Full(Diverged { limit: Offset(60) })),
            (old, 101, Resync::Full(Diverged { limit: Offset(60) })),
            (old, 40, Resync::Full(Trimmed)),
        ];
        // Our history `b` shares 60 bytes with `a`. The log holds bytes 41 to 100.
        let history = History::continuing(id(b'b'), id(b'a'), Offset(60));
        for (id, next, expected) in table {
            let psync = Psync { id, next, failover: false, rewind: None };
            assert_eq!(resync(&history, Some(Offset(40)..Offset(100)), &psync), expected, "{psync:?}");
        }
    }

    #[test]
    fn without_a_backlog_nobody_continues() {
        let history = History::new(id(b'a'));
        let psync = Psync { id: AskedId::Id(id(b'a')), next: 1, failover: false, rewind: None };
        assert_eq!(resync(&history, None, &psync), Resync::Full(FullReason::NoBacklog));
    }

    #[test]
    fn an_empty_backlog_lets_those_continue_who_hold_everything() {
        let history = History::new(id(b'a'));
        let held = Some(Offset(7)..Offset(7));
        let psync = |next| Psync { id: AskedId::Id(id(b'a')), next, failover: false, rewind: None };
        assert_eq!(resync(&history, held.clone(), &psync(8)), Resync::Continue { from: Offset(7) });
        assert_eq!(resync(&history, held, &psync(7)), Resync::Full(FullReason::Trimmed));
    }
}
