//! Finds out whether the writes of a cluster's shard still need a replica (`sync-require-second-copy`).

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::select_ok;
use quorate_access::{ANSWER_TIMEOUT, Login};
use quorate_resp::Reply;
use quorate_topology::handover::ServerState;
use quorate_topology::{Address, Cluster, Fault};
use tokio::time::{sleep, timeout};

use super::LOOK_PAUSE;
use super::peer::{Cause, Peer};

/// After a handover, the other replicas have this time to connect to the new primary.
const LINK_WAIT: Duration = Duration::from_secs(5);

/// Whether no other replica of its shard gets the stream. False if the node doesn't tell.
pub(super) async fn needs(mut node: Peer<'_>, logins: &[Login]) -> bool {
    let ask = async {
        let setting = node.ask(&["CONFIG", "GET", "sync-require-second-copy"]).await.ok()?;
        if setting.field("sync-require-second-copy")?.text() != "yes" {
            return None;
        }
        other_replicas(&node.ask(&["CLUSTER", "NODES"]).await.ok()?)
    };
    let Ok(Some(others)) = timeout(ANSWER_TIMEOUT, ask).await else { return false };
    if others.is_empty() {
        return true;
    }
    let links = others.into_iter().map(|address| await_link(Peer::at(address, logins)).map(Ok::<(), ()>).boxed_local());
    timeout(LINK_WAIT, select_ok(links)).await.is_err()
}

/// The other replicas in the shard of the node that has answered CLUSTER NODES. `None` if that node is no replica.
fn other_replicas(nodes: &Reply) -> Option<Vec<Address>> {
    let cluster = Cluster::read(nodes, &Reply::Null);
    let own = cluster.myself()?;
    let primary = own.primary.as_ref()?;
    let mut others = Vec::new();
    for member in cluster.members.iter().filter(|member| member.id != own.id) {
        // Just after a handover, a replica may still be listed with its former primary.
        if member.primary.as_ref().is_some_and(|followed| followed == primary || *followed == own.id) {
            others.extend(member.address.clone());
        }
    }
    Some(others)
}

/// Returns when a replica gets the stream, or does not tell its state to this login.
async fn await_link(mut replica: Peer<'_>) {
    loop {
        let may_be_linked = match replica.ask(&["INFO"]).await {
            Ok(reply) => ServerState::read(&reply).is_none_or(|state| state.is_linked),
            Err(failure) => matches!(failure.cause, Cause::Said(_) | Cause::Fault(Fault::Denied(_))),
        };
        if may_be_linked {
            return;
        }
        sleep(LOOK_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replicas_of_the_same_shard_are_other_copies() {
        let others = |own_role: &str| {
            let nodes = format!(
                "a h:1@11 myself,{own_role} 0 0 1 connected\n\
                 b h:2@12 master - 0 0 1 connected 0-99\n\
                 c h:3@13 slave b 0 0 1 connected\n\
                 d h:4@14 slave a 0 0 1 connected\n\
                 e h:5@15 master - 0 0 2 connected 100-199\n\
                 f h:6@16 slave e 0 0 2 connected\n"
            );
            let others = other_replicas(&Reply::Bulk(nodes.as_bytes().into()))?;
            Some(Vec::from_iter(others.iter().map(|address| address.port)))
        };
        assert_eq!(others("slave b"), Some(vec![3, 4]));
        assert_eq!(others("master -"), None);
    }
}
