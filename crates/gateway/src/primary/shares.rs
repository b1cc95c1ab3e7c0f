//! The shares that a shard has open. They follow from its log, so a replica has the same ones as its primary.
//!
//! A client may have seen a later write of a pipeline at another shard as soon as all its shares are prepared. So a request waits for
//! the shares on its slots that were prepared before it came, and so does a share. `client/sharing.rs` has the whole protocol.
//!
//! The share of a transaction *locks* its slots until it has run: each request waits for it, and no other share is prepared there. It
//! never waits for a lock, so there is no deadlock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_stdx::{Mono, UnixMs};

use crate::planted::{Bugs, Planted};
use crate::primary::links::Primary;
use crate::primary::session::RemoteSession;
use crate::timers::{LOCK_OVERDUE, RESERVATION, SHARE_OVERDUE};
use crate::wire::message::Batch;
use crate::wire::share::{Share, ShareAddress, ShareId, ShareRecord, ShareReport, ShareState};

/// The place of a share among those that one process has seen prepared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct ShareSerial(u64);

#[derive(Debug)]
struct OpenShare {
    share: Arc<Share>,
    serial: ShareSerial,
    prepared_at: Mono,
    /// The network thread that finishes it if its gateway doesn't.
    thread: usize,
    /// Those of its record [`ShareRecord::Ran`].
    replies: Option<Vec<u8>>,
    /// A finisher has heard of it from this process, and may let other shares run.
    is_reported: bool,
}

/// A share that its gateway should have ended by now.
#[derive(Debug)]
pub struct OverdueShare {
    pub(crate) share: Arc<Share>,
    pub(crate) has_run: bool,
}

/// The owner's next step for [`BatchKind::RunShare`](crate::BatchKind::RunShare).
#[derive(Debug)]
pub enum ShareRun {
    /// Run its requests as one transaction with [`ShareRecord::ran`], when no [`Shares::obstacle_of_share`] is left.
    Begin(Arc<Share>),
    Reply(Vec<u8>),
}

#[derive(Debug, Default)]
pub struct Shares {
    open: BTreeMap<ShareId, OpenShare>,
    /// Those that have not run.
    prepared: BTreeMap<ShareSerial, Arc<Share>>,
    /// The number of these for each slot. It ends behind the highest slot so far.
    counts: Vec<u32>,
    last_serial: ShareSerial,
    /// For each slot, the number of transactions that keep new shares away.
    claims: BTreeMap<u16, u32>,
    /// The share that has locked each slot.
    locks: BTreeMap<u16, ShareSerial>,
    /// No share locks a slot before this time.
    reservations: BTreeMap<u16, Mono>,
    bugs: Bugs,
}

impl Shares {
    pub fn with_bugs(bugs: Bugs) -> Shares {
        Shares { bugs, ..Shares::default() }
    }

    /// Follows the next record of the log. `thread` has appended it; 0 if another node has.
    pub fn follow(&mut self, record: ShareRecord, thread: usize, now: Mono) {
        match record {
            ShareRecord::Prepared(share) if self.open.contains_key(&share.id) => {}
            ShareRecord::Prepared(share) => {
                for slot in share.slots.iter().map(|slot| usize::from(*slot)) {
                    self.counts.resize(self.counts.len().max(slot + 1), 0);
                    self.counts[slot] += 1;
                }
                self.last_serial.0 += 1;
                let serial = self.last_serial;
                if share.id.is_of_transaction() {
                    self.locks.extend(share.slots.iter().map(|slot| (*slot, serial)));
                }
                self.prepared.insert(serial, Arc::clone(&share));
                let open = OpenShare { share, serial, prepared_at: now, thread, replies: None, is_reported: false };
                self.open.insert(open.share.id, open);
            }
            ShareRecord::Ran { id, replies } => {
                let Some(open) = self.open.get_mut(&id) else { return };
                open.replies = replies;
                let serial = open.serial;
                self.end_preparation(serial);
            }
            ShareRecord::Ended(ids) => {
                for id in ids {
                    if let Some(open) = self.open.remove(&id) {
                        self.end_preparation(open.serial);
                    }
                }
            }
        }
    }

    fn end_preparation(&mut self, serial: ShareSerial) {
        let Some(share) = self.prepared.remove(&serial) else { return };
        for slot in &share.slots {
            self.counts[usize::from(*slot)] -= 1;
            if share.id.is_of_transaction() {
                self.locks.remove(slot);
            }
        }
    }

    /// Forgets all shares. Later ones get later serials.
    pub fn clear(&mut self) {
        let claims = std::mem::take(&mut self.claims);
        *self = Shares { claims, last_serial: self.last_serial, bugs: self.bugs, ..Shares::default() };
    }

    /// The records that bring these shares back, for a snapshot.
    pub fn records(&self) -> Vec<ShareRecord> {
        let mut all = Vec::from_iter(self.open.values());
        all.sort_by_key(|open| open.serial);
        let mut records = Vec::new();
        for open in all {
            records.push(ShareRecord::Prepared(Arc::clone(&open.share)));
            if !self.is_prepared(open.serial) {
                records.push(ShareRecord::Ran { id: open.share.id, replies: open.replies.clone() });
            }
        }
        records
    }

    pub fn open_count(&self) -> usize {
        self.open.len()
    }

    pub fn has_prepared(&self) -> bool {
        !self.prepared.is_empty()
    }

    pub fn prepared_ids(&self) -> Vec<ShareId> {
        self.prepared.values().map(|share| share.id).collect()
    }

    pub fn is_prepared(&self, serial: ShareSerial) -> bool {
        self.prepared.contains_key(&serial)
    }

    pub fn state(&self, id: ShareId) -> ShareState {
        match self.open.get(&id) {
            None => ShareState::Absent,
            Some(open) if self.is_prepared(open.serial) => ShareState::Prepared,
            Some(_) => ShareState::Ran,
        }
    }

    /// The address of a share that is absent may have moved to a shard with another one.
    fn find(&self, id: ShareId, slot: u16) -> Option<&OpenShare> {
        self.open.get(&id).filter(|open| open.share.slot == slot)
    }

    /// A share runs once. Each further order gets the same replies, or a null if they are gone.
    pub fn run(&self, id: ShareId, slot: u16) -> ShareRun {
        match self.find(id, slot) {
            Some(open) if self.is_prepared(open.serial) || self.bugs.has(Planted::ShareRunsAgain) => {
                ShareRun::Begin(Arc::clone(&open.share))
            }
            Some(OpenShare { replies: Some(replies), .. }) => ShareRun::Reply(replies.clone()),
            _ => ShareRun::Reply(b"$-1\r\n".to_vec()),
        }
    }

    /// A request that comes now waits for no later share, so a stream of pipelines can't starve it.
    pub fn horizon(&self) -> ShareSerial {
        self.last_serial
    }

    /// A share for which a request on these slots must wait: one with a lock, or the last one up to `horizon`. `None` stands for all
    /// slots, without their locks.
    pub fn obstacle(&self, slots: Option<&[u16]>, horizon: ShareSerial) -> Option<ShareSerial> {
        if self.bugs.has(Planted::RequestPassesShare) {
            return None;
        }
        match slots {
            Some(slots) => self.lock_on(slots).or_else(|| self.last_on(slots, 0, horizon)),
            None => self.prepared.range(..=horizon).next_back().map(|(serial, _)| *serial),
        }
    }

    /// The same for a request that waits. If a later share has overtaken it, no further one does.
    pub fn queue_behind(&mut self, slots: Option<&[u16]>, horizon: ShareSerial, now: Mono) -> Option<ShareSerial> {
        let obstacle = self.obstacle(slots, horizon)?;
        if obstacle > horizon {
            self.reserve(slots.unwrap_or_default(), now);
        }
        Some(obstacle)
    }

    /// Lets no further share lock these slots for a moment.
    pub fn reserve(&mut self, slots: &[u16], now: Mono) {
        self.reservations.extend(slots.iter().map(|slot| (*slot, now + RESERVATION)));
    }

    /// The last share that has locked one of these slots.
    pub fn lock_on(&self, slots: &[u16]) -> Option<ShareSerial> {
        slots.iter().filter_map(|slot| self.locks.get(slot)).max().copied()
    }

    pub fn has_locks(&self) -> bool {
        !self.locks.is_empty()
    }

    /// The same for a share. Each waits only for earlier ones of its own shard, so there is no deadlock.
    pub fn obstacle_of_share(&self, id: ShareId) -> Option<ShareSerial> {
        let open = self.open.get(&id).filter(|_| !self.bugs.has(Planted::SharePassesShare))?;
        self.last_on(&open.share.slots, 1, ShareSerial(open.serial.0 - 1))
    }

    /// `own_count` is 1 if the slots are those of a prepared share behind the horizon.
    fn last_on(&self, slots: &[u16], own_count: u32, horizon: ShareSerial) -> Option<ShareSerial> {
        let is_contended = |slot: &&u16| self.counts.get(usize::from(**slot)).is_some_and(|count| *count > own_count);
        let contended = Vec::from_iter(slots.iter().filter(is_contended));
        if contended.is_empty() {
            return None;
        }
        let mut earlier = self.prepared.range(..=horizon);
        let (serial, _) =
            earlier.rfind(|(_, share)| contended.iter().any(|slot| share.slots.binary_search(slot).is_ok()))?;
        Some(*serial)
    }

    /// Keeps new shares out of these slots until [`Shares::release`], so that pipelines can't starve a transaction.
    pub fn claim(&mut self, slots: &[u16]) {
        for slot in slots {
            *self.claims.entry(*slot).or_default() += 1;
        }
    }

    pub fn release(&mut self, slots: &[u16]) {
        for slot in slots {
            let count = self.claims.get_mut(slot).expect("each claim is released once");
            *count -= 1;
            if *count == 0 {
                self.claims.remove(slot);
            }
        }
    }

    /// Whether a share on one of these slots is prepared, or has run and not ended.
    pub fn is_any_open_on(&self, slots: &[u16]) -> bool {
        self.open.values().any(|open| slots.iter().any(|slot| open.share.slots.binary_search(slot).is_ok()))
    }

    /// Whether a share may be prepared. A shard has at most one with each id.
    pub fn admits(&self, share: &Share, now: Mono) -> bool {
        let is_claimed = share.slots.iter().any(|slot| self.claims.contains_key(slot));
        let is_locked = self.lock_on(&share.slots).is_some() && !self.bugs.has(Planted::ShareIgnoresLock);
        let may_lock = |slot: &u16| {
            let is_used = self.counts.get(usize::from(*slot)).is_some_and(|count| *count > 0);
            let is_reserved = self.reservations.get(slot).is_some_and(|until| now < *until);
            (!is_used || self.bugs.has(Planted::LockIgnoresShare)) && !is_reserved
        };
        let gets_slots = !share.id.is_of_transaction() || share.slots.iter().all(may_lock);
        !is_claimed && !is_locked && gets_slots && !self.open.contains_key(&share.id)
    }

    /// Whether the batch of a remote session may end a share. The driver must then log [`ShareRecord::Ended`] with a receipt.
    ///
    /// Only the share's own incarnation may. Another primary may have reported the share before a later one began.
    pub fn may_withdraw(&self, id: ShareId, remote: &RemoteSession) -> bool {
        let (Some(open), Some(right)) = (self.open.get(&id), remote.write_right()) else { return false };
        let own = ShareAddress { slot: open.share.slot, incarnation: right.incarnation.id() };
        let is_unknown_to_others = open.share.addresses.contains(&own) && !right.is_fenced() && !open.is_reported;
        self.is_prepared(open.serial) && (is_unknown_to_others || self.bugs.has(Planted::WithdrawsReportedShare))
    }

    /// The slots that must not move to another shard now.
    pub fn pins(&self) -> impl Iterator<Item = u16> {
        let addresses = self.open.values().map(|open| open.share.slot);
        addresses.chain(self.prepared.values().flat_map(|share| share.slots.iter().copied()))
    }

    /// Those of a thread, in the order in which it must finish them. A gateway may ask for replies during its `wait_limit`.
    pub fn overdue(&self, thread: usize, now: Mono, wait_limit: Duration) -> Vec<OverdueShare> {
        let mut overdue = Vec::new();
        for open in self.open.values().filter(|open| open.thread == thread) {
            let has_run = !self.is_prepared(open.serial);
            let patience = if open.share.id.is_of_transaction() { LOCK_OVERDUE } else { SHARE_OVERDUE };
            let limit = if has_run { 2 * wait_limit } else { patience };
            if now.since(open.prepared_at) >= limit {
                overdue.push(OverdueShare { share: Arc::clone(&open.share), has_run });
            }
        }
        overdue.sort_by_key(|overdue| (overdue.has_run, self.open[&overdue.share.id].serial));
        overdue
    }
}

impl<W> Primary<W> {
    /// The share of a batch of the kind `Prepare`. `slots` has that of each key. `None` if the batch is malformed.
    pub fn share_of(
        &self,
        remote: &RemoteSession,
        id: ShareId,
        batch: &Batch<'_>,
        slots: Vec<u16>,
        now: UnixMs,
    ) -> Option<Share> {
        let mut share = Share {
            id,
            slot: *slots.first()?,
            addresses: batch.addresses.clone(),
            prepared_at: now,
            db: batch.db,
            is_resp3: batch.is_resp3,
            slots,
            requests: batch.requests.to_vec(),
        };
        share.slots.sort_unstable();
        share.slots.dedup();
        if self.links.get(&remote.link)?.proxy.is_some() {
            for address in &mut share.addresses {
                address.incarnation = (self.incarnation_of)(address.incarnation);
            }
        }
        let are_slots = share.addresses.iter().all(|address| address.slot < quorate_cluster::SLOTS);
        let is_named = share.addresses.iter().any(|address| address.slot == share.slot);
        (are_slots && is_named).then_some(share)
    }

    /// Answers a question about a share. An absent one can't be prepared any more.
    ///
    /// The driver must then log [`ShareRecord::Ended`]. When that is committed, no later primary has the share either.
    pub fn settle_share(&self, shares: &mut Shares, id: ShareId, address: ShareAddress) -> ShareReport {
        let state = shares.state(id);
        if let Some(open) = shares.open.get_mut(&id).filter(|open| open.share.slot == address.slot) {
            open.is_reported = true;
            return ShareReport { state, prepared_at: open.share.prepared_at };
        }
        if !self.bugs.has(Planted::AbsentShareMayCome) {
            self.incarnations.fence(address.incarnation);
        }
        ShareReport { state: ShareState::Absent, prepared_at: UnixMs(0) }
    }
}

#[cfg(test)]
mod tests;
