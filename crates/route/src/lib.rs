//! The decisions and formats of the client port, at which several servers look like one.
//!
//! The *gateway* is the node that has a client's connection. It sends the client's requests over a *link* to the *owner* of their
//! keys, which runs them in a session of its own, the client's *guest*. This crate knows no socket, clock or key.
//!
//! `flow.rs` decides what becomes of each client's requests, and `drain.rs` when a server that stops may close the client.
//!
//! Each request runs once, also across a failover. The owner grants the right to write (`grant.rs`), and logs receipts (`receipt.rs`).
//! A gateway that has lost a batch asks for them (`forwarder.rs`), and the next primary finds them in its backlog (`search.rs`).
//!
//! Subscribers get their messages from the log, so that they miss none (`feed.rs`).
//!
//! A *proxy* is a gateway outside of the cluster. `layout.rs` tells it the primaries, and `path.rs` the way to each.

#![forbid(unsafe_code)]

mod cursor;
mod destination;
mod drain;
pub mod feed;
mod flow;
pub mod forwarder;
mod frame;
mod full_disk;
mod grant;
pub mod info;
mod lateness;
mod layout;
mod liveness;
mod merge;
mod message;
mod path;
mod policy;
mod receipt;
mod report;
mod retry;
mod scanner;
mod search;
pub mod watch;

pub use cursor::{cursor_after, cursor_from, slot_of_cursor};
pub use destination::{Destination, Needs, destination};
pub use drain::{DRAIN_LIMIT, Drain, DrainPhase, Unanswered};
pub use flow::{Admission, Flow, InFlight, Next, Settlement, Timing};
pub use forwarder::{Decision, Effect, Forwarder, Sent};
pub use frame::{FEED_STREAM, Inbox, Malformed, Outbox, Unfinished};
pub use full_disk::FullDisk;
pub use grant::{Grant, Grantor, Incarnation, Incarnations, WATCH_INTERVAL};
pub use lateness::{Age, Lateness};
pub use layout::{Directory, Layout, LayoutNode, OtherDeployment};
pub use liveness::{GATEWAY_SILENCE_MAX, Health, Liveness, OwnerState, SilenceLimits, short_wait};
pub use merge::{Answer, Coverage, Merge};
pub use message::{
    AclUser, Address, Batch, BatchKind, CHECK, ClientLogin, End, Message, PROXY_PASSWORDS_MAX, PROXY_VERSION, Profile,
    Proxied, Reads, Span, Stop, TimeLeft, Topic, Tracking, Welcome,
};
pub use path::{LinkState, Plan, Target};
pub use policy::{Policy, is_about_one_node, is_member_read, policy_at_proxy, policy_of};
pub use receipt::{Follows, Recorder, SEAL_TEXT, STORED_RECEIPT_MAX_BYTES, Tag, follows_record, seal_record};
pub use report::{ProxyLogin, ProxyReport};
pub use search::{Finding, Inquiry, LogPosition, Verdict};

/// Number of slots in a cluster.
const SLOTS: u64 = 16384;
