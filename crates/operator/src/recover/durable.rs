//! The part of a recovery that concerns durable writes. A sync set has voters of its own, and lost nodes may be most of them.

use std::time::Duration;

use anyhow::Result;
use quorate_cluster::NodeId;

use crate::cluster_view::{ClusterView, Member};
use crate::terminal::{await_that, await_within};

/// A primary that has waited for this time does not get its majority by itself.
const ELECTION_WAIT: Duration = Duration::from_secs(3);

/// The primaries with slots that may not lead their sync set. A primary is left out if one of its replicas has more data, because
/// that replica takes over when the cluster works.
fn waiting(cluster: &mut ClusterView) -> Result<Vec<NodeId>> {
    struct State {
        id: NodeId,
        primary: Option<NodeId>,
        offset: Option<u64>,
        waits: bool,
    }

    let mut states = Vec::new();
    for member in &mut cluster.members {
        let info = member.node.info("INFO replication")?;
        let offset = info.parsed::<u64>("master_repl_offset");
        let has_reason =
            matches!(info.get("sync_repl_wait_reason"), Some("no_majority" | "incomplete" | "needs_replica"));
        let waits = has_reason && !member.reported.slots.is_empty();
        states.push(State { id: member.id(), primary: member.reported.primary, offset, waits });
    }
    let is_outdone =
        |node: &State| states.iter().any(|replica| replica.primary == Some(node.id) && replica.offset > node.offset);
    let waiting = states.iter().filter(|node| node.waits && !is_outdone(node));
    Ok(waiting.map(|node| node.id).collect())
}

/// The primaries that still wait after the time of an election.
pub(super) fn stuck(cluster: &mut ClusterView) -> Result<Vec<NodeId>> {
    let mut stuck = Vec::new();
    await_within(ELECTION_WAIT, "the sync sets to elect their primaries", || {
        cluster.refresh()?;
        stuck = waiting(cluster)?;
        Ok(stuck.is_empty())
    })?;
    Ok(stuck)
}

/// Lets each stuck primary lead with the data that it has.
pub(super) fn force(cluster: &mut ClusterView) -> Result<()> {
    let stuck = stuck(cluster)?;
    for id in &stuck {
        let member = cluster.node(*id)?;
        println!(">>> {} leads without the lost voters of its sync set", member.address);
        member.node.say("SYNCSET FORCE")?;
    }
    await_that("the primaries to lead", || Ok(waiting(cluster)?.iter().all(|id| !stuck.contains(id))))?;
    let follows = |member: &&mut Member| member.reported.primary.is_some_and(|primary| stuck.contains(&primary));
    for replica in cluster.members.iter_mut().filter(follows) {
        // Its primary may have founded another shard. A replica without the directive refuses, and needs nothing.
        let _ = replica.node.say("SYNCSET LEAVE");
    }
    Ok(())
}
