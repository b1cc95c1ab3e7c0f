//! `quorate backup restore`. All its state is in the positions of the target, so the same command resumes it.

use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use quorate_archive::Archive;
use quorate_journal::{Batch, Position};
use quorate_stdx::UnixMs;

use super::Restore;
use super::listing::{Journal, PIN, path, start_of};
use super::objects::Objects;
use super::plan::{self, Plan};
use super::upload::is_gap;
use crate::deployment::Deployment;
use crate::frame::Frame;
use crate::player::Player;
use crate::timing::{HEARTBEAT, Lasting, PATIENCE, now, retry};
use crate::units::{shown_size, shown_time};

/// The position of slots that only wait to be opened. Others may be open already, and have keys.
const DONE: u64 = u64::MAX;

pub(super) fn run(options: &Restore) -> Result<()> {
    let archive = Archive::open(&options.location)?;
    let journals = Journal::usable(&archive)?;
    let target = Deployment::watch(&options.servers, options.access.access()?, "", None);
    target.await_primaries()?;
    let mut player = Player::new(&target);
    let positions = Vec::from_iter(retry(PATIENCE, || player.positions())?.into_iter().flatten());
    if positions.iter().any(|position| journals.iter().all(|journal| journal.id != position.journal)) {
        bail!(
            "the target is a standby, or has a part of another backup. To reuse it, send JOURNAL RELEASE and FLUSHALL to each primary"
        );
    }
    if let Some(done) = positions.iter().find(|position| position.batch == DONE) {
        open(&mut player, done.journal)?;
        println!("An earlier restore had all data already. The target accepts writes now.");
        return Ok(());
    }
    player.require_empty()?;
    let (journal, plan, pin) = prepare(&archive, &journals, options)?;
    retry(PATIENCE, || player.require(plan.header.databases, plan.header.spans_slots))?;
    let time = shown_time(plan.header.time);
    if options.at.is_some_and(|at| !options.before_flush && is_gap(plan.header.time, at)) {
        println!("The backup has nothing at the time that you named. The last instant before it is {time}.");
    }
    let verb = if positions.is_empty() { "Restoring" } else { "Resuming" };
    println!("{verb} the state of {time}: {}", shown_size(plan.bytes));
    let objects = Objects::of(&archive, journal);
    let mut replay = Replay { objects, journal, plan: &plan, frames: Vec::new(), shown: Instant::now() };
    let catalog = plan.header.catalog.clone().unwrap_or_default();
    let mut step = || {
        let is_done = replay.step(&mut player)?;
        for server in if is_done { target.servers() } else { Vec::new() } {
            options.users.give(&target, &server, &catalog, &Default::default())?;
        }
        // A failover may have lost the last batches meanwhile.
        Ok(is_done
            && player.await_replicas().and_then(|()| player.refresh()).and_then(|()| replay.step(&mut player))?)
    };
    while !retry(PATIENCE, &mut step).context("the restore is not complete. The same command resumes it")? {}
    open(&mut player, journal.id)?;
    // A restore needs no right to write, and a mark that stays ends after a day.
    let _ = archive.delete(&pin);
    println!("Restored the state of {time}, with its functions and users. The password of `default` is unchanged.");
    Ok(())
}

/// Also returns the name of the mark that keeps retention away from the journal.
fn prepare<'j>(archive: &Archive, journals: &'j [Journal], options: &Restore) -> Result<(&'j Journal, Plan, String)> {
    let at = options.at.unwrap_or(UnixMs(i64::MAX));
    let has_flush =
        |journal: &&Journal| start_of(journal.id) <= at && journal.parts.iter().any(|part| part.flush.is_some());
    let candidates = match options.before_flush {
        true => journals.iter().rev().filter(has_flush).collect(),
        false => vec![plan::choose(journals, options.at)?],
    };
    for journal in candidates {
        let pin = path(journal.id, format_args!("{PIN}{}", now().unix.0));
        let _ = archive.put(&pin, b"");
        println!("Checking up to {} in {archive}", shown_size(journal.bytes));
        let made = plan::make(archive, journal, at, options.before_flush);
        if let Ok(Some(plan)) = made {
            // A later flush may have been in an object that is lost.
            let later =
                journals.iter().filter(|other| options.before_flush && options.at.is_none() && other.id >= journal.id);
            for (_, gap) in later.flat_map(Journal::gaps) {
                println!("A later flush may be unknown: {gap}.");
            }
            return Ok((journal, plan, pin));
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
        player.shift(|position| position.map(|_| Position { journal, batch: DONE }))?;
        player.shift(|_| None)?;
        player.await_replicas()
    })
}

struct Replay<'r> {
    objects: Objects<'r>,
    journal: &'r Journal,
    plan: &'r Plan,
    /// The batches of the object that was read last.
    frames: Vec<Frame>,
    shown: Instant,
}

impl Replay<'_> {
    /// Plays some batches. Returns true if all slots had the last one already.
    fn step(&mut self, player: &mut Player) -> Result<bool> {
        let start = Position { journal: self.journal.id, batch: 0 };
        let last = self.plan.last;
        player.claim(start)?;
        // Slots of a restore to another instant begin again. The first batch empties them.
        player
            .shift(|position| position.filter(|at| at.journal == start.journal && at.batch <= last).or(Some(start)))?;
        let next = player.positions()?[0].map_or(1, |position| position.batch + 1);
        if next > last {
            return Ok(true);
        }
        if !self.frames.iter().any(|frame| frame.position.batch == next) {
            let index = self.journal.parts.iter().position(|part| part.last >= next).expect("the plan has read it");
            self.frames = self.objects.read(index, &mut None).map_err(|error| Lasting(format!("{error:#}")))?;
        }
        let frames = &self.frames[(next - self.frames[0].position.batch) as usize..];
        let mut bytes = 0;
        let fits = |frame: &&Frame| {
            bytes += frame.length as usize;
            frame.position.batch <= last && (bytes <= Batch::USUAL || frame.position.batch == next)
        };
        player.play(&frames[..frames.iter().take_while(fits).count()])?;
        if self.shown.elapsed() >= HEARTBEAT {
            self.shown = Instant::now();
            println!("  {:3} %, batch {next} of {last}, at {}", next * 100 / last, shown_time(frames[0].header.time));
        }
        Ok(false)
    }
}
