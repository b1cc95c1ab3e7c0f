//! The messages with which a gateway finds the outcome of a lost batch: grants with a position in the log, queries, and their answers.

use quorate_stdx::{ReplId, wire};

/// The owner's leave to send writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    pub incarnation: u64,
    /// The link's unfinished and future batches have all their receipts behind this. `None` without durable writes.
    pub receipts_from: Option<LogPosition>,
}

wire!(struct Grant { incarnation, receipts_from });

/// A place in the history of a shard, between two requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogPosition {
    /// The id that the shard has in its sync set.
    pub shard: ReplId,
    /// A replication id.
    pub branch: ReplId,
    pub offset: u64,
}

/// A gateway's question for the outcome of lost batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusQuery {
    /// The answer repeats it.
    pub id: u64,
    pub incarnation: u64,
    pub numbers: Vec<u64>,
    /// The tags are those of a coordinator's decisions. Their fence is the abort of their attempts.
    pub is_about_decisions: bool,
    /// All their receipts are behind this.
    pub from: LogPosition,
}

/// The outcome of a lost batch. It never runs further requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchOutcome {
    /// None of its requests has had an effect.
    NotRun,
    /// Its first requests have run, with these replies in RESP. The others have had no effect.
    Ran {
        replies: Vec<u8>,
    },
    Unknown,
}

/// A node's answer to an [`StatusQuery`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// One for each number.
    Outcomes {
        outcomes: Vec<BatchOutcome>,
    },
    /// The node can't commit writes now.
    NotLeading,
    OtherShard,
}

wire!(struct LogPosition { shard, branch, offset });
wire!(struct StatusQuery { id, incarnation, numbers, is_about_decisions, from });
wire!(enum BatchOutcome {
    0 => NotRun {},
    1 => Ran { replies },
    2 => Unknown {},
});
wire!(enum Finding {
    0 => Outcomes { outcomes },
    1 => NotLeading {},
    2 => OtherShard {},
});
