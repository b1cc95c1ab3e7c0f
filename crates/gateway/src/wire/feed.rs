//! Pub/Sub with durable writes: each committed message reaches each subscriber once, in the order of its shard's log.
//!
//! A primary logs messages together with the writes of their request (`feed/record.rs`). A *feed* carries them over one link: the primary
//! reads them from its log as they are committed (`primary/feeds/sender.rs`). The gateway remembers its position in each shard's log, and
//! continues from there on whichever link reaches that shard next (`client/feeds/receiver.rs`). If no log covers that position, it closes
//! its subscribers.
//!
//! A *barrier* travels through all feeds behind the messages that were logged before it. A change of subscriptions is confirmed there.
//! New subscriptions begin earlier, at a *start barrier*: it lies at the time at which the gateway has read them.

pub(crate) mod record;

use quorate_stdx::{Offset, wire};

use crate::wire::query::LogPosition;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedMessage {
    /// The end of its record. The messages of one request share it.
    pub offset: Offset,
    pub is_sharded: bool,
    pub channel: Vec<u8>,
    pub payload: Vec<u8>,
}

/// From a gateway to an owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Replaces the link's feed.
    Start {
        start: Start,
    },
    /// It lies behind all logged messages.
    Barrier {
        number: u64,
    },
    /// The new subscriptions and a `Barrier` follow it. Needs `LinkVersion::CHANGES`.
    StartBarrier {
        start: StartBarrier,
    },
    Stop,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    /// The replies repeat it. A later feed of the gateway has a greater one.
    pub feed: u64,
    /// One for each shard that the gateway knows.
    pub positions: Vec<LogPosition>,
    /// Subscriptions are in force. So another shard is new, and must send all messages since it has got its first slot.
    pub has_subscribers: bool,
    pub barrier: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartBarrier {
    pub number: u64,
    /// It lies before the messages that are later than this time. On the wire, that is of the owner's clock.
    pub read_at_micros: u64,
    /// The new channels, sorted. `None` if there are patterns.
    pub channels: Option<Vec<Vec<u8>>>,
}

/// From an owner to a gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The link now has all wanted messages up to `position`. The `barrier` is behind these.
    Messages {
        feed: u64,
        messages: Vec<LoggedMessage>,
        position: LogPosition,
        barrier: Option<u64>,
    },
    End {
        feed: u64,
        why: Ending,
    },
    /// A start barrier comes too late for its place. These messages belong behind it, and were sent only for earlier subscriptions.
    Overtaking {
        feed: u64,
        barrier: u64,
        messages: Vec<LoggedMessage>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The node can't commit now.
    NotLeading,
    /// The node logs no more messages, and has sent all.
    Drained,
    /// The log lacks messages behind the gateway's position, or has another history.
    Gap,
}

wire!(struct LoggedMessage { offset, is_sharded, channel, payload });
wire!(struct Start { feed, positions, has_subscribers, barrier });
wire!(struct StartBarrier { number, read_at_micros, channels });
wire!(enum Request {
    0 => Start { start },
    1 => Barrier { number },
    2 => Stop {},
    3 => StartBarrier { start },
});
wire!(enum Reply {
    0 => Messages { feed, messages, position, barrier },
    1 => End { feed, why },
    2 => Overtaking { feed, barrier, messages },
});
wire!(enum Ending {
    0 => NotLeading {},
    1 => Drained {},
    2 => Gap {},
});
