//! The messages between two links, and between a command and a link.

use quorate_journal::Site;
use quorate_stdx::{UnixMs, wire};

use crate::frame::{BatchId, Frame};

pub(super) enum Message {
    Standing {
        standing: Standing,
    },
    Batches {
        frames: Vec<Frame>,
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

wire!(enum Message { 1 => Standing { standing }, 2 => Batches { frames }, 3 => Order { order }, 4 => Reply { is_done, bytes } });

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
