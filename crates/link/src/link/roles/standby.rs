//! Plays the spool into the site's servers. It never goes beyond the last whole batch, except in the first copy. So a promotion has
//! nothing to undo.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use quorate_journal::{Batch, Position, Site};
use quorate_stdx::ReplId;

use super::Worker;
use crate::link::message::Progress;
use crate::player::catalog::users;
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
    /// The servers that have the catalog, by process, history and whether they have slots.
    given: BTreeSet<(String, ReplId, bool)>,
    /// The last failure to give it, which must not slow the batches.
    pub(super) refused: Option<(Instant, String)>,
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
        let (whole, is_stopped) = self.last_whole(&spool, played);
        let last = whole.unwrap_or_else(|| spool.index().end().0);
        let played = self.play(&spool, played, last)?;
        let index = spool.index();
        let time = index.whole_until(played).map(|whole| whole.time);
        let recent = time.map_or(0, |time| index.before(time + -(REPLAY.as_millis() as i64)));
        let kept = if index.bytes > spool.limit / 2 { played } else { recent };
        drop(index);
        self.publish(Progress { played: Some(played), time, wants_base: None });
        spool.trim(kept)?;
        ensure!(!is_stopped || played < last, Lasting(SOURCE_HAS_LOST.to_owned()));
        Ok(())
    }

    /// A link without its folder knows nothing of the keys that it finds. They may be the last copy, unless they are of this source.
    pub(super) fn require_nothing_to_lose(&mut self, site: &Site) -> Result<()> {
        self.player.refresh()?;
        let is_of_source = self.player.positions()?.iter().flatten().any(|at| at.journal == site.journal(site.term));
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
            self.player
                .claim(Position::VOID)
                .map_err(|error| if error.is::<Lasting>() { error.context(HAS_WRITES) } else { error })?;
        }
        let index = spool.index();
        let known = index.start()..=index.end().0;
        let base = index.base;
        let last = index.end().0;
        drop(index);
        let is_usable = |position: &Position| position.journal == spool.journal && known.contains(&position.batch);
        // A base from which the slots have failed would fail again.
        let start = (base > *known.start() && base > self.standby.failed)
            .then(|| Position { journal: spool.journal, batch: base - 1 });
        self.player.shift(|position| position.filter(is_usable).or(start).or(position))?;
        let positions = self.player.positions()?;
        if positions.iter().flatten().all(is_usable) {
            return Ok(positions[0].map(|position| position.batch));
        }
        let wants_base = self.link.state().progress.wants_base.filter(|after| *after >= base).or(Some(last));
        self.publish(Progress { wants_base, ..Progress::default() });
        Ok(None)
    }

    /// The last whole batch that may be played, and whether a loss at the source lies behind it.
    pub(super) fn last_whole(&self, spool: &Spool, played: u64) -> (Option<u64>, bool) {
        let index = spool.index();
        let loss = index.losses.iter().find(|loss| **loss > played.max(self.standby.accepted));
        let before = loss.and_then(|loss| index.whole_until(*loss)).filter(|whole| whole.number >= played);
        (before.or(index.whole.filter(|whole| whole.number >= played)).map(|whole| whole.number), before.is_some())
    }

    /// Plays some of the batches behind `played`, up to `last`. Returns the last one that all slots have then.
    pub(super) fn play(&mut self, spool: &Spool, played: u64, last: u64) -> Result<u64> {
        let frames = spool.read(played, last, Batch::USUAL)?;
        if let Some(catalog) = frames.iter().rev().find_map(|frame| frame.header.catalog.clone()) {
            (self.standby.given, self.standby.refused) = Default::default();
            self.save(|saved| {
                saved.users.extend(users(&catalog).into_keys().map(<[u8]>::to_vec));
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
        Ok(self.player.positions()?[0].context("a shard of the standby is open")?.batch)
    }

    fn give_catalog(&mut self) {
        let standby = &mut self.standby;
        let local = &self.link.local;
        standby.refused.take_if(|(at, _)| at.elapsed() > GRACE);
        let Some(catalog) = self.saved.catalog.as_ref().filter(|_| standby.refused.is_none()) else { return };
        for server in local.servers() {
            let key = (server.process.clone(), server.histories()[0], server.is_primary && !server.slots.is_empty());
            if standby.given.contains(&key) || server.info.flag("loading") {
                continue;
            }
            match self.link.options.users.give(local, &server, catalog, &self.saved.users) {
                Ok(()) => _ = standby.given.insert(key),
                Err(error) if error.is::<Lasting>() => standby.refused = Some((Instant::now(), format!("{error:#}"))),
                Err(_) => local.hurry(),
            }
        }
    }
}
