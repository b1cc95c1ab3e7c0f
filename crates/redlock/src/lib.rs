//! RedLock: a lock that a majority of independent servers grants, so that it doesn't depend on any single server.
//!
//! It is not consensus, but relies on time. A lock is valid for its TTL, minus the time of the request and the possible clock
//! drift. If this assumption fails, two clients may hold the lock. A program that must be safe even then sends its *fencing token*
//! with each write. The store refuses a token that is older than one it has seen.
//!
//! ```text
//!                      ┌────────────────────────────┐
//!   driver (tokio) ───►│ Lock: one lock's whole life│───► Send{node, request, command}, Granted, Lost, ...
//!   replies, timeouts  │  asking → held → over      │
//!                      └────────────────────────────┘
//! ```
//!
//! Reading order: [`Terms`] (the parameters of a lock), [`vote`] (the answers of nodes), [`Lock`] (the machine). `sim` runs many
//! locks against model servers that crash, lose their data, and have clocks of their own.
//!
//! # Duties of a driver
//!
//! 1. After each `handle` it drains `poll_output`, and carries out the outputs in order.
//! 2. Requests to a node are executed there in the order of sending, unless the connection breaks in between.
//! 3. Each request is answered at most once, either with the node's answer or with the reason why there is none.

#![forbid(unsafe_code)]

pub mod command;
mod driver;
mod lock;
mod round;
#[cfg(test)]
mod sim;
mod terms;
mod timers;
pub mod vote;

pub use command::Command;
#[doc(hidden)]
pub use driver::test_servers;
/// The former name of [`test_servers`].
#[doc(hidden)]
pub use driver::test_servers as stand;
pub use driver::{
    BuildError, Builder, CheckError, ExtendError, Guard, Held, LockError, Loss, NodeView, NodeVotes, RedLock, Release,
    Request, ResourceView, WithError, fenced,
};
pub use lock::{Grant, Input, Lock, LossReason, Output, Refusal, RefusalReason, Released, Timer};
pub use terms::{Drift, Retry, Terms, TermsError, Token};
pub use timers::{MAX_TTL, MIN_TTL};
pub use vote::{Answer, Fault, Vote, Votes};

#[doc = include_str!("../README.md")]
#[cfg(doctest)]
struct Readme;

/// A server, by its index in the list of the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub usize);

/// The number of a request to one node. The machine assigns it, and never reuses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The size of a majority of `nodes` servers.
pub fn quorum(nodes: usize) -> usize {
    nodes / 2 + 1
}
