//! The lock for programs, on tokio and redis-rs.
//!
//! It makes no decision about the protocol. [`session`] carries out the decisions of a [`Lock`](crate::Lock). [`node`] keeps a
//! connection to each server. [`wire`] translates commands and replies. [`release_listener`] passes on notifications of releases, and
//! [`guard`] belongs to the holder of a lock.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the driver does the I/O that the machine must not do"
)]

mod builder;
mod clock;
#[cfg(test)]
mod conformance;
mod error;
pub mod fenced;
mod guard;
mod inspect;
mod node;
mod redlock;
mod release_listener;
mod request;
mod session;
#[doc(hidden)]
pub mod test_servers;
#[cfg(feature = "tls")]
mod tls;
mod wire;

pub use builder::{BuildError, Builder};
pub use error::{CheckError, ExtendError, LockError, NodeVotes, WithError};
pub use guard::{Guard, Held, Loss, Release};
pub use inspect::{NodeView, ResourceView};
pub use redlock::RedLock;
pub use request::Request;
