//! The part of transactions over shards that other threads share with their driver (`control/txn.rs`): the open records, the
//! driver's inbox, and the counters.

pub mod hot_keys;
pub mod intents;
mod job;
mod remote_sessions;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use crossbeam_channel::Receiver;
use mio::Waker;
use parking_lot::Mutex;
use quorate_cluster::{PairCounts, TransferId};
use quorate_keyspace::{Db, Slot, SlotSet, Ticket};
use quorate_txn::{Ledger, Record};

use self::hot_keys::HotKeys;
pub use self::job::{Asker, Call, GIVEN_UP, InDoubt, Job, JobKind, Spanned, Watched};
use self::remote_sessions::RemoteSessions;
pub use self::remote_sessions::{KnownRemote, KnownWatch};
use crate::data::clients::id::ClientId;
use crate::data::published::Published;
use crate::data::state::Data;
use crate::data::stats::Statistics;

/// Stands for the driver where a network thread is named that waits for the disk or for replicas.
pub const DRIVER: usize = usize::MAX - 1;
/// Set in the tickets with which the driver waits for keys on behalf of other nodes.
pub const REMOTE_TICKET: u64 = 1 << 63;
/// Most scripts on several shards that this node runs at a time. Further ones wait for a thread, before they lock anything.
pub const RUNNERS: usize = 31;

/// The first byte of a vote's write on whole databases (`control/txn/query.rs`).
const WRITE_ON_DATABASES: u8 = 3;

/// The work that an intent has postponed.
pub enum Postponed {
    Client {
        worker: usize,
        client: ClientId,
    },
    /// The service of the clients that are blocked on this key.
    Key(Db, Box<[u8]>),
}

/// The connection of another node, and the number of its message; 0 if it wants no response.
#[derive(Debug, Clone, Copy)]
pub struct Sender {
    pub worker: usize,
    pub client: ClientId,
    pub number: u64,
}

pub enum Event {
    Job(Box<Job>),
    /// A message from another node.
    Message(Vec<u8>, Sender),
    /// A gateway asks about these attempts, so they must not commit any more. The driver then drops `unfinished`.
    Abort {
        ids: Vec<quorate_txn::TxnId>,
        unfinished: Arc<()>,
    },
    /// Work needs these slots; `None` stands for all.
    Postponed(Postponed, Option<SlotSet>),
    /// A request would move a slot that an open record pins, or a scan would miss a commit. It tries again in a moment.
    Pinned(Postponed),
    Resumed(quorate_txn::Ticket),
    /// A key has changed for which the driver waits.
    Ready(Ticket),
    /// A slot migration waits until no open record pins its slots.
    Hold(TransferId),
    /// The ledger, the disk or the replicas have advanced.
    Wake,
}

#[derive(Clone)]
pub struct Inbox {
    events: crossbeam_channel::Sender<Event>,
    driver: Arc<DriverWaker>,
}

struct DriverWaker {
    waker: Waker,
    /// `waker` has been used since the driver last looked for events.
    is_woken: AtomicBool,
}

impl Inbox {
    pub fn new(waker: Waker) -> (Inbox, Receiver<Event>) {
        let (events, receiver) = crossbeam_channel::unbounded();
        let driver = Arc::new(DriverWaker { waker, is_woken: AtomicBool::new(false) });
        (Inbox { events, driver }, receiver)
    }

    pub fn send(&self, event: Event) {
        // The driver and its waker end only with the process.
        let _ = self.events.send(event);
        self.wake();
    }

    pub fn wake(&self) {
        let was_woken = self.driver.is_woken.swap(true, Ordering::AcqRel);
        if !was_woken {
            let _ = self.driver.waker.wake();
        }
    }

    /// The driver calls this before it looks for events. Later ones wake it.
    pub fn listen(&self) {
        self.driver.is_woken.swap(false, Ordering::AcqRel);
    }
}

/// While it lives, transactions don't get the slots that a resumed request needs.
pub struct Turn {
    pub ticket: quorate_txn::Ticket,
    pub inbox: Inbox,
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.inbox.send(Event::Resumed(self.ticket));
    }
}

/// The counters of INFO.
#[derive(Default)]
pub struct Counters {
    pub committed: AtomicU64,
    pub refused: AtomicU64,
    pub timed_out: AtomicU64,
    pub unknown: AtomicU64,
    pub retries: AtomicU64,
    pub conflicts: AtomicU64,
    pub copied_bytes: AtomicU64,
    pub tried_commands: AtomicU64,
    /// Requests that wait for locks now.
    pub waiting: AtomicU64,
}

#[derive(Default)]
pub struct Transactions {
    /// It changes together with the log, while the changing thread is active or has exclusive access.
    ledger: Mutex<Ledger>,
    /// Number of times that the ledger was replaced.
    replacements: AtomicU64,
    /// One more than the number of role changes at which this primary has had the outcomes of its inherited votes.
    scans_allowed_in: AtomicU64,
    /// Set when the driver has started.
    inbox: OnceLock<Inbox>,
    /// The driver looks at the ledger regularly, and needs no event for a new record.
    pub is_polling: AtomicBool,
    pub counters: Counters,
    /// Those of the driver, and of each runner.
    statistics: [OnceLock<Arc<Statistics>>; 1 + RUNNERS],
    pub remotes: RemoteSessions,
    /// The slots that requests on the client port use together, for the balancer.
    pub pairs: Mutex<PairCounts>,
    pub hot_keys: Mutex<HotKeys>,
}

pub fn slot_of(slot: quorate_txn::Slot) -> Slot {
    Slot::new(slot.0.into()).expect("the codec refuses other numbers")
}

impl Transactions {
    /// The first event starts the driver.
    pub fn send(&self, data: &Data, event: Event) {
        let inbox = self.inbox.get_or_init(|| data.drivers().start_transactions());
        inbox.send(event);
    }

    /// The statistics of the driver, which is thread 0, or of a runner.
    pub fn statistics_of(&self, thread: usize) -> Arc<Statistics> {
        Arc::clone(self.statistics[thread].get_or_init(Arc::default))
    }

    pub fn statistics(&self) -> impl Iterator<Item = &Statistics> {
        self.statistics.iter().filter_map(OnceLock::get).map(Arc::as_ref)
    }

    /// Follows a record of the log. An open vote keeps its intents on a replica too, so they hold from the moment of a promotion.
    pub fn follow(&self, data: &Data, record: Record) {
        if !data.is_clustered {
            return;
        }
        for slot in record.locked() {
            data.space.intents().add(slot_of(slot));
        }
        let closed = self.ledger.lock().follow(record);
        for slot in closed.iter().flat_map(Record::locked) {
            data.space.intents().remove(slot_of(slot));
        }
        let was_polling = self.is_polling.swap(true, Ordering::SeqCst);
        if !was_polling {
            self.send(data, Event::Wake);
        }
    }

    /// Takes the open records of a snapshot that has replaced the data.
    pub fn replace(&self, data: &Data, records: &[Record]) {
        let old = std::mem::take(&mut *self.ledger.lock());
        for record in records {
            self.follow(data, record.clone());
        }
        for slot in old.records().flat_map(Record::locked) {
            data.space.intents().remove(slot_of(slot));
        }
        self.replacements.fetch_add(1, Ordering::AcqRel);
    }

    pub fn replacements(&self) -> u64 {
        self.replacements.load(Ordering::Acquire)
    }

    pub fn allow_scans(&self, role_changes: u64) {
        self.scans_allowed_in.store(role_changes + 1, Ordering::Release);
    }

    /// See [`quorate_txn::Participant::delays_scans`]. It holds from a promotion on, before the driver has noticed that.
    pub fn delays_scans(&self, data: &Data) -> bool {
        data.space.intents().any()
            && self.scans_allowed_in.load(Ordering::Acquire) != data.commit_point.role_changes() + 1
    }

    pub fn with_ledger<R>(&self, look: impl FnOnce(&Ledger) -> R) -> R {
        look(&self.ledger.lock())
    }

    /// Whether an open record pins a slot for which `is_wanted` holds.
    pub fn pins(&self, is_wanted: impl Fn(u16) -> bool) -> bool {
        self.ledger.lock().pins().any(|slot| is_wanted(slot.0))
    }

    /// Whether this shard has voted for a write on whole databases, and has not applied it yet.
    pub fn awaits_flush(&self, data: &Data) -> bool {
        let is_flush = |record: &Record| match record {
            Record::Prepare { writes, .. } => {
                writes.iter().any(|write| write.bytes.first() == Some(&WRITE_ON_DATABASES))
            }
            _ => false,
        };
        data.space.intents().any() && self.ledger.lock().records().any(is_flush)
    }

    /// Counts a request that uses these slots. A sample is enough, so no thread waits for another one.
    pub fn note_together(&self, published: &Published, slots: &SlotSet) {
        let is_balanced = published.cluster.as_ref().is_some_and(|routing| routing.is_balanced);
        let has_several = slots.iter().nth(1).is_some();
        if is_balanced
            && has_several
            && let Some(mut pairs) = self.pairs.try_lock()
        {
            pairs.count(slots.iter().map(|slot| slot.index() as u16));
        }
    }

    /// Counts a request on several shards that has used these keys.
    pub fn note_spanning<'k>(&self, data: &Data, keys: impl Iterator<Item = &'k [u8]> + Clone) {
        self.note_together(&data.published(), &SlotSet::of_keys(keys.clone()));
        self.hot_keys.lock().count(data.mono(), keys);
    }

    /// Whether an open record pins a slot that a migration is about to hand over.
    pub fn delays_migration(&self, data: &Data) -> bool {
        let published = data.published();
        let Some(routing) = &published.cluster else { return false };
        let is_held = |slot| routing.map.is_held(slot);
        self.pins(is_held) || data.shares.pins(is_held)
    }
}
