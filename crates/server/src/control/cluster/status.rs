//! The facts about this server that the machine of its cluster node reads.

use std::sync::atomic::Ordering;

use quorate_cluster::{DiskHealth, Input, MemoryUse};
use quorate_node::cluster::Facts;
use quorate_stdx::{Lineage, Mono};

use super::isolation;
use super::state::{Inner, Node};
use crate::control::server::Server;
use crate::data::replication::disk_watch::DiskState;
use crate::persist::Storage;

/// Tells the machine the state of our data.
pub(super) fn tell(server: &Server, inner: &mut Inner) {
    let now = server.now();
    let config = server.config.load();
    let counts = &server.control.counts;
    let lacks_writes = server.commit_point.is_on() && server.commit_point.leadership().lacks_writes(now.mono);
    let rests_for = match config.cluster.quick_failover && config.replication.sync {
        true => server.progress().is_stuck_for(now.mono, crate::os::process::processor_time),
        false => server.progress().rests_for(now.mono),
    };
    let has_busy_thread = server.progress().has_busy_thread(now.mono);
    let is_paused =
        server.published().pause.is_some_and(|pause| pause.all && crate::os::clock::unix_now() < pause.until);
    let lacks_copy = server.commit_point.leadership().lacks_copy();
    let facts = Facts {
        state: server.node_state(),
        streamed_at: Some(server.stream.changed_at.load(Ordering::Relaxed)).filter(|at| *at > 0).map(Mono),
        end: server.replog.backlog().map(|held| held.end).unwrap_or_default(),
        has_keys: !server.space.is_empty(),
        saves: server.persistence.keeps_data(&config),
        is_durable: server.sync_set.is_some(),
        has_all_writes: server.sync_set.as_ref().is_some_and(|set| set.is_member()),
        is_refused: server.sync_set.as_ref().and_then(|set| set.view()).is_some_and(|view| view.is_refused),
        lacks_writes,
        closed: server.commit_point.closed_reason(),
        lacks_copy,
        memory: memory_use(server),
        rests_for,
        is_busy: has_busy_thread || is_paused,
        disk: disk_health(server),
        syncs: counts.ever.load(Ordering::Relaxed),
        followers: isolation::followers(server),
    };
    inner.change(|part| part.report(now, &facts, || Storage::lineage(server)));
    let subscribed_since = server.pubsub.bus_subscribed_since();
    if inner.part.machine().subscribed_since() != subscribed_since {
        inner.handle(now, Input::Subscribed(subscribed_since));
    }
}

/// Tells the machine the lineage of the loaded files, if this server is a node of a cluster.
pub fn tell_loaded(server: &Server, lineage: &Lineage) {
    if let Some(node) = server.node() {
        node.submit(server, Input::Lineage(lineage.clone()));
    }
}

/// Lets the machine decide again whether writes wait.
pub fn decide_again(server: &Server, node: &Node) {
    tell(server, &mut node.inner.lock());
    node.wake();
}

fn disk_health(server: &Server) -> DiskHealth {
    let published = server.published();
    match server.disk.state(server.mono()) {
        _ if published.append_failure.is_some() || published.refuses_writes_after_failed_save() => {
            DiskHealth::StopsWrites
        }
        _ if server.aof.stays_full() => DiskHealth::StopsWrites,
        DiskState::BlocksWrites => DiskHealth::StopsWrites,
        DiskState::Hangs => DiskHealth::Hangs,
        // Equal disks fill together, and a failover among them would gain nothing.
        DiskState::Works if server.aof.is_about_to_stop(server) => DiskHealth::Hangs,
        DiskState::Works => DiskHealth::Works,
    }
}

fn memory_use(server: &Server) -> MemoryUse {
    let used = server.memory.used().saturating_sub(server.memory.of_clients());
    let dataset = server.dataset_bytes();
    MemoryUse { used, dataset, limit: server.published().memory.max, evicts: server.config.load().evicts_for_slots() }
}
