//! Events about the nodes that belong to this cluster, and about those that don't.

use quorate_advice::{Advice, THIS_SERVER};

use super::Level;
use crate::{ClusterId, NodeId};

pub(crate) const NO_MEMBER: &str = "is no member of its cluster, which has forgotten it";

/// An event about the cluster's members. Its text explains it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MemberEvent {
    #[error("This node belongs to cluster {0}")]
    Belongs(ClusterId),
    #[error("The nodes in cluster-join have founded cluster {cluster} with {shards} shards")]
    Founded { cluster: ClusterId, shards: usize },
    #[error(
        "This node holds keys, so it founds no cluster with the nodes in cluster-join. {}",
        Advice::DropKeys { node: THIS_SERVER.to_owned() }
    )]
    HoldsKeys,
    #[error("This node {0}")]
    Waits(String),
    #[error("The cluster forgets node {0}, which is down and no longer needed")]
    Retired(NodeId),
    #[error("The cluster has forgotten this node, which joins it again")]
    Rejoins,
    #[error("This node {NO_MEMBER}. quorate status names the next steps")]
    WasForgotten,
    #[error("This node votes from now on, also without slots")]
    VoteTaken,
    #[error("This node no longer votes without slots")]
    VoteLeft,
    #[error(
        "cluster-vote has no effect, because node {0} runs Redis, Valkey or an older Quorate. Only primaries \
         with slots vote until that node is replaced"
    )]
    CountsOnlyPrimaries(NodeId),
    #[error("Packets of node {node} at {place} are refused: {why}")]
    Refused { node: NodeId, place: String, why: Refusal },
}

/// Why a node's packets are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("it belongs to cluster {theirs}, and this node to {ours}")]
    OtherCluster { theirs: ClusterId, ours: ClusterId },
    /// The node has no `cluster-secret`.
    #[error(
        "it doesn't prove that it knows cluster-secret. Set that there. A node of Redis or Valkey joins only if this node meets it"
    )]
    NoSecret,
    /// The node has another `cluster-secret`.
    #[error("its cluster-secret differs from ours")]
    OtherSecret,
}

impl MemberEvent {
    pub(super) fn level(&self) -> Level {
        match self {
            MemberEvent::Belongs(_) | MemberEvent::Founded { .. } | MemberEvent::Retired(_) => Level::Notice,
            MemberEvent::VoteTaken | MemberEvent::VoteLeft => Level::Notice,
            MemberEvent::Waits(_) | MemberEvent::Rejoins | MemberEvent::WasForgotten => Level::Warning,
            MemberEvent::HoldsKeys | MemberEvent::CountsOnlyPrimaries(_) => Level::Warning,
            MemberEvent::Refused { .. } => Level::Warning,
        }
    }
}
