//! Plays the spool into the site's servers. It never goes beyond the last whole batch, except in the first copy. So a promotion has
//! nothing to undo.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use quorate_journal::{Batch, Position, Site};
use quorate_stdx::ReplId;

use super::Worker;
use crate::link::message::Progress;
use crate::spool::Spool;
use crate::timing::{GRACE, Lasting, REPLAY};

const HAS_WRITES: &str =
    "a shard of the standby is open, and has keys. quorate link rejoin replaces them with a new copy";
const HAS_OTHER_KEYS: &str = "this link has an empty --dir, and the standby has keys of another source, so it keeps them. \
                              quorate link promote --partial uses them, and quorate link rejoin replaces them";
const SOURCE_HAS_LOST: &str = "a shard of the source has come back with less than half of its keys, so the standby keeps its data. \
                               At the standby, quorate link promote uses them, and quorate link rejoin follows the source";

#[derive(Default)]
pub(super) struct Standby {
    /// The operator has accepted the losses of the source up to this batch.
    pub(super) accepted: u64,
    /// The last batch whose commands have failed at the target.
    failed: u64,
    /// The servers that have the catalog.
    given: BTreeSet<Recipient>,
    /// The last failure to give it, which must not slow the batches.
    pub(super) refused: Option<Refusal>,
}

/// A server needs the catalog again when any of this changes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Recipient {
    process: String,
    history: ReplId,
    has_slots: bool,
}

pub(super) struct Refusal {
    at: Instant,
    pub(super) why: String,
}

/// A whole batch that may be played.
#[derive(Clone, Copy)]
pub(super) struct Whole {
    pub(super) number: u64,
    /// Whether a loss of data at the source lies behind it.
    precedes_loss: bool,
}

impl Worker {
    pub(super) fn follow(&mut self) -> Result<()> {
        if self.saved.is_migration {
            let recording = self.record();
            let wanted = self.link.state().progress.wants_base;
            if let Some(after) = wanted {
                recording.want_base(after);
            }
        }
        let spool = self.spool();
        let Some(played) = self.locate(&spool)? else { return Ok(()) };
        let whole = self.last_whole(&spool, played);
        let last = match whole {
            Some(whole) => whole.number,
            None => spool.index().last(),
        };
        let played = self.play(&spool, played, last)?;
        let index = spool.index();
        let time = index.whole_until(played).map(|whole| whole.time);
        let replay_ms = REPLAY.as_millis() as i64;
        let before_replay = time.map_or(0, |time| index.before(time + -replay_ms));
        let is_full = index.bytes > spool.limit / 2;
        let first_kept = if is_full { played } else { before_replay };
        drop(index);
        self.publish(Progress { played: Some(played), time, wants_base: None });
        spool.trim(first_kept)?;
        let has_reached_loss = whole.is_some_and(|whole| whole.precedes_loss) && played >= last;
        ensure!(!has_reached_loss, Lasting(SOURCE_HAS_LOST.to_owned()));
        Ok(())
    }

    /// A link without its folder knows nothing of the keys that it finds. They may be the last copy, unless they are of this source.
    pub(super) fn require_nothing_to_lose(&mut self, site: &Site) -> Result<()> {
        self.player.refresh()?;
        let journal = site.journal(site.term);
        let is_of_source = self.player.positions()?.iter().flatten().any(|position| position.journal == journal);
        let is_empty = self.link.local.all_primaries()?.iter().all(|primary| primary.info.keys() == 0);
        ensure!(is_of_source || is_empty, Lasting(HAS_OTHER_KEYS.to_owned()));
        Ok(())
    }

    fn publish(&self, mut progress: Progress) {
        let before = self.link.state().progress;
        progress.time = progress.time.or(before.time);
        if before != progress {
            self.link.change(|state| state.progress = progress);
        }
    }

    /// The last batch that all slots have. Slots that the spool can't continue begin at its last base; `None` if they need a new one.
    pub(super) fn locate(&mut self, spool: &Spool) -> Result<Option<u64>> {
        if self.player.positions()?.contains(&None) {
            self.player.refresh()?;
            match self.player.claim(Position::VOID) {
                Err(error) if error.is::<Lasting>() => return Err(error.context(HAS_WRITES)),
                result => result?,
            }
        }
        let index = spool.index();
        let known = index.start()..=index.last();
        let base = index.base;
        let last = index.last();
        drop(index);
        let is_usable = |position: &Position| position.journal == spool.journal && known.contains(&position.batch);
        // A base from which the slots have failed would fail again.
        let has_usable_base = base > *known.start() && base > self.standby.failed;
        if has_usable_base {
            let before_base = Position { journal: spool.journal, batch: base - 1 };
            self.player.shift(|position| position.filter(is_usable).or(Some(before_base)))?;
        }
        let positions = self.player.positions()?;
        if positions.iter().flatten().all(is_usable) {
            return Ok(positions[0].map(|position| position.batch));
        }
        let wanted_before = self.link.state().progress.wants_base;
        let wants_base = match wanted_before {
            Some(after) if after >= base => Some(after),
            _ => Some(last),
        };
        self.publish(Progress { wants_base, ..Progress::default() });
        Ok(None)
    }

    /// The last whole batch from `played` on. It lies before any loss at the source that the operator has not accepted.
    pub(super) fn last_whole(&self, spool: &Spool, played: u64) -> Option<Whole> {
        let index = spool.index();
        let accepted = played.max(self.standby.accepted);
        if let Some(loss) = index.losses.iter().find(|loss| **loss > accepted)
            && let Some(whole) = index.whole_until(*loss)
            && whole.number >= played
        {
            return Some(Whole { number: whole.number, precedes_loss: true });
        }
        let whole = index.whole.filter(|whole| whole.number >= played)?;
        Some(Whole { number: whole.number, precedes_loss: false })
    }

    /// Plays some of the batches behind `played`, up to `last`. Returns the last one that all slots have then.
    pub(super) fn play(&mut self, spool: &Spool, played: u64, last: u64) -> Result<u64> {
        let frames = spool.read(played, last, Batch::USUAL)?;
        if let Some(catalog) = frames.iter().rev().find_map(|frame| frame.header.catalog.clone()) {
            self.standby.given.clear();
            self.standby.refused = None;
            self.save(|saved| {
                saved.note_users(&catalog);
                saved.catalog = Some(catalog);
            })?;
        }
        self.give_catalog();
        let applied = self.player.play(&frames);
        if let Err(error) = &applied
            && self.player.positions()?.contains(&Some(Position::VOID))
        {
            crate::process::log(format_args!("The standby needs a new copy: {error:#}"));
            self.standby.failed = played + 1;
        }
        applied?;
        let lowest = self.player.lowest_position()?;
        Ok(lowest.context("a shard of the standby is open")?.batch)
    }

    fn give_catalog(&mut self) {
        let standby = &mut self.standby;
        let local = &self.link.local;
        if standby.refused.as_ref().is_some_and(|refusal| refusal.at.elapsed() <= GRACE) {
            return;
        }
        standby.refused = None;
        let Some(catalog) = &self.saved.catalog else { return };
        for server in local.servers() {
            let has_slots = server.is_primary && !server.slots.is_empty();
            let recipient = Recipient { process: server.process.clone(), history: server.history(), has_slots };
            if standby.given.contains(&recipient) || server.info.flag("loading") {
                continue;
            }
            match self.link.options.users.give(local, &server, catalog, &self.saved.users) {
                Ok(()) => _ = standby.given.insert(recipient),
                Err(error) if error.is::<Lasting>() => {
                    standby.refused = Some(Refusal { at: Instant::now(), why: format!("{error:#}") })
                }
                Err(_) => local.hurry(),
            }
        }
    }
}
