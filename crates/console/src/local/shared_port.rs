//! The one address of a local deployment, which its servers share as their client port.
//!
//! The kernel spreads new clients over all servers that listen there, even one that hangs. So `quorate chaos` does the work of a load
//! balancer: it takes paused and cut-off servers out of the address.

use std::cmp::Reverse;

use quorate_access::AsyncConnection;
use quorate_resp::Reply;
use quorate_topology::{Fault, Info};

use super::deployment::{here, login};
use super::directives;
use super::directory::{Directory, Process};

/// `None` if the deployment has no such address.
pub(super) fn of(directory: &Directory) -> Option<u16> {
    directory.nodes().find_map(|node| {
        let text = quorate_stdx::file::read_text(&directory.path.join(&node.name).join("conf")).ok()?;
        let text = String::from_utf8_lossy(&text);
        let port = text.lines().rev().find_map(|line| line.strip_prefix("plain-port "))?;
        port.parse().ok().filter(|port| *port > 0)
    })
}

/// Sends a request to a node's data port.
pub(super) async fn tell(directory: &Directory, node: &Process, words: &[&str]) -> Result<Reply, Fault> {
    let ask = async || {
        let mut connection = AsyncConnection::connect(&here(node.port), &login(directory)).await?;
        // The reply of a primary that is cut off would wait for its replicas in vain. Other kinds of nodes refuse this request.
        connection.call(&["CLIENT", "SYNC-REPLICATION", "OFF"]).await?;
        connection.call(words).await
    };
    let mut said = ask().await;
    // Each Sentinel that changes a server's role closes the connections of its clients.
    for _ in 0..5 {
        if matches!(said, Err(Fault::Closed)) {
            said = ask().await;
        }
    }
    said
}

/// Also closes the server's clients of that address, so that they connect to another one.
pub(super) async fn take_out(directory: &Directory, node: &Process) {
    let Some(port) = of(directory) else { return };
    if node.is_server() && node.runs() && !node.is_paused() {
        // The fault is played even if the server refuses, as one of an earlier version does.
        if let Ok(Reply::Simple(_)) = tell(directory, node, &["DEBUG", "PLAIN-PORT", "0"]).await {
            let _ = tell(directory, node, &["CLIENT", "KILL", "LADDR", &here(port).to_string()]).await;
        }
    }
}

/// Leaves the address to the servers on the side of a partition that can go on. Without a partition, these are all.
pub(super) async fn assign(directory: &Directory) {
    if of(directory).is_none() {
        return;
    }
    let voters = voters(directory).await;
    let servers = Vec::from_iter(directory.answering().filter(|node| node.is_server()));
    let votes = |side: u64| voters.iter().filter(|voter| voter.side == side).count();
    let best_side = servers.iter().map(|server| server.side).max_by_key(|side| (votes(*side), Reverse(*side)));
    let (serving, cut_off): (Vec<_>, Vec<_>) = servers.into_iter().partition(|server| Some(server.side) == best_side);
    for server in serving {
        // A server that refuses this was not taken out.
        let _ = tell(directory, server, &["DEBUG", "PLAIN-PORT", "1"]).await;
    }
    for server in cut_off {
        take_out(directory, server).await;
    }
}

/// The nodes that decide where the primaries are: the Sentinels, or the servers of a profile, or else the primaries themselves.
async fn voters(directory: &Directory) -> Vec<&Process> {
    let mut voters = Vec::from_iter(directory.answering().filter(|node| !node.is_server()));
    if !voters.is_empty() {
        return voters;
    }
    for server in directory.answering() {
        let info = tell(directory, server, &["INFO", "replication"]).await;
        if directives::has_profile(&server.argv) || info.is_ok_and(|info| Info::read(&info).is_primary()) {
            voters.push(server);
        }
    }
    voters
}
