//! The inputs and outputs of the machine.

use std::sync::Arc;
use std::time::Duration;

use quorate_stdx::{Lineage, Mono};

use crate::bus::packet::{Packet, Published};
use crate::config::Config;
use crate::event::Event;
use crate::id::LinkId;
use crate::nodes_conf::NodesConf;
use crate::orders::{Answer, Order, OrderId};
use crate::slots::map::Map;
use crate::slots::transfer::ExportNews;
use crate::slots::transfer::TransferId;
use crate::{Address, Epoch, Measure, NodeId, NodeLoad, SlotStates, Slots};

/// An event that the driver reports to the machine.
#[derive(Debug, Clone)]
pub enum Input {
    /// The instant that `poll_timeout` returned has come.
    Timeout,
    Configure(Box<Config>),
    /// Another node has connected.
    Accepted {
        link: LinkId,
        /// The address of the other node.
        from: String,
        /// This node's address at its end of the link.
        local: String,
    },
    /// A link that the machine asked for is up.
    Connected {
        link: LinkId,
        /// This node's address at its end of the link.
        local: String,
    },
    /// A link is closed, or could not be made.
    Closed {
        link: LinkId,
        why: CloseReason,
    },
    Received {
        link: LinkId,
        packet: Packet,
    },
    /// The state of this node's own data.
    Replication(ReplicaStatus),
    /// The lineage of the files that this node has loaded, or that of a replica without a link.
    Lineage(Lineage),
    /// The data of this primary, while it [watches its writes](crate::Cluster::watches_writes).
    Wrote {
        lineage: Lineage,
        /// The settings ask for snapshots or for an append-only file.
        saves: bool,
    },
    /// This process ends on request. The others must give it the node timeout to return as the primary.
    Stopping,
    /// Slot states from the primary's replication stream.
    SlotStates(SlotStates),
    /// The answer to [`Output::FindOccupied`]: the slots in which we hold keys.
    Occupied(Slots),
    /// The answer to [`Output::PauseWrites`]: no write runs any more, and this node's stream ends here.
    WritesPaused {
        /// Replication offset, in bytes.
        offset: u64,
    },
    Ordered {
        /// The client that waits for the answer.
        by: OrderId,
        order: Order,
    },
    /// A client publishes to the whole cluster, or to a shard.
    Publish(Published),
    /// Since when this node has subscribers that need the messages of the bus; `None` if it has none.
    Subscribed(Option<Mono>),
    /// Progress of an export.
    ExportProgress {
        id: TransferId,
        news: ExportNews,
    },
    /// The answer to [`Output::HoldSlots`]: no write to the slots of the migration runs any more, and the log ends here.
    SlotsHeld {
        id: TransferId,
        /// Offset in the log, in bytes.
        offset: u64,
    },
    /// The driver has tried the data port of a node in our shard.
    PortProbed {
        node: NodeId,
        /// `None` if it works.
        fault: Option<PortFault>,
    },
    /// The other nodes reach this one at this IP address. Behind NAT or after a change of the address, its sockets don't show that.
    ReachedAt(String),
    /// The answer to [`Output::FindSeeds`].
    Seeds(Vec<Seed>),
    /// The source's connection for an import is closed.
    ImportClosed {
        id: TransferId,
    },
    /// The answer to [`Output::MeasureLoad`].
    Load(NodeLoad),
}

/// An address that `cluster-join` names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seed {
    /// Position in `cluster-join`. A name may have several addresses.
    pub word: usize,
    /// The host name in that word; `None` if it has an IP address.
    pub name: Option<String>,
    pub address: Address,
}

/// Why a link is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseReason {
    /// The other end closed or reset the link.
    Broken,
    /// The other machine answered that no process listens at the port.
    Refused,
    /// The link could not be made or written to, for another reason.
    Unreachable,
    /// The other node sent something that is no packet. If its type is known, this is its word in CLUSTER INFO.
    Malformed(Option<&'static str>),
}

/// The state of this node's own data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplicaStatus {
    /// Replication offset, in bytes.
    pub offset: u64,
    /// Whether the primary's stream arrives.
    pub is_linked: bool,
    /// When the stream last arrived; `None` if it has not since this node started.
    pub linked_at: Option<Mono>,
    /// Whether this node has a primary's data: they came from a primary, were loaded, or are being loaded. False after an empty
    /// start.
    pub has_data: bool,
    /// Whether this node is loading a dataset.
    pub is_loading: bool,
    /// Whether this node holds keys, and saves them to disk.
    pub has_saved_keys: bool,
    pub memory: MemoryUse,
    /// How long no network thread has made progress. An idle thread counts as progress.
    pub rests_for: Duration,
    /// A new client may have to wait for its answer, as behind a slow command or CLIENT PAUSE.
    pub is_busy: bool,
    pub disk: DiskHealth,
    /// Heartbeats wait until nodes.conf is written.
    pub is_saving: bool,
    /// This node has `sync-replication`.
    pub is_durable: bool,
    /// With `sync-replication`: this node has all acknowledged writes, as far as it knows, or more of them than its primary.
    pub is_member: bool,
    /// With `sync-replication`: the voters have shown that they would not let this replica lead.
    pub is_refused: bool,
    /// With `sync-replication`: this primary refuses requests, because another node has acknowledged writes that it lacks.
    pub lacks_writes: bool,
    /// With `sync-replication`: this primary reaches no majority of the voters of its sync set.
    pub lacks_majority: bool,
    /// With `sync-replication`: the writes of this primary wait, because no replica stores them.
    pub lacks_copy: bool,
    /// For a replica: its data are a state of its primary's history, so `offset` is comparable with that of other replicas.
    pub has_history: bool,
    /// For a replica: its primary has writes that it failed to apply or to load.
    pub is_stuck: bool,
    /// Number of full and partial syncs of replicas with this node.
    pub syncs: u64,
    /// For a primary: how far its replicas are.
    pub followers: Followers,
}

/// The state of a node's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DiskHealth {
    #[default]
    Works,
    /// It hangs or is almost full, but clients don't wait for it.
    Hangs,
    /// Writes wait because it hangs, or are refused because it has failed.
    StopsWrites,
}

/// The memory of a node, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryUse {
    pub used: u64,
    /// The part of `used` that moves with the node's slots, roughly.
    pub dataset: u64,
    /// `maxmemory`; 0 if there is no limit.
    pub limit: u64,
    /// The node evicts keys to make room for slots that it gets.
    pub evicts: bool,
}

/// How much of this primary's stream its replicas have. Offsets are in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Followers {
    /// Number of connected replicas that have acknowledged the stream. The others don't count below either.
    pub count: usize,
    /// Where the last write ends.
    pub written: u64,
    /// The part of the stream that all replicas have acknowledged; 0 without replicas.
    pub acked: u64,
    /// The replicas that lack a write: when the most silent one of them last acknowledged something new.
    pub heard: Mono,
    /// No key has changed for a while. The driver reports the next change at once.
    pub is_idle: bool,
}

/// What becomes of our data if the primary that we follow has another dataset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consent {
    /// We keep them. They are those of the same shard, so the primary has lost its own.
    None,
    /// They are set aside: they belong to another shard, or an operator has sent REJOIN.
    Replace,
    /// An operator has named the new primary. They are set aside, unless writes are durable.
    Operator,
    /// They are dropped, because the primary that we have left has them.
    Discard,
}

/// An action that the machine wants. The driver performs the actions in order.
#[derive(Debug, Clone)]
pub enum Output {
    /// Write nodes.conf. It must be on disk before later outputs are performed. Those that promise nothing need to wait only if
    /// the node's own state has changed; see [`NodesConf::own_state`].
    Persist(Box<NodesConf>),
    /// Open a link.
    Connect {
        link: LinkId,
        /// An address or a host name.
        ip: String,
        /// The port of the bus.
        port: u16,
    },
    /// Close a link. The machine gets no further input from it.
    Disconnect {
        link: LinkId,
    },
    Send {
        link: LinkId,
        packet: Arc<Packet>,
    },
    /// Use this slot map from now on.
    Publish(Arc<Map>),
    /// Replicate from this primary, as a node of the cluster.
    Follow {
        /// The primary must have this ID. Another node may have got its address.
        node: NodeId,
        ip: String,
        /// The port for clients.
        port: u16,
        consent: Consent,
    },
    /// Become a primary.
    Lead {
        /// Whether the old primary's stream is complete: it has held its writes back, and this node has all of it.
        has_all: bool,
    },
    /// Stop all writes until [`Output::ResumeWrites`]. Answer by [`Input::WritesPaused`] when none runs any more.
    PauseWrites,
    ResumeWrites,
    /// Delete the keys of these slots, which belong to another node. No client waits for this.
    DropKeys(Slots),
    /// Report by [`Input::Occupied`] in which slots this node holds keys, as soon as all data are loaded.
    FindOccupied,
    /// Append a PING with these states to the replication stream.
    ShareSlotStates(SlotStates),
    /// Start an export: ask the target whether it accepts the slots, then send their keys and clients' writes to them. Report the
    /// progress by [`Input::ExportProgress`].
    StartExport {
        id: TransferId,
        slots: Slots,
        ip: String,
        /// The target's port for clients.
        port: u16,
    },
    /// The published map holds back writes to the slots of this migration. Report by [`Input::SlotsHeld`] where the log ends.
    HoldSlots {
        id: TransferId,
    },
    /// Send the log up to this offset, and report when the target has confirmed all of it.
    Drain {
        id: TransferId,
        /// Offset in the log, in bytes.
        upto: u64,
    },
    /// Tell the target that it may claim the slots with this epoch.
    Grant {
        id: TransferId,
        epoch: Epoch,
    },
    /// Ask the target over another connection whether it has taken the slots.
    AskVerdict {
        id: TransferId,
        slots: Slots,
        ip: String,
        /// The target's port for clients.
        port: u16,
    },
    /// Send nothing more for this migration.
    EndExport {
        id: TransferId,
    },
    /// This replica gives up its part in its sync set. Its next order to lead is no promotion.
    LeaveSyncSet,
    /// Delete all keys, and follow no primary: CLUSTER RESET of a replica.
    DropEverything,
    /// Resolve the names in `cluster-join`, and report all addresses by [`Input::Seeds`]. This may take long, and fail.
    FindSeeds,
    /// Ask the replicas to acknowledge the stream.
    AskReplicas,
    /// Report the load of this node by [`Input::Load`], with the weight of each slot in this measure, and the sizes of these slots.
    MeasureLoad(Measure, Vec<u16>),
    /// Accept writes again, unless [`crate::Cluster::holds_writes`] is true by now.
    ReleaseWrites,
    /// Deliver a message to the subscribers among this node's clients.
    Deliver {
        published: Published,
        sender: Option<NodeId>,
    },
    Answer {
        /// The client that waits for the answer.
        by: OrderId,
        answer: Answer,
    },
    /// Write a line to the server's log.
    Announce(Event),
}

/// Why the machine wants to be woken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timer {
    /// Periodic checks.
    Tick,
    /// The next step of an election.
    Election,
    /// A check whether the whole stream has arrived from a primary that holds its writes back.
    Stream,
    /// A check whether this primary may be cut off.
    Isolation,
    /// A look at a primary that owes an answer.
    Watch,
}

/// The step at which an attempt at another node's data port has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortFault {
    /// No TCP connection came about.
    NoConnection,
    /// TLS has failed, or an answer did not come. The node may only be busy.
    NoExchange,
}
