//! The data for INFO replication, for ROLE, and for the replication fields of INFO memory.
//!
//! The server formats it. Durations are ages at the time of the request; Redis shows them in whole seconds.

use std::ops::Range;
use std::time::Duration;

use quorate_stdx::Offset;

use crate::{Addr, History, PeerId};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    /// `role`, and the fields that depend on it.
    pub role: RoleView,
    /// `slave0`, `slave1`...; `connected_slaves` is their number.
    pub replicas: Vec<PeerView>,
    /// `min_slaves_good_slaves`.
    pub good_replicas: usize,
    /// `master_failover_state`.
    pub failover: &'static str,
    /// `master_replid`, `master_replid2`, and `second_repl_offset`, which is one more than the limit.
    pub history: History,
    /// `former_primary`: the server that this primary followed before its promotion.
    pub former_primary: Option<Addr>,
    /// `replaced_at_start`: this replica has started as the primary, and its data have given way to those of another server.
    pub was_outdone: bool,
    /// `master_repl_offset`.
    pub offset: Offset,
    /// `repl_backlog_*`: the range of our history that the log holds; `None` without a backlog.
    pub backlog: Option<Range<Offset>>,
    /// `repl_backlog_size` in bytes.
    pub backlog_size: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RoleView {
    /// `role:master`
    Primary,
    /// `role:slave`
    Replica(PrimaryView),
}

/// The state of a replica's link to its primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrimaryView {
    /// `master_host`, `master_port`.
    pub addr: Addr,
    /// `master_link_status` is `up` if this is `Connected`.
    pub link: LinkView,
    /// `master_last_io_seconds_ago`; `None` is shown as -1.
    pub last_io: Option<Duration>,
    /// `master_sync_*`; `None` unless a snapshot is awaited, received or loaded.
    pub sync: Option<SyncView>,
    /// Whether the dataset is a state of the primary's history. Sentinels and clusters compare the offsets of replicas,
    /// so a replica with other data reports 0.
    pub has_history: bool,
    /// `slave_repl_offset`: end of the applied stream; 0 without the primary's history.
    pub offset: Offset,
    /// `slave_read_repl_offset`: end of the received stream; 0 without the primary's history.
    pub read: Offset,
    /// `master_link_down_since_seconds`; `None` if the link is up or never was.
    pub down_for: Option<Duration>,
    /// Whether `replica-refuse-empty-primary` refused the primary's last dataset.
    pub refused: bool,
    /// `master_link_error`: the reason why the primary's stream or snapshot failed here; `None` while the stream works.
    pub error: Option<String>,
    /// `slave_priority`.
    pub priority: u32,
    /// `replica_announced`.
    pub announced: bool,
}

/// The states of a link in ROLE.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkView {
    /// Waiting for the next attempt.
    Connect,
    Connecting,
    Handshake,
    /// A snapshot is awaited, received or loaded.
    Sync,
    /// The stream is received.
    Connected,
}

impl LinkView {
    /// The name of the state in ROLE.
    pub fn word(self) -> &'static str {
        match self {
            LinkView::Connect => "connect",
            LinkView::Connecting => "connecting",
            LinkView::Handshake => "handshake",
            LinkView::Sync => "sync",
            LinkView::Connected => "connected",
        }
    }
}

/// The progress of a full resync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SyncView {
    /// `master_sync_total_bytes`; `None` if it is unknown.
    pub total: Option<u64>,
    /// `master_sync_read_bytes`.
    pub read: u64,
    /// `master_sync_last_io_seconds_ago`.
    pub last_io: Duration,
}

/// A replica of this server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerView {
    pub id: PeerId,
    /// `ip`, `port`.
    pub addr: Addr,
    /// `state`.
    pub state: PeerState,
    /// `offset`: the highest acknowledged offset.
    pub offset: Offset,
    /// `lag`: time since the replica's last message; zero before it receives the stream.
    pub lag: Duration,
}

/// The states of a replica in INFO.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerState {
    /// Its snapshot has not started, or is being taken.
    WaitBgsave,
    /// Its snapshot is being sent.
    SendBulk,
    /// It receives the stream, or will after its first acknowledgement.
    Online,
    /// It has received its snapshot, and wants no stream.
    RdbTransmitted,
}

impl PeerState {
    /// The name of the state in INFO.
    pub fn word(self) -> &'static str {
        match self {
            PeerState::WaitBgsave => "wait_bgsave",
            PeerState::SendBulk => "send_bulk",
            PeerState::Online => "online",
            PeerState::RdbTransmitted => "rdb_transmitted",
        }
    }
}
