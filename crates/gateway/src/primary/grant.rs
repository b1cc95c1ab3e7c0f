//! The owner's side of a link: decides whether a gateway's writes may still run.
//!
//! The owner *grants* each link an *incarnation*, which the link's batches name. Once that is *fenced*, no request of these batches
//! begins, and the blocked ones go back. Replies and subscriptions go on. So a needless fence costs only a round trip.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use quorate_stdx::Mono;

use crate::timers::{BLOCKED_SILENCE, STALE_SILENCE, WATCH_INTERVAL};
use crate::wire::query::{Grant, LogPosition};
use crate::wire::receipt::Tag;

/// Everything that can still run a request of an incarnation has an `Arc` of it. So it has ended when the last one is dropped.
#[derive(Debug)]
pub(crate) struct Incarnation {
    id: u64,
    is_fenced: AtomicBool,
}

impl Incarnation {
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.is_fenced.load(Ordering::Acquire)
    }

    fn fence(&self) {
        self.is_fenced.store(true, Ordering::Release);
    }
}

/// The incarnations of all links of a server.
#[derive(Debug, Default)]
pub struct Incarnations {
    by_id: Mutex<BTreeMap<u64, Weak<Incarnation>>>,
}

impl Incarnations {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Weak<Incarnation>>> {
        self.by_id.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `id` is a random number.
    pub(crate) fn open(&self, id: u64) -> Arc<Incarnation> {
        let mut by_id = self.lock();
        by_id.retain(|_, known| !is_dropped(known));
        let incarnation = Arc::new(Incarnation { id, is_fenced: AtomicBool::new(false) });
        by_id.insert(id, Arc::downgrade(&incarnation));
        incarnation
    }

    pub(crate) fn fence(&self, id: u64) {
        if let Some(incarnation) = self.lock().get(&id).and_then(Weak::upgrade) {
            incarnation.fence();
        }
    }

    /// The server's role or replication id has changed. All threads need a turn afterwards.
    pub fn fence_all(&self) {
        for incarnation in self.lock().values().filter_map(Weak::upgrade) {
            incarnation.fence();
        }
    }

    /// Whether no request of this incarnation can run here any more.
    pub(crate) fn has_ended(&self, id: u64) -> bool {
        self.lock().get(&id).is_none_or(is_dropped)
    }
}

/// Whether the last holder has dropped it. If so, the caller sees all that the holders have logged.
fn is_dropped(incarnation: &Weak<Incarnation>) -> bool {
    if incarnation.strong_count() > 0 {
        return false;
    }
    // The count is a relaxed load. This pairs with the release in the drop of an `Arc`.
    fence(Ordering::Acquire);
    true
}

/// Keeps the grant of one link. Dropping it fences the incarnation.
#[derive(Debug)]
pub(crate) struct Grantor {
    incarnation: Option<Arc<Incarnation>>,
    receipts_from: Option<LogPosition>,
    /// The grant that the gateway has.
    sent: Option<Grant>,
    heard_at: Mono,
    /// The time for which the owner has listened in vain. Its own stalls don't count.
    silent_for: Duration,
    listened_at: Mono,
}

impl Grantor {
    pub(crate) fn new(now: Mono) -> Grantor {
        Grantor {
            incarnation: None,
            receipts_from: None,
            sent: None,
            heard_at: now,
            silent_for: Duration::ZERO,
            listened_at: now,
        }
    }

    /// Bytes of the gateway have come. Call it before their messages are handled.
    pub(crate) fn on_heard(&mut self, now: Mono) {
        if now.since(self.heard_at) >= STALE_SILENCE {
            self.fence();
        }
        self.heard_at = now;
        self.listened_at = now;
        self.silent_for = Duration::ZERO;
    }

    /// The owner has run a slow command, and has told the gateway that it lives. Batches have only waited, as at one server.
    pub(crate) fn on_busy(&mut self, busy_for: Duration) {
        self.heard_at = self.heard_at + busy_for;
    }

    /// Call it at least every [`WATCH_INTERVAL`] while a request of the link is blocked.
    pub(crate) fn on_blocked(&mut self, now: Mono) {
        self.silent_for += now.since(self.listened_at).min(WATCH_INTERVAL);
        self.listened_at = now;
        if self.silent_for >= BLOCKED_SILENCE {
            self.fence();
        }
    }

    /// The incarnation in which a batch runs; `None` if the batch must go back.
    pub(crate) fn admit(&self, tag: Tag) -> Option<Arc<Incarnation>> {
        let incarnation = self.incarnation.as_ref()?;
        let is_open = incarnation.id == tag.incarnation && !incarnation.is_fenced();
        is_open.then(|| Arc::clone(incarnation))
    }

    /// Whether batches get receipts.
    pub(crate) fn has_receipts(&self) -> bool {
        self.receipts_from.is_some()
    }

    /// Whether [`Grantor::renew`] must come before the next batch.
    pub(crate) fn is_fenced(&self) -> bool {
        self.incarnation.as_ref().is_none_or(|incarnation| incarnation.is_fenced())
    }

    /// Opens a new incarnation if the last one is fenced, or belongs to another branch. `log_end` is `None` without durable writes.
    pub(crate) fn renew(&mut self, log_end: Option<LogPosition>, open: impl FnOnce() -> Arc<Incarnation>) {
        let history = |position: LogPosition| (position.shard, position.branch);
        if log_end.map(history) != self.receipts_from.map(history) {
            self.fence();
            self.receipts_from = log_end;
        }
        if self.is_fenced() {
            self.incarnation = Some(open());
        }
    }

    /// No batch has a receipt before `offset`, except those whose end the gateway will get before the next grant.
    pub(crate) fn advance(&mut self, offset: u64) {
        if let Some(position) = &mut self.receipts_from {
            position.offset = position.offset.max(offset);
        }
    }

    /// The grant to send, if it has changed.
    pub(crate) fn take_news(&mut self) -> Option<Grant> {
        let grant = Grant { incarnation: self.incarnation.as_ref()?.id, receipts_from: self.receipts_from };
        let before = self.sent.replace(grant);
        (before != Some(grant)).then_some(grant)
    }

    pub(crate) fn fence(&self) {
        if let Some(incarnation) = &self.incarnation {
            incarnation.fence();
        }
    }
}

impl Drop for Grantor {
    fn drop(&mut self) {
        self.fence();
    }
}

#[cfg(test)]
mod tests;
