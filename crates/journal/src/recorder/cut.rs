//! Finds a consistent cut through the streams, at or behind the offsets of a poll.
//!
//! 1. An `Applied` is inside: extend the decider's stream to the `Commit`.
//! 2. A `Commit` or a `Ran` is inside: extend each participant's stream to its `Prepare`, and pull only its writes forward. That is
//!    safe, because the slots are locked between the two.
//! 3. A `Take` is inside: extend the old owner's stream to its `Give`.
//!
//! Each extension leads to an earlier event. So all of these lie before the *horizon*: a poll that began after the last answer to
//! this one. A record that is not there is in the journal already, or precedes its shard's snapshot.

use std::collections::{BTreeMap, BTreeSet};

use quorate_stdx::{Offset, ReplId};
use quorate_txn::TxnId;

use super::stream::{Op, Stream, StreamId};
use crate::mistake::Mistake;

type Streams = BTreeMap<StreamId, Stream>;
pub(super) type Ends = BTreeMap<StreamId, Offset>;

const NO_END: Offset = Offset(u64::MAX);

pub(super) struct Cut {
    pub(super) ends: Ends,
    pub(super) pulls: Vec<Pull>,
}

pub(super) struct Horizon {
    /// All causes of a poll's records lie before these offsets.
    pub(super) causes: Ends,
    /// The latest offsets that no failover takes back.
    pub(super) committed: Ends,
}

/// An event behind the cut whose `Applied` is pulled forward.
pub(super) struct Pull {
    pub(super) stream: StreamId,
    pub(super) event_end: Offset,
    pub(super) txn: TxnId,
}

/// A record that another one depends on.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Commit(TxnId),
    Prepare(TxnId),
    Give(ReplId),
}

impl Cause {
    /// The cause that `op` is for other records.
    fn provided_by(op: &Op) -> Option<Cause> {
        match op {
            Op::Commit(id) => Some(Cause::Commit(*id)),
            Op::Prepare(id) => Some(Cause::Prepare(*id)),
            Op::Give(transfer, _) => Some(Cause::Give(**transfer)),
            _ => None,
        }
    }

    /// The cause that `op` depends on.
    fn needed_by(op: &Op) -> Option<Cause> {
        match op {
            Op::Applied(id) if !Mistake::AppliedWithoutCommit.is_planted() => Some(Cause::Commit(*id)),
            Op::Commit(id) | Op::Ran(id) if !Mistake::CommitWithoutPrepare.is_planted() => Some(Cause::Prepare(*id)),
            Op::Take(transfer, _) if !Mistake::TakeWithoutGive.is_planted() => Some(Cause::Give(**transfer)),
            _ => None,
        }
    }
}

impl Cut {
    /// `None` while an `Applied` has not arrived, or a `Ran` is not committed.
    pub(super) fn consistent(streams: &Streams, ends: Ends, horizon: &Horizon) -> Option<Cut> {
        let ends = extend_to_causes(streams, ends, &horizon.causes);
        let mut committed_txns: BTreeSet<&TxnId> =
            streams.values().flat_map(|stream| &stream.saved.committed_txns).collect();
        for op in records_inside(streams, &ends) {
            if let Op::Commit(txn) | Op::Ran(txn) = op {
                committed_txns.insert(txn);
            }
        }
        let mut pulls = Vec::new();
        if committed_txns.is_empty() || Mistake::CommitWithoutApplied.is_planted() {
            return Some(Cut { ends, pulls });
        }
        for (id, end) in &ends {
            let stream = &streams[id];
            let mut at_cut = stream.saved.clone();
            for (_, op) in stream.records_until(*end) {
                at_cut.update_ledger(op);
            }
            for txn in at_cut.prepared_txns.difference(&at_cut.pulled_txns) {
                if !committed_txns.contains(txn) {
                    continue;
                }
                // After an abort, the decider has lost its commit, and will be copied again.
                let (event_end, op) = stream.records_until(NO_END).find(|(_, op)| op.applied_txn() == Some(*txn))?;
                // A successor would run the share again, perhaps with other results.
                if matches!(op, Op::Ran(_)) && horizon.committed.get(id).is_none_or(|end| end < event_end) {
                    return None;
                }
                pulls.push(Pull { stream: *id, event_end: *event_end, txn: *txn });
            }
        }
        Some(Cut { ends, pulls })
    }

    /// A cut that waits for nothing.
    pub(super) fn forced(streams: &Streams, ends: Ends) -> Cut {
        Cut { ends: extend_to_causes(streams, ends, &Ends::new()), pulls: Vec::new() }
    }

    pub(super) fn has_flush(&self, streams: &Streams) -> bool {
        records_inside(streams, &self.ends).any(|op| matches!(op, Op::Flush(_)))
    }
}

/// Whether the cut needs a horizon.
pub(super) fn has_records(streams: &Streams, ends: &Ends) -> bool {
    records_inside(streams, ends).next().is_some()
}

/// Ends each stream before its first flush.
pub(super) fn before_flush(streams: &Streams, mut ends: Ends) -> Ends {
    for (id, end) in &mut ends {
        if let Some((event_end, _)) = streams[id].records_until(*end).find(|(_, op)| matches!(op, Op::Flush(_))) {
            *end = Offset(event_end.0 - 1);
        }
    }
    ends
}

fn records_inside<'s>(streams: &'s Streams, ends: &Ends) -> impl Iterator<Item = &'s Op> {
    ends.iter().flat_map(|(id, end)| streams[id].records_until(*end)).map(|(_, op)| op)
}

/// Extends the streams until each record inside has its causes inside.
fn extend_to_causes(streams: &Streams, mut ends: Ends, horizon: &Ends) -> Ends {
    loop {
        let needed: BTreeSet<Cause> = records_inside(streams, &ends).filter_map(Cause::needed_by).collect();
        let is_needed = |op: &Op| Cause::provided_by(op).is_some_and(|cause| needed.contains(&cause));
        let ends_before = ends.clone();
        for (id, stream) in streams {
            let limit = horizon.get(id).copied().unwrap_or(NO_END);
            let last_needed = stream.records_until(limit).filter(|(_, op)| is_needed(op)).last();
            if let Some((event_end, _)) = last_needed
                && ends.get(id).is_none_or(|end| end < event_end)
            {
                ends.insert(*id, *event_end);
            }
        }
        if ends == ends_before {
            return ends;
        }
    }
}
