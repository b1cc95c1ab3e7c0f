//! The requests to a voter, and its replies.

use std::time::Duration;

use quorate_stdx::{CopyEnd, Holding, Mono, Offset, ReplId};

use crate::machine::NO_TERM;
use crate::{Membership, MembershipNumber, PROMISE};

/// A place in one replication stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    /// The replication id.
    pub history: ReplId,
    pub end: Offset,
}

/// The data of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Data {
    /// The replication id.
    pub history: ReplId,
    pub end: CopyEnd,
    /// Whether it has lost nothing that it acknowledged (rule 7).
    pub is_complete: bool,
    /// Only in the answer to [`Request::Compare`], and only if the server has heard a leader of its data.
    pub provenance: Option<Provenance>,
}

impl Data {
    /// The claim of a server that still loads its files, and so may have any length.
    pub(crate) const LOADING: Data =
        Data { history: ReplId::NONE, end: CopyEnd::new(i64::MAX as u64), is_complete: true, provenance: None };

    pub(crate) fn holding(&self) -> Holding<'static> {
        Holding::at(self.history, self.end)
    }

    /// A claim has a length, but no history. So it can stop a candidate (rule 13), and no release takes it for a proof.
    pub(crate) fn into_claim(self) -> Data {
        Data { history: ReplId::NONE, ..self }
    }

    /// A log whose writes after `fork` are of no known leader. It names no history, and earlier releases see only its length.
    pub(crate) fn with_foreign_tail(fork: Offset, end: Offset) -> Data {
        let provenance = Some(Provenance { term: NO_TERM, committed: fork.into() });
        Data { history: ReplId::NONE, end: end.into(), is_complete: false, provenance }
    }

    pub(crate) fn has_foreign_tail(&self) -> bool {
        !self.is_complete && self.history == ReplId::NONE
    }

    pub(crate) fn is_claim(&self) -> bool {
        self.is_complete && self.history == ReplId::NONE
    }
}

/// How much of a server's data is known to be the shard's. A deposed leader may have more data than any member, but the
/// end of them was never committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Provenance {
    /// All data are from the log of this term's leader; 0 if that is unknown. For a log that is older than its server's
    /// votes, it is the last term that may be so.
    pub term: u64,
    /// The data up to here are committed.
    pub committed: CopyEnd,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Asks for the voter's state, without an effect.
    Ask { shard: ReplId },
    /// Like `Ask`, with the [`Provenance`] of the voter's data.
    Compare { shard: ReplId },
    /// Asks for a vote.
    Elect {
        shard: ReplId,
        term: u64,
        candidate: ReplId,
        /// The newest membership that the candidate knows.
        knows: MembershipNumber,
    },
    /// Stores a membership, or repeats the current one, and asks for a promise to elect no other leader for a while.
    Propose {
        membership: Membership,
        /// The leader's clock.
        stamp: Mono,
        /// Everything up to here is committed.
        committed: Position,
        /// The length of the promise, from [`PROMISE`] to [`PROMISE_MAX`](crate::PROMISE_MAX).
        promise: Duration,
    },
    /// The leader gives up its leadership, and with it all promises. With the term 0, a candidate asks the receiver to lead in its
    /// place (rule 13). Earlier releases ignore that.
    Resign { shard: ReplId, term: u64 },
    /// A member asks its leader for a read lease (rule 14). `stamp` is the member's clock.
    Lease { shard: ReplId, reader: ReplId, stamp: Mono },
}

impl Request {
    pub fn shard(&self) -> ReplId {
        match self {
            Request::Ask { shard }
            | Request::Compare { shard }
            | Request::Elect { shard, .. }
            | Request::Lease { shard, .. }
            | Request::Resign { shard, .. } => *shard,
            Request::Propose { membership, .. } => membership.shard,
        }
    }

    /// Whether the reply shows the voter's data.
    pub fn is_question(&self) -> bool {
        matches!(self, Request::Ask { .. } | Request::Compare { .. })
    }

    /// The nearest request that a voter of the first release understands.
    pub fn basic(self) -> Request {
        match self {
            Request::Compare { shard } => Request::Ask { shard },
            Request::Propose { membership, stamp, committed, .. } => {
                Request::Propose { membership, stamp, committed, promise: PROMISE }
            }
            other => other,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// The id of the voter.
    pub by: ReplId,
    /// The highest term that the voter has voted in or heard of.
    pub term: u64,
    pub verdict: Verdict,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The answer to `Ask`, to `Compare`, and to `Resign`.
    Known {
        /// The newest membership that the voter has stored.
        membership: Option<Membership>,
        /// The voter's data. `None` for a witness, and for a server that no longer leads under this membership. To `Compare`, the
        /// latter answers with data that name no history.
        data: Option<Data>,
    },
    /// The voter votes for the candidate.
    Granted {
        /// The candidate must not lead before this time has passed: the voter's promise to the previous leader.
        after: Duration,
    },
    /// The membership is stored, and the promise is given.
    Accepted {
        /// The stamp of the request.
        stamp: Mono,
        /// The stored membership.
        stored: MembershipNumber,
        /// The length of the promise.
        promise: Duration,
    },
    /// The leader grants a read lease.
    Leased {
        /// The stamp of the request, from which the lease counts.
        stamp: Mono,
        length: Duration,
        /// The member must have the log up to here.
        needs: Position,
    },
    /// The request belongs to an earlier term, or its sender doesn't know the newest membership.
    Refused {
        /// The newest membership that the voter knows.
        membership: Option<Membership>,
    },
}

impl Verdict {
    /// The answer to a [`Request::Lease`] that is not granted: a lease without length.
    pub const NO_LEASE: Verdict = Verdict::Leased {
        stamp: Mono(0),
        length: Duration::ZERO,
        needs: Position { history: ReplId::NONE, end: Offset(0) },
    };
}
