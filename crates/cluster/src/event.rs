//! Events for the server's log, in the words of Redis where scripts and test suites wait for them.

mod member;

use std::time::Duration;

use quorate_advice::Advice;
use quorate_stdx::Mono;

use crate::{Epoch, NodeId, Slots, TransferId};

pub(crate) use member::NO_MEMBER;
pub use member::{MemberEvent, Refusal};

/// An event for the server's log. Most are no errors: `thiserror` only derives their texts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Event {
    #[error("No cluster configuration found, I'm {0}")]
    NewIdentity(NodeId),
    #[error("IP address for this node updated to {0}")]
    OwnAddress(String),
    #[error("Address updated for node {node}, now {place}")]
    AddressUpdated { node: NodeId, place: String },
    #[error("Handshake with node {0} completed.")]
    HandshakeDone(NodeId),
    #[error("Handshake with a node timed out")]
    HandshakeExpired,
    #[error("The address of a new node belongs to this node itself")]
    MetOurselves,
    #[error("{0}")]
    Member(MemberEvent),
    #[error("*** NODE {0} possibly failing")]
    Suspected(NodeId),
    #[error("Node {0} closed its link and refuses connections: its process is gone")]
    ProcessGone(NodeId),
    #[error("*** NODE {0} is reachable again")]
    NoLongerSuspected(NodeId),
    #[error("Node {by} reported node {node} as not reachable.")]
    Reported { node: NodeId, by: NodeId },
    #[error("Node {by} reported node {node} is back online.")]
    ReportWithdrawn { node: NodeId, by: NodeId },
    #[error("Marking node {0} as failing (quorum reached).")]
    Failed(NodeId),
    #[error("FAIL message received from {by} about {node}")]
    FailedSays { node: NodeId, by: NodeId },
    #[error("Clear FAIL state for node {0}: replica or master without slots is reachable again.")]
    ClearedReplica(NodeId),
    #[error("Clear FAIL state for node {0}: is reachable again and nobody is serving its slots after some time.")]
    ClearedReturned(NodeId),
    #[error("Cluster state changed: {}", if *.is_ok { "ok" } else { "fail" })]
    StateChanged { is_ok: bool },
    #[error("WARNING: configEpoch collision with node {node}. Both had {epoch}: configEpoch set to {new}")]
    EpochCollision { node: NodeId, epoch: Epoch, new: Epoch },
    #[error("New configEpoch set to {0}")]
    EpochSet(Epoch),
    #[error("Configuration change detected. Reconfiguring myself as a replica of {primary}")]
    Reconfigured { primary: NodeId },
    #[error("{count} slots of this node have another owner now")]
    SlotsLost { count: usize },
    #[error("Start of election delayed for {} milliseconds (rank #{rank}, offset {offset}).", .delay.as_millis())]
    ElectionDelayed { delay: Duration, rank: usize, offset: u64 },
    #[error("Replica rank updated to #{rank}, added {} milliseconds of delay.", .delay.as_millis())]
    RankChanged { rank: usize, delay: Duration },
    #[error("Starting a failover election for epoch {0}.")]
    ElectionStarted(Epoch),
    #[error("Failover election won: I'm the new master. configEpoch set to {0} after successful failover")]
    ElectionWon(Epoch),
    /// `since` is the first sign that the old primary took no writes; `None` if this node has not seen that begin.
    #[error("This node takes over from node {from}, {cause}")]
    TookOver { from: NodeId, cause: &'static str, since: Option<Mono> },
    #[error("Currently unable to failover: Failover attempt expired.")]
    ElectionExpired,
    #[error("Failover auth granted to {to} for epoch {epoch}")]
    VoteGranted { to: NodeId, epoch: Epoch },
    #[error("Failover auth denied to {to}: {why}")]
    VoteDenied { to: NodeId, why: &'static str },
    #[error("{0}")]
    ManualAccepted(&'static str),
    #[error("Manual failover requested by replica {0}.")]
    ManualAsked(NodeId),
    #[error("Received replication offset for paused master manual failover: {0}")]
    ManualOffset(u64),
    #[error("All master replication stream processed, manual failover can start.")]
    ManualCanStart,
    #[error("Manual failover timed out.")]
    ManualTimedOut,
    #[error("Manual failover aborted: the process of replica {0} has ended.")]
    ManualSuccessorLost(NodeId),
    #[error("Migrating to orphaned master {to}")]
    Migrating { to: NodeId },
    #[error("Node {node} is forgotten at the request of node {by}")]
    Forgotten { node: NodeId, by: NodeId },
    #[error("Node {found} answers at the address of node {expected}, whose new address is unknown")]
    Impostor { expected: NodeId, found: NodeId },
    #[error("No command progressed for the node timeout: this node reports itself as failed")]
    DataPlaneHangs,
    #[error("Commands make progress again: this node answers the cluster again")]
    DataPlaneGetsOn,
    #[error("The disk has stopped writes for the node timeout: a replica should take over")]
    DiskStopsWrites,
    #[error(
        "The data port is blocked between this primary and all its replicas: one should take over. Check the firewalls, \
         the MTU and the certificate"
    )]
    DataPortBlocked,
    #[error("This primary has restarted without its data: it waits for a replica to take over")]
    CameBackEmpty,
    #[error("This primary has restarted with older data than a replica, which should take over")]
    CameBackBehind,
    #[error("No replica has taken over from this primary, which has restarted with less data: it serves as it is")]
    LeadsNothing,
    #[error("This node has won an election that its nodes.conf lacks, so it is a primary again")]
    ElectionRecalled,
    #[error("Writes wait: a replica and too many primaries don't answer, so this node may be cut off")]
    WritesWait,
    #[error("Writes go on")]
    WritesGoOn,
    #[error(
        "This node has keys of slots that belong to other nodes: {}. It keeps the keys, and marks the slots as \
         importing. {advice}",
        .slots.to_words(" ")
    )]
    StraysKept { slots: Slots, advice: Advice },
    #[error(
        "This node takes slots that it imports, because their owner no longer claims them: {}",
        .0.to_words(" ")
    )]
    SlotsAdopted(Slots),
    #[error("This node takes {count} slots that have no owner, because it has loaded keys in them")]
    LoadedSlotsTaken { count: usize },
    #[error("Failover occurred in migration target. Slots that were moving to node {old} now move to node {new}")]
    TargetReplaced { old: NodeId, new: NodeId },
    #[error("Migration {id} of {count} slots to node {to} begins")]
    ExportBegins { id: TransferId, to: NodeId, count: usize },
    #[error("Migration {id} of {count} slots from node {from} begins")]
    ImportBegins { id: TransferId, from: NodeId, count: usize },
    #[error("Migration {id} was incomplete when this node stopped: writes to its slots wait for node {node}")]
    TransferInDoubt { id: TransferId, node: NodeId },
    #[error("Migration {id} has ended: {how}{}{why}", if .why.is_empty() { "" } else { ". " })]
    TransferEnded { id: TransferId, how: &'static str, why: String },
    #[error("{0}")]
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
            Event::Balance(_) | Event::TookOver { .. } => Level::Notice,
            _ => Level::Warning,
        }
    }
}
