//! The protocol of the client port, at which several servers look like one. Both of its ends are pure machines, and the server and the
//! simulated world drive the same code.
//!
//! The *gateway* is the node that has a client's connection. A *proxy* is a gateway outside of the cluster. It sends the client's
//! requests over a *link* to the *owner* of their keys, which runs them in the client's *remote session*.
//!
//! | directory | subject |
//! | --- | --- |
//! | `client/` | the gateway's end |
//! | `primary/` | the owner's end |
//! | `wire/` | the messages between them, and the records in the log |
//!
//! Each request runs once, also across a failover. The owner grants the right to write, and logs a receipt with each write. A gateway
//! that has lost a batch sends a *status query*, and the next primary finds the receipts in its backlog. Subscribers get their
//! messages from the log, so that they miss none.

#![forbid(unsafe_code)]

mod client;
mod counter;
mod planted;
mod primary;
mod timers;
mod wire;

pub use client::bundle::{Bundle, BundleEnd, Pipeline};
pub use client::context::Client;
pub use client::decision::Decision;
pub use client::destination::{Destination, Needs, destination};
pub use client::drain_rule::{Drain, DrainPhase, Unanswered};
pub use client::driver::{
    Call, ClientId, Command, Connection, KeyMerge, Role, SessionDriver, State, Tracking, TrackingMode, Wait,
};
pub use client::flow::{Admission, Flow, InFlight, Next, Settlement, Timing};
pub use client::forwarder::{Effect, Forwarder, PendingDecision, Sent};
pub use client::host::{Audience, Gateway, Host};
pub use client::lateness::{Age, Lateness};
pub use client::links::{Action, Level, LinkFailure, Links, OWN, PipelineOrder, Settings};
pub use client::merge::{Answer, Coverage, Merge};
pub use client::messages::Push;
pub use client::owner_clocks::OwnerClocks;
pub use client::pipeline::SessionRequest;
pub use client::policy::{Policy, policy_at_proxy, policy_of};
pub use client::proxy::path::Target;
pub use client::replies::texts_of;
pub use client::room::{ClientOffer, LinkBytes};
pub use client::session::ClientSession;
pub use client::topology::{Basis, Standing, address_of};
pub use client::transaction::{Queued, Transaction};
pub use counter::Counter;
pub use planted::{Bugs, Planted};
pub use primary::batches::ShortReplies;
pub use primary::driver::{
    Check, Commit, Execution, Listening, Log, LogState, Node, Notice, Order, Owner, Permission, Progress, RemoteWait,
    Rest,
};
pub use primary::full_disk::FullDisk;
pub use primary::grant::Incarnations;
pub use primary::links::{Availability, LinkId, NodeSettings, Primary};
pub use primary::session::{BegunRequest, RemoteSession, WriteRight};
pub use primary::shares::{OverdueShare, ShareRun, ShareSerial, Shares};
pub use primary::turn::STATE_FORBIDDEN;
pub use timers::{DRAIN_LIMIT, GAP_AFTER, GATEWAY_SILENCE_MAX, SHARE_WAIT_MAX, SWEEP_INTERVAL, WATCH_INTERVAL};
pub use wire::cursor::{cursor_after, cursor_from, slot_of_cursor};
pub use wire::frame::{FEED_STREAM, Inbox, Malformed, Outbox, PING_STREAM};
pub use wire::layout::{Layout, LayoutNode};
pub use wire::message::{
    AclUser, Address, Batch, BatchKind, CHECK, ClientLogin, Directive, End, LinkVersion, Message, PROXY_PASSWORDS_MAX,
    PROXY_VERSION, Profile, Proxied, Reads, Span, Stop, TimeLeft, Topic, TrackingOptions, Welcome,
};
pub use wire::query::{BatchOutcome, Finding, Grant, LogPosition, StatusQuery};
pub use wire::receipt::{FENCE_TEXT, Follows, Recorder, STORED_RECEIPT_MAX_BYTES, Tag, fence_record, follows_record};
pub use wire::receipt_copy::copy_receipt;
pub use wire::report::{ProxyLogin, ProxyReport};
pub use wire::share::{Share, ShareAddress, ShareId, ShareRecord, ShareReport, ShareState, WITHDRAWN};

pub use client::info;
pub use primary::watch;

/// The messages for subscribers, from the log to the gateways.
pub mod feed {
    pub use crate::client::feeds::pending::Pending;
    pub use crate::client::feeds::receiver::{Output, Primaries, Receiver};
    pub use crate::primary::feeds::recent::{LaterMessages, RecentMessages};
    pub use crate::wire::feed::record::{Excerpt, RecordWriter, is_stored_record, read_messages};
    pub use crate::wire::feed::{Ending, LoggedMessage, Reply, Request, Start};
}
