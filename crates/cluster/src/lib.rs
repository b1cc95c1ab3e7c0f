//! The Redis Cluster protocol: which node serves each of the 16384 slots, which nodes are alive, and which replica takes over.
//!
//! The crate has no sockets, files, clocks, threads, keys or random numbers of its own. [`packet::Packet`] decodes the cluster bus
//! and [`NodesConf`] decodes nodes.conf. Between them, [`Cluster`] is a pure machine that turns [`Input`]s into [`Output`]s.
//!
//! ```text
//!            operators' commands      Timeout
//!                     │                  │
//!   links up, down ┌──▼──────────────────▼───────────────────┐
//!   packets ──────►│ heartbeat ─► failure ─► election ─┐      │──► connect, send, disconnect
//!   replication's  │     │                      claims ◄┘      │──► persist (a barrier)
//!   status ───────►│     └────────────────────► state          │──► publish the slot map, follow, lead, pause
//!                  └───────────────────────────────────────────┘
//! ```
//!
//! Reading order: [`packet`] and [`NodesConf`] define the formats. `node` holds the state of one node, `nodes` that of all nodes,
//! and `cluster` is the machine. Its modules are grouped by subject:
//!
//! - `bus`: packets, links, and the state that nodes exchange in heartbeats
//! - `membership`: the cluster's ID, nodes that find each other, the bootstrap of a new cluster, and dead nodes
//! - `failover`: failed nodes, voters, elections, CLUSTER FAILOVER, and primaries that have restarted or may be cut off
//! - `slots`: ownership of slots, and their migration as a whole or key by key
//! - `balance`: a coordinator that gives each node its work
//! - `state`: cluster_state
//! - `orders`: operators' commands
//! - `problems`: what this node waits for, in words for operators
//! - `timers`: all durations
//!
//! # Duties of the driver
//!
//! 1. After each `handle`, the driver drains `poll_output` and performs the outputs in order. Inputs that arrive meanwhile come
//!    afterwards.
//! 2. [`Output::Persist`] is on disk before the driver performs any later output: a node sends a vote only if a crash can't erase
//!    it.
//! 3. [`Output::Publish`] applies to every command that begins after it was performed. All earlier commands have ended by then.
//! 4. [`Input::Replication`] comes before each timeout, and as soon as the link to the primary breaks.
//! 5. Until [`Output::Drain`] is answered, the target gets only the log's entries for the slots of the migration.
//!    [`ExportNews::Drained`] means that the target has applied all of them.
//! 6. While [`Cluster::holds_writes`] is true, no write of a client begins. After [`Cluster::writable_until`], none begins
//!    before [`Input::Replication`]. Writes go on with [`Output::ReleaseWrites`].

#![forbid(unsafe_code)]

mod address;
mod balance;
mod bus;
mod cluster;
mod config;
mod epoch;
mod event;
mod failover;
#[cfg(test)]
mod fixture;
mod flags;
mod id;
mod interface;
mod last_write;
mod membership;
mod node;
mod nodes;
mod nodes_conf;
mod orders;
mod problems;
#[cfg(test)]
mod sim;
mod slots;
mod state;
mod text;
mod timers;
mod view;
mod zones;

pub use address::Address;
pub use balance::driver::BalanceView;
pub use balance::{BalanceSettings, ChangeKind, Measure, NodeLoad, Pair, PairCounts, Steering};
pub use bus::packet;
pub use cluster::Cluster;
pub use config::{Announce, Config, Planted, VotePolicy};
pub use epoch::Epoch;
pub use event::{Event, Level, MemberEvent, Refusal};
pub use failover::election::Obstacle;
pub use failover::prospects::{PeerView, PortState};
pub use flags::NodeFlags;
pub use id::{ClusterId, LinkId, NodeId, ShardId};
pub use interface::{
    CloseReason, Consent, DiskHealth, Followers, Input, MemoryUse, Output, PortFault, ReplicaStatus, Seed, Timer,
};
pub use membership::absent_voters::AbsentVoters;
pub use membership::bootstrap::AcceptorState;
pub use membership::placement;
pub use node::{ClientAddress, Health, Reach, Role};
pub use nodes_conf::{ConfError, DataOrigin, NodesConf, SavedGrant, SavedNode};
pub use orders::{Answer, Order, OrderId, SlotOrder};
pub use problems::Problems;
pub use slots::import::is_temporary_refusal;
pub use slots::map::{Asked, Map, NodeEndpoint, Route};
pub use slots::slot_states::SlotStates;
pub use slots::transfer::ExportNews;
pub use slots::transfer::{TransferId, TransferView};
pub use slots::{SLOTS, Slots};
pub use view::{Info, LinkView, ShardView, View};
