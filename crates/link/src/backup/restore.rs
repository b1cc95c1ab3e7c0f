//! `quorate backup restore`. All its state is in the positions of the target, so the same command resumes it.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use quorate_archive::Archive;
use quorate_journal::{Batch, Position};
use quorate_stdx::UnixMs;

use super::Restore;
use super::listing::{Journal, PIN_PREFIX, path, start_of};
use super::objects::Objects;
use super::plan::{self, Plan};
use super::upload::is_gap;
use crate::deployment::Deployment;
use crate::frame::Frame;
use crate::player::Player;
use crate::timing::{HEARTBEAT, LastingError, PATIENCE, now, retry};
use crate::units::{shown_size, shown_time};

/// The position of slots that only wait to be opened. Others may be open already, and have keys.
const DONE_BATCH: u64 = u64::MAX;

pub(super) fn run(options: &Restore) -> Result<()> {
    let archive = Archive::open(&options.location)?;
    let journals = Journal::usable(&archive)?;
    let target = Deployment::watch_anonymously(&options.servers, options.access.access()?);
    target.await_primaries()?;
    let mut player = Player::new(&target);
    let positions = retry(PATIENCE, || player.positions())?;
    let positions = Vec::from_iter(positions.into_iter().flatten());
    let is_of_backup = |position: &Position| journals.iter().any(|journal| journal.id == position.journal);
    if !positions.iter().all(is_of_backup) {
        bail!(
            "the target is a standby, or has a part of another backup. To reuse it, send JOURNAL RELEASE and FLUSHALL to each primary"
        );
    }
    if let Some(done) = positions.iter().find(|position| position.batch == DONE_BATCH) {
        open(&mut player, done.journal)?;
        println!("An earlier restore had all data already. The target accepts writes now.");
        return Ok(());
    }
    player.require_empty()?;
    let Prepared { journal, plan, pin } = prepare(&archive, &journals, options)?;
    retry(PATIENCE, || player.require_support(plan.header.database_count, plan.header.spans_slots))?;
    let time = shown_time(plan.header.time);
    let is_in_gap = options.at.is_some_and(|at| is_gap(plan.header.time, at));
    if is_in_gap && !options.before_flush {
        println!("The backup has nothing at the time that you named. The last instant before it is {time}.");
    }
    let verb = if positions.is_empty() { "Restoring" } else { "Resuming" };
    println!("{verb} the state of {time}: {}", shown_size(plan.entry_bytes));
    let objects = Objects::of(&archive, journal);
    let mut replay = Replay { objects, journal, plan: &plan, frames: Vec::new(), shown_at: Instant::now() };
    let catalog = plan.header.catalog.clone().unwrap_or_default();
    let mut step = || {
        let is_done = replay.step(&mut player)?;
        if !is_done {
            return Ok(false);
        }
        for server in target.servers() {
            options.users.give_catalog(&target, &server, &catalog, &BTreeSet::new())?;
        }
        // A failover may have lost the last batches meanwhile.
        player.await_replicas()?;
        player.refresh_positions()?;
        replay.step(&mut player)
    };
    let mut is_complete = false;
    while !is_complete {
        is_complete = retry(PATIENCE, &mut step).context("the restore is not complete. The same command resumes it")?;
    }
    open(&mut player, journal.id)?;
    // A restore needs no right to write, and a mark that stays ends after a day.
    let _ = archive.delete(&pin);
    println!("Restored the state of {time}, with its functions and users. The password of `default` is unchanged.");
    Ok(())
}

struct Prepared<'j> {
    journal: &'j Journal,
    plan: Plan,
    /// The name of the mark that keeps retention away from the journal.
    pin: String,
}

/// Finds the journal and the batch at which the restore ends.
fn prepare<'j>(archive: &Archive, journals: &'j [Journal], options: &Restore) -> Result<Prepared<'j>> {
    let at = options.at.unwrap_or(UnixMs(i64::MAX));
    let has_flush = |journal: &&Journal| {
        start_of(journal.id) <= at && journal.parts.iter().any(|part| part.last_flush_at.is_some())
    };
    let candidates = if options.before_flush {
        journals.iter().rev().filter(has_flush).collect()
    } else {
        vec![plan::choose(journals, options.at)?]
    };
    for journal in candidates {
        let pin = path(journal.id, format_args!("{PIN_PREFIX}{}", now().unix.0));
        let _ = archive.put(&pin, b"");
        println!("Checking up to {} in {archive}", shown_size(journal.bytes));
        let made = plan::make(archive, journal, at, options.before_flush);
        if let Ok(Some(plan)) = made {
            if options.before_flush && options.at.is_none() {
                // A later flush may have been in an object that is lost.
                let later = journals.iter().filter(|later| later.id >= journal.id);
                for gap in later.flat_map(Journal::gaps) {
                    println!("A later flush may be unknown: {}.", gap.text);
                }
            }
            return Ok(Prepared { journal, plan, pin });
        }
        let _ = archive.delete(&pin);
        made?;
    }
    bail!(
        "the backup has no FLUSHALL or FLUSHDB with a full copy before it. A running backup uploads a flush within seconds"
    )
}

fn open(player: &mut Player, journal: u64) -> Result<()> {
    retry(PATIENCE, || {
        player.move_closed_slots(Position { journal, batch: DONE_BATCH })?;
        player.open_all()?;
        player.await_replicas()
    })
}

struct Replay<'r> {
    objects: Objects<'r>,
    journal: &'r Journal,
    plan: &'r Plan,
    /// The batches of the object that was read last.
    frames: Vec<Frame>,
    shown_at: Instant,
}

/// The first frames up to the batch `last` that have at most [`Batch::USUAL_BYTES`] bytes together. The first one may have more.
fn one_step(frames: &[Frame], last: u64) -> &[Frame] {
    let mut bytes = 0;
    for (index, frame) in frames.iter().enumerate() {
        bytes += frame.uncompressed_bytes as usize;
        let is_too_much = index > 0 && bytes > Batch::USUAL_BYTES;
        if frame.position.batch > last || is_too_much {
            return &frames[..index];
        }
    }
    frames
}

impl Replay<'_> {
    /// Plays some batches. Returns true if all slots had the last one already.
    fn step(&mut self, player: &mut Player) -> Result<bool> {
        let start = Position { journal: self.journal.id, batch: 0 };
        let last = self.plan.last_batch;
        player.start_empty_slots_at(start)?;
        let is_usable = |position: &Position| position.journal == start.journal && position.batch <= last;
        // Slots of a restore to another instant begin again. The first batch empties them.
        player.shift_positions(|position| match position {
            Some(position) if is_usable(&position) => Some(position),
            _ => Some(start),
        })?;
        let lowest = player.lowest_position()?;
        let next = lowest.map_or(1, |position| position.batch + 1);
        if next > last {
            return Ok(true);
        }
        if !self.frames.iter().any(|frame| frame.position.batch == next) {
            let index =
                self.journal.parts.iter().position(|part| part.last_batch >= next).expect("the plan has read it");
            // The plan has checked that each object continues the one before it.
            let mut last_read = None;
            self.frames =
                self.objects.read(index, &mut last_read).map_err(|error| LastingError(format!("{error:#}")))?;
        }
        let played_count = (next - self.frames[0].position.batch) as usize;
        let frames = &self.frames[played_count..];
        player.play(one_step(frames, last))?;
        if self.shown_at.elapsed() >= HEARTBEAT {
            self.shown_at = Instant::now();
            let percent = next * 100 / last;
            println!("  {percent:3} %, batch {next} of {last}, at {}", shown_time(frames[0].header.time));
        }
        Ok(false)
    }
}
