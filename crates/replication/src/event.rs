//! The events that replication writes to the log file, one line each.
//!
//! Scripts and Redis' own test suite search for some of these texts, so those parts have exactly Redis' wording.

use std::time::Duration;

use quorate_stdx::{Offset, ReplId};

use crate::primary::DropReason;
use crate::replica::{Phase, RefusedOffer};
use crate::{Addr, FullReason};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// An event of a replica, or of the history that replicas follow.
    Peer(PeerEvent),
    /// An event of the link to our primary.
    Link(LinkEvent),
    /// An event of a FAILOVER.
    Failover(FailoverEvent),
}

/// An event of a replica, or of the history that replicas follow. Its text, below, explains it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerEvent {
    Continues { addr: Addr, from: Offset },
    NeedsAll { addr: Addr, reason: FullReason },
    Synced { addr: Addr },
    Lost { addr: Addr },
    Dropped { addr: Addr, why: DropReason },
    SnapshotFailed,
    BacklogCreated { id: ReplId },
    BacklogReleased { ttl: Duration, id: ReplId },
    Leading { id: ReplId, previous: ReplId, limit: Offset },
}

/// An event of the link to our primary. Its text, below, explains it. `pause` is the time until the next attempt;
/// `None` stands for the usual short delay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkEvent {
    Following { to: Addr },
    Connecting { to: Addr },
    Lost { phase: Phase, why: String },
    Silent { phase: Phase },
    Answered,
    BadPing { error: String },
    AuthFailed { error: String },
    ReplconfIgnored { option: &'static str, error: String },
    OtherNode { error: String },
    AskingToContinue { id: ReplId, held: Offset },
    AskingForAll,
    NotNow { reply: String },
    FallingBack { reply: String },
    Nonsense { reply: String },
    FullResync { id: ReplId, at: Offset },
    Continued { renamed: Option<ReplId> },
    SyncAborted { error: String },
    OfferRefused { refused: RefusedOffer, ours: u64 },
    DataKept { why: &'static str },
    AwaitsSentinels,
    Rewinding { from: Offset, to: Offset },
    SettingAside,
    NotSetAside { why: String, pause: Duration },
    Loading,
    Loaded,
    LoadFailed { why: String, pause: Option<Duration> },
    Unapplied { why: String, pause: Duration },
}

/// An event of a FAILOVER. Its text, below, explains it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailoverEvent {
    Requested { target: Option<Addr> },
    Held,
    Synced { to: Addr },
    Forced { to: Addr },
    Aborted { target: Option<Addr>, why: &'static str },
    Unanswered { to: Addr },
    Done { to: Addr },
    Received { id: ReplId },
}

/// The log levels of Redis, with their marks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// `*`
    Notice,
    /// `#`
    Warning,
}

impl Event {
    pub fn level(&self) -> Level {
        use FailoverEvent as F;
        use LinkEvent as L;
        use PeerEvent as P;
        match self {
            Event::Peer(P::Lost { .. } | P::Dropped { .. } | P::SnapshotFailed | P::Leading { .. })
            | Event::Link(L::Lost { .. } | L::Silent { .. } | L::BadPing { .. } | L::AuthFailed { .. })
            | Event::Link(L::Nonsense { .. } | L::SyncAborted { .. } | L::OfferRefused { .. } | L::LoadFailed { .. })
            | Event::Link(L::Unapplied { .. } | L::OtherNode { .. } | L::DataKept { .. } | L::NotSetAside { .. })
            | Event::Failover(F::Forced { .. } | F::Aborted { .. } | F::Unanswered { .. } | F::Received { .. }) => {
                Level::Warning
            }
            Event::Peer(_) | Event::Link(_) | Event::Failover(_) => Level::Notice,
        }
    }
}

impl std::fmt::Display for Event {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Event::Peer(event) => event.fmt(f),
            Event::Link(event) => event.fmt(f),
            Event::Failover(event) => event.fmt(f),
        }
    }
}

impl From<PeerEvent> for Event {
    fn from(event: PeerEvent) -> Event {
        Event::Peer(event)
    }
}

impl From<LinkEvent> for Event {
    fn from(event: LinkEvent) -> Event {
        Event::Link(event)
    }
}

impl From<FailoverEvent> for Event {
    fn from(event: FailoverEvent) -> Event {
        Event::Failover(event)
    }
}

impl std::fmt::Display for PeerEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            PeerEvent::Continues { addr, from } => {
                write!(f, "Replica {addr} continues from offset {from}: partial resynchronization")
            }
            PeerEvent::NeedsAll { addr, reason } => write!(f, "Replica {addr} needs a full resync: {reason}"),
            PeerEvent::Synced { addr } => write!(f, "Synchronization with replica {addr} succeeded"),
            PeerEvent::Lost { addr } => write!(f, "Connection with replica {addr} lost."),
            PeerEvent::Dropped { addr, why } => match why {
                DropReason::Silent => write!(f, "Disconnecting timedout replica (streaming sync): {addr}"),
                DropReason::InTheWay => {
                    write!(f, "Ending the snapshot for {addr}, because a durable replica needs one first")
                }
                DropReason::Stuck => write!(f, "Disconnecting timedout replica (full sync): {addr}"),
                DropReason::SnapshotFailed => write!(f, "Disconnecting replica {addr}: its snapshot failed"),
                DropReason::RdbOnlyDone => write!(f, "Closing connection to {addr}, which requested only a snapshot"),
                DropReason::HistoryChanged => write!(f, "Disconnecting replica {addr}: our replication id changed"),
                DropReason::DataReplaced => write!(f, "Disconnecting replica {addr}: our dataset is replaced"),
            },
            PeerEvent::SnapshotFailed => f.write_str("The snapshot for replicas failed"),
            PeerEvent::BacklogCreated { id } => write!(f, "Replication backlog created, new replication id {id}"),
            PeerEvent::BacklogReleased { ttl, id } => {
                let seconds = ttl.as_secs();
                write!(
                    f,
                    "Replication backlog freed after {seconds} seconds without connected replicas, new replication id {id}"
                )
            }
            PeerEvent::Leading { id, previous, limit } => write!(
                f,
                "MASTER MODE enabled. Replication id {id} continues {previous}, which is valid up to offset {}",
                limit.advance(1)
            ),
        }
    }
}

impl std::fmt::Display for LinkEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LinkEvent::Following { to } => write!(f, "Following {to}"),
            LinkEvent::Connecting { to } => write!(f, "Connecting to MASTER {to}"),
            LinkEvent::Lost { phase, why } => write!(f, "Connection with master lost while {phase}: {why}"),
            LinkEvent::Silent { phase: Phase::Streaming } => {
                f.write_str("MASTER timeout: no data nor PING received for repl-timeout")
            }
            LinkEvent::Silent { phase: Phase::Receiving } => {
                f.write_str("Timeout receiving bulk data from MASTER: nothing heard for repl-timeout")
            }
            LinkEvent::Silent { phase } => {
                write!(f, "Timeout connecting to the MASTER while {phase}: nothing heard for repl-timeout")
            }
            LinkEvent::Answered => f.write_str("Master replied to PING, replication can continue..."),
            LinkEvent::BadPing { error } => write!(f, "Error reply to PING from master: '{error}'"),
            LinkEvent::AuthFailed { error } => write!(f, "Unable to AUTH to MASTER: {error}"),
            LinkEvent::ReplconfIgnored { option, error } => {
                write!(f, "Master does not support REPLCONF {option}, which is not critical: {error}")
            }
            LinkEvent::OtherNode { error } => write!(f, "The address of our master belongs to another node: {error}"),
            LinkEvent::AskingToContinue { id, held } => {
                write!(f, "Trying a partial resynchronization (request {id}:{}).", held.advance(1))
            }
            LinkEvent::AskingForAll => f.write_str("Partial resynchronization not possible: no history to continue"),
            LinkEvent::NotNow { reply } => write!(f, "Master can't synchronize us at the moment: {reply}"),
            LinkEvent::FallingBack { reply } => {
                write!(f, "Master does not support PSYNC (reply: {reply}), trying SYNC")
            }
            LinkEvent::Nonsense { reply } => write!(f, "Unexpected reply from master: {reply}"),
            LinkEvent::FullResync { id, at } => write!(f, "Full resync from master: {id}:{at}"),
            LinkEvent::Continued { renamed: None } => f.write_str("Successful partial resynchronization with master."),
            LinkEvent::Continued { renamed: Some(id) } => {
                write!(f, "Successful partial resynchronization with master. Its replication ID changed to {id}")
            }
            LinkEvent::SyncAborted { error } => write!(f, "MASTER aborted replication with an error: {error}"),
            LinkEvent::OfferRefused { refused, ours } => write!(
                f,
                "Full resync refused, {ours} keys kept: {refused}. quorate status names the next steps \
                 (replica-refuse-empty-primary)"
            ),
            LinkEvent::AwaitsSentinels => f.write_str(
                "This replica has writes that its master lacks, and waits until the Sentinels have compared them",
            ),
            LinkEvent::Rewinding { from, to } => {
                write!(f, "Rewinding from offset {from} to {to}, where the master's history leaves ours")
            }
            LinkEvent::SettingAside => {
                f.write_str("This replica has writes that its master lacks, and sets them aside")
            }
            LinkEvent::NotSetAside { why, pause } => {
                write!(f, "This replica {why}. The next attempt is in {} s", pause.as_secs())
            }
            LinkEvent::Loading => f.write_str("MASTER <-> REPLICA sync: Loading DB in memory"),
            LinkEvent::Loaded => f.write_str("MASTER <-> REPLICA sync: Finished with success"),
            LinkEvent::LoadFailed { why, pause: None } => write!(f, "MASTER <-> REPLICA sync failed: {why}"),
            LinkEvent::LoadFailed { why, pause: Some(pause) } => {
                write!(f, "MASTER <-> REPLICA sync failed: {why}. The next attempt is in {} s", pause.as_secs())
            }
            LinkEvent::DataKept { why } => write!(f, "This replica keeps its data, and doesn't follow: {why}"),
            LinkEvent::Unapplied { why, pause } => write!(
                f,
                "== CRITICAL == This replica can't apply its master's stream and closes the link: {why}. It requests \
                 the whole dataset in {} s",
                pause.as_secs()
            ),
        }
    }
}

impl std::fmt::Display for FailoverEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = |target: &Option<Addr>| target.as_ref().map_or("any replica".into(), Addr::to_string);
        match self {
            FailoverEvent::Requested { target } => write!(f, "FAILOVER requested to {}.", name(target)),
            FailoverEvent::Held => f.write_str("FAILOVER HOLD: writes wait until a Sentinel has promoted a replica."),
            FailoverEvent::Synced { to } => write!(f, "Failover target {to} is synced, failing over."),
            FailoverEvent::Forced { to } => write!(f, "FAILOVER to {to} time out exceeded, failing over."),
            FailoverEvent::Aborted { target, why } => write!(f, "FAILOVER to {} aborted: {why}", name(target)),
            FailoverEvent::Unanswered { to } => {
                write!(f, "FAILOVER to {to}: the link broke before the answer, asking again")
            }
            FailoverEvent::Done { to } => write!(f, "FAILOVER to {to} done"),
            FailoverEvent::Received { id } => write!(f, "Failover request received for replid {id}."),
        }
    }
}

impl std::fmt::Display for FullReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            FullReason::Requested => f.write_str("it requested one"),
            FullReason::ForeignHistory => f.write_str("its replication id is unknown here"),
            FullReason::Diverged { limit } => {
                write!(f, "it has writes of our previous history beyond offset {limit}, which we lack")
            }
            FullReason::NoBacklog => f.write_str("there is no backlog"),
            FullReason::Trimmed => f.write_str("the backlog no longer contains the writes that it lacks"),
            FullReason::Ahead => f.write_str("its offset is greater than ours"),
        }
    }
}
