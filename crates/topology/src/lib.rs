//! Explores a deployment from outside, starting from any of its addresses, and describes it as data.
//!
//! It works with Quorate, Redis and Valkey, through commands that all of them document: INFO, SENTINEL and CLUSTER NODES. It
//! decides which questions to send to which node, and reads the answers. It opens no connections and has no clock.
//!
//! ```text
//!  replies, announcements ──► Explorer ──► questions and subscriptions
//!                                │
//!                                ├──► Topology: nodes, replication trees, Sentinels' views, shards
//!                                │        └──► health: problems and their severity
//!                                └──► events, and the failovers that they belong to
//! ```
//!
//! Text from a server may be false, long or unprintable. Invalid parts are left out, and the number of nodes is limited. Callers
//! must escape each text for the medium that shows it.

#![forbid(unsafe_code)]

mod activity;
mod causes;
mod cluster;
mod discovery;
mod disk;
mod effect;
mod events;
mod explanation;
mod explorer;
mod facts;
mod failover;
mod groups;
pub mod handover;
mod health;
mod info;
mod journal;
mod kind;
mod neighbours;
mod node;
mod own_view;
mod plan;
mod proxy;
mod question;
mod reach;
mod record;
pub mod recovery;
mod refusal;
#[cfg(test)]
mod sample;
mod sentinel;
mod survival;

pub use activity::{Durations, Totals, Work, is_work_for_clients};
pub use cluster::{Balance, Cluster, Member, OpenSlot, Place, SlotRange};
pub use discovery::Discovery;
pub use disk::SLOW_FSYNC;
pub use effect::{Change, Effect, NEWCOMER};
pub use events::{Event, EventKind, Tone};
pub use explorer::{Explorer, Input, Output, Timer};
pub use facts::{Attached, Facts, Load, Make, Part, Planned, Role};
pub use failover::{Failover, Phase};
pub use groups::{Branch, Group, Shard};
pub use health::{Health, HealthVerdict, Problem};
pub use info::{Info, part};
pub use journal::{Journal, JournalKind, ReadOnly};
pub use kind::{Finding, Kind as ProblemKind};
pub use neighbours::Neighbours;
pub use node::{Fault, Node, State, Topology};
pub use plan::{Action, Plan, PlanStep, SlotMoves};
pub use proxy::{Proxy, ProxyProblem};
pub use question::{Channels, OBSERVER, Question};
pub use quorate_stdx::Addr as Address;
pub use reach::{PeerReach, Reach};
pub use record::{Record, RecordId, RecordKind, with_names};
pub use refusal::{Limit, Refusal};
pub use sentinel::{HELLO_WAIT, Hello, Watched, WatchedPeer};
pub use survival::Survival;
