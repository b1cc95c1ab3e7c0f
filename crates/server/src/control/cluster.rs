//! Owns the machine of this cluster node and performs its outputs.
//!
//! ```text
//!   CLUSTER ... (exclusive) ───────┐
//!   PUBLISH, SPUBLISH ─────────────┤  inputs   ┌─────────┐  outputs   ┌─► links, nodes.conf, the log: the bus thread
//!   the bus thread: packets, links ┼──────────►│ machine │───────────►│
//!   timers, state of replication ──┘           └─────────┘            └─► the data plane, with exclusive access
//! ```
//!
//! **Two queues.** The bus thread performs outputs for the bus in order, and never waits for the data plane. So a slow
//! command can't make this node look dead. Other outputs need the data plane to stand still: another slot map, another
//! primary, a pause of writes. A thread with exclusive access performs all of these that are due, in order. The control
//! thread makes sure that this happens soon.
//!
//! **The barrier.** An output for the data plane that follows a change of this node's own state waits until nodes.conf
//! has it. An operator's command doesn't wait: as in Redis, it answers when it is in force, and nodes.conf is written
//! afterwards.
//!
//! [`quorate_node::cluster`] keeps both queues.

mod authentication;
mod bus;
mod clock;
mod drops;
mod export;
mod file;
pub mod import;
mod isolation;
mod load;
mod seeds;
mod settings;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use quorate_cluster::packet::Published;
use quorate_cluster::{
    Answer, Cluster, DiskHealth, Input, LinkId, MemoryUse, NodesConf, Order, Output, SlotStates, Slots, TransferId,
};
use quorate_keyspace::{Db, Slot, WriteFence};
use quorate_node::cluster::{ClusterPart, Facts, follow_order, is_turn};
use quorate_replication as replication;
use quorate_stdx::{Mono, Now};

use crate::control::server::Server;
use crate::data::clients::sessions::Everyone;
use crate::data::mail::Mail;
use crate::data::published::{Loading, Role};
use crate::data::push::maintenance::Event;
use crate::data::replication::disk_watch::DiskState;
use crate::data::routing::Routing;
use crate::os::log;

pub use bus::start;
pub use file::Saved;

/// See the module's text.
pub struct Node {
    inner: Mutex<Inner>,
    waker: OnceLock<mio::Waker>,
    /// The map has changed, and the subscribers of sharded channels have not been checked against it.
    has_new_map: AtomicBool,
    /// Number of `Persist` outputs that are on disk.
    persisted: AtomicU64,
    /// The machine has asked which slots have keys. The answer waits until all data are loaded.
    wants_occupied: AtomicBool,
    /// nodes.conf, which is locked while the node runs.
    saved: Mutex<Saved>,
    authenticator: ArcSwap<authentication::Authenticator>,
    /// The names in `cluster-join` are being resolved.
    finds_seeds: AtomicBool,
    /// Slots that are being sent to other nodes.
    exports: Mutex<BTreeMap<TransferId, export::Export>>,
    /// Valkey nodes that send slots to this one.
    sources: Mutex<BTreeMap<TransferId, import::Source>>,
    drops: drops::Drops,
    rates: Mutex<load::Rates>,
    /// Output buffers of links.
    pub links: Links,
    /// Packets of this type are dropped on receipt (DEBUG DROP-CLUSTER-PACKET-FILTER); none with -1, all with -2.
    pub dropped_type: AtomicI64,
}

/// The output buffers of links, for CLUSTER LINKS and INFO.
#[derive(Default)]
pub struct Links {
    pub waiting: Mutex<BTreeMap<LinkId, Waiting>>,
    /// Number of links closed because their output exceeded `cluster-link-sendbuf-limit`.
    pub closed: AtomicU64,
}

/// The output buffer of a link, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Waiting {
    /// Capacity of the buffer.
    pub allocated: usize,
    /// Bytes that are not sent yet.
    pub used: usize,
}

struct Inner {
    part: ClusterPart,
    /// A request waits for the next map.
    is_map_awaited: bool,
    fence: Arc<WriteFence>,
}

impl Node {
    /// Creates the node from the state in nodes.conf, if there is one.
    pub fn new(server: &Server, saved: Saved, conf: Option<NodesConf>, seed: u64) -> Node {
        let machine = Cluster::new(settings::of(&server.config.load()), conf, seed, server.now());
        let inner = Inner { part: ClusterPart::new(machine), is_map_awaited: false, fence: Arc::clone(&server.fence) };
        Node {
            inner: Mutex::new(inner),
            waker: OnceLock::new(),
            has_new_map: AtomicBool::new(false),
            persisted: AtomicU64::new(0),
            wants_occupied: AtomicBool::new(false),
            saved: Mutex::new(saved),
            authenticator: ArcSwap::from_pointee(authentication::Authenticator::of(&server.config.load())),
            finds_seeds: AtomicBool::new(false),
            exports: Mutex::default(),
            sources: Mutex::default(),
            drops: drops::Drops::default(),
            rates: Mutex::default(),
            links: Links::default(),
            dropped_type: AtomicI64::new(-1),
        }
    }

    /// Publishes the first map before clients connect: without a map, a server counts as no cluster node.
    fn publish_first_map(&self, server: &Server) {
        let map = self.inner.lock().part.take_first_map();
        let routing = Arc::new(Routing::new(map, &server.config.load()));
        server.publish(|next| next.cluster = Some(routing));
    }

    /// Calls `look` with the machine, under its lock.
    pub fn look<R>(&self, look: impl FnOnce(&mut Cluster) -> R) -> R {
        look(self.inner.lock().part.machine_mut())
    }

    /// Gives the machine an operator's order with exclusive access. Its effect on clients is in force when this
    /// returns.
    pub fn order(&self, server: &Arc<Server>, everyone: &mut Everyone<'_, '_>, order: Order) -> Answer {
        let mut inner = self.inner.lock();
        inner.tell_status(server);
        let (answer, for_sync_set) = inner.change(|part| part.order(server.now(), order));
        drop(inner);
        if let (Some(set), Some(input)) = (&server.sync_set, for_sync_set) {
            set.order(input);
        }
        self.perform_tasks(server, everyone, u64::MAX);
        self.wake();
        answer
    }

    /// Gives the machine an order whose effect on clients may come later, after the `Persist` outputs before it.
    pub fn order_later(&self, server: &Server, order: Order) -> Answer {
        let (answer, _) = self.inner.lock().change(|part| part.order(server.now(), order));
        self.wake();
        answer
    }

    /// Sends a client's message to the nodes of the cluster, or only to those of our shard.
    pub fn publish(&self, server: &Server, sharded: bool, channel: &[u8], message: &[u8]) {
        let published = Published { sharded, channel: channel.to_vec(), message: message.to_vec() };
        self.submit(server, Input::Publish(published));
    }

    /// Gives the machine the slot states that our primary's stream has brought.
    pub fn note_slot_states(&self, server: &Server, states: SlotStates) {
        self.submit(server, Input::SlotStates(states));
    }

    /// Tells the machine that the connection of a slot import has closed.
    pub fn import_closed(&self, server: &Server, id: TransferId) {
        self.submit(server, Input::ImportClosed { id });
    }

    pub(super) fn submit(&self, server: &Server, input: Input) {
        let mut inner = self.inner.lock();
        inner.handle(server.now(), input);
        drop(inner);
        self.wake();
    }

    fn configure(&self, server: &Server, config: &quorate_config::Config) {
        self.authenticator.store(Arc::new(authentication::Authenticator::of(config)));
        self.submit(server, Input::Configure(Box::new(settings::of(config))));
    }

    /// Wakes the bus thread.
    pub fn wake(&self) {
        if let Some(waker) = self.waker.get() {
            waker.wake().expect("an eventfd that was made can be written to");
        }
    }

    /// Whether a task is due that must be performed with exclusive access.
    pub fn has_tasks(&self, server: &Server) -> bool {
        let may_look = self.wants_occupied.load(Ordering::Acquire) && server.published().loading == Loading::No;
        if may_look || self.has_new_map.load(Ordering::Acquire) {
            return true;
        }
        let persisted = self.persisted.load(Ordering::Acquire);
        self.inner.lock().part.due_tasks(persisted).next().is_some()
    }

    /// Whether a slot map is on disk, and not published yet. Then postponed requests are resumed when it is.
    pub fn await_newer_map(&self) -> bool {
        let persisted = self.persisted.load(Ordering::Acquire);
        let mut inner = self.inner.lock();
        let has_newer = inner.part.due_tasks(persisted).any(|task| matches!(task, Output::Publish(_)));
        inner.is_map_awaited |= has_newer;
        has_newer
    }

    /// Performs the tasks for which the data plane must stand still.
    pub fn perform(&self, server: &Arc<Server>, everyone: &mut Everyone<'_, '_>) {
        self.perform_tasks(server, everyone, self.persisted.load(Ordering::Acquire));
        if self.has_new_map.swap(false, Ordering::AcqRel)
            && let Some(routing) = &server.published().cluster
        {
            let is_elsewhere = |channel: &[u8]| !routing.map.is_held_here(Slot::of(channel).index() as u16);
            crate::data::push::pubsub::end_shard_channels(server, everyone, is_elsewhere);
        }
    }

    fn perform_tasks(&self, server: &Arc<Server>, everyone: &mut Everyone<'_, '_>, persisted: u64) {
        loop {
            let mut inner = self.inner.lock();
            let Some(task) = inner.part.next_task(persisted) else {
                drop(inner);
                if !self.find_occupied(server) {
                    return;
                }
                continue;
            };
            drop(inner);
            let is_turn = is_turn(&task);
            self.perform_task(server, everyone, task);
            if is_turn {
                self.inner.lock().part.end_turn();
            }
        }
    }

    /// Tells the machine which slots have keys, if it has asked and all data are loaded. Returns whether it did.
    fn find_occupied(&self, server: &Server) -> bool {
        if server.published().loading != Loading::No || !self.wants_occupied.swap(false, Ordering::AcqRel) {
            return false;
        }
        let next = |from: usize| server.space.next_occupied_in_any(from).map(Slot::index);
        let occupied: Slots = std::iter::successors(next(0), |slot| next(slot + 1)).map(|slot| slot as u16).collect();
        self.submit(server, Input::Occupied(occupied));
        true
    }

    fn perform_task(&self, server: &Arc<Server>, everyone: &mut Everyone<'_, '_>, task: Output) {
        match task {
            Output::Publish(map) => {
                let routing = Routing::new(map, &server.config.load());
                let routing = Arc::new(routing.after(server.published().cluster.as_deref()));
                let held_some = server.published().cluster.as_ref().is_some_and(|routing| routing.map.holds_any());
                if let Some(load) = &server.published().slot_load {
                    load.forget(|slot| routing.map.is_held_here(slot.index() as u16));
                }
                if let Some(before) = &server.published().cluster {
                    server.maintenance.compare(server, before, &routing);
                }
                // The keys of a slot that has left are deleted next, and a draft would bring some back.
                everyone.exclusive().drop_drafts();
                server.publish(|next| next.cluster = Some(routing));
                crate::data::request::route::after_change(&server.data);
                if std::mem::take(&mut self.inner.lock().is_map_awaited) || held_some {
                    server.mail_all(|| Mail::Resume);
                }
                self.has_new_map.store(true, Ordering::Release);
            }
            Output::Follow { node, ip, port, consent } => {
                server.control.order(server, everyone, follow_order(node, replication::Addr::new(ip, port), consent));
            }
            Output::Lead { has_all } => {
                server.control.lead(server, everyone, !has_all);
            }
            Output::PauseWrites => {
                let offset = server.control.hold_writes(server);
                server.maintenance.announce(server, Event::FailingOver);
                if let Some(offset) = offset {
                    self.submit(server, Input::WritesPaused { offset });
                }
            }
            Output::ResumeWrites => {
                server.publish(|next| next.handover = false);
                server.maintenance.end_failover(server);
                server.mail_all(|| Mail::Resume);
            }
            Output::ReleaseWrites => self.release_writes(server),
            Output::HoldSlots { id } if server.txn.delays_migration(server) => {
                server.txn.send(server, crate::data::txn::Event::Hold(id));
            }
            Output::HoldSlots { id } => self.submit(server, Input::SlotsHeld { id, offset: server.replog.end().0 }),
            Output::DropKeys(slots) => self.drops.add(server, slots),
            Output::FindOccupied => self.wants_occupied.store(true, Ordering::Release),
            Output::ShareSlotStates(states) => {
                if server.replog.is_on() && server.published().role == Role::Primary {
                    let mut ping = Vec::new();
                    quorate_resp::encode_request(&mut ping, &[b"PING", states.to_text().as_bytes()]);
                    server.replog.append_aside(&ping);
                    server.replicas.flush(&server.replog);
                }
            }
            Output::DropEverything => {
                server.replace_records(&[], Default::default());
                for number in 0..server.space.databases() {
                    server.space.reclaim().tables(everyone.exclusive().flush(Db(number as u16)));
                }
                server.control.order(server, everyone, replication::Order::Forget);
            }
            other => unreachable!("{other:?} is for the bus thread"),
        }
    }
}

impl Inner {
    /// Changes the machine. The write fence follows it under the same lock.
    fn change<R>(&mut self, change: impl FnOnce(&mut ClusterPart) -> R) -> R {
        let result = change(&mut self.part);
        isolation::follow(&self.fence, self.part.machine());
        result
    }

    fn handle(&mut self, now: Now, input: Input) {
        self.change(|part| part.handle(now, input));
    }

    /// Tells the machine the state of our data.
    fn tell_status(&mut self, server: &Server) {
        let (now, config, counts) = (server.now(), server.config.load(), &server.control.counts);
        let lacks_writes = server.commit_point.is_on() && server.commit_point.leadership().lacks_writes(now.mono);
        let rests_for = match config.cluster.quick_failover && config.replication.sync {
            true => server.progress().is_stuck_for(now.mono, crate::os::process::processor_time),
            false => server.progress().rests_for(now.mono),
        };
        let facts = Facts {
            state: server.node_state(),
            streamed_at: Some(server.stream.changed_at.load(Ordering::Relaxed)).filter(|at| *at > 0).map(Mono),
            end: server.replog.backlog().map(|held| held.end).unwrap_or_default(),
            has_keys: !server.space.is_empty(),
            saves: config.append_only.enabled || !config.snapshots.save.is_empty(),
            is_durable: server.sync_set.is_some(),
            has_all_writes: server.sync_set.as_ref().is_some_and(|set| set.is_member()),
            lacks_writes,
            memory: memory_use(server),
            rests_for,
            disk: disk_health(server),
            syncs: counts.full.load(Ordering::Relaxed) + counts.partial.load(Ordering::Relaxed),
            followers: isolation::followers(server),
        };
        self.change(|part| part.report(now, &facts));
    }
}

fn disk_health(server: &Server) -> DiskHealth {
    let published = server.published();
    match server.disk.state(server.mono()) {
        _ if published.append_failure.is_some() || published.refuses_writes_after_failed_save() => {
            DiskHealth::StopsWrites
        }
        DiskState::BlocksWrites => DiskHealth::StopsWrites,
        DiskState::Hangs => DiskHealth::Hangs,
        DiskState::Works => DiskHealth::Works,
    }
}

fn memory_use(server: &Server) -> MemoryUse {
    let used = server.memory.used();
    let grown = used.saturating_sub(server.memory.at_start.load(Ordering::Relaxed));
    let backlog = server.replog.backlog().map_or(0, |held| held.end.0 - held.start.0);
    let dataset = if server.space.is_empty() { 0 } else { grown.saturating_sub(backlog) };
    MemoryUse { used, dataset, limit: server.published().memory.max, evicts: server.config.load().evicts_for_slots() }
}

/// Subscribes the node to changes of the configuration.
pub fn attach(server: &Arc<Server>) {
    let listener = Arc::downgrade(server);
    server.on_config_change(move |change| {
        let Some(server) = listener.upgrade() else { return };
        let Some(node) = server.cluster.get() else { return };
        node.configure(&server, &change.config);
        let map = server.published().cluster.as_ref().map(|routing| Arc::clone(&routing.map));
        if let Some(map) = map {
            let routing = Arc::new(Routing::new(map, &change.config).after(server.published().cluster.as_deref()));
            server.publish(|next| next.cluster = Some(routing));
        }
    });
}

/// A warning without its subject, if clients need a password but other nodes don't.
pub fn open_bus(server: &Server) -> Option<&'static str> {
    let config = server.config.load();
    let checks_certificates = config.tls.cluster;
    let is_open = config.cluster.secret.is_none() && !checks_certificates && server.published().needs_auth;
    is_open.then_some(
        "asks clients for a password, but lets any node join and read published messages. Set cluster-secret at all nodes",
)
}

/// Opens nodes.conf and creates the node and its bus. Returns None if `cluster-enabled` is off.
///
/// # Errors
/// nodes.conf is damaged or in use, or the bus can't listen.
pub fn open(server: &Arc<Server>, seed: u64) -> anyhow::Result<Option<bus::Bus>> {
    if !server.config.load().cluster.enabled {
        return Ok(None);
    }
    let (saved, conf) = Saved::open(&server.config.load())?;
    if let Some(conf) = &conf {
        let me = conf.nodes.iter().find(|node| node.flags.any(quorate_cluster::NodeFlags::MYSELF));
        log::notice(&format!("Node configuration loaded, I'm {}", me.expect("a file without one is refused").id));
    }
    if let Some(warning) = open_bus(server) {
        log::warning(&format!("WARNING: This node {warning}"));
    }
    let node = Node::new(server, saved, conf, seed);
    isolation::follow(&server.fence, node.inner.lock().part.machine());
    node.publish_first_map(server);
    assert!(server.cluster.set(node).is_ok(), "a server is one node");
    attach(server);
    Ok(Some(bus::Bus::open(server)?))
}

impl Server {
    /// This server's node of the cluster; None if it is in no cluster.
    pub fn node(&self) -> Option<&Node> {
        self.cluster.get()
    }
}

fn lock(node: &Node) -> MutexGuard<'_, Inner> {
    node.inner.lock()
}
