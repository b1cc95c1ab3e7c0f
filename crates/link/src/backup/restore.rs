//! `quorate backup restore`. All its state is at the target, so the same command resumes it.

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use quorate_access::{Gate, Variables};
use quorate_archive::Archive;
use quorate_journal::restoration::{DONE_BATCH, Start, Step, Wish, next_step};
use quorate_journal::{Batch, Position};
use quorate_stdx::UnixMs;
use quorate_topology::JournalKind;

use super::breaks::Break;
use super::inspection::{flushes_of_clients, restorable_periods};
use super::listing::{Journal, PIN_PREFIX, instants_before_unseen_writes, path, start_of};
use super::objects::Objects;
use super::plan::{self, Goal, Plan};
use super::upload::is_gap;
use super::{Restore, registered_name, resumption};
use crate::deployment::Deployment;
use crate::frame::Frame;
use crate::player::{EMPTYING_ADVICE, KeyCount, Player};
use crate::timing::{HEARTBEAT, LastingError, TIMEOUT, now, pause, retry};
use crate::units::{shown_size, shown_time};

const MAX_SHOWN_BREAKS: usize = 5;
/// A backup that runs with its defaults uploads within this time.
const UPLOAD_WAIT: Duration = Duration::from_secs(15);

pub(super) fn run(options: &Restore) -> Result<()> {
    let archive = Archive::open(&options.location)?;
    let mut journals = Journal::usable(&archive)?;
    let Some(servers) = &options.servers else {
        return announce(&archive, &journals, &prepare(&archive, &journals, options, None)?.plan, options);
    };
    let login = options.access.login(servers, Variables::TARGET)?;
    let target = Deployment::watch_anonymously(&servers.addresses, &login, options.access.master_name.as_deref());
    target.await_primaries()?;
    let mut player = Player::new(&target);
    let positions = retry(TIMEOUT, || player.positions())?;
    let positions = Vec::from_iter(positions.into_iter().flatten());
    let wish = Wish { at: options.at, is_before_flush: options.before_flush };
    let ids = Vec::from_iter(journals.iter().map(|journal| journal.id));
    let chosen_end = match wish.start(&ids, &positions, &resumption::recall(&target)) {
        Start::Refuse => bail!(refusal(&target)),
        Start::Open { journal } => {
            println!("An earlier restore had all data already.");
            return if options.dry_run { Ok(()) } else { open(&target, &mut player, journal) };
        }
        Start::Play { chosen_end } => chosen_end,
    };
    let mut gate = Gate::default();
    if options.before_flush && options.at.is_none() && chosen_end.is_none() {
        gate = catch_up(&archive, &mut journals, &target)?;
    }
    let Prepared { journal, plan, pin } = prepare(&archive, &journals, options, chosen_end)?;
    retry(TIMEOUT, || player.require_support(plan.header.database_count, plan.header.spans_slots))?;
    // Only a restore that can succeed may advise a FLUSHALL.
    let is_empty = player.require_empty(&advice_for_used_target(&plan, options));
    if let Err(error) =
        is_empty.and_then(|()| gate.pass("Undo the last flush that it has?", options.yes || options.dry_run))
    {
        let _ = archive.delete(&pin);
        return Err(error);
    }
    announce(&archive, &journals, &plan, options)?;
    if options.dry_run {
        return Ok(());
    }
    let end = Position { journal: journal.id, batch: plan.last_batch };
    retry(TIMEOUT, || resumption::remember(&target, &wish.name(end)))?;
    let time = shown_time(plan.header.time);
    let verb = if positions.is_empty() { "Restoring" } else { "Resuming" };
    println!("{verb} the state of {time}: {}", shown_size(plan.entry_bytes));
    let objects = Objects::of(&archive, journal);
    let replay = Replay { objects, journal, plan: &plan, frames: Vec::new(), shown_at: Instant::now() };
    play_all(replay, &target, &mut player, options)?;
    retry(TIMEOUT, || gate_before_opening(&target))?
        .pass("Open the target?", options.yes)
        .context("the target stays read-only, and the same command resumes")?;
    // A restore needs no right to write, and a mark that stays ends after a day.
    let _ = archive.delete(&pin);
    println!("Restored the state of {time}, with its functions and users. The password of `default` is unchanged.");
    open(&target, &mut player, journal.id)
}

/// Gives the target all data, functions and users of the plan.
fn play_all(mut replay: Replay<'_>, target: &Deployment, player: &mut Player, options: &Restore) -> Result<()> {
    let catalog = replay.plan.header.catalog.clone().unwrap_or_default();
    let mut step = || {
        let is_done = replay.step(player)?;
        if !is_done {
            return Ok(false);
        }
        for server in target.servers() {
            options.users.give_catalog(target, &server, &catalog, &BTreeSet::new())?;
        }
        // A failover may have lost the last batches meanwhile.
        player.await_replicas()?;
        player.refresh_positions()?;
        replay.step(player)
    };
    let mut is_complete = false;
    while !is_complete {
        is_complete = retry(TIMEOUT, &mut step).context("the restore is not complete. The same command resumes it")?;
    }
    Ok(())
}

/// The operator means the latest flush, so this waits for the backup's next upload. The gate has a loss if that doesn't come.
fn catch_up(archive: &Archive, journals: &mut Vec<Journal>, target: &Deployment) -> Result<Gate> {
    let name = registered_name(archive);
    let registrations = || {
        let mut all =
            Vec::from_iter(target.primaries().iter().flat_map(|it| quorate_topology::Journal::list(&it.info)));
        all.retain(|known| known.kind == JournalKind::Backup && known.name == name);
        all
    };
    let mut gate = Gate::default();
    let is_source = !registrations().is_empty();
    let asked_at = now().unix;
    let begun = Instant::now();
    loop {
        let end = journals.iter().map(Journal::end_time).max().unwrap_or_default();
        if end >= asked_at {
            return Ok(gate);
        }
        let is_overdue = now().unix.0 - end.0 > UPLOAD_WAIT.as_millis() as i64;
        let has_stopped = if is_source { registrations().iter().all(|known| known.is_silent()) } else { is_overdue };
        if begun.elapsed() > TIMEOUT || has_stopped {
            let flush = if is_source { "the flush that has emptied the target" } else { "the latest flush" };
            let text = format!(
                "The backup ends at {}, so it may lack {flush}. Start quorate backup run, and repeat this command. Or leave \
                 --before-flush out, for the last instant that the backup has.",
                shown_time(end)
            );
            // A script may restore an old backup into a new deployment, and loses nothing by a wrong instant.
            if is_source || std::io::stdin().is_terminal() {
                gate.add_loss(text);
            } else {
                eprintln!("Warning: {text}");
            }
            return Ok(gate);
        }
        pause(HEARTBEAT);
        *journals = Journal::usable(archive)?;
    }
}

fn refusal(target: &Deployment) -> &'static str {
    if target.primaries().iter().any(|primary| primary.is_closed_by_link()) {
        "the target is a standby or a fenced site. Restore at the site that takes the writes, or into a new deployment"
    } else {
        "the target was a standby, or has a part of another backup. To reuse it, send JOURNAL RELEASE and FLUSHALL to each primary"
    }
}

/// A running backup records the advised FLUSHALL too, so the next run must name its instant.
fn advice_for_used_target(plan: &Plan, options: &Restore) -> String {
    if options.at.is_some() {
        return EMPTYING_ADVICE.to_owned();
    }
    let time = shown_time(plan.flushed_at.unwrap_or(plan.header.time));
    format!("{EMPTYING_ADVICE}. After a FLUSHALL, repeat this command with --at {time}")
}

/// Warns if the last flush may not be the one that the operator means. Returns whether it has.
fn warn_of_earlier_flush(archive: &Archive, journals: &[Journal], plan: &Plan) -> Result<bool> {
    let Some(last) = plan.flushed_at else { return Ok(false) };
    let flushes = flushes_of_clients(archive, journals)?;
    let Some(earlier) = flushes.into_iter().rfind(|time| *time < last.0) else { return Ok(false) };
    let earlier = shown_time(UnixMs(earlier));
    eprintln!(
        "Warning: this undoes only the flush of {}. For the keys that the flush of {earlier} has removed, add --at {earlier}",
        shown_time(last)
    );
    Ok(true)
}

/// Warns if `--at` is no flush's own time, and may mean the next one.
fn warn_of_later_flush(archive: &Archive, journals: &[Journal], plan: &Plan, options: &Restore) -> Result<()> {
    if let (Some(at), Some(undone)) = (options.at, plan.flushed_at)
        && at != undone
        && let Some(next) = flushes_of_clients(archive, journals)?.into_iter().find(|time| *time > undone.0)
    {
        let next = shown_time(UnixMs(next));
        eprintln!("Warning: this undoes the flush of {}. For the next one, use --at {next}", shown_time(undone));
    }
    Ok(())
}

/// Tells the operator all that may be unexpected about the instant, and asks if it may be the wrong one.
fn announce(archive: &Archive, journals: &[Journal], plan: &Plan, options: &Restore) -> Result<()> {
    let time = shown_time(plan.header.time);
    if options.at.is_some_and(|at| is_gap(plan.header.time, at)) && !options.before_flush {
        println!("The backup has nothing at the time that you named. The last instant before it is {time}.");
    }
    if options.at.is_some_and(|at| !plan.header.is_instant_until(at)) && !options.before_flush {
        eprintln!(
            "Warning: a range begins or ends with this instant, which may have writes of the next {} ms.",
            plan.header.spread_ms
        );
    }
    let mut has_earlier_flush = false;
    if options.before_flush && options.at.is_none() {
        has_earlier_flush = warn_of_earlier_flush(archive, journals, plan)?;
        if let Some(flush) = plan.flushed_at
            && let Some(end) = journals.iter().map(Journal::end_time).max()
        {
            // The backup may have stopped before the flush that the operator means.
            println!(
                "The last flush in the backup is at {}, and the backup ends at {}. To undo a later one, leave --before-flush out.",
                shown_time(flush),
                shown_time(end)
            );
        }
        // A later flush may have been in an object that is lost.
        let later = journals.iter().filter(|journal| journal.end_time() >= plan.header.time);
        for gap in later.flat_map(Journal::gaps) {
            println!("A later flush may be unknown: {}.", gap.text);
        }
    }
    warn_of_later_flush(archive, journals, plan, options)?;
    let mut unseen = if options.before_flush { instants_before_unseen_writes(journals) } else { Vec::new() };
    unseen.retain(|instant| *instant >= plan.header.time && options.at.is_none_or(|at| *instant < at));
    unseen.retain(|instant| !plan.takes_break_for_flush || *instant != plan.header.time);
    for instant in &unseen[unseen.len().saturating_sub(MAX_SHOWN_BREAKS)..] {
        let instant = shown_time(*instant);
        eprintln!(
            "Warning: the backup has missed writes after {instant}, and a later flush may be among them. To undo that one, replace \
             --before-flush by --at {instant}"
        );
    }
    let mut breaks = Break::all(archive)?;
    breaks.retain(|found| found.at <= plan.header.time);
    for Break { last_before, at } in &breaks[breaks.len().saturating_sub(MAX_SHOWN_BREAKS)..] {
        eprintln!(
            "Warning: this instant follows a break at {}, when the source had lost data or was replaced. For the last instant \
             before it, use --at {}",
            shown_time(*at),
            shown_time(*last_before)
        );
    }
    let mut closed = journals.iter().flat_map(Journal::closed_periods);
    if closed.any(|period| (period.from..=period.to).contains(&plan.header.time)) {
        eprintln!(
            "Warning: this instant is from a standby or a fenced site, and may lack earlier writes of the other site."
        );
    }
    if options.dry_run {
        let catalog = plan.header.catalog.clone().unwrap_or_default();
        println!("Would restore the state of {time}: {}", shown_size(plan.entry_bytes));
        println!("  {} keys of a full copy, and {} later writes", plan.copied_keys, plan.later_writes);
        println!("  {} function libraries, and {} users", catalog.functions.len(), catalog.users.len());
    } else if (has_earlier_flush || !breaks.is_empty() || !unseen.is_empty()) && std::io::stdin().is_terminal() {
        // The target is empty, so a script loses nothing by a wrong instant.
        let mut gate = Gate::default();
        gate.add_loss("An earlier instant may have keys that this one lacks.");
        gate.pass(&format!("Restore the state of {time}?"), options.yes)?;
    }
    Ok(())
}

struct Prepared<'j> {
    journal: &'j Journal,
    plan: Plan,
    /// The name of the mark that keeps retention away from the journal.
    pin: String,
}

/// Whether `list` or a warning names an instant by this time.
fn is_edge(archive: &Archive, journals: &[Journal], at: UnixMs) -> Result<bool> {
    let breaks = Break::all(archive)?;
    let is_of_range = restorable_periods(journals, &breaks).iter().any(|range| range.from == at || range.to == at);
    Ok(is_of_range
        || breaks.iter().any(|found| found.last_before == at)
        || instants_before_unseen_writes(journals).contains(&at))
}

/// A time in whole seconds names each flush of that second.
fn end_of_second(time: UnixMs) -> UnixMs {
    if time.0 % 1000 == 0 { UnixMs(time.0 + 999) } else { time }
}

/// Finds the journal and the batch at which the restore ends.
fn prepare<'j>(
    archive: &Archive,
    journals: &'j [Journal],
    options: &Restore,
    chosen_end: Option<Position>,
) -> Result<Prepared<'j>> {
    let at = match options.at {
        Some(at) if options.before_flush => end_of_second(at),
        at => at.unwrap_or(UnixMs(i64::MAX)),
    };
    let has_flush = |journal: &&Journal| {
        start_of(journal.id) <= at && journal.parts.iter().any(|part| part.last_flush_at.is_some())
    };
    let goal = match chosen_end {
        Some(end) => Goal::Batch(end.batch),
        None if options.before_flush => Goal::BeforeFlush(at),
        None if is_edge(archive, journals, at)? => Goal::Edge(at),
        None => Goal::Until(at),
    };
    let candidates: Vec<&Journal> = match chosen_end {
        Some(end) => journals.iter().filter(|journal| journal.id == end.journal).collect(),
        None if options.before_flush => journals.iter().rev().filter(has_flush).collect(),
        None => {
            let best = plan::choose(journals, options.at)?;
            // The first instant of that journal may hold a later write.
            let earlier = &journals[..journals.partition_point(|journal| journal.id < best.id)];
            let second = plan::choose(earlier, options.at).or_else(|_| plan::choose(earlier, None));
            [best].into_iter().chain(second.ok()).collect()
        }
    };
    let mut before_break: Option<Prepared<'j>> = None;
    for journal in candidates {
        let pin = path(journal.id, format_args!("{PIN_PREFIX}{}", now().unix.0));
        if !options.dry_run {
            let _ = archive.put(&pin, b"");
        }
        println!("Checking up to {} in {archive}", shown_size(journal.bytes));
        let made = plan::make(archive, journal, goal);
        match made {
            Ok(Some(plan)) if !plan.takes_break_for_flush => {
                if let Some(unused) = before_break {
                    let _ = archive.delete(&unused.pin);
                }
                return Ok(Prepared { journal, plan, pin });
            }
            // An earlier journal may have the flush of a client.
            Ok(Some(plan)) if before_break.is_none() => before_break = Some(Prepared { journal, plan, pin }),
            _ => {
                let _ = archive.delete(&pin);
                made?;
            }
        }
    }
    if let Some(prepared) = before_break {
        return Ok(prepared);
    }
    ensure!(options.before_flush, "the backup has no instant up to that time. Name a later one");
    bail!(
        "the backup has no FLUSHALL or FLUSHDB{} with a full copy before it. A running backup uploads a flush within seconds",
        options.at.map(|at| format!(" up to {}", shown_time(at))).unwrap_or_default()
    )
}

/// A closed server keeps all keys, whatever its `maxmemory` is.
fn gate_before_opening(target: &Deployment) -> Result<Gate> {
    let mut gate = Gate::default();
    for primary in target.primaries_of_all_slots()? {
        let memory = target.memory_of(&primary)?;
        if !primary.info.says("maxmemory_policy", "noeviction") {
            gate.check_memory(&memory.address, memory.used_bytes, memory.max_bytes);
        } else if memory.max_bytes.is_some_and(|max| memory.used_bytes > max) {
            gate.show(format!("{} is full, and refuses new data until you raise its maxmemory.", memory.address));
        }
    }
    Ok(gate)
}

fn open(target: &Deployment, player: &mut Player, journal: u64) -> Result<()> {
    let KeyCount { lasting, expiring } = retry(TIMEOUT, || {
        player.move_closed_slots(Position { journal, batch: DONE_BATCH })?;
        resumption::forget(target)?;
        player.open_all()?;
        player.await_replicas()?;
        player.count_keys()
    })?;
    if expiring == 0 {
        println!("The target has {lasting} keys, and accepts writes now.");
    } else {
        println!(
            "The target has {lasting} keys that never expire and at most {expiring} that do, and accepts writes now."
        );
    }
    Ok(())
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
    /// Returns true if all slots had the last batch already.
    fn step(&mut self, player: &mut Player) -> Result<bool> {
        let end = Position { journal: self.journal.id, batch: self.plan.last_batch };
        match next_step(end, &player.positions()?) {
            Step::Close(start) => player.start_empty_slots_at(start)?,
            Step::Rewind { from, to } => player.shift_positions(|at| if at == Some(from) { Some(to) } else { at })?,
            Step::Play(next) => self.play(player, next)?,
            Step::Finish => return Ok(true),
        }
        Ok(false)
    }

    /// Plays some batches, from `next` on.
    fn play(&mut self, player: &mut Player, next: u64) -> Result<()> {
        let last = self.plan.last_batch;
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
        Ok(())
    }
}
