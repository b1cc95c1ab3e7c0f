//! The state of the request path, which all threads of a server share.

use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::{Mutex, MutexGuard};
use quorate_config::{Change, Config, TtlClock};
use quorate_gateway::LogPosition;
use quorate_keyspace::{Db, Keyspace, WriteFence};
use quorate_replication::History;
use quorate_replication::clock::{Facts, GroupClock};
use quorate_replog::{FindSlots, ReplicationLog};
use quorate_stdx::{Mono, Now, Offset, ReplId, Rng};
use quorate_topology::{Address, Record, RecordId, RecordKind};

use crate::data::clients::client::{ClientId, Peer, Socket};
use crate::data::clients::handoff::{OBSERVERS, UpstreamHandle};
use crate::data::clients::killed::KilledClients;
use crate::data::clients::registry::Registry;
use crate::data::drivers::Drivers;
use crate::data::entrance::Entrance;
use crate::data::events::{self, Events};
use crate::data::grants::Grants;
use crate::data::heartbeat::Heartbeats;
use crate::data::idle::IdleBackoff;
use crate::data::journal::{Journal, Promotion};
use crate::data::knobs::Knobs;
use crate::data::lock_quarantine::Quarantine;
use crate::data::mailbox::{Mailbox, Sleep, ThreadMessage};
use crate::data::memory::Memory;
use crate::data::memory::active_expiry::ActiveExpiry;
use crate::data::memory::defrag::Defrag;
use crate::data::memory::evict::Evictor;
use crate::data::memory::own_expiries::OwnExpiries;
use crate::data::memory::ttl_clock;
use crate::data::migrations::Migrations;
use crate::data::proxy::Proxy;
use crate::data::published::{Following, Loading, LoggedDerivations, Published, Role};
use crate::data::push::maintenance::Maintenance;
use crate::data::push::monitors::Monitors;
use crate::data::push::pubsub::PubSub;
use crate::data::push::trackers::Trackers;
use crate::data::replication::commit_point::CommitPoint;
use crate::data::replication::disk_marks::DiskMarks;
use crate::data::replication::group_commit::GroupCommit;
use crate::data::replication::read_leases::ReadLeases;
use crate::data::replication::replicas::Replicas;
use crate::data::replication::stream_position::StreamPosition;
use crate::data::scripts::Scripts;
use crate::data::scripts::functions::Libraries;
use crate::data::service::ServiceState;
use crate::data::shares::OpenShares;
use crate::data::stats::Statistics;
use crate::data::stats::latency::Latency;
use crate::data::stats::progress::{Pace, Progress};
use crate::data::stats::slowlog::SlowLog;
use crate::data::txn::{self, Transactions};
use crate::data::waiters::Waiters;
use crate::os::clock::Uptime;
use crate::os::socket;

/// A network thread, as other threads see it.
pub struct WorkerHandle {
    pub mailbox: Mailbox,
    pub stats: Arc<Statistics>,
    /// Set if there are several network threads.
    pub sleep: Option<Sleep>,
}

/// A function that is called after each change of the configuration; see [`Data::on_config_change`].
type ConfigListener = Box<dyn Fn(&Change) + Send + Sync>;

pub struct Data {
    pub space: Arc<Keyspace>,
    /// The replication log.
    pub replog: ReplicationLog,
    pub entrance: Entrance,
    pub pubsub: PubSub,
    pub scripts: Scripts,
    /// The libraries of FUNCTION.
    pub libraries: Libraries,
    /// The clients that have sent MONITOR.
    pub monitors: Monitors,
    pub slow_log: SlowLog,
    /// ACL LOG: the denied requests.
    pub acl_log: Mutex<quorate_acl::Log>,
    /// The data of LATENCY.
    pub latency: Latency,
    pub events: Events,
    /// Clients that wait for keys, for example in BLPOP.
    pub waiters: Waiters,
    /// Clients that hold copies of keys (CLIENT TRACKING).
    pub trackers: Trackers,
    /// Clients that listen to maintenance notifications.
    pub maintenance: Maintenance,
    /// The clock by which keys expire.
    pub ttl_clock: ttl_clock::Clock,
    pub lock_quarantine: Quarantine,
    pub service: ServiceState,
    pub replicas: Replicas,
    /// [`Data::configure`] changes it.
    pub config: ArcSwap<Config>,
    /// The TLS settings from which encrypted connections are made; `None` without TLS.
    pub tls: ArcSwapOption<quorate_tls::Contexts>,
    config_listeners: Mutex<Vec<ConfigListener>>,
    pub clients: Registry,
    published: ArcSwap<Published>,
    /// Number of changes of `published`.
    pub generation: AtomicU64,
    pub workers: OnceLock<Vec<WorkerHandle>>,
    /// The thread that serves the connections of Sentinels.
    pub observers: OnceLock<WorkerHandle>,
    /// Whether the writes of clients wait, because this primary may have been replaced.
    pub fence: Arc<WriteFence>,
    /// Whether the leader lease has held writes back ever since the start.
    pub is_unconfirmed: AtomicBool,
    /// `sync-replication`: which replies may be sent.
    pub commit_point: CommitPoint,
    pub group_commit: GroupCommit,
    pub read_leases: ReadLeases,
    /// The last observed progress of the network threads.
    progress: Mutex<Progress>,
    /// The idle backoff of the polling threads.
    pub idle: IdleBackoff,
    pub started: Uptime,
    /// 40 hexadecimal digits, new at each start.
    pub run_id: ReplId,
    /// Set when all threads must end.
    pub stopping: AtomicBool,
    pub memory: Memory,
    /// Evicts keys when the memory limit is exceeded.
    pub evictor: Evictor,
    /// The upkeep thread, so that others can wake it early.
    pub upkeep: OnceLock<std::thread::Thread>,
    /// The switches of DEBUG.
    pub knobs: Knobs,
    /// How much of the replication log the append-only file has.
    pub disk: Arc<DiskMarks>,
    /// The replication ID and its predecessor.
    pub history: ArcSwap<History>,
    /// Whether this server is a node of a cluster.
    pub is_clustered: bool,
    drivers: OnceLock<Box<dyn Drivers>>,
    /// Number of changes up to the last save.
    pub saved_dirty: AtomicI64,
    /// The statistics of active expiry.
    pub expiry: ActiveExpiry,
    pub defrag: Defrag,
    /// The stream of our primary.
    pub stream: StreamPosition,
    /// Keys with an expiry that clients have written to this replica.
    pub own_expiries: OwnExpiries,
    /// The connections of MIGRATE.
    pub migrations: Migrations,
    /// Transactions over shards.
    pub txn: Transactions,
    pub shares: OpenShares,
    pub journal: Journal,
    pub grants: Grants,
    pub killed_clients: Mutex<KilledClients>,
    pub heartbeats: Heartbeats,
    /// Set in a proxy, before its threads start.
    pub proxy: OnceLock<Proxy>,
}

impl Data {
    /// Creates the state of a server without threads. `history` is the one with which its replication machine starts.
    pub fn new(config: Config, commit_point: CommitPoint, history: History, find_slots: FindSlots, seed: u64) -> Data {
        let published = published_at_start(&config);
        let databases = if config.cluster.enabled { config.cluster.databases } else { config.general.databases };
        Data {
            space: Arc::new(Keyspace::new(databases as usize)),
            is_clustered: config.cluster.enabled,
            replog: if commit_point.is_on() {
                ReplicationLog::durable(find_slots, quorate_gateway::copy_receipt)
            } else {
                ReplicationLog::default()
            },
            entrance: Entrance::default(),
            pubsub: PubSub::default(),
            scripts: Scripts::default(),
            libraries: Libraries::default(),
            monitors: Monitors::default(),
            slow_log: SlowLog::default(),
            acl_log: Mutex::default(),
            latency: Latency::default(),
            events: Events::default(),
            waiters: Waiters::default(),
            trackers: Trackers::default(),
            maintenance: Maintenance::default(),
            stream: StreamPosition::default(),
            own_expiries: OwnExpiries::default(),
            migrations: Migrations::default(),
            txn: Transactions::default(),
            shares: OpenShares::default(),
            journal: Journal::default(),
            grants: Grants::default(),
            killed_clients: Mutex::default(),
            heartbeats: Heartbeats::default(),
            proxy: OnceLock::new(),
            ttl_clock: ttl_clock::Clock::default(),
            lock_quarantine: Quarantine::default(),
            service: ServiceState::default(),
            replicas: Replicas::default(),
            config: ArcSwap::from_pointee(config),
            tls: ArcSwapOption::empty(),
            config_listeners: Mutex::default(),
            clients: Registry::default(),
            published: ArcSwap::from_pointee(published),
            generation: AtomicU64::new(1),
            workers: OnceLock::new(),
            observers: OnceLock::new(),
            fence: Arc::default(),
            is_unconfirmed: AtomicBool::new(false),
            commit_point,
            group_commit: GroupCommit::default(),
            read_leases: ReadLeases::default(),
            progress: Mutex::default(),
            idle: IdleBackoff::default(),
            started: Uptime::start(),
            run_id: ReplId::random(&mut Rng::new(seed)),
            stopping: AtomicBool::new(false),
            memory: Memory::default(),
            evictor: Evictor::default(),
            defrag: Defrag::default(),
            upkeep: OnceLock::new(),
            knobs: Knobs::default(),
            disk: Arc::default(),
            history: ArcSwap::from_pointee(history),
            drivers: OnceLock::new(),
            saved_dirty: AtomicI64::new(0),
            expiry: ActiveExpiry::default(),
        }
    }

    /// Connects the layers above. The server does this once, when it is created.
    pub fn set_drivers(&self, drivers: Box<dyn Drivers>) {
        assert!(self.drivers.set(drivers).is_ok(), "a server is created once");
    }

    #[inline]
    pub fn is_proxy(&self) -> bool {
        self.proxy.get().is_some()
    }

    pub fn drivers(&self) -> &dyn Drivers {
        &**self.drivers.get().expect("the server sets them when it is created")
    }

    /// Publishes a changed state. The calling thread must have exclusive access, or the other threads not started yet.
    pub fn publish(&self, change: impl FnOnce(&mut Published)) {
        let mut next = Published::clone(&self.published.load());
        change(&mut next);
        if let Some(routing) = &next.cluster
            && !self.has_published(&routing.map)
        {
            // The target of a slot whose writes wait may have got our last changes already.
            let is_foreign = |slot| routing.map.is_foreign(slot) || routing.map.is_held(slot);
            self.space.set_foreign(|slot| is_foreign(slot.index() as u16));
            self.journal.lock().follow_map(&routing.map);
        }
        self.settle_journal(&mut next);
        self.settle_message_log(&mut next);
        next.settle();
        let room = if next.isolates_clients { next.client_memory } else { None };
        self.memory.room.set_limit(room.unwrap_or(0) as usize);
        self.memory.room.set_halved(next.is_nearly_full);
        self.memory.forget_survey();
        if next.memory.max > 0 {
            // Eviction must not begin with the figure of an old sample.
            self.memory.sample(&self.trackers);
        }
        self.published.store(Arc::new(next));
        self.generation.fetch_add(1, Ordering::Release);
        self.read_leases.recall_if_due(self);
        self.on_change();
    }

    /// Whether gateways get the messages of this node from its log while it is a primary.
    pub fn has_feed(&self) -> bool {
        self.commit_point.is_on() && (self.is_clustered || self.config.load().plain.is_on())
    }

    fn settle_message_log(&self, next: &mut Published) {
        if !self.has_feed() {
            return;
        }
        let has_slots =
            |published: &Published| published.cluster.as_ref().is_none_or(|routing| routing.map.has_slots());
        let before = self.published.load();
        next.logs_messages = next.role == Role::Primary && has_slots(next);
        if !next.logs_messages {
            next.first_slot_at = None;
        } else if before.leads() && !has_slots(&before) {
            next.first_slot_at = Some(self.replog.end());
        }
    }

    /// Whether this very map is in force already.
    fn has_published(&self, map: &Arc<quorate_cluster::Map>) -> bool {
        let published = self.published.load();
        published.cluster.as_ref().is_some_and(|routing| Arc::ptr_eq(&routing.map, map))
    }

    /// A replica only follows the journal's records. They take effect here, when it becomes a primary.
    fn settle_journal(&self, next: &mut Published) {
        let mut journal = self.journal.lock();
        let is_primary = next.role == Role::Primary;
        if is_primary && self.published.load().role != Role::Primary {
            journal.promoted = Some(Promotion { at: self.mono(), offset: self.replog.end() });
        }
        self.journal.settle(&mut journal);
        next.is_recorded = journal.is_recorded();
        next.is_standby = is_primary && journal.is_standby();
        next.logs_by_slot = is_primary && !self.is_clustered && journal.is_recorded();
        next.logged_derivations = if journal.logged.has_recorder_that_needs_results() {
            LoggedDerivations::None
        } else if journal.logged.recorders().next().is_some() || !self.commit_point.is_on() {
            LoggedDerivations::Large
        } else {
            LoggedDerivations::All
        };
        // During a handover, the log must stand still.
        if next.leads() && !next.handover {
            journal.log_slots(&self.replog);
        }
    }

    /// Takes the state of a snapshot that has replaced the data.
    pub fn replace_records(
        &self,
        transactions: &[quorate_txn::Record],
        shares: &[quorate_gateway::ShareRecord],
        journal: quorate_journal::LogState,
    ) {
        self.shares.replace(self, shares);
        self.txn.replace(self, transactions);
        let mut state = self.journal.lock();
        state.logged = journal;
        self.journal.settle(&mut state);
    }

    /// Ends the idle backoff of the polling threads.
    #[inline]
    pub fn on_change(&self) {
        if self.idle.on_change() {
            self.wake_upkeep();
            self.drivers().wake_pollers();
        }
    }

    pub fn published(&self) -> Arc<Published> {
        self.published.load_full()
    }

    /// Records an event. `text` is a sentence about this server without its subject, and must hold no secret.
    pub fn record(&self, kind: RecordKind, text: &str) {
        let other = None;
        self.record_about(kind, other, text);
    }

    /// The same for an event that concerns another node.
    pub fn record_about(&self, kind: RecordKind, other: Option<Address>, text: &str) {
        let id = RecordId { number: 0, process: self.process_tag() };
        self.events.add(Record { at: self.now().unix, id, kind, other, text: Record::fitted(&self.named(text)) });
    }

    /// The text with the names of hosts instead of the IDs and addresses of nodes.
    pub fn named(&self, text: &str) -> String {
        self.published().cluster.as_ref().map_or_else(|| text.to_owned(), |routing| events::named(&routing.map, text))
    }

    /// A number that differs between processes.
    pub fn process_tag(&self) -> u64 {
        u64::from_str_radix(&self.run_id.as_str()[..15], 16).unwrap_or(0)
    }

    /// The ID for a client of the client port. Its high bits tell the nodes apart, and a double can still hold it.
    pub fn next_plain_id(&self) -> ClientId {
        let ClientId(number) = self.clients.next_id();
        ClientId((self.node_tag() << 32) + number)
    }

    /// Whether the client port of another process has given this ID.
    pub fn is_foreign_plain_id(&self, ClientId(id): ClientId) -> bool {
        let tag = id >> 32;
        (Self::NODE_TAGS..2 * Self::NODE_TAGS).contains(&tag) && tag != self.node_tag()
    }

    const NODE_TAGS: u64 = 1 << 19;

    fn node_tag(&self) -> u64 {
        Self::NODE_TAGS + self.process_tag() % Self::NODE_TAGS
    }

    /// Sends a message to a network thread and wakes it.
    pub fn send_to_worker(&self, worker: usize, message: ThreadMessage) {
        let handle = match worker {
            txn::DRIVER => {
                self.txn.send(self, txn::Event::Wake);
                return;
            }
            OBSERVERS => self.observers.get().expect("the observers' thread starts before any client is set aside"),
            worker => &self.workers.get().expect("threads run only after they are all known")[worker],
        };
        handle.mailbox.send(message);
    }

    /// Asks the thread that owns a client to close it.
    pub fn condemn(&self, client: ClientId) {
        if let Some(found) = self.clients.get(client) {
            found.condemn();
            self.send_to_worker(found.worker, ThreadMessage::Look(client));
        }
    }

    /// Removes clients from the list, and lets their threads close them.
    pub fn dismiss(&self, victims: Vec<ClientId>) {
        for id in victims {
            let Some(client) = self.clients.remove(id) else { continue };
            self.send_to_worker(client.worker, ThreadMessage::Look(id));
        }
    }

    /// Sends a message to the thread of a client; does nothing if the client is gone.
    pub fn send_to_client(&self, client: ClientId, message: impl FnOnce(ClientId) -> ThreadMessage) {
        if let Some(found) = self.clients.get(client) {
            self.send_to_worker(found.worker, message(client));
        }
    }

    /// Sends a message to every network thread.
    pub fn send_to_all(&self, message: impl Fn() -> ThreadMessage) {
        for worker in 0..self.network_threads().len() {
            self.send_to_worker(worker, message());
        }
    }

    /// Empty until the threads are known.
    fn network_threads(&self) -> &[WorkerHandle] {
        match self.workers.get() {
            Some(workers) => workers,
            None => &[],
        }
    }

    /// Checks the steps of all network threads, and returns the result.
    pub fn progress(&self) -> MutexGuard<'_, Progress> {
        let pace_of =
            |worker: &WorkerHandle| Pace { steps: worker.stats.steps.get(), idles: worker.stats.idles.get() != 0 };
        let threads = self.network_threads().iter().map(pace_of);
        let mut progress = self.progress.lock();
        progress.look(self.mono(), threads);
        progress
    }

    /// The history and offset of the dataset; None while there is no log. Exact only with exclusive access.
    pub fn position(&self) -> Option<(ReplId, Offset)> {
        self.replog.backlog().map(|held| (self.history.load().id(), held.end))
    }

    /// The end of the log; `None` unless forwarded writes get receipts. Without a commit, a second failover could overturn them.
    pub fn receipt_position(&self) -> Option<LogPosition> {
        let (_, shard) = self.commit_point.identity()?;
        let (branch, Offset(offset)) = self.position()?;
        Some(LogPosition { shard: shard?, branch, offset })
    }

    /// Call it when the shard or the branch of [`Data::receipt_position`] changes. A forwarded write may run only in the history that
    /// its gateway will ask about.
    pub fn fence_grants(&self) {
        self.grants.incarnations.fence_all();
        self.send_to_all(|| ThreadMessage::Fenced);
    }

    /// All threads that answer clients.
    pub fn serving(&self) -> impl Iterator<Item = &WorkerHandle> {
        self.network_threads().iter().chain(self.observers.get())
    }

    /// The monotonic clock, and the clock by which keys expire.
    pub fn now(&self) -> Now {
        let mono = self.mono();
        Now { mono, unix: self.ttl_clock.unix(mono) }
    }

    /// Applies `change` to the clock by which keys expire, and moves its time. The upkeep thread publishes a new trust.
    pub fn change_clock(&self, change: impl FnOnce(&mut GroupClock)) {
        let published = self.published();
        let is_loaded = published.loading == Loading::No;
        let facts = Facts {
            is_steady: self.config.load().locks.clock == TtlClock::Steady,
            leads: is_loaded && published.role == Role::Primary,
            has_keys: !is_loaded || !self.space.is_empty(),
        };
        let trust = self.ttl_clock.tick(self.started, facts, change);
        if trust != published.clock {
            self.wake_upkeep();
        }
    }

    /// The monotonic clock: microseconds since the server started.
    pub fn mono(&self) -> Mono {
        self.started.now()
    }

    /// The sum of one statistic over all threads that answer clients.
    pub fn sum(&self, pick: impl Fn(&Statistics) -> i64) -> i64 {
        self.statistics().map(pick).sum()
    }

    /// The statistics of each thread that runs commands for clients.
    pub fn statistics(&self) -> impl Iterator<Item = &Statistics> {
        self.serving().map(|thread| &*thread.stats).chain(self.txn.statistics())
    }

    /// Wakes the upkeep thread before its next round.
    pub fn wake_upkeep(&self) {
        if let Some(thread) = self.upkeep.get() {
            thread.unpark();
        }
    }

    /// Sets the statistics of INFO to zero. The calling thread must have exclusive access.
    pub fn reset_statistics(&self) {
        for worker in self.network_threads() {
            worker.stats.reset();
        }
        for statistics in self.txn.statistics() {
            statistics.reset();
        }
        if self.observers.get().is_some() {
            // The observers' thread isn't stopped now, so it resets its statistics itself.
            self.send_to_worker(OBSERVERS, ThreadMessage::ResetStatistics);
        }
        self.replicas.traffic.reset();
        let counts = [
            &self.clients.accepted,
            &self.clients.rejected,
            &self.clients.evicted,
            &self.scripts.cache.evicted,
            &self.replicas.overflows,
        ];
        for count in counts {
            count.store(0, Ordering::Relaxed);
        }
        self.space.reset_counters();
        self.space.reclaim().reset();
        self.evictor.reset();
        self.expiry.reset();
        self.defrag.reset();
        self.memory.reset_peak();
        self.acl_log.lock().reset_counts();
        if let Some(load) = &self.published().slot_load {
            load.forget(|_| false);
        }
    }

    /// The number of keys in all databases.
    pub fn keys(&self) -> u64 {
        (0..self.space.databases()).map(|number| self.space.len(Db(number as u16)) as u64).sum()
    }

    /// The state that clients of a replica see before its primary has answered.
    pub fn following(&self) -> Following {
        let config = self.config.load();
        let published = self.published();
        // Only a primary that hands over becomes a replica while writes wait.
        let has_handed_over = published.handover;
        let relays_until = match &published.role {
            _ if self.is_clustered => None,
            Role::Primary => has_handed_over.then(|| self.mono() + config.replication.relay_time),
            Role::Replica(before) => before.relays_until,
            Role::Proxy => None,
        };
        Following { has_handed_over, relays_until, ..Following::new(&config) }
    }

    /// Lets a network thread apply our primary's stream. `early` contains the bytes that were already read.
    pub fn follow(&self, socket: Socket, early: Vec<u8>, upstream: Arc<UpstreamHandle>) -> std::io::Result<()> {
        let Some(tcp) = socket.tcp() else { return Err(std::io::ErrorKind::Unsupported.into()) };
        let peer = Peer::Inet { remote: tcp.peer_addr()?, local: tcp.local_addr()? };
        let threads = self.workers.get().map_or(1, Vec::len);
        let worker = upstream.link.0 as usize % threads;
        self.send_to_worker(worker, ThreadMessage::Follow { socket, peer, input: early, upstream });
        Ok(())
    }

    /// Wraps a connection that another process has opened. If it is encrypted, the TLS handshake is still to come.
    ///
    /// # Errors
    /// It must be encrypted, but TLS is not configured or fails.
    pub fn incoming(&self, stream: mio::net::TcpStream, encrypted: bool) -> std::io::Result<Socket> {
        socket::incoming(self.tls.load().as_deref(), stream, encrypted)
    }

    /// Wraps a connection that we have opened. If it is encrypted, the TLS handshake is still to come.
    ///
    /// # Errors
    /// It must be encrypted, but TLS is not configured or fails.
    pub fn outgoing(&self, stream: mio::net::TcpStream, encrypted: bool) -> std::io::Result<Socket> {
        socket::outgoing(self.tls.load().as_deref(), stream, encrypted)
    }

    /// Puts a changed configuration in force, publishes it to the network threads, and calls the listeners. The calling
    /// thread must have exclusive access, or the other threads not started yet.
    pub fn configure(&self, change: &Change) {
        let config = &change.config;
        self.config.store(Arc::clone(config));
        let is_password_new = change.changed.iter().any(|spec| spec.name == "requirepass");
        self.publish(|published| {
            published.follow(config);
            if is_password_new {
                let password = config.security.password.as_ref().map(quorate_config::Secret::reveal);
                crate::data::users::set_password(Arc::make_mut(&mut published.users), password);
            }
        });
        for listener in &*self.config_listeners.lock() {
            listener(change);
        }
    }

    /// Calls `listener` after each change of the configuration. The calling thread has exclusive access then, so the
    /// listener must be quick and must not wait for a network thread.
    pub fn on_config_change(&self, listener: impl Fn(&Change) + Send + Sync + 'static) {
        self.config_listeners.lock().push(Box::new(listener));
    }
}

/// The published state before the first decision of the replication machine.
fn published_at_start(config: &Config) -> Published {
    let mut published = Published::of(config);
    if config.replication.primary.is_some() {
        published.role = Role::Replica(Following::new(config));
        published.settle();
    }
    published
}
