//! The decisions and formats of the plain port, at which several servers look like one.
//!
//! The *gateway* is the node that has a client's connection. It sends the client's requests over a *link* to the *owner* of their
//! keys, which runs them in a session of its own, the client's *guest*. This crate knows no socket, clock or key.

mod cursor;
mod destination;
mod frame;
pub mod info;
mod liveness;
mod merge;
mod message;
mod policy;

pub use cursor::{cursor_after, cursor_from, slot_of_cursor};
pub use destination::{Destination, Needs, destination};
pub use frame::{Inbox, Malformed, Outbox};
pub use liveness::{Health, Liveness, SilenceLimits, short_wait};
pub use merge::{Answer, Coverage, Merge};
pub use message::{AclUser, Address, Batch, End, Message, Profile, Reads, Span, Stop, Topic, Tracking};
pub use policy::{Policy, is_about_one_node, policy_of};

/// Number of slots in a cluster.
const SLOTS: u64 = 16384;
