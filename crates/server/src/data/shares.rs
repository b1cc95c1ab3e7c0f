//! The open shares of pipelines (`quorate_gateway::Shares`), as all threads see them, and the requests that wait for them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_gateway::{Share, ShareRecord, ShareSerial, Shares};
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
        ledger.publish(data);
        drop(ledger);
        for record in records {
            self.follow(data, record.clone());
        }
    }
}

impl Ledger {
    pub fn admits(&self, share: &Share, now: Mono) -> bool {
        now >= self.closed_until && self.shares.admits(share)
    }

    /// Follows a record that `worker` has appended.
    pub fn follow(&mut self, data: &Data, record: ShareRecord, worker: usize) {
        self.shares.follow(record, worker, data.mono());
        self.publish(data);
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
