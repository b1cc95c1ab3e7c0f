//! Events about the nodes that belong to this cluster, and about those that don't.

use super::Level;
use crate::{ClusterId, NodeId};

pub(crate) const NO_MEMBER: &str = "is no member of its cluster, which has forgotten it. Send it CLUSTER MEET with the address \
                                    of each member to join again, or CLUSTER RESET to start anew";

/// An event about the cluster's members. Its text, below, explains it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberEvent {
    Belongs(ClusterId),
    Founded { cluster: ClusterId, shards: usize },
    HoldsKeys,
    Waits(String),
    Retired(NodeId),
    WasForgotten { rejoins: bool },
    Seat { is_taken: bool },
    CountsOnlyPrimaries(NodeId),
    Refused { node: NodeId, place: String, why: Refusal },
}

/// Why a node's packets are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    OtherCluster {
        theirs: ClusterId,
        ours: ClusterId,
    },
    /// The node has no `cluster-secret`.
    NoSecret,
    /// The node has another `cluster-secret`.
    OtherSecret,
}

impl MemberEvent {
    pub(super) fn level(&self) -> Level {
        match self {
            MemberEvent::Belongs(_) | MemberEvent::Founded { .. } | MemberEvent::Seat { .. } => Level::Notice,
            MemberEvent::Retired(_) => Level::Notice,
            MemberEvent::Waits(_) | MemberEvent::WasForgotten { .. } => Level::Warning,
            MemberEvent::HoldsKeys | MemberEvent::CountsOnlyPrimaries(_) | MemberEvent::Refused { .. } => {
                Level::Warning
            }
        }
    }
}

impl std::fmt::Display for MemberEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            MemberEvent::Belongs(cluster) => write!(f, "This node belongs to cluster {cluster}"),
            MemberEvent::Founded { cluster, shards } => {
                write!(f, "The nodes in cluster-join have founded cluster {cluster} with {shards} shards")
            }
            MemberEvent::HoldsKeys => f.write_str(
                "This node holds keys, so it founds no cluster with the nodes in cluster-join. Delete the keys, or run \
                 quorate cluster create",
            ),
            MemberEvent::Waits(why) => write!(f, "This node {why}"),
            MemberEvent::Retired(node) => {
                write!(f, "The cluster forgets node {node}, which is down and no longer needed")
            }
            MemberEvent::WasForgotten { rejoins: true } => {
                f.write_str("The cluster has forgotten this node, which joins it again")
            }
            MemberEvent::WasForgotten { rejoins: false } => write!(f, "This node {NO_MEMBER}"),
            MemberEvent::Seat { is_taken: true } => f.write_str("This node votes from now on, also without slots"),
            MemberEvent::Seat { is_taken: false } => f.write_str("This node no longer votes without slots"),
            MemberEvent::CountsOnlyPrimaries(node) => write!(
                f,
                "cluster-vote has no effect, because node {node} runs Redis, Valkey or an older Quorate. Only primaries \
                 with slots vote until that node is replaced"
            ),
            MemberEvent::Refused { node, place, why } => {
                write!(f, "Packets of node {node} at {place} are refused: {why}")
            }
        }
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Refusal::OtherCluster { theirs, ours } => write!(
                f,
                "it belongs to cluster {theirs}, and this node to {ours}. To move it here, back its keys up, and send it CLUSTER RESET"
            ),
            Refusal::NoSecret => f.write_str(
                "it doesn't prove that it knows cluster-secret. Set that there; to admit a node of Redis or Valkey, \
                 send CLUSTER MEET with its address to this node",
            ),
            Refusal::OtherSecret => f.write_str("its cluster-secret differs from ours"),
        }
    }
}
