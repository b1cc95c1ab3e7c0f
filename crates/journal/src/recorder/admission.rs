//! Decides what a recorder does with a primary that doesn't continue its history.

use quorate_stdx::{Mono, Slots};

use super::{Recorder, StreamId};
use crate::identity::LastWrite;
use crate::timers::{BREAK_DELAY, BREAK_MEMORY};
use crate::{Break, Candidate, Identity};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnBreak {
    /// Records nothing of that primary before [`Recorder::accept_breaks`]. The right server may still return.
    #[default]
    Wait,
    /// Copies it, and begins the copy with a batch of the kind `Loss`.
    Mark,
    /// Copies it like any other primary.
    Follow,
}

/// Slots whose primary is being refused.
pub(super) struct Refusal {
    slots: Slots,
    first_at: Mono,
    last_at: Mono,
}

impl Recorder {
    /// Whether the driver may ask this primary for its stream. The driver repeats the question while the server leads.
    ///
    /// # Errors
    /// It doesn't continue the history.
    pub fn admit(&mut self, now: Mono, candidate: &Candidate) -> Result<(), Break> {
        self.refusals.retain(|refusal| now.since(refusal.last_at) < BREAK_MEMORY);
        let overlaps = |refusal: &mut Refusal| !refusal.slots.intersection(&candidate.primary.slots).is_empty();
        let first_at = self.refusals.extract_if(.., overlaps).map(|refusal| refusal.first_at).min().unwrap_or(now);
        let Some(found) = self.identity.find_break(candidate) else { return Ok(()) };
        self.refusals.push(Refusal { slots: found.slots.clone(), first_at, last_at: now });
        let goes_on = self.on_break != OnBreak::Wait && now.since(first_at) >= BREAK_DELAY;
        if goes_on { Ok(()) } else { Err(found) }
    }

    /// Whether a break has lasted so long that an operator should decide.
    pub fn awaits_operator(&self) -> bool {
        let has_lasted = |refusal: &Refusal| refusal.last_at.since(refusal.first_at) >= BREAK_DELAY;
        self.on_break == OnBreak::Wait && self.refusals.iter().any(has_lasted)
    }

    /// The operator gives up the history of the slots that are refused now. A later break needs another word.
    pub fn accept_breaks(&mut self, now: Mono) {
        for refusal in std::mem::take(&mut self.refusals) {
            if now.since(refusal.last_at) < BREAK_MEMORY {
                self.identity.release(&refusal.slots);
            }
        }
    }

    /// The stream has a command that may have removed all keys. So the next copy of its slots is a break.
    pub fn on_unknown_flush(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get(&id) {
            self.identity.add(stream.saved.followed_slots.clone(), LastWrite::default());
        }
    }

    /// The stream's process has become a replica in another shard. Redis does that with its last slot, before a poll can see it go.
    pub fn on_joined_other_shard(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(&id) else { return };
        let was_giving_slots_away = stream.saved.followed_slots != stream.saved.owned_slots;
        if was_giving_slots_away {
            self.identity.release(&stream.saved.followed_slots);
        }
    }

    /// The identity at a whole batch. It leaves out slots that are on their way to another shard.
    pub(super) fn present_identity(&self) -> Identity {
        let mut identity = Identity::default();
        for stream in self.streams.values() {
            identity.add(stream.saved.followed_slots.intersection(&stream.service.serves), stream.last_write.clone());
        }
        identity
    }
}
