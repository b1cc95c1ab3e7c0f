//! Answers the calls of the request path (`data/drivers.rs`) with the drivers of a server.

use std::sync::Arc;

use quorate_cluster::TransferId;
use quorate_keyspace::HoldReason;
use quorate_replication::{Input, lease};
use quorate_stdx::{Mono, Offset};

use crate::control::server::Server;
use crate::control::{cluster, relay, replication, shutdown, txn};
use crate::data::clients::client::ClientId;
use crate::data::clients::handoff::Batch;
use crate::data::drivers::Drivers;

/// Lets the request path reach the drivers. The server then lives until the process ends, because its data refer back to it.
pub fn connect(server: Server) -> Arc<Server> {
    let server = Arc::new(server);
    server.set_drivers(Box::new(Arc::clone(&server)));
    server
}

impl Drivers for Arc<Server> {
    fn submit(&self, input: Input) {
        replication::submit(self, input);
    }

    fn lineage(&self) -> quorate_stdx::Lineage {
        crate::persist::Storage::lineage(self)
    }

    fn layout(&self, own_ip: std::net::IpAddr, is_encrypted: bool) -> quorate_gateway::Layout {
        cluster::layout::of(self, own_ip, is_encrypted)
    }

    fn replica_addresses(&self) -> Vec<quorate_gateway::Address> {
        let replicas = self.control.view(self).replicas.into_iter().filter(|replica| replica.addr.port > 0);
        replicas
            .map(|replica| quorate_gateway::Address {
                host: replica.addr.host.as_str().into(),
                port: replica.addr.port,
            })
            .collect()
    }

    fn await_saved_settings(&self) -> bool {
        self.shared.await_saved()
    }

    fn shares_user(&self, name: &[u8]) -> bool {
        self.shared.has_user(name)
    }

    fn accept(&self, listener: mio::Token) {
        self.acceptor.accept_for_network_thread(self, listener);
    }

    fn abandon_wait(&self, client: ClientId) {
        replication::abandon_wait(self, client);
    }

    fn renew_fence(&self, now: Mono) {
        if self.fence.has_expired(HoldReason::Export, now) {
            self.commit_point.end_export(self);
        }
        if self.fence.has_expired(HoldReason::Lease, now) {
            self.lease.submit(self, lease::Input::Timeout);
        }
        if let Some(node) = self.node().filter(|_| self.fence.has_expired(HoldReason::Isolation, now)) {
            cluster::status::decide_again(self, node);
        }
    }

    fn wake_pollers(&self) {
        self.control.wake();
        self.persistence.wake();
        self.aof.wake_poller();
        if let Some(node) = self.node() {
            node.wake();
        }
    }

    fn relay(&self, batch: Batch) {
        relay::run(self, batch);
    }

    fn end_relay(&self, client: ClientId) {
        self.relay.forget(client);
    }

    fn write_log(&self) {
        self.aof.hand_on(self);
    }

    fn durable_offset(&self) -> Option<Offset> {
        self.aof.durable_offset()
    }

    fn on_disk_moved(&self) {
        replication::disk_moved(self);
    }

    fn on_files_lost(&self) {
        if let Some(sync_set_thread) = &self.sync_set {
            sync_set_thread.on_log_closed(self);
        }
    }

    fn restore_small_files(&self) {
        if let Some(node) = self.node() {
            node.restore_file();
        }
        if let Some(sync_set_thread) = &self.sync_set {
            sync_set_thread.restore_files(self);
        }
    }

    fn await_newer_map(&self) -> bool {
        self.node().is_some_and(|node| node.await_newer_map())
    }

    fn publish_to_cluster(&self, is_sharded: bool, channel: &[u8], payload: &[u8]) {
        if let Some(node) = self.node() {
            node.publish(self, is_sharded, channel, payload);
        }
    }

    fn exit_in_script(&self) {
        shutdown::exit_in_script(self);
    }

    fn wake_sync_set(&self) {
        if let Some(sync_set_thread) = &self.sync_set {
            sync_set_thread.wake();
        }
    }

    fn start_transactions(&self) -> crate::data::txn::Inbox {
        txn::start(&self.storage)
    }

    fn on_slots_unpinned(&self, id: TransferId) {
        if let Some(node) = self.node() {
            node.submit(self, quorate_cluster::Input::SlotsHeld { id, offset: self.replog.end().0 });
        }
    }

    fn on_import_closed(&self, id: TransferId) {
        if let Some(node) = self.node() {
            node.submit(self, quorate_cluster::Input::ImportClosed { id });
        }
    }
}
