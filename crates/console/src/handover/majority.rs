//! Finds out whether a cluster still needs the vote of a node without slots.

use quorate_access::ANSWER_TIMEOUT;
use quorate_resp::Reply;
use quorate_topology::{Cluster, Info, Member};

use super::peer::Peer;

/// Whether the majority may depend on this node. False if the node doesn't tell.
pub(super) async fn needs(mut node: Peer<'_>) -> bool {
    let ask = async {
        Info::read(&node.ask(&["INFO"]).await.ok()?).get("cluster_vote")?;
        let state = Info::read(&node.ask(&["CLUSTER", "INFO"]).await.ok()?);
        let nodes = node.ask(&["CLUSTER", "NODES"]).await.ok()?;
        Some(is_decisive(&state, &nodes))
    };
    tokio::time::timeout(ANSWER_TIMEOUT, ask).await == Ok(Some(true))
}

/// CLUSTER NODES doesn't show the votes, so each node that is down counts as a voter.
fn is_decisive(state: &Info, nodes: &Reply) -> bool {
    let is_down = |line: &&Member| !line.has("handshake") && (line.is_suspected() || !line.is_linked);
    let down = Cluster::read(nodes, &Reply::Null).members.iter().filter(is_down).count() as u64;
    let voters = state.number("cluster_voters");
    voters > state.number("cluster_size") && (down + 1) * 2 >= voters
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_is_decisive_while_one_of_three_voters_is_down() {
        let is_decisive = |state: &Info, line: &str| is_decisive(state, &Reply::Bulk(line.into()));
        let state = |voters: u8| Info::of(&format!("cluster_size:1\r\ncluster_voters:{voters}\r\n"));
        assert!(!is_decisive(&state(3), "a h:1@2 slave,nofailover b 0 0 1 connected"));
        for down in ["a h:1@2 slave,fail b 0 0 1 connected", "a h:1@2 slave b 0 0 1 disconnected"] {
            assert!(is_decisive(&state(3), down));
            assert!(is_decisive(&state(4), down));
            assert!(!is_decisive(&state(5), down));
        }
    }
}
