//! The machine of this cluster node, and the inputs that need no exclusive access. `cluster.rs` and `bus.rs` perform its outputs.

use std::collections::{BTreeMap, HashMap};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::{Condvar, Mutex};
use quorate_cluster::packet::Published;
use quorate_cluster::{Answer, Cluster, Input, LinkId, NodesConf, Order, Output, TransferId};
use quorate_keyspace::{HoldReason, WriteFence};
use quorate_node::cluster::ClusterPart;
use quorate_replog::Position;
use quorate_stdx::{Mono, Now};

use super::file::Saved;
use super::{authentication, drops, isolation, settings};
use crate::data::clients::client::ClientId;
use crate::data::mailbox::ThreadMessage;
use crate::data::published::Loading;
use crate::data::state::Data;

pub struct Node {
    pub(super) inner: Mutex<Inner>,
    pub(super) waker: OnceLock<mio::Waker>,
    /// The map has changed, and the subscribers of sharded channels have not been checked against it.
    pub(super) has_new_map: AtomicBool,
    /// Number of `Persist` outputs that are on disk.
    pub(super) persisted: AtomicU64,
    /// Signals a change of `persisted`, with the lock of `inner`.
    has_persisted: Condvar,
    /// The machine has asked which slots have keys. The answer waits until all data are loaded.
    pub(super) wants_occupied: AtomicBool,
    /// nodes.conf, which is locked while the node runs.
    pub(super) saved: Mutex<Saved>,
    pub(super) authenticator: ArcSwap<authentication::Authenticator>,
    /// The names in `cluster-join` are being resolved.
    pub(super) finds_seeds: AtomicBool,
    /// Valkey nodes that send slots to this one.
    pub(super) sources: Mutex<BTreeMap<TransferId, Source>>,
    /// The migrations for which this node keeps its log.
    pub exports: Mutex<BTreeMap<TransferId, Export>>,
    pub(super) drops: drops::Drops,
    /// Output buffers of links.
    pub links: Links,
    /// Packets of this type are dropped on receipt (DEBUG DROP-CLUSTER-PACKET-FILTER); none with -1, all with -2.
    pub dropped_type: AtomicI64,
}

/// The parts of a migration that the control thread needs to end it while its own thread waits for the target.
pub struct Export {
    pub position: Arc<Position>,
    /// A copy of the socket to the target.
    pub socket: TcpStream,
}

/// The output buffers of links, for CLUSTER LINKS and INFO.
#[derive(Default)]
pub struct Links {
    pub waiting: Mutex<HashMap<LinkId, Waiting>>,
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

pub(super) struct Inner {
    pub(super) part: ClusterPart,
    /// A request waits for the next map.
    pub(super) is_map_awaited: bool,
    fence: Arc<WriteFence>,
}

/// The connection of a Valkey node that sends slots.
pub(super) struct Source {
    pub(super) client: ClientId,
    pub(super) worker: usize,
    /// When it was last told that we are alive.
    pub(super) told: Mono,
}

impl Node {
    /// Writes nodes.conf again if it is missing.
    pub fn restore_file(&self) {
        if let Some(mut saved) = self.saved.try_lock() {
            saved.restore();
        }
    }

    pub(super) fn note_persisted(&self, number: u64) {
        let inner = self.inner.lock();
        self.persisted.store(number, Ordering::Release);
        drop(inner);
        self.has_persisted.notify_all();
        self.wake();
    }

    /// Waits until all `Persist` outputs so far are on disk. Returns false after `limit`.
    pub fn await_file(&self, limit: Duration) -> bool {
        let mut inner = self.inner.lock();
        let wanted = inner.part.last_barrier();
        let is_missing = || self.persisted.load(Ordering::Acquire) < wanted;
        self.has_persisted.wait_while_for(&mut inner, |_| is_missing(), limit);
        !is_missing()
    }

    /// Creates the node from the state in nodes.conf, if there is one.
    pub fn new(data: &Data, saved: Saved, conf: Option<NodesConf>, seed: u64) -> Node {
        let machine = Cluster::new(settings::of(&data.config.load()), conf, seed, data.now());
        let inner = Inner { part: ClusterPart::new(machine), is_map_awaited: false, fence: Arc::clone(&data.fence) };
        Node {
            inner: Mutex::new(inner),
            waker: OnceLock::new(),
            has_new_map: AtomicBool::new(false),
            persisted: AtomicU64::new(0),
            has_persisted: Condvar::new(),
            wants_occupied: AtomicBool::new(false),
            saved: Mutex::new(saved),
            authenticator: ArcSwap::from_pointee(authentication::Authenticator::of(&data.config.load())),
            finds_seeds: AtomicBool::new(false),
            sources: Mutex::default(),
            exports: Mutex::default(),
            drops: drops::Drops::default(),
            links: Links::default(),
            dropped_type: AtomicI64::new(-1),
        }
    }

    /// Calls `look` with the machine, under its lock.
    pub fn look<R>(&self, look: impl FnOnce(&mut Cluster) -> R) -> R {
        look(self.inner.lock().part.machine_mut())
    }

    /// Gives the machine an order whose effect on clients may come later, after the `Persist` outputs before it.
    pub fn order_later(&self, data: &Data, order: Order) -> Answer {
        let (answer, _) = self.inner.lock().change(|part| part.order(data.now(), order));
        self.wake();
        answer
    }

    /// Sends a client's message to the nodes of the cluster, or only to those of our shard.
    pub fn publish(&self, data: &Data, sharded: bool, channel: &[u8], message: &[u8]) {
        let published = Published { sharded, channel: channel.to_vec(), message: message.to_vec() };
        let is_first = data.pubsub.bus_queue.push(published);
        if is_first {
            self.wake();
        }
    }

    pub fn submit(&self, data: &Data, input: Input) {
        self.inner.lock().handle(data.now(), input);
        self.wake();
    }

    pub(super) fn configure(&self, data: &Data, config: &quorate_config::Config) {
        self.authenticator.store(Arc::new(authentication::Authenticator::of(config)));
        self.submit(data, Input::Configure(Box::new(settings::of(config))));
    }

    /// Wakes the bus thread.
    pub fn wake(&self) {
        if let Some(waker) = self.waker.get() {
            waker.wake().expect("an eventfd that was made can be written to");
        }
    }

    /// Whether a task is due that must be performed with exclusive access.
    pub fn has_tasks(&self, data: &Data) -> bool {
        let may_look = self.wants_occupied.load(Ordering::Acquire) && data.published().loading == Loading::No;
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

    /// Lets writes go on, unless the machine has changed its mind.
    pub(super) fn release_writes(&self, data: &Data) {
        let inner = self.inner.lock();
        if inner.part.machine().holds_writes() {
            return;
        }
        data.fence.decide(HoldReason::Isolation, false, inner.part.machine().writable_until());
        drop(inner);
        data.send_to_all(|| ThreadMessage::Resume);
    }

    /// The age of the oldest write that some replica lacks, and whether writes are held back.
    pub fn unreplicated(&self, data: &Data) -> (Duration, bool) {
        let now = data.mono();
        self.look(|machine| (machine.unreplicated_age(now), machine.holds_writes()))
    }
}

impl Inner {
    /// Changes the machine. The write fence follows it under the same lock.
    pub(super) fn change<R>(&mut self, change: impl FnOnce(&mut ClusterPart) -> R) -> R {
        let result = change(&mut self.part);
        isolation::follow(&self.fence, self.part.machine());
        result
    }

    pub(super) fn handle(&mut self, now: Now, input: Input) {
        self.change(|part| part.handle(now, input));
    }
}
