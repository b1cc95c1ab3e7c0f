//! Holds writes back while this primary may be cut off. The machine decides that (`cluster/failover/isolation.rs`).
//!
//! Writes are released in order with the published maps. So a client that waited while another node took over is
//! redirected.

use quorate_cluster::{Cluster, Followers};
use quorate_keyspace::{HoldReason, WriteFence};

use crate::data::state::Data;

/// Adopts the machine's decision. This never releases writes.
pub(super) fn follow(fence: &WriteFence, machine: &Cluster) {
    let holds = machine.holds_writes() || fence.is_held_by(HoldReason::Isolation);
    fence.decide(HoldReason::Isolation, holds, machine.writable_until());
}

/// How far our replicas are. Connections that never acknowledge anything (SYNC) don't count.
pub(super) fn followers(data: &Data) -> Followers {
    let written = data.replog.written();
    let links = data.replicas.all();
    let online = links.iter().filter(|link| link.counts_as_replica());
    let reports = online.filter_map(|link| Some((link.acked_offset(), link.progressed_at()?)));
    quorate_node::cluster::followers(reports, written, data.idle.is_idle())
}
