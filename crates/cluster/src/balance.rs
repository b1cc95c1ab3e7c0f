//! Automatic balance (`cluster-balance yes`): one node, the *coordinator*, gives the nodes their work, one change at a time.
//!
//! ```text
//!   all nodes ── status: zone, load, copies ─────► coordinator ── plan (pure) ──► the next change
//!       ▲                                                                             │
//!       └──────────── heartbeat, with the change that is under way ◄──────────────────┘
//! ```
//!
//! - `plan`: which change the cluster needs next
//! - `balancer`: how the nodes agree on a coordinator, and how a change begins and ends
//! - `coordinator`: the coordinator's knowledge
//! - `message`: the messages, which nodes without this feature ignore
//! - `driver`: carries changes out with the machine's own means: replication orders, failovers and slot migrations
//! - `choice`: the slots that a primary gives away
//! - `affinity`: the slots that requests use together
//!
//! # One change at a time
//!
//! Each node may want to be the coordinator, and each may fail or be cut off at any moment. Still, no change begins before the last one
//! has ended. All times are monotonic, and each node measures them with its own clock only.
//!
//! 1. **A majority backs the coordinator.** Its voters are the primaries with slots. A voter promises to back no other node for 4 s.
//!    The coordinator counts on this for 3 s after it has asked.
//! 2. **An executor needs its coordinator.** Each heartbeat contains the change that is under way, and a time that the executor has sent
//!    before. If the latest such time is older than 3 s, the executor gives the change up.
//! 3. **A new coordinator waits for 4 s.** Meanwhile it hears from the executor, and adopts the change. If the executor can't be
//!    reached, it has given up by then.
//! 4. **A new voter waits, too.** A majority before and one after a change of the voters may have no common member. So a new voter
//!    backs no node for 4 s. By then, all nodes know the new voters.
//!
//! Slots that their source has granted can't be kept back. They change hands a moment later, as `transfer` explains.
//!
//! Of several candidates, the one with the smallest ID goes first. So the coordinator is usually the primary with the smallest ID.

mod affinity;
mod balancer;
mod change;
mod choice;
mod coordinator;
pub(crate) mod driver;
mod message;
mod plan;
#[cfg(test)]
mod sim;

use std::sync::Arc;

use quorate_stdx::Mono;

use crate::NodeId;

pub use affinity::{Pair, PairCounts};
pub(crate) use change::SavedBalance;
pub use change::{ChangeKind, Measure, Steering};

/// `cluster-balance yes`, with the settings that belong to it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BalanceSettings {
    /// `cluster-balance-by`
    pub measure: Measure,
    /// `availability-zone`, for coordinators of earlier releases.
    pub zone: Arc<str>,
    /// Replicas that each primary should have. If `None`, as many as the primary with the fewest has, but at least one if any has
    /// one.
    pub replicas: Option<usize>,
    /// `cluster-shards`, if the replicas vote. Then a majority needs no three shards, and departures may leave this few.
    pub fewest_shards: Option<usize>,
    /// `sync-replication`
    pub is_durable: bool,
    /// A deliberate bug, which proves that the simulation's checkers work.
    #[cfg(test)]
    pub(crate) planted: Option<Planted>,
}

/// Deliberate bugs that the simulation's checkers must catch.
#[cfg(test)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Planted {
    /// A shard gives its last replica away.
    TakesLastReplica,
    /// An executor goes on although it has lost its coordinator.
    IgnoresSilence,
    /// A node may stop although others still need it.
    ReleasesAtOnce,
}

/// The load of this node, as the driver measures it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeLoad {
    /// Whether the node holds no keys.
    pub is_empty: bool,
    /// Processor time that clients use, in percent of the threads that serve them.
    pub strain: u8,
    /// For a replica: whether it is copying the dataset of its primary.
    pub is_syncing: bool,
    /// For a replica: why it can't follow its primary.
    pub link_error: Option<String>,
    /// The weight of each slot in the wanted measure: keys, microseconds or bytes per second. Empty if all slots weigh the same, or if
    /// this node doesn't measure them.
    pub weights: Vec<u64>,
    /// The hottest pairs of slots that the clients of its client port use together.
    pub pairs: Vec<Pair>,
    /// The slots whose size was asked for, each with the weight of its heaviest key in bytes.
    pub sizes: Vec<(u16, u64)>,
}

/// The facts about this node that the balancer needs at each step.
#[derive(Debug, Clone)]
pub(crate) struct Own {
    pub(crate) id: NodeId,
    /// Whether it is a primary with slots.
    pub(crate) is_voter: bool,
    pub(crate) report: message::Report,
}

/// The cluster as this node sees it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Scene {
    /// All slots are served, and all primaries with slots can be reached.
    pub(crate) is_whole: bool,
    /// All nodes with work vote in failovers (`cluster-vote always`), and no witness does.
    pub(crate) replicas_vote: bool,
    /// In the order of their IDs, without those in handshake.
    pub(crate) nodes: Vec<Known>,
}

/// A node as this one sees it.
#[derive(Debug, Clone)]
pub(crate) struct Known {
    pub(crate) id: NodeId,
    /// `None` for a primary.
    pub(crate) of: Option<NodeId>,
    /// Number of slots.
    pub(crate) slots: u64,
    /// This node can reach it.
    pub(crate) is_up: bool,
    /// A majority can't reach it.
    pub(crate) has_failed: bool,
    /// Its last packet has announced its departure.
    pub(crate) leaves: bool,
    /// See [`crate::Cluster::zones`].
    pub(crate) zone: Arc<str>,
}

impl Known {
    fn is_voter(&self) -> bool {
        self.of.is_none() && self.slots > 0
    }
}

impl Scene {
    fn has(&self, id: NodeId) -> bool {
        self.nodes.binary_search_by_key(&id, |known| known.id).is_ok()
    }
}

/// Whether `since` is at least `time` before `now`.
fn has_lasted(since: Option<Mono>, now: Mono, time: std::time::Duration) -> bool {
    since.is_some_and(|since| now.since(since) >= time)
}
