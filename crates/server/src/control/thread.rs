//! The control thread. It runs the timers of replication, and performs the outputs that other threads have left, because they need
//! exclusive access.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_cluster::Input;

use crate::control::replication::state::log_end;
use crate::control::server::Server;
use crate::control::{cluster, replication};
use crate::data::clients::sessions::Everyone;

/// Runs until the server stops.
pub fn run(server: &Arc<Server>) {
    let mut member = server.space.join();
    while !server.stopping.load(Ordering::Acquire) {
        let is_drained = replication::turn(server, &mut member);
        if let Some(node) = server.node() {
            if is_drained && server.published().handover {
                node.submit(server, Input::WritesPaused { offset: log_end(server) });
            }
            if node.has_tasks(server) {
                Everyone::run(&mut member, |everyone| cluster::perform(server, node, everyone));
            }
        }
        drop_slow_replicas(server);
        server.maintenance.catch_up(server);
    }
}

/// Closes replicas whose output exceeds `client-output-buffer-limit`, because the log can't be kept for them
/// forever.
fn drop_slow_replicas(server: &Arc<Server>) {
    let published = server.published();
    let limit = published.replica_output_limit(server.replog.backlog_size());
    for link in server.replicas.all().iter() {
        if link.check_limit_exceeded(&server.replog, &limit, server.mono()) {
            crate::os::log::warning(&format!(
                "Client id={} flags=S scheduled to be closed ASAP for overcoming of output buffer limits.",
                link.client.0
            ));
            server.replicas.overflows.fetch_add(1, Ordering::Relaxed);
            server.condemn(link.client);
        }
    }
}
