//! Pub/Sub with durable writes: each committed message reaches each subscriber once, in the order of its shard's log.
//!
//! A primary logs messages together with the writes of their request (`feed/record.rs`). A *feed* carries them over one link: the primary
//! reads them from its log as they are committed (`primary/feeds/sender.rs`). The gateway remembers its position in each shard's log, and
//! continues from there on whichever link reaches that shard next (`client/feeds/receiver.rs`). If no log covers that position, it closes
//! its subscribers.
//!
//! A *barrier* travels through all feeds behind the messages that were acknowledged before it. A change of subscriptions takes effect
//! there.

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
    /// It lies behind all acknowledged messages, and before the others. At an owner of 0.5.0, it lies behind all.
    Barrier {
        number: u64,
    },
    /// It lies behind all logged messages. Needs `LinkVersion::CHANGES`.
    BarrierAtEnd {
        number: u64,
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
wire!(enum Request {
    0 => Start { start },
    1 => Barrier { number },
    2 => Stop {},
    3 => BarrierAtEnd { number },
});
wire!(enum Reply {
    0 => Messages { feed, messages, position, barrier },
    1 => End { feed, why },
});
wire!(enum Ending {
    0 => NotLeading {},
    1 => Drained {},
    2 => Gap {},
});
