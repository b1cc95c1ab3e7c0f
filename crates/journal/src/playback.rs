//! Decides how far a standby plays its spool.
//!
//! A copy begins by removing keys, and the source may be lost before its end. So a standby with keys plays a copy only when all of
//! it has arrived. If the spool is too small for that, the operator decides.

use std::ops::RangeInclusive;

use crate::Position;
use crate::mistake::Mistake;

/// The spool and the servers of a standby.
#[derive(Debug, Clone)]
pub struct Holdings {
    pub journal: u64,
    /// The spool has all batches that follow any of these.
    pub known_batches: RangeInclusive<u64>,
    /// 0 if there is none.
    pub last_base: u64,
    pub last_whole: Option<u64>,
    /// Whether the spool has to be played before much more fits in.
    pub is_full: bool,
    pub has_keys: bool,
}

impl Holdings {
    /// Whether the spool continues slots at this position.
    pub fn continues(&self, position: &Position) -> bool {
        position.journal == self.journal && self.known_batches.contains(&position.batch)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alignment {
    /// The spool continues all slots, and the lowest has this batch.
    At(u64),
    /// The slots that it doesn't continue must move to this position, right before a base.
    Rebase(Position),
    /// A base has arrived, but not all of its copy.
    AwaitsCopy,
    NeedsBase {
        after: u64,
    },
}

#[derive(Debug, Default)]
pub struct Playback {
    /// The last batch whose commands have failed at the target.
    last_failed: u64,
    has_consent: bool,
}

impl Playback {
    /// The operator gives up the present keys for the next copy.
    pub fn on_consent(&mut self) {
        self.has_consent = true;
    }

    /// The standby has played another whole batch, and the spool has no later one.
    pub fn on_caught_up(&mut self) {
        self.has_consent &= Mistake::LastingConsent.is_planted();
    }

    pub fn on_failed(&mut self, batch: u64) {
        self.last_failed = batch;
    }

    fn may_play_incomplete(&self, holdings: &Holdings) -> bool {
        let is_first_copy = !holdings.has_keys && holdings.last_whole.is_none();
        let must_make_room = holdings.is_full && (self.has_consent || !holdings.has_keys);
        is_first_copy || must_make_room || Mistake::EarlyCopy.is_planted()
    }

    /// `positions` are those of all slots.
    pub fn align(&self, holdings: &Holdings, positions: &[Position]) -> Alignment {
        let own_batches = positions.iter().filter(|at| at.journal == holdings.journal).map(|at| at.batch);
        if positions.iter().all(|position| holdings.continues(position)) {
            return Alignment::At(own_batches.min().unwrap_or(0));
        }
        let base = holdings.last_base;
        let last_stored = *holdings.known_batches.end();
        let highest = own_batches.max().unwrap_or(0);
        // A base from which the slots have failed would fail again. One in a spool that is behind them would set them back.
        let has_usable_base =
            base > *holdings.known_batches.start() && base > self.last_failed && highest <= last_stored;
        if !has_usable_base {
            return Alignment::NeedsBase { after: last_stored.max(highest) };
        }
        if holdings.last_whole > Some(base) || self.may_play_incomplete(holdings) {
            return Alignment::Rebase(Position { journal: holdings.journal, batch: base - 1 });
        }
        Alignment::AwaitsCopy
    }

    /// The batch up to which slots at `last_played` go on.
    pub fn last_to_play(&self, holdings: &Holdings, last_played: u64) -> u64 {
        if let Some(whole) = holdings.last_whole.filter(|whole| *whole > last_played) {
            return whole;
        }
        let is_within_copy = holdings.last_whole != Some(last_played) && last_played > *holdings.known_batches.start();
        if is_within_copy || self.may_play_incomplete(holdings) { *holdings.known_batches.end() } else { last_played }
    }
}
