//! Tells systemd when a node with a profile is ready. [`quorate_node::readiness`] decides it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_config::Profile;
use quorate_node::Role;
use quorate_node::reach::PROBE_TICK;
use quorate_node::readiness::{Presence, Readiness, Standing};

use super::{Peer, peers};
use crate::control::server::Server;
use crate::os::log;
use crate::os::process::{self, Supervisor};

/// Whether systemd must wait for more than the dataset.
pub fn is_awaited(server: &Server) -> bool {
    let has_profile = server.config.load().general.profile != Profile::None;
    Supervisor::current() == Supervisor::Systemd && has_profile && server.is_clustered && server.sync_set.is_some()
}

/// Starts the thread. Call it when the dataset is loaded.
///
/// # Errors
/// The operating system has no thread left.
pub fn start(server: &Arc<Server>) -> io::Result<()> {
    let server = Arc::clone(server);
    std::thread::Builder::new().name("readiness".to_owned()).spawn(move || run(&server)).map(drop)
}

/// After an early READY=1 it goes on, so that `systemctl status` shows no outdated text.
fn run(server: &Server) {
    let mut readiness = Readiness::default();
    let mut shown_text = "";
    let mut has_said_ready = false;
    while !server.stopping.load(Ordering::Acquire) {
        let peers = peers(server);
        let standing = standing(server, &peers);
        let presence = peers.iter().filter_map(presence).max().unwrap_or(Presence::Reached);
        let verdict = readiness.judge(server.mono(), standing, presence);
        if verdict.text != shown_text {
            shown_text = verdict.text;
            process::notify(&format!("STATUS={shown_text}"));
        }
        if !has_said_ready && verdict.is_ready {
            has_said_ready = true;
            log::notice(&format!("Telling systemd that the start is over: {shown_text}"));
            process::notify("READY=1");
        }
        if !has_said_ready && standing == Standing::CatchesUp {
            process::extend_timeout();
        }
        if standing == Standing::Member && presence == Presence::Reached {
            return;
        }
        std::thread::sleep(PROBE_TICK);
    }
}

/// `None` if no failover of our shard needs this peer.
fn presence(peer: &Peer) -> Option<Presence> {
    let view = peer.view.as_ref().filter(|view| view.is_voter || view.is_of_our_shard)?;
    Some(Presence::of(view.bus, peer.data, peer.failure.as_ref().map(|failure| failure.kind)))
}

fn standing(server: &Server, peers: &[Peer]) -> Standing {
    let views = || peers.iter().filter_map(|peer| peer.view.as_ref());
    let is_in_shard = server.node().is_some_and(|node| node.look(|cluster| cluster.is_in_shard()));
    if !is_in_shard {
        return if views().any(|view| view.has_slots) { Standing::NoShard } else { Standing::NoCluster };
    }
    let Some(set) = &server.sync_set else { return Standing::NoShard };
    let Some(view) = set.view() else { return Standing::Unconfirmed };
    let state = server.node_state();
    let Role::Replica(link) = state.role else {
        let replica_count = views().filter(|view| view.is_of_our_shard).count();
        let has_all_replicas = view.sync.len() - view.lagging.len() > replica_count;
        return match view.closed {
            None if has_all_replicas => Standing::Member,
            _ if replica_count == 0 => Standing::NoShard,
            _ => Standing::Unconfirmed,
        };
    };
    let is_our_primary = |peer: &&Peer| peer.view.as_ref().is_some_and(|view| view.is_of_our_shard && view.has_slots);
    let reaches_primary = peers.iter().find(is_our_primary).and_then(presence) == Some(Presence::Reached);
    if view.has_heard_leader && link.up && set.is_complete() {
        Standing::Member
    } else if state.is_loading || (view.has_heard_leader && reaches_primary) {
        Standing::CatchesUp
    } else if link.up && view.shard.is_none() {
        Standing::NoShard
    } else {
        Standing::Unconfirmed
    }
}
