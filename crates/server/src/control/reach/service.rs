//! Closes the client port of a node with a profile while it can't serve, and opens it again. [`quorate_node::service`] decides it.

use std::collections::HashSet;
use std::time::Duration;

use quorate_cluster::{Map, SLOTS};
use quorate_gateway::Counter;
use quorate_node::service::{self, Facts, Path, Service, Verdict};
use quorate_stdx::Mono;

use super::Peer;
use crate::control::server::Server;
use crate::data::mailbox::ThreadMessage;
use crate::data::published::Loading;
use crate::os::log;

/// The pause after another process was found at the client port. Each attempt writes to the log.
const BIND_RETRY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Driver {
    service: Service,
    /// Only the first load keeps the control thread from publishing slot maps.
    has_loaded: bool,
    bind_failed_at: Option<Mono>,
}

impl Driver {
    pub(super) fn step(&mut self, server: &Server, peers: &[Peer]) {
        let Some(facts) = self.facts(server, peers) else { return };
        let now = server.mono();
        let before = server.service.verdict();
        let verdict = self.service.judge(now, &facts);
        if verdict == before || self.bind_failed_at.is_some_and(|at| now.since(at) < BIND_RETRY) {
            return;
        }
        // Network threads would close the first new clients if the port opened before this.
        server.service.set(verdict);
        if let Verdict::Withdraws(obstacle) = verdict {
            server.acceptor.withdraw_gateway();
            // Their next sweep closes the clients.
            server.send_to_all(|| ThreadMessage::Resume);
            log::warning(&format!("{}. Its client port is closed, so that clients use another host", obstacle.text()));
        } else if before.withdraws() {
            if server.acceptor.restore_gateway(&server.config.load()).is_ok() {
                log::notice("This host can serve again, and its client port is open");
            } else {
                self.bind_failed_at = Some(now);
                server.service.set(before);
            }
        }
    }

    fn facts(&mut self, server: &Server, peers: &[Peer]) -> Option<Facts> {
        let config = server.config.load();
        if !config.has_profile() || !config.plain.is_on() {
            return None;
        }
        let published = server.published();
        let map = &published.cluster.as_ref()?.map;
        self.has_loaded |= published.loading == Loading::No;
        Some(Facts {
            loads_without_route: !self.has_loaded && !names_only_other_primaries(map, peers),
            has_slots: map.is_of_primary() && server.node()?.look(|cluster| cluster.is_in_shard()),
            may_serve: map.may_serve,
            peers: peers.iter().filter_map(describe).collect(),
            timeouts: server.sum(|stats| stats.gateway.counter(Counter::TimedOutRequests).get()),
            wait_limit: config.plain.wait_limit,
        })
    }
}

fn describe(peer: &Peer) -> Option<service::Peer> {
    let view = peer.view.as_ref()?;
    let path = Path::of(view.bus, peer.failure.as_ref());
    Some(service::Peer { path, is_voter: view.is_voter, has_slots: view.has_slots, has_failed: view.has_failed })
}

/// Whether the owner of each slot in the map is another node, which still leads.
fn names_only_other_primaries(map: &Map, peers: &[Peer]) -> bool {
    let views = peers.iter().filter_map(|peer| peer.view.as_ref());
    let primaries: HashSet<_> = views.filter(|view| view.has_slots).map(|view| view.id).collect();
    // This runs all the time while a node loads its files, so a range of slots costs only one lookup.
    let mut checked = None;
    for slot in 0..SLOTS {
        let Some(owner) = map.owner(slot) else { return false };
        if checked != Some(owner.id) && !primaries.contains(&owner.id) {
            return false;
        }
        checked = Some(owner.id);
    }
    true
}
