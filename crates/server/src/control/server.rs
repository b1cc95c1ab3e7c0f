//! A whole server: the state of the request path, its files, and the drivers of its machines.

use std::any::Any;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use quorate_cluster::TransferId;
use quorate_config::Config;
use quorate_keyspace::HoldReason;
use quorate_replication::{Input, Start, lease};
use quorate_stdx::{Mono, Now, Offset};

use crate::control::acceptor::AcceptorHandle;
use crate::control::cluster::Node;
use crate::control::relay::Relay;
use crate::control::replication::lease::LeaseDriver;
use crate::control::replication::{Control, settings};
use crate::control::shared_settings::state::Shared;
use crate::control::sync_set::witness::Witness;
use crate::control::sync_set::{self, SyncSetThread};
use crate::data::clients::client::ClientId;
use crate::data::clients::handoff::Batch;
use crate::data::drivers::Drivers;
use crate::data::replication::commit_point::CommitPoint;
use crate::data::request::call::Cx;
use crate::data::state::Data;
use crate::os::clock::unix_now;
use crate::persist::Storage;

/// Each layer's state dereferences to that of the layer below: `Server` to [`Storage`], and that to [`Data`].
pub struct Server {
    pub storage: Arc<Storage>,
    pub control: Control,
    /// The cluster node of this server; unset outside a cluster.
    pub cluster: OnceLock<Node>,
    /// The absolute path of the configuration file.
    pub config_file: Option<PathBuf>,
    /// The directives and users that clients have changed on the plain port.
    pub shared: Shared,
    /// The main thread, for requests of other threads.
    pub acceptor: AcceptorHandle,
    /// The relay from a former primary to the new one.
    pub relay: Relay,
    /// The leader lease, which says whether a primary may accept writes.
    pub lease: LeaseDriver,
    /// The thread that runs the machine of the sync set; `None` without `sync-replication`.
    pub sync_set: Option<SyncSetThread>,
    /// Votes in the sync sets of other servers while `sync_set` is `None`.
    pub witness: Witness,
}

impl Server {
    /// Creates a server without threads. It lives until the process ends, because its [`Data`] refers back to it.
    #[cfg(test)]
    pub fn new(config: Config, config_file: Option<PathBuf>, seed: u64) -> Arc<Server> {
        Server::with(config, config_file, None, seed)
    }

    /// Like `new`, and claims the folder for the sync set.
    ///
    /// # Errors
    /// Another process uses the folder. The text is for the operator.
    pub fn open(config: Config, config_file: Option<PathBuf>, seed: u64) -> Result<Arc<Server>, String> {
        let sync_set = SyncSetThread::open(&config, seed)?;
        Ok(Server::with(config, config_file, sync_set, seed))
    }

    fn with(config: Config, config_file: Option<PathBuf>, sync_set: Option<SyncSetThread>, seed: u64) -> Arc<Server> {
        let now = Now { mono: Mono(0), unix: unix_now() };
        let leads = config.replication.primary.is_none();
        let commit_point = CommitPoint::new(sync_set.as_ref().map(SyncSetThread::first_identity), leads);
        let start = Start { follow: settings::primary(&config), ..Start::default() };
        let control = Control::new(settings::of(&config, commit_point.identity()), start, seed, now);
        let data = Data::new(config, commit_point, control.history(now), seed);
        data.fence.decide(HoldReason::SyncSet, leads && sync_set.is_some(), None);
        let lease = LeaseDriver::new(&data, leads);
        let server = Arc::new(Server {
            storage: Arc::new(Storage::new(Arc::new(data))),
            control,
            cluster: OnceLock::new(),
            config_file,
            shared: Shared::default(),
            acceptor: AcceptorHandle::default(),
            relay: Relay::default(),
            lease,
            sync_set,
            witness: Witness::new(sync_set::FILE.into()),
        });
        server.set_drivers(Box::new(Arc::clone(&server)));
        server
    }

    /// The server to which `data` belongs.
    pub fn of(data: &Data) -> &Arc<Server> {
        let drivers: &dyn Any = data.drivers();
        drivers.downcast_ref().expect("only a server sets the drivers")
    }
}

impl Deref for Server {
    type Target = Storage;

    fn deref(&self) -> &Storage {
        &self.storage
    }
}

impl<'a> Cx<'a, '_> {
    /// The whole server. Commands that need only `data` don't pay for this call.
    pub fn server(&self) -> &'a Arc<Server> {
        Server::of(self.data)
    }
}

impl Drivers for Arc<Server> {
    fn submit(&self, input: Input) {
        self.control.submit(self, input);
    }

    fn replica_addresses(&self) -> Vec<quorate_route::Address> {
        let replicas = self.control.view(self).replicas.into_iter().filter(|replica| replica.addr.port > 0);
        replicas
            .map(|replica| quorate_route::Address { host: replica.addr.host.as_str().into(), port: replica.addr.port })
            .collect()
    }

    fn await_saved_settings(&self) {
        self.shared.await_saved();
    }

    fn accept(&self, listener: mio::Token) {
        self.acceptor.accept_for_network_thread(self, listener);
    }

    fn abandon_wait(&self, client: ClientId) {
        self.control.abandon_wait(self, client);
    }

    fn renew_fence(&self, now: Mono) {
        if self.fence.has_expired(HoldReason::Export, now) {
            self.commit_point.end_export(self);
        }
        if self.fence.has_expired(HoldReason::Lease, now) {
            self.lease.submit(self, lease::Input::Timeout);
        }
        if let Some(node) = self.node().filter(|_| self.fence.has_expired(HoldReason::Isolation, now)) {
            node.decide_again(self);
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
        self.relay.run(self, batch);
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
        self.control.disk_moved(self);
    }

    fn is_cluster_replica(&self) -> bool {
        self.node().is_some_and(|node| node.look(|cluster| cluster.is_replica()))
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
        crate::control::shutdown::exit_in_script(self);
    }

    fn wake_sync_set(&self) {
        self.sync_set.iter().for_each(SyncSetThread::wake);
    }

    fn start_transactions(&self) -> crate::data::txn::Inbox {
        crate::control::txn::start(&self.storage)
    }

    fn on_slots_unpinned(&self, id: TransferId) {
        if let Some(node) = self.node() {
            node.submit(self, quorate_cluster::Input::SlotsHeld { id, offset: self.replog.end().0 });
        }
    }

    fn on_import_closed(&self, id: TransferId) {
        if let Some(node) = self.node() {
            node.import_closed(self, id);
        }
    }
}
