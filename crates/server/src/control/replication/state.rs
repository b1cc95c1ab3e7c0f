//! The replication machine, and the work that its outputs have begun. `replication.rs` gives it inputs and performs its outputs.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam_channel::{Receiver, Sender, bounded};
use parking_lot::Mutex;
use quorate_keyspace::Db;
use quorate_node::LinkState;
use quorate_node::replication::{ReplicationPart, Successor};
use quorate_replication::primary::{self, Goal};
use quorate_replication::{Config, History, Replication, RoleView, SnapshotId, Start, View, WaitId};
use quorate_stdx::{Lineage, Mono, Offset};

use super::drain::Drain;
use super::link::Upstream;
use super::settings;
use super::taking::Taking;
use crate::data::state::Data;
use crate::persist::Loaded;
use crate::persist::Storage;
use crate::persist::tail::Tail;

pub struct Control {
    pub(super) inner: Mutex<Inner>,
    nudge: Sender<()>,
    pub(super) nudged: Receiver<()>,
    /// Held while a link's thread takes a snapshot. The thread of an earlier link may still be loading its own.
    pub(super) full_sync: Mutex<()>,
    /// How replicas were synchronised.
    pub counts: Counts,
}

/// Counters of INFO stats, named by their fields there.
#[derive(Default)]
pub struct Counts {
    /// `sync_full`
    pub full: AtomicU64,
    /// `sync_partial_ok`
    pub partial: AtomicU64,
    /// `sync_partial_err`
    pub refused: AtomicU64,
    /// Full and partial syncs since the start. The cluster watches it, so it is never reset.
    pub ever: AtomicU64,
}

impl Counts {
    pub fn reset(&self) {
        for count in [&self.full, &self.partial, &self.refused] {
            count.store(0, Ordering::Relaxed);
        }
    }
}

/// The machine, and the work that its outputs have begun.
pub(super) struct Inner {
    pub(super) part: ReplicationPart,
    /// Clients in WAIT and WAITAOF.
    pub(super) waits: HashMap<WaitId, Wait>,
    /// Writes are paused for a handover, but its machine has not been told yet.
    pub(super) drain: Option<Drain>,
    /// The link to our primary, if there is one.
    pub(super) upstream: Option<Arc<Upstream>>,
    /// Snapshots for replicas that are being taken or sent.
    pub(super) snapshots: BTreeMap<SnapshotId, Taking>,
    /// A snapshot that waits for the end of another walk.
    pub(super) postponed: Option<primary::Output>,
    /// The published state of the link to our primary.
    pub(super) told_link: LinkState,
    /// When the control thread wakes up by itself.
    pub(super) sleeps_until: Mono,
    /// The end of the log that was loaded at the start. The first log that is opened begins with it.
    pub(super) tail: Tail,
}

pub(super) struct Wait {
    pub(super) goal: Goal,
    /// `None` waits forever.
    pub(super) deadline: Option<Mono>,
}

impl Control {
    /// Creates the machine. It performs nothing before `replication::begin`.
    pub fn new(config: Config, start: Start, seed: u64, now: quorate_stdx::Now) -> Control {
        let machine = Replication::new(config, start, seed, now);
        let (nudge, nudged) = bounded(1);
        let inner = Inner {
            part: ReplicationPart::new(machine),
            waits: HashMap::new(),
            drain: None,
            upstream: None,
            snapshots: BTreeMap::new(),
            postponed: None,
            told_link: LinkState::default(),
            sleeps_until: Mono(0),
            tail: Tail::default(),
        };
        Control { inner: Mutex::new(inner), nudge, nudged, full_sync: Mutex::new(()), counts: Counts::default() }
    }

    /// No link replaces or rewinds the dataset until the result is dropped.
    pub fn delay_syncs(&self) -> impl Drop {
        self.full_sync.lock()
    }

    /// The machine's replication ID and its predecessor.
    pub fn history(&self, now: quorate_stdx::Now) -> History {
        self.inner.lock().part.machine.view(now).history
    }

    /// Replaces the machine by one that continues from the loaded dataset. Call it before `replication::begin`.
    pub fn loaded(&self, storage: &Storage, loaded: &mut Loaded, seed: u64) {
        if loaded.replication.is_some() {
            storage.stream.select(Db(loaded.stream_db));
        }
        let mut inner = self.inner.lock();
        assert!(inner.upstream.is_none() && inner.snapshots.is_empty(), "a server starts once");
        let config = storage.config.load();
        let has_keys = storage.keys() + loaded.expired > 0;
        let lineage = Lineage::of_file(loaded.lineage.take(), loaded.replication, has_keys);
        if storage.commit_point.is_on() {
            loaded.tail.serve_gaps();
        }
        let held = loaded.tail.exact_bytes();
        let follow = settings::primary(&config);
        let start = Start { saved: loaded.replication, evidence: loaded.evidence, lineage, held, follow };
        inner.tail = std::mem::take(&mut loaded.tail);
        let settings = settings::of(&config, storage.commit_point.identity());
        inner.part.machine = Replication::new(settings, start, seed, storage.now());
        storage.history.store(Arc::new(inner.part.machine.view(storage.now()).history));
    }

    /// Holds writes for a manual failover of the cluster, and returns the end of the log. The lock keeps a PING for the
    /// replicas from being appended in between. `None` if replies must be sent first: then the control thread reports the
    /// end of the log to the cluster's machine.
    pub fn hold_writes(&self, storage: &Storage) -> Option<u64> {
        let mut inner = self.inner.lock();
        storage.publish(|next| next.handover = true);
        inner.drain = Drain::begin(storage);
        self.wake();
        inner.drain.is_none().then(|| log_end(storage))
    }

    /// The address to which the relay connects: the source of our replication stream, if that is a successor.
    pub fn relay_address(&self) -> Option<std::net::SocketAddr> {
        let inner = self.inner.lock();
        let upstream = inner.upstream.as_ref()?;
        let is_successor = inner.part.successor() != Successor::None;
        if upstream.streams() && is_successor { upstream.address() } else { None }
    }

    /// The lineage for INFO. The lock keeps the history and the log from changing one without the other.
    pub fn lineage(&self, storage: &Storage) -> Lineage {
        let _inner = self.inner.lock();
        storage.lineage()
    }

    /// The state that INFO and ROLE show, with the current end of the log.
    pub fn view(&self, storage: &Storage) -> View {
        let mut view = self.inner.lock().part.machine.view(storage.now());
        if let Some(held) = storage.replog.backlog() {
            view.offset = held.end;
            view.backlog = Some(held.clone());
            view.backlog_size = storage.replog.backlog_size();
            if let RoleView::Replica(primary) = &mut view.role
                && primary.has_history
            {
                primary.offset = held.end;
                primary.read = Offset(held.end.0 + storage.stream.unapplied_bytes.load(Ordering::Relaxed));
            }
        }
        view
    }

    pub fn wake(&self) {
        // A full channel means that the thread is about to wake up anyway.
        let _ = self.nudge.try_send(());
    }
}

pub fn log_end(data: &Data) -> u64 {
    data.replog.backlog().map_or(0, |held| held.end.0)
}
