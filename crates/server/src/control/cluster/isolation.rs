//! Holds writes back while this primary may be cut off. The machine decides that (`cluster/failover/isolation.rs`).
//!
//! Writes are released in order with the published maps. So a client that waited while another node took over is
//! redirected.

use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::{Cluster, Followers};
use quorate_keyspace::{HoldReason, WriteFence};
use quorate_replication::{Input, primary};

use super::Node;
use crate::control::server::Server;
use crate::data::mail::Mail;

/// Adopts the machine's decision. This never releases writes.
pub(super) fn follow(fence: &WriteFence, machine: &Cluster) {
    let holds = machine.holds_writes() || fence.is_held_by(HoldReason::Isolation);
    fence.decide(HoldReason::Isolation, holds, machine.writable_until());
}

impl Node {
    /// Lets the machine decide again whether writes wait.
    pub fn decide_again(&self, server: &Server) {
        self.inner.lock().tell_status(server);
        self.wake();
    }

    /// Lets writes go on, unless the machine has changed its mind.
    pub(super) fn release_writes(&self, server: &Server) {
        let inner = self.inner.lock();
        if inner.part.machine().holds_writes() {
            return;
        }
        server.fence.decide(HoldReason::Isolation, false, inner.part.machine().writable_until());
        drop(inner);
        server.mail_all(|| Mail::Resume);
    }

    /// The age of the oldest write that some replica lacks, and whether writes are held back.
    pub fn unreplicated(&self, server: &Server) -> (Duration, bool) {
        let now = server.mono();
        self.look(|machine| (machine.unreplicated_age(now), machine.holds_writes()))
    }
}

/// How far our replicas are. Connections that never acknowledge anything (SYNC) don't count.
pub(super) fn followers(server: &Server) -> Followers {
    let (written, links) = (server.replog.written(), server.replicas.all());
    let online = links.iter().filter(|link| link.counts());
    let reports = online.filter_map(|link| Some((link.acked(), link.heard()?)));
    quorate_node::cluster::followers(reports, written, server.idle.is_idle())
}

/// Requests acknowledgements from our replicas.
pub(super) fn ask_replicas(server: &Arc<Server>) {
    server.control.submit(server, Input::Primary(primary::Input::AcksWanted));
}
