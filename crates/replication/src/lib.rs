//! The replication protocol as state machines: the roles of servers, the PSYNC decision, shared snapshots,
//! acknowledgements, FAILOVER and the leader lease.
//!
//! The bytes of the replication stream never enter this crate. The server's log holds them, and the machine only learns
//! offsets. It uses no socket, file, clock or thread, and its random numbers come from a seed. Its driver reports
//! events as [`Input`], and performs each [`Output`].
//!
//! ```text
//!                    orders (REPLICAOF, FAILOVER)       Timeout
//!                                  │                      │
//!   replicas' requests  ┌──────────▼──────────────────────▼───────────┐   replies of our primary
//!   acks, snapshots ───►│ Replication                                  │◄─── payload, applied offset
//!                       │   Primary ── History, Backlog ── Replica     │
//!   replies, snapshots ◄│                  Handover                    │───► connect, handshake, load
//!                       └──────────┬───────────────────────────────────┘
//!                                  ▼
//!                     log on and off, role, history, pause of writes
//! ```
//!
//! Read [`resync()`] (the PSYNC decision) and [`History`] first; both are pure. Then read the modules `primary`,
//! `replica` and `handover`, and [`Replication`], which joins them. [`wire`] knows the texts.
//!
//! # Rules for a driver
//!
//! 1. After each `handle`, drain `poll_output` and perform the outputs in order. Hand in new inputs afterwards.
//! 2. The data plane must stand still while an input changes the role ([`Order`], or a PSYNC with FAILOVER). Before
//!    such an input, report the exact end of the log with [`Input::Fed`] or [`replica::Input::Applied`]. After the
//!    `Disconnect` of a streaming link, report the end of its stream before any other input.
//! 3. Hand in [`Input::Fed`] before each PSYNC, so that the decision knows the content of the log. If the log has
//!    dropped these bytes in the meantime, close the link, and the replica asks again. Also hand in `Fed` after each
//!    [`primary::Output::AskAcks`]. It describes the log that the last `OpenLog` opened, never an older one.
//! 4. After `Fed`, hand in [`Input::Wrote`] before each input for which [`Input::needs_writes`] holds.
//! 5. Outputs about the role, the log and the pause of writes take effect before the next output is performed.

#![forbid(unsafe_code)]

mod acceptance;
mod backlog;
pub mod clock;
mod config;
mod event;
mod handover;
mod history;
mod introduction;
pub mod lease;
mod order;
pub mod primary;
pub mod replica;
mod replication;
mod resync;
mod start;
mod timers;
mod view;
mod wakes;
pub mod wire;

pub use acceptance::Acceptance;
pub use config::{Config, Planted, Secret};
pub use event::{Event, FailoverEvent, Level, LinkEvent, PeerEvent};
pub use history::{History, Writes};
pub use introduction::{Filter, Format, Introduction, Replconf, Wanted};
pub use order::{Answer, Authority, Order, OrderId, OrderedBy};
pub use quorate_stdx::Addr;
pub use replication::{Input, Output, Replication, Role};
pub use resync::{AskedId, FullReason, Psync, Resync, resync};
pub use start::Start;
pub use view::{LinkView, PeerState, PeerView, PrimaryView, RoleView, SyncView, View};
pub use wakes::Timer;

/// A replica's connection to this server. The server assigns the numbers and never reuses one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerId(pub u64);

/// An attempt to link to our primary. The machine assigns the numbers, so that it recognises late events of an old
/// link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// A snapshot for replicas. The machine assigns the numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId(pub u64);

/// A client that waits for acknowledgements. The server assigns the numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WaitId(pub u64);
