//! The open shares (`quorate_gateway::Shares`), as all threads see them, and the requests that wait for them.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_gateway::{Share, ShareId, ShareRecord, ShareSerial, ShareState, Shares};
use quorate_keyspace::{Slot, SlotSet};
use quorate_stdx::Mono;

use crate::data::clients::id::ClientId;
use crate::data::mailbox::ThreadMessage;
use crate::data::state::Data;

/// A request that needs the shard without prepared shares tries again well within this time.
const DRAIN_STEP: Duration = Duration::from_millis(200);

#[derive(Default)]
pub struct OpenShares {
    ledger: Mutex<Ledger>,
    /// Each request of a cluster looks at it.
    has_prepared: AtomicBool,
}

/// It changes together with the log. Its lock comes behind those of slots, and before that of the log.
#[derive(Default)]
pub struct Ledger {
    pub shares: Shares,
    /// The shares of transactions whose slots have their intents.
    locking: HashMap<ShareId, Arc<Share>>,
    waiters: Vec<Waiter>,
    /// No share is prepared before this time.
    closed_until: Mono,
}

#[derive(PartialEq, Eq)]
pub struct Waiter {
    pub obstacle: ShareSerial,
    pub worker: usize,
    pub client: ClientId,
}

fn slots_of(share: &Share) -> impl Iterator<Item = Slot> {
    share.slots.iter().filter_map(|slot| Slot::new((*slot).into()))
}

impl OpenShares {
    #[inline]
    pub fn has_prepared(&self) -> bool {
        self.has_prepared.load(Ordering::Acquire)
    }

    pub fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    /// Whether an open share pins a slot for which `is_wanted` holds.
    pub fn pins(&self, is_wanted: impl Fn(u16) -> bool) -> bool {
        self.lock().shares.pins().any(is_wanted)
    }

    /// Admits no new share for a moment. Returns whether none is prepared.
    pub fn drain(&self, now: Mono) -> bool {
        let mut ledger = self.lock();
        ledger.closed_until = now + DRAIN_STEP;
        !ledger.shares.has_prepared()
    }

    /// Whether a share has locked one of these slots; `None` stands for all. If so, no further one does for a moment.
    pub fn reserve_if_locked(&self, slots: Option<&SlotSet>, now: Mono) -> bool {
        let mut ledger = self.lock();
        let Some(slots) = slots else {
            let is_locked = ledger.shares.has_locks();
            if is_locked {
                ledger.closed_until = now + DRAIN_STEP;
            }
            return is_locked;
        };
        let numbers = Vec::from_iter(slots.iter().map(|slot| slot.index() as u16));
        let is_locked = ledger.shares.lock_on(&numbers).is_some();
        if is_locked {
            ledger.shares.reserve(&numbers, now);
        }
        is_locked
    }

    /// Ends all prepared shares, so that they never run.
    pub fn drop_prepared(&self, data: &Data, worker: usize) {
        let mut ledger = self.lock();
        let ids = ledger.shares.prepared_ids();
        if !ids.is_empty() {
            ledger.log(data, Vec::new(), ShareRecord::Ended(ids), worker);
        }
    }

    /// Follows a record of our primary's stream, or of a file.
    pub fn follow(&self, data: &Data, record: ShareRecord) {
        if data.is_clustered {
            let worker = 0;
            self.lock().follow(data, record, worker);
        }
    }

    /// Takes the records of a snapshot that has replaced the data.
    pub fn replace(&self, data: &Data, records: &[ShareRecord]) {
        let mut ledger = self.lock();
        ledger.shares.clear();
        for id in Vec::from_iter(ledger.locking.keys().copied()) {
            ledger.remove_intents(data, id);
        }
        ledger.publish(data);
        drop(ledger);
        for record in records {
            self.follow(data, record.clone());
        }
    }
}

impl Ledger {
    pub fn admits(&self, share: &Share, now: Mono) -> bool {
        now >= self.closed_until && self.shares.admits(share, now)
    }

    /// Follows a record that `worker` has appended.
    pub fn follow(&mut self, data: &Data, record: ShareRecord, worker: usize) {
        match &record {
            ShareRecord::Prepared(share) => self.add_intents(data, share),
            ShareRecord::Ran { id, .. } => self.remove_intents(data, *id),
            ShareRecord::Ended(ids) => {
                for id in ids {
                    self.remove_intents(data, *id);
                }
            }
        }
        self.shares.follow(record, worker, data.mono());
        self.publish(data);
    }

    fn add_intents(&mut self, data: &Data, share: &Arc<Share>) {
        if share.id.is_of_transaction() && self.shares.state(share.id) == ShareState::Absent {
            for slot in slots_of(share) {
                data.space.intents().add(slot);
            }
            self.locking.insert(share.id, Arc::clone(share));
        }
    }

    fn remove_intents(&mut self, data: &Data, id: ShareId) {
        let Some(share) = self.locking.remove(&id) else { return };
        for slot in slots_of(&share) {
            data.space.intents().remove(slot);
        }
    }

    /// The caller holds the slots of a share. Returns false if another session has run it first.
    ///
    /// That of a transaction gives up its intents. It is refused beside those of a coordinated attempt, which is about to be aborted.
    pub fn try_begin_run(&mut self, data: &Data, id: ShareId) -> bool {
        let Some(share) = self.locking.get(&id) else { return self.shares.state(id) == ShareState::Prepared };
        let is_alone = slots_of(share).all(|slot| data.space.intents().count_of(slot) == 1);
        if is_alone {
            let is_first = share.addresses.first().is_some_and(|address| address.slot == share.slot);
            data.txn.counters.committed.fetch_add(u64::from(is_first), Ordering::Relaxed);
            self.remove_intents(data, id);
        }
        is_alone
    }

    /// Appends a record behind `receipt`, which may be empty, and follows it.
    pub fn log(&mut self, data: &Data, mut receipt: Vec<u8>, record: ShareRecord, worker: usize) {
        record.write(&mut receipt);
        data.replog.append_raw(&receipt);
        self.follow(data, record, worker);
    }

    pub fn add_waiter(&mut self, waiter: Waiter) {
        // A client whose request was handed back may come again and again while a shard is down.
        if !self.waiters.contains(&waiter) {
            self.waiters.push(waiter);
        }
    }

    pub fn wake_waiters(&mut self, data: &Data) {
        for waiter in self.waiters.drain(..) {
            data.send_to_worker(waiter.worker, ThreadMessage::ShareEnded(waiter.client));
        }
    }

    fn publish(&mut self, data: &Data) {
        data.shares.has_prepared.store(self.shares.has_prepared(), Ordering::Release);
        for waiter in self.waiters.extract_if(.., |waiter| !self.shares.is_prepared(waiter.obstacle)) {
            data.send_to_worker(waiter.worker, ThreadMessage::ShareEnded(waiter.client));
        }
    }
}
