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
use crate::timing::{GRACE, LastingError, REPLAY_WINDOW};

const HAS_WRITES_ERROR: &str =
    "a shard of the standby is open, and has keys. quorate link rejoin replaces them with a new copy";
const HAS_OTHER_KEYS_ERROR: &str = "this link has an empty --dir, and the standby has keys of another source, so it keeps them. \
                              quorate link promote --partial uses them, and quorate link rejoin replaces them";
const SOURCE_LOSS_ERROR: &str = "a shard of the source has come back with less than half of its keys, so the standby keeps its data. \
                               At the standby, quorate link promote uses them, and quorate link rejoin follows the source";

#[derive(Default)]
pub(super) struct Standby {
    /// The operator has accepted the losses of the source up to this batch.
    pub(super) last_accepted: u64,
    /// The last batch whose commands have failed at the target.
    last_failed: u64,
    /// The servers that have the catalog.
    catalog_recipients: BTreeSet<Recipient>,
    /// The last failure to give it, which must not slow the batches.
    pub(super) catalog_refusal: Option<Refusal>,
}

/// A server needs the catalog again when any of this changes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Recipient {
    run_id: String,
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
    pub(super) fn work_as_standby(&mut self) -> Result<()> {
        if self.saved.is_migration {
            let recording = self.ensure_recording();
            let wanted = self.link.state().progress.wants_base_after;
            if let Some(after) = wanted {
                recording.request_base(after);
            }
        }
        let spool = self.spool();
        let Some(last_played) = self.align_positions(&spool)? else { return Ok(()) };
        let whole = self.last_whole(&spool, last_played);
        let last_to_play = match whole {
            Some(whole) => whole.number,
            None => spool.index().last_number(),
        };
        let last_played = self.play(&spool, last_played, last_to_play)?;
        let index = spool.index();
        let whole_at = index.last_whole_until(last_played).map(|whole| whole.time);
        let replay_ms = REPLAY_WINDOW.as_millis() as i64;
        let before_replay = whole_at.map_or(0, |time| index.last_number_before(time + -replay_ms));
        let is_full = index.total_bytes > spool.max_bytes / 2;
        let first_kept = if is_full { last_played } else { before_replay };
        drop(index);
        self.publish_progress(Progress { last_played: Some(last_played), whole_at, wants_base_after: None });
        spool.trim_before(first_kept)?;
        let has_reached_loss = whole.is_some_and(|whole| whole.precedes_loss) && last_played >= last_to_play;
        ensure!(!has_reached_loss, LastingError(SOURCE_LOSS_ERROR.to_owned()));
        Ok(())
    }

    /// A link without its folder knows nothing of the keys that it finds. They may be the last copy, unless they are of this source.
    pub(super) fn require_nothing_to_lose(&mut self, site: &Site) -> Result<()> {
        self.player.refresh_positions()?;
        let journal = site.journal_id(site.term);
        let is_of_source = self.player.positions()?.iter().flatten().any(|position| position.journal == journal);
        let is_empty = self.link.local.primaries_of_all_slots()?.iter().all(|primary| primary.info.keys() == 0);
        ensure!(is_of_source || is_empty, LastingError(HAS_OTHER_KEYS_ERROR.to_owned()));
        Ok(())
    }

    fn publish_progress(&self, mut progress: Progress) {
        let before = self.link.state().progress;
        progress.whole_at = progress.whole_at.or(before.whole_at);
        if before != progress {
            self.link.change_state(|state| state.progress = progress);
        }
    }

    /// The last batch that all slots have. Slots that the spool can't continue begin at its last base; `None` if they need a new one.
    pub(super) fn align_positions(&mut self, spool: &Spool) -> Result<Option<u64>> {
        if self.player.positions()?.contains(&None) {
            self.player.refresh_positions()?;
            match self.player.start_empty_slots_at(Position::VOID) {
                Err(error) if error.is::<LastingError>() => return Err(error.context(HAS_WRITES_ERROR)),
                result => result?,
            }
        }
        let index = spool.index();
        let known_batches = index.number_before_first()..=index.last_number();
        let last_base = index.last_base;
        let last_stored = index.last_number();
        drop(index);
        let is_usable =
            |position: &Position| position.journal == spool.journal && known_batches.contains(&position.batch);
        // A base from which the slots have failed would fail again.
        let has_usable_base = last_base > *known_batches.start() && last_base > self.standby.last_failed;
        if has_usable_base {
            let before_base = Position { journal: spool.journal, batch: last_base - 1 };
            self.player.shift_positions(|position| position.filter(is_usable).or(Some(before_base)))?;
        }
        let positions = self.player.positions()?;
        if positions.iter().flatten().all(is_usable) {
            return Ok(positions[0].map(|position| position.batch));
        }
        let wanted_before = self.link.state().progress.wants_base_after;
        let wants_base_after = match wanted_before {
            Some(after) if after >= last_base => Some(after),
            _ => Some(last_stored),
        };
        self.publish_progress(Progress { wants_base_after, ..Progress::default() });
        Ok(None)
    }

    /// The last whole batch from `last_played` on. It lies before any loss at the source that the operator has not accepted.
    pub(super) fn last_whole(&self, spool: &Spool, last_played: u64) -> Option<Whole> {
        let index = spool.index();
        // A loss that is played already counts as accepted.
        let last_accepted = last_played.max(self.standby.last_accepted);
        if let Some(loss) = index.loss_batches.iter().find(|loss| **loss > last_accepted)
            && let Some(whole) = index.last_whole_until(*loss)
            && whole.number >= last_played
        {
            return Some(Whole { number: whole.number, precedes_loss: true });
        }
        let whole = index.last_whole.filter(|whole| whole.number >= last_played)?;
        Some(Whole { number: whole.number, precedes_loss: false })
    }

    /// Plays some of the batches behind `last_played`, up to `last`. Returns the last one that all slots have then.
    pub(super) fn play(&mut self, spool: &Spool, last_played: u64, last: u64) -> Result<u64> {
        let frames = spool.read(last_played, last, Batch::USUAL_BYTES)?;
        if let Some(catalog) = frames.iter().rev().find_map(|frame| frame.header.catalog.clone()) {
            self.standby.catalog_recipients.clear();
            self.standby.catalog_refusal = None;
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
            self.standby.last_failed = last_played + 1;
        }
        applied?;
        let lowest = self.player.lowest_position()?;
        Ok(lowest.context("a shard of the standby is open")?.batch)
    }

    fn give_catalog(&mut self) {
        let standby = &mut self.standby;
        let local = &self.link.local;
        if standby.catalog_refusal.as_ref().is_some_and(|refusal| refusal.at.elapsed() <= GRACE) {
            return;
        }
        standby.catalog_refusal = None;
        let Some(catalog) = &self.saved.catalog else { return };
        for server in local.servers() {
            let has_slots = server.is_primary && !server.slots.is_empty();
            let recipient = Recipient { run_id: server.run_id.clone(), history: server.history(), has_slots };
            if standby.catalog_recipients.contains(&recipient) || server.info.flag("loading") {
                continue;
            }
            match self.link.options.users.give_catalog(local, &server, catalog, &self.saved.source_users) {
                Ok(()) => _ = standby.catalog_recipients.insert(recipient),
                Err(error) if error.is::<LastingError>() => {
                    standby.catalog_refusal = Some(Refusal { at: Instant::now(), why: format!("{error:#}") })
                }
                Err(_) => local.refresh_topology_soon(),
            }
        }
    }
}
