//! Events for the server's log, in the words of Redis where scripts and test suites wait for them.

mod member;

use std::time::Duration;

use crate::{Epoch, NodeId, Slots, TransferId};

pub(crate) use member::NO_MEMBER;
pub use member::{MemberEvent, Refusal};

/// An event for the server's log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the text of each, below, says what it is")]
pub enum Event {
    NewIdentity(NodeId),
    OwnAddress(String),
    AddressUpdated { node: NodeId, place: String },
    HandshakeDone(NodeId),
    HandshakeExpired,
    MetOurselves,
    Member(MemberEvent),
    Suspected(NodeId),
    ProcessGone(NodeId),
    NoLongerSuspected(NodeId),
    Reported { node: NodeId, by: NodeId },
    ReportWithdrawn { node: NodeId, by: NodeId },
    Failed(NodeId),
    FailedSays { node: NodeId, by: NodeId },
    ClearedReplica(NodeId),
    ClearedReturned(NodeId),
    StateChanged { is_ok: bool },
    EpochCollision { node: NodeId, epoch: Epoch, new: Epoch },
    EpochSet(Epoch),
    Reconfigured { primary: NodeId },
    SlotsLost { count: usize },
    ElectionDelayed { delay: Duration, rank: usize, offset: u64 },
    RankChanged { rank: usize, delay: Duration },
    ElectionStarted(Epoch),
    ElectionWon(Epoch),
    ElectionExpired,
    VoteGranted { to: NodeId, epoch: Epoch },
    VoteDenied { to: NodeId, why: &'static str },
    ManualAccepted(&'static str),
    ManualAsked(NodeId),
    ManualOffset(u64),
    ManualCanStart,
    ManualTimedOut,
    Migrating { to: NodeId },
    Forgotten { node: NodeId, by: NodeId },
    Impostor { expected: NodeId, found: NodeId },
    DataPlaneHangs,
    DataPlaneGetsOn,
    DiskStopsWrites,
    CameBackEmpty,
    CameBackBehind,
    LeadsNothing,
    ElectionRecalled,
    WritesWait,
    WritesGoOn,
    StraysKept(Slots),
    SlotsAdopted(Slots),
    TargetReplaced { old: NodeId, new: NodeId },
    ExportBegins { id: TransferId, to: NodeId, count: usize },
    ImportBegins { id: TransferId, from: NodeId, count: usize },
    TransferInDoubt { id: TransferId, node: NodeId },
    TransferEnded { id: TransferId, how: &'static str, why: String },
    Balance(String),
}

/// The log level of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// For troubleshooting.
    Verbose,
    Notice,
    /// An operator should look at it.
    Warning,
}

impl Event {
    pub fn level(&self) -> Level {
        match self {
            Event::Member(event) => event.level(),
            Event::Suspected(_) | Event::NoLongerSuspected(_) => Level::Verbose,
            Event::Reported { .. } | Event::ReportWithdrawn { .. } => Level::Verbose,
            Event::Failed(_) | Event::FailedSays { .. } | Event::ProcessGone(_) => Level::Notice,
            Event::ExportBegins { .. } | Event::ImportBegins { .. } | Event::TransferEnded { .. } => Level::Notice,
            Event::ClearedReplica(_) | Event::ClearedReturned(_) | Event::HandshakeDone(_) => Level::Notice,
            Event::Balance(_) => Level::Notice,
            _ => Level::Warning,
        }
    }
}

impl std::fmt::Display for Event {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Event::NewIdentity(id) => write!(f, "No cluster configuration found, I'm {id}"),
            Event::OwnAddress(ip) => write!(f, "IP address for this node updated to {ip}"),
            Event::AddressUpdated { node, place } => write!(f, "Address updated for node {node}, now {place}"),
            Event::HandshakeDone(id) => write!(f, "Handshake with node {id} completed."),
            Event::Balance(text) => f.write_str(text),
            Event::MetOurselves => f.write_str("The address of a new node belongs to this node itself"),
            Event::HandshakeExpired => f.write_str("Handshake with a node timed out"),
            Event::Member(event) => event.fmt(f),
            Event::Suspected(id) => write!(f, "*** NODE {id} possibly failing"),
            Event::ProcessGone(id) => {
                write!(f, "Node {id} closed its link and refuses connections: its process is gone")
            }
            Event::NoLongerSuspected(id) => write!(f, "*** NODE {id} is reachable again"),
            Event::Reported { node, by } => write!(f, "Node {by} reported node {node} as not reachable."),
            Event::ReportWithdrawn { node, by } => write!(f, "Node {by} reported node {node} is back online."),
            Event::Failed(id) => write!(f, "Marking node {id} as failing (quorum reached)."),
            Event::FailedSays { node, by } => write!(f, "FAIL message received from {by} about {node}"),
            Event::ClearedReplica(id) => {
                write!(f, "Clear FAIL state for node {id}: replica or master without slots is reachable again.")
            }
            Event::ClearedReturned(id) => write!(
                f,
                "Clear FAIL state for node {id}: is reachable again and nobody is serving its slots after some time."
            ),
            Event::StateChanged { is_ok } => {
                write!(f, "Cluster state changed: {}", if *is_ok { "ok" } else { "fail" })
            }
            Event::EpochCollision { node, epoch, new } => {
                write!(f, "WARNING: configEpoch collision with node {node}. Both had {epoch}: configEpoch set to {new}")
            }
            Event::EpochSet(epoch) => write!(f, "New configEpoch set to {epoch}"),
            Event::Reconfigured { primary } => {
                write!(f, "Configuration change detected. Reconfiguring myself as a replica of {primary}")
            }
            Event::SlotsLost { count } => write!(f, "{count} slots of this node have another owner now"),
            Event::ElectionDelayed { delay, rank, offset } => {
                let delay = delay.as_millis();
                write!(f, "Start of election delayed for {delay} milliseconds (rank #{rank}, offset {offset}).")
            }
            Event::RankChanged { rank, delay } => {
                write!(f, "Replica rank updated to #{rank}, added {} milliseconds of delay.", delay.as_millis())
            }
            Event::ElectionStarted(epoch) => write!(f, "Starting a failover election for epoch {epoch}."),
            Event::ElectionWon(epoch) => write!(
                f,
                "Failover election won: I'm the new master. configEpoch set to {epoch} after successful failover"
            ),
            Event::ElectionExpired => f.write_str("Currently unable to failover: Failover attempt expired."),
            Event::VoteGranted { to, epoch } => write!(f, "Failover auth granted to {to} for epoch {epoch}"),
            Event::VoteDenied { to, why } => write!(f, "Failover auth denied to {to}: {why}"),
            Event::ManualAccepted(text) => f.write_str(text),
            Event::ManualAsked(replica) => write!(f, "Manual failover requested by replica {replica}."),
            Event::ManualOffset(offset) => {
                write!(f, "Received replication offset for paused master manual failover: {offset}")
            }
            Event::ManualCanStart => f.write_str("All master replication stream processed, manual failover can start."),
            Event::ManualTimedOut => f.write_str("Manual failover timed out."),
            Event::Migrating { to } => write!(f, "Migrating to orphaned master {to}"),
            Event::DataPlaneHangs => {
                f.write_str("No command progressed for the node timeout: this node reports itself as failed")
            }
            Event::DataPlaneGetsOn => f.write_str("Commands make progress again: this node answers the cluster again"),
            Event::DiskStopsWrites => {
                f.write_str("The disk has stopped writes for the node timeout: a replica should take over")
            }
            Event::CameBackEmpty => {
                f.write_str("This primary has restarted without its data: it waits for a replica to take over")
            }
            Event::CameBackBehind => {
                f.write_str("This primary has restarted with older data than a replica, which should take over")
            }
            Event::LeadsNothing => f.write_str(
                "No replica has taken over from this primary, which has restarted with less data: it serves as it is",
            ),
            Event::ElectionRecalled => {
                f.write_str("This node has won an election that its nodes.conf lacks, so it is a primary again")
            }
            Event::WritesWait => {
                f.write_str("Writes wait: a replica and too many primaries don't answer, so this node may be cut off")
            }
            Event::WritesGoOn => f.write_str("Writes go on"),
            Event::Forgotten { node, by } => write!(f, "Node {node} is forgotten at the request of node {by}"),
            Event::ExportBegins { id, to, count } => write!(f, "Migration {id} of {count} slots to node {to} begins"),
            Event::ImportBegins { id, from, count } => {
                write!(f, "Migration {id} of {count} slots from node {from} begins")
            }
            Event::TransferInDoubt { id, node } => write!(
                f,
                "Migration {id} was incomplete when this node stopped: writes to its slots wait for node {node}"
            ),
            Event::TransferEnded { id, how, why } if why.is_empty() => write!(f, "Migration {id} has ended: {how}"),
            Event::TransferEnded { id, how, why } => write!(f, "Migration {id} has ended: {how}. {why}"),
            Event::StraysKept(slots) => write!(
                f,
                "This node has keys of slots that belong to other nodes: {}. It keeps the keys, and marks the slots as \
                 importing. Run redis-cli --cluster fix to move the keys to the owners of the slots.",
                slots.to_words(" ")
            ),
            Event::SlotsAdopted(slots) => write!(
                f,
                "This node takes slots that it imports, because their owner no longer claims them: {}",
                slots.to_words(" ")
            ),
            Event::TargetReplaced { old, new } => write!(
                f,
                "Failover occurred in migration target. Slots that were moving to node {old} now move to node {new}"
            ),
            Event::Impostor { expected, found } => {
                write!(f, "Node {found} answers at the address of node {expected}, whose new address is unknown")
            }
        }
    }
}
