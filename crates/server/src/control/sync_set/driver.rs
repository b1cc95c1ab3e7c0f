//! The loop of the sync set's thread: it waits for inputs and timers, and hands them to the node.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use quorate_config::Profile;
use quorate_node::retention::{LEAST_BYTES, Retention};
use quorate_node::sync_set::SyncSetPart;
use quorate_stdx::ReplId;
use quorate_syncset::{Addr, Saved, SyncSet};

use super::host::ServerHost;
use super::store::Store;
use super::{SyncSetThread, UNKNOWN_HOST, policy_of};
use crate::control::replication::{self, settings};
use crate::control::server::Server;

/// Starts the thread; returns `None` if `sync-replication` is off.
pub fn start(server: &Arc<Server>, seed: u64) -> Option<std::io::Result<JoinHandle<()>>> {
    let thread = server.sync_set.as_ref()?;
    let saved = thread.initial_state.lock().take().expect("the thread starts once");
    let store = match Store::start(&server.data, Arc::clone(&thread.file)) {
        Ok(store) => store,
        Err(error) => return Some(Err(error)),
    };
    let server = Arc::clone(server);
    let work = move || {
        if let Some(thread) = &server.sync_set {
            run(&server, thread, store, saved, seed);
        }
    };
    Some(std::thread::Builder::new().name("sync-set".to_owned()).spawn(work))
}

fn run(server: &Arc<Server>, thread: &SyncSetThread, store: Store, saved: Saved, seed: u64) {
    crate::os::log::never_wait();
    let machine = SyncSet::new(settings_of(server, thread.member), saved, seed, server.now());
    let mut part = SyncSetPart::new(machine);
    let host = &mut ServerHost::new(server, thread, store);
    let mut retention = Retention::default();
    let inputs = thread.inputs.lock();
    while !server.stopping.load(Ordering::Acquire) {
        let now = server.mono();
        let input = inputs.recv_timeout(part.wakes_at(now).since(now));
        let orders = std::mem::take(&mut *thread.orders.lock());
        for order in orders {
            part.order(host, order);
        }
        if let Ok(input) = input {
            part.take(host, input);
        }
        part.tick(host);
        wake_if_used(server, &mut part);
        // The wait for an input has taken time.
        let now = server.mono();
        if part.is_beat_due(now) {
            if part.is_loaded() {
                thread.proof.write_if_synced(server);
            }
            part.beat(host, now);
            let view = part.view();
            shorten_backlog(server, &mut retention, part.has_all_nodes(&view));
            thread.view.store(Some(Arc::new(view)));
            replication::report_reads(server);
            server.commit_point.set_idle(part.is_idle_leader());
            // A use since the report has woken nobody.
            wake_if_used(server, &mut part);
        }
    }
    thread.is_stored.store(part.is_stored(), Ordering::Release);
}

fn shorten_backlog(server: &Server, retention: &mut Retention, has_all_nodes: bool) {
    let config = server.config.load();
    let is_store = config.general.profile == Profile::Store && server.disk.holds_replies_back();
    if server.pubsub.take_gap() {
        retention.on_gap(server.replog.end(), server.replog.backlog_size());
    }
    if !is_store || !has_all_nodes || server.journal.is_recorded() {
        retention.on_absence();
        return;
    }
    let committed = server.commit_point.committed_offset().unwrap_or_default();
    let now = server.mono();
    let longest_wait = config.plain.wait_limit.max(server.clients.proxies.longest_wait(now));
    // The messages for a silent gateway must still be there when its silence is noticed.
    let query_age = longest_wait.max(2 * quorate_gateway::GAP_AFTER);
    if let Some(unneeded_end) = retention.on_all_present(now, committed, query_age) {
        server.replog.release(unneeded_end, LEAST_BYTES);
    }
}

/// Wakes an idle leader if something has needed its lease.
fn wake_if_used(server: &Server, part: &mut SyncSetPart) {
    if part.is_idle_leader() && !server.commit_point.is_idle() {
        part.wake();
    }
}

fn settings_of(server: &Server, id: ReplId) -> quorate_syncset::Config {
    let config = server.config.load();
    let replication = settings::of(&config, server.commit_point.identity());
    let host = replication.announce_ip.unwrap_or_else(|| UNKNOWN_HOST.to_owned());
    let policy = policy_of(&config);
    quorate_syncset::Config { id, addr: Addr { host, port: replication.port }, policy, planted: None }
}
