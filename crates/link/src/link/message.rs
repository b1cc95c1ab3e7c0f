//! The messages between two links, and between a command and a link.

use quorate_journal::{Identity, Site};
use quorate_stdx::{UnixMs, wire};

use crate::frame::{BatchId, Frame};

pub(super) enum Message {
    Standing {
        standing: Standing,
    },
    Batches {
        frames: Vec<Frame>,
    },
    /// With the history that the source has recorded up to them, or further. Only a link that answers [`Order::Identity`] gets it.
    BatchesOf {
        frames: Vec<Frame>,
        identity: Identity,
    },
    Order {
        order: Order,
    },
    /// The result of an order, or the text of its error.
    Reply {
        is_done: bool,
        bytes: Vec<u8>,
    },
}

wire!(enum Message {
    1 => Standing { standing },
    2 => Batches { frames },
    3 => Order { order },
    4 => Reply { is_done, bytes },
    5 => BatchesOf { frames, identity },
});

/// All that a link tells the other one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Standing {
    pub(super) site: Site,
    /// Whether the other link is connected to it.
    pub(super) has_incoming_connection: bool,
    /// The last batch on a standby's disk.
    pub(super) last_stored: BatchId,
    pub(super) progress: Progress,
    pub(super) problem: Option<String>,

    pub(super) servers: Servers,
}

wire!(struct Standing { site, has_incoming_connection, last_stored, progress, problem, servers });

/// The servers of a site.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Servers {
    pub(super) addresses: Vec<String>,
    /// The name under which they know their link.
    pub(super) link_name: String,
}

wire!(struct Servers { addresses, link_name });

/// How far a standby has played the journal of its term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Progress {
    /// The last batch that all slots have.
    pub(super) last_played: Option<u64>,
    /// The time of the last whole batch that they have.
    pub(super) whole_at: Option<UnixMs>,
    /// It can't go on without a base behind this batch.
    pub(super) wants_base_after: Option<u64>,
}

wire!(struct Progress { last_played, whole_at, wants_base_after });

#[derive(Debug, Clone)]
pub(super) enum Order {
    Status,
    Switch,
    Promote {
        partial: bool,
    },
    Rejoin,
    RejoinUnsaved,
    Verify,
    End {
        open: bool,
    },
    /// Lets the site of this link take the writes.
    SwitchHere {
        is_forced: bool,
    },
    /// From the standby of `term`, which has got that order.
    Yield {
        term: u64,
        is_forced: bool,
    },
    /// From a standby whose operator has given up its data.
    AcceptBreaks,
    Readiness,
    /// The other link's part of that check.
    Outline,
    /// Asks for the name under which the servers know the link.
    Name,
    /// Asks a standby for the history of its data.
    Identity,
    Contents {
        of_other_side: bool,
    },
    /// The others are the questions of `verify` to the source. This one asks for the number of a batch with all writes up to now.
    Cut,
    Catalog,
    /// The next keys of a scan that belongs to the connection.
    Scan,
    /// Data that expire before `horizon` count as absent.
    Digests {
        keys: Vec<Key>,
        horizon: UnixMs,
    },
}

#[derive(Debug, Clone)]
pub(super) struct Key {
    pub(super) db: u16,
    pub(super) name: Vec<u8>,
}

wire!(struct Key { db, name });

wire!(enum Order {
    1 => Status {},
    2 => Switch {},
    3 => Promote { partial },
    4 => Rejoin {},
    5 => Verify {},
    6 => End { open },
    7 => Cut {},
    8 => Catalog {},
    9 => Scan {},
    10 => Digests { keys, horizon },
    11 => SwitchHere { is_forced },
    12 => Yield { term, is_forced },
    13 => AcceptBreaks {},
    14 => Readiness {},
    15 => Outline {},
    16 => Name {},
    17 => Identity {},
    18 => Contents { of_other_side },
    19 => RejoinUnsaved {},
});

/// The reply to [`Order::Status`].
pub(super) struct Report {
    pub(super) site: Site,
    /// The other side, for people.
    pub(super) other_side: String,
    pub(super) whole_at: Option<UnixMs>,
    pub(super) lag_ms: Option<u64>,
    pub(super) copied_shards: u64,
    pub(super) journal_bytes: u64,
    pub(super) problem: Option<String>,
}

wire!(struct Report { site, other_side, whole_at, lag_ms, copied_shards, journal_bytes, problem });

/// The reply to [`Order::Contents`]: the sums over all primaries.
pub(super) struct Contents {
    pub(super) keys: u64,
    pub(super) used_bytes: u64,
    /// `None` without a limit.
    pub(super) max_bytes: Option<u64>,
}

wire!(struct Contents { keys, used_bytes, max_bytes });
