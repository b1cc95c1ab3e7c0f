//! The control thread. It runs the timers of replication, and performs the outputs that other threads have left, because they need
//! exclusive access.

use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_cluster::Input;
use quorate_config::MemoryBudget;

use crate::control::cluster::state::{Export, Node};
use crate::control::memory_watch::MemoryWatch;
use crate::control::replication::state::log_end;
use crate::control::server::Server;
use crate::control::{cluster, replication};
use crate::data::clients::sessions::Everyone;
use crate::data::replication::replicas::Link;
use crate::os::log;

/// Runs until the server stops.
pub fn run(server: &Arc<Server>) {
    let mut member = server.space.join();
    let mut memory = MemoryWatch::start();
    while !server.stopping.load(Ordering::Acquire) {
        let is_drained = replication::turn(server, &mut member);
        if let Some(node) = server.node() {
            if is_drained && server.published().handover {
                node.submit(server, Input::WritesPaused { offset: log_end(server) });
            }
            drop_slow_exports(server, node);
            if node.has_tasks(server) {
                Everyone::run(&mut member, |everyone| cluster::perform(server, node, everyone));
            }
        }
        drop_slow_replicas(server);
        memory.look(server, &mut member);
        server.maintenance.catch_up(server);
    }
}

/// Closes replicas whose output exceeds `client-output-buffer-limit` or `memory-limit`, because the log can't be kept for them
/// forever.
fn drop_slow_replicas(server: &Arc<Server>) {
    let published = server.published();
    let limit = published.replica_output_limit(server.replog.backlog_size());
    for link in server.replicas.all().iter() {
        let reason = if link.check_limit_exceeded(&server.replog, &limit, server.mono()) {
            "for overcoming of output buffer limits."
        } else if exceeds_budget(server, unread_bytes(server, link)) {
            "because memory-limit has no room for the data that it has not read. If that repeats, give the server more memory."
        } else {
            continue;
        };
        log::warning(&format!("Client id={} flags=S scheduled to be closed ASAP {reason}", link.client.0));
        server.replicas.overflows.fetch_add(1, Ordering::Relaxed);
        server.condemn(link.client);
    }
}

/// Breaks the connections of migrations for which `memory-limit` has no room. They fail as if their target had died.
fn drop_slow_exports(server: &Server, node: &Node) {
    let end = server.replog.end();
    let mut exports = node.exports.lock();
    let is_too_slow = |export: &Export| exceeds_budget(server, end.0.saturating_sub(export.position.get().0));
    for (_, export) in exports.extract_if(.., |_, export| is_too_slow(export)) {
        log::warning(
            "A slot migration is ended, because memory-limit has no room for the data that its target has not read",
        );
        // It fails only if the connection is closed already.
        let _ = export.socket.shutdown(Shutdown::Both);
    }
}

fn unread_bytes(server: &Server, link: &Link) -> u64 {
    let snapshot_bytes = if link.is_online() { 0 } else { server.memory.snapshot.load(Ordering::Relaxed) };
    link.backlog_bytes(&server.replog) + snapshot_bytes as u64
}

fn exceeds_budget(server: &Server, unread: u64) -> bool {
    let Some(budget) = MemoryBudget::of(server.config.load().memory.limit) else { return false };
    // The backlog is kept anyway.
    unread > server.replog.backlog_size() && !budget.has_room_for_replica(unread, server.memory.used())
}
