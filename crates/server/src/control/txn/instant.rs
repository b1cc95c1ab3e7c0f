//! Gives all steps of an attempt the same time, on all shards.
//!
//! The coordinator chooses the instant, and sends it to each owner ahead of the attempt's steps. But keys go on expiring in a slot
//! until the attempt locks it. An owner marks its answers as *late* if the slot has lost a key that still lived at the instant.
//! A late attempt runs to its end, which shows the slots that it needs. The next one locks them all before it chooses its instant.
//!
//! Nodes of 0.2.0 ignore the notice, and go by their own time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use quorate_keyspace::{Keyspace, SlotSet};
use quorate_replication::clock::TOLERANCE;
use quorate_stdx::UnixMs;
use quorate_stdx::codec::Wire as _;
use quorate_txn::{Peer, Query, Ran, Slot, TxnId};

use super::query::{Action, Message, Step};

/// A script that picks other keys in each run could be late for ever.
const REPEATS_MAX: u32 = 2;
/// The first byte of a late answer. No [`super::query::Answer`] begins with it.
const LATE: u8 = 0xff;
/// The steps behind a notice have run or timed out after this number of milliseconds.
const NOTICE_LIFETIME: u64 = 10_000;
/// An owner looks for stale notices when it has this many.
const NOTICES_BEFORE_SWEEP: usize = 1024;

/// The coordinator's side, for one request.
#[derive(Default)]
pub(super) struct Timing {
    /// `None` unless an attempt runs that needs one instant. Its first user sets it, so a script has its declared keys by then.
    pub(super) instant: Option<Arc<OnceLock<UnixMs>>>,
    /// The owners that have got this instant.
    told: Vec<Peer>,
    is_late: bool,
    /// The slots of all attempts.
    slots: BTreeSet<Slot>,
    repeats: u32,
}

impl Timing {
    /// Begins an attempt. Returns the queries that it must send before [`Timing::start`].
    pub(super) fn begin(&mut self) -> Vec<Query> {
        self.instant = None;
        self.told.clear();
        self.is_late = false;
        if self.repeats == 0 {
            return Vec::new();
        }
        let lock = Step::of(Action::Lock {}).encode();
        self.slots.iter().map(|slot| Query { slots: vec![*slot], bytes: lock.clone() }).collect()
    }

    pub(super) fn start(&mut self) {
        self.instant = Some(Arc::default());
    }

    /// The message that must go ahead of the next steps for an owner.
    pub(super) fn notice_for(&mut self, owner: Peer, id: TxnId, now: UnixMs) -> Option<Message> {
        let instant = *self.instant.as_ref()?.get_or_init(|| now);
        if self.told.contains(&owner) {
            return None;
        }
        self.told.push(owner);
        Some(Message::Instant { id, instant: instant.0, sent_at: now.0 })
    }

    /// Takes the marks off the answers.
    pub(super) fn on_answers(&mut self, answers: &mut [Vec<u8>]) {
        for answer in answers.iter_mut().filter(|answer| answer.first() == Some(&LATE)) {
            answer.remove(0);
            self.is_late = true;
        }
    }

    /// Returns the progress that the coordinator must hear of.
    pub(super) fn on_ran(&mut self, ran: Ran) -> Ran {
        match &ran {
            Ran::Needs(queries) | Ran::NeedsLast(queries) if self.instant.is_some() => {
                self.slots.extend(queries.iter().flat_map(|query| &query.slots));
            }
            Ran::Complete if self.is_late && self.repeats < REPEATS_MAX => {
                self.repeats += 1;
                return Ran::Again;
            }
            _ => {}
        }
        ran
    }
}

struct Notice {
    instant: UnixMs,
    came_at: UnixMs,
}

/// The owner's side: the instants whose steps have not run yet.
#[derive(Default)]
pub(super) struct Notices {
    by_attempt: BTreeMap<TxnId, Notice>,
}

impl Notices {
    pub(super) fn add(&mut self, id: TxnId, instant: UnixMs, sent_at: UnixMs, now: UnixMs) {
        if self.by_attempt.len() >= NOTICES_BEFORE_SWEEP {
            self.by_attempt.retain(|_, notice| notice.came_at.0.abs_diff(now.0) < NOTICE_LIFETIME);
        }
        // A coordinator with a wrong clock must not expire our keys.
        let agrees = sent_at.0.abs_diff(now.0) <= TOLERANCE.unsigned_abs();
        if agrees && (0..=sent_at.0).contains(&instant.0) {
            self.by_attempt.insert(id, Notice { instant, came_at: now });
        }
    }

    pub(super) fn take(&mut self, id: TxnId) -> Option<UnixMs> {
        self.by_attempt.remove(&id).map(|notice| notice.instant)
    }
}

/// Marks the answer of a step in `slots` if one of them has lost a key or a field that lived at `instant`.
pub(super) fn mark_if_late(answer: &mut Vec<u8>, space: &Keyspace, slots: &SlotSet, instant: UnixMs, now: UnixMs) {
    // Expiries in the future are from before the clock was set back.
    let since_instant = instant.0 + 1..=now.0 + TOLERANCE;
    if slots.iter().any(|slot| since_instant.contains(&space.last_expiry(slot).0)) {
        answer.insert(0, LATE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: TxnId = TxnId { process: 1, serial: 1 };

    #[test]
    fn a_late_attempt_is_repeated_twice_with_all_known_slots_locked_first() {
        let mut timing = Timing::default();
        for (number, end) in [(0, Ran::Again), (1, Ran::Again), (2, Ran::Complete)] {
            assert_eq!(timing.begin().len(), usize::from(number));
            assert!(timing.notice_for(Peer(0), ID, UnixMs(1)).is_none());
            timing.start();
            assert!(timing.notice_for(Peer(0), ID, UnixMs(2)).is_some());
            timing.on_ran(Ran::Needs(vec![Query { slots: vec![Slot(number)], bytes: Vec::new() }]));
            let mut answers = [vec![LATE, 1]];
            timing.on_answers(&mut answers);
            assert_eq!(answers, [[1]]);
            assert_eq!(timing.on_ran(Ran::Complete), end);
        }
    }

    #[test]
    fn an_owner_takes_an_old_instant_but_none_from_a_wrong_clock() {
        for (sent_at, taken) in [(50_100, Some(UnixMs(7))), (52_000, None), (48_000, None)] {
            let mut notices = Notices::default();
            notices.add(ID, UnixMs(7), UnixMs(sent_at), UnixMs(50_000));
            assert_eq!(notices.take(ID), taken);
        }
    }
}
