//! A whole server: the state of the request path, its files, and the state of its machines.

use std::any::Any;
use std::collections::HashMap;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_config::Config;
use quorate_gateway::Address;
use quorate_keyspace::HoldReason;
use quorate_node::reach::Contact;
use quorate_node::{LinkState, Role, State};
use quorate_replication::Start;
use quorate_stdx::{Mono, Now, ReplId};

use crate::control::acceptor::state::AcceptorHandle;
use crate::control::cluster::state::Node;
use crate::control::events::state::Recorder;
use crate::control::relay::state::Relay;
use crate::control::replication::lease::LeaseDriver;
use crate::control::replication::settings;
use crate::control::replication::state::Control;
use crate::control::shared_settings::state::Shared;
use crate::control::shutdown::state::Shutdown;
use crate::control::sync_set::witness::Witness;
use crate::control::sync_set::{self, SyncSetThread};

use crate::data::published::{self, Following, Loading};
use crate::data::replication::commit_point::CommitPoint;
use crate::data::request::call::Cx;
use crate::data::request::shown::slots_of_writes;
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
    /// Shows CONFIG REWRITE which lines of that file await a restart.
    pub config_baseline: Mutex<Option<quorate_config::Baseline>>,
    /// The directives and users that clients have changed on the client port.
    pub shared: Shared,
    /// The main thread, for requests of other threads.
    pub acceptor: AcceptorHandle,
    /// The shutdown in progress; `None` if there is none.
    pub shutdown: Mutex<Option<Shutdown>>,
    /// The attempts to log in at the data ports of other nodes.
    pub contacts: Mutex<HashMap<Address, Contact>>,
    /// The relay from a former primary to the new one.
    pub relay: Relay,
    /// The leader lease, which says whether a primary may accept writes.
    pub lease: LeaseDriver,
    /// The thread that runs the machine of the sync set; `None` without `sync-replication`.
    pub sync_set: Option<SyncSetThread>,
    /// Votes in the sync sets of other servers while `sync_set` is `None`.
    pub witness: Witness,
    pub recorder: Recorder,
}

impl Server {
    /// Creates a server for tests, with its drivers and without threads.
    #[cfg(test)]
    pub fn new(config: Config, config_file: Option<PathBuf>, seed: u64) -> Arc<Server> {
        crate::control::drivers::connect(Server::with(config, config_file, None, None, seed))
    }

    /// Like [`Server::new`], for a member of a sync set.
    #[cfg(test)]
    pub fn member(config: Config, shard: Option<ReplId>) -> Arc<Server> {
        crate::control::drivers::connect(Server::with(config, None, None, Some((ReplId::NONE, shard)), 1))
    }

    /// Creates a server without drivers and threads, and claims the directory for the sync set.
    ///
    /// # Errors
    /// Another process uses the directory. The text is for the operator.
    pub fn open(config: Config, config_file: Option<PathBuf>, seed: u64) -> Result<Server, String> {
        let sync_set = SyncSetThread::open(&config, seed)?;
        let identity = sync_set.as_ref().map(SyncSetThread::first_identity);
        Ok(Server::with(config, config_file, sync_set, identity, seed))
    }

    fn with(
        config: Config,
        config_file: Option<PathBuf>,
        sync_set: Option<SyncSetThread>,
        identity: Option<(ReplId, Option<ReplId>)>,
        seed: u64,
    ) -> Server {
        let now = Now { mono: Mono(0), unix: unix_now() };
        let leads = config.replication.primary.is_none();
        let commit_point = CommitPoint::new(identity, leads);
        if let Some(set) = &sync_set {
            set.tell_first_membership(&mut commit_point.leadership());
        }
        let start = Start { follow: settings::primary(&config), ..Start::default() };
        let control = Control::new(settings::of(&config, commit_point.identity()), start, seed, now);
        let baseline = config_file.as_ref().map(|path| quorate_config::Baseline::at_start(path, &config));
        let data = Data::new(config, commit_point, control.history(now), slots_of_writes, seed);
        data.fence.decide(HoldReason::SyncSet, leads && sync_set.is_some(), None);
        let lease = LeaseDriver::new(&data, leads);
        Server {
            storage: Arc::new(Storage::new(Arc::new(data))),
            control,
            cluster: OnceLock::new(),
            config_file,
            config_baseline: Mutex::new(baseline),
            shared: Shared::default(),
            acceptor: AcceptorHandle::default(),
            shutdown: Mutex::default(),
            contacts: Mutex::default(),
            relay: Relay::default(),
            recorder: Recorder::default(),
            lease,
            sync_set,
            witness: Witness::new(sync_set::FILE.into()),
        }
    }

    /// The server to which `data` belongs.
    pub fn of(data: &Data) -> &Arc<Server> {
        let drivers: &dyn Any = data.drivers();
        drivers.downcast_ref().expect("only a server sets the drivers")
    }

    /// This server's node of the cluster; None if it is in no cluster.
    pub fn node(&self) -> Option<&Node> {
        self.cluster.get()
    }

    /// Whether this primary waits for its Sentinels after a restart, or the sync set keeps it from leading. Then its offset is
    /// compared with those of other servers, and must not grow.
    pub fn is_closed(&self) -> bool {
        self.is_unconfirmed.load(Ordering::Relaxed) || self.commit_point.closed_reason().is_some()
    }

    /// The published state, for the parts of the node.
    pub fn node_state(&self) -> State {
        let published = self.published();
        let role = match published.role {
            published::Role::Primary => Role::Primary,
            // Only INFO and the shutdown ask for the state of a proxy. It leads nothing.
            published::Role::Proxy => Role::Replica(LinkState::default()),
            published::Role::Replica(Following { link_up: up, has_history, is_stuck, accepted, .. }) => {
                Role::Replica(LinkState { up, has_history, is_stuck, accepted })
            }
        };
        let is_loading = published.loading != Loading::No;
        State { role, is_loading, hands_over: published.handover, is_clustered: self.node().is_some() }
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
