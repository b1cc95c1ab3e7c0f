//! Finds the batch at which a restore ends. It reads every object up to there, so damage shows before the target changes.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use quorate_archive::Archive;
use quorate_journal::{Catalog, Entry, Header, Kind};
use quorate_resp::Requests;
use quorate_stdx::{Slots, UnixMs};

use super::listing::{Journal, start_of};
use super::objects::Objects;
use crate::frame::{BatchId, Frame};
use crate::recording::{begins_key, can_replay};
use crate::timing::TIMEOUT;
use crate::units::shown_time;

#[derive(Clone, Default)]
pub(super) struct Plan {
    pub(super) last_batch: u64,
    /// That of the last batch, with the needs and the catalog of all up to it.
    pub(super) header: Header,
    pub(super) entry_bytes: u64,
    /// The keys of full copies that no flush has removed since.
    pub(super) copied_keys: u64,
    pub(super) later_writes: u64,
    /// A flush was asked for, but the journal has only a break.
    pub(super) takes_break_for_flush: bool,
    /// The beginning of the flush that it undoes.
    pub(super) flushed_at: Option<UnixMs>,
}

/// The end of a restore.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// The last instant without a write after this time.
    Until(UnixMs),
    /// The instant of this time, with which a range begins or ends. No other time names it.
    Edge(UnixMs),
    /// The instant before the last flush up to this time.
    BeforeFlush(UnixMs),
    Batch(u64),
}

impl Goal {
    fn needs(self, frame: &Frame) -> bool {
        match self {
            Goal::Until(at) | Goal::Edge(at) | Goal::BeforeFlush(at) => frame.header.time <= at,
            Goal::Batch(last) => frame.position.batch <= last,
        }
    }

    fn is_reached_by(self, read: &Plan) -> bool {
        match self {
            Goal::Until(at) | Goal::Edge(at) | Goal::BeforeFlush(at) => read.header.time == at,
            Goal::Batch(last) => read.last_batch == last,
        }
    }
}

/// The entries of a batch, if a target can run them all. A restore, a check and retention rely on this alike.
pub(super) fn replayable_entries(bytes: &[u8]) -> Result<Vec<Entry<'_>>> {
    let entries = Entry::parse_all(bytes).context("an entry is malformed")?;
    for entry in &entries {
        let Entry::Write { request, .. } = entry else { continue };
        let is_known = Requests::new(request).read().is_some_and(|request| can_replay(&request.words));
        ensure!(is_known, "it has a command or a type that Quorate can't replay");
    }
    Ok(entries)
}

/// The journal with the newest instant up to `at`.
pub(super) fn choose(journals: &[Journal], at: Option<UnixMs>) -> Result<&Journal> {
    let spans = || journals.iter().filter_map(Journal::span);
    let newest = spans().map(|span| span.to).max().context("no full copy is complete yet")?;
    let at = at.unwrap_or(newest);
    let end = shown_time(newest);
    let wanted = shown_time(at);
    ensure!(at <= newest, "the backup ends at {end}, before {wanted}. Name an earlier time, or leave --at out");
    let ranked = journals.iter().filter_map(|journal| Some((rank(journal, at)?, journal)));
    if let Some((_, best)) = ranked.max_by_key(|(rank, _)| *rank) {
        return Ok(best);
    }
    let first = shown_time(spans().min().unwrap_or_default().from);
    bail!("the backup begins at {first}, after {wanted}. Name a later time")
}

/// How well a journal serves a restore. The first field weighs most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Its newest time up to the wanted one.
    reaches_until: UnixMs,
    is_intact: bool,
}

/// `None` if the journal has nothing up to `at`.
fn rank(journal: &Journal, at: UnixMs) -> Option<Rank> {
    let intact_periods = || journal.intact_parts().iter().filter_map(|part| part.whole_period);
    // A journal with a gap may have had the instant, and must not silently give way to an older one.
    let is_beyond_gap = !journal.gaps().is_empty() && intact_periods().all(|period| period.to < at);
    if is_beyond_gap {
        if start_of(journal.id) > at {
            return None;
        }
        return Some(Rank { reaches_until: journal.span()?.to.min(at), is_intact: false });
    }
    let end = intact_periods().filter(|period| period.from <= at).map(|period| period.to).max()?;
    Some(Rank { reaches_until: end.min(at), is_intact: true })
}

/// A tool flushes a cluster shard by shard. Such a series counts as one flush.
#[derive(Default)]
struct Flush {
    slots: Slots,
    began_at: UnixMs,
    /// The last whole batch before it.
    plan_before: Option<Plan>,
}

/// Follows the batches of a journal, and remembers those at which a restore may end.
#[derive(Default)]
struct Scan {
    /// Ends with the last batch that was read.
    so_far: Plan,
    last_whole: Option<Plan>,
    last_flush: Flush,
    /// A client has flushed. A later break then no longer stands for a flush.
    has_client_flush: bool,
    /// By database and slot.
    copied_keys: BTreeMap<(u16, u16), u64>,
    /// Each with the number of its batch.
    catalogs: Vec<(u64, Catalog)>,
}

impl Scan {
    fn add(&mut self, frame: Frame, goal: Goal) -> Result<()> {
        self.count_entries(&frame).with_context(|| format!("batch {} is unusable", frame.position.batch))?;
        let number = frame.position.batch;
        let mut header = frame.header;
        let is_break = header.kind == Kind::Loss;
        let may_count = !is_break || !self.has_client_flush;
        if may_count && !header.flushed_slots.is_empty() {
            self.has_client_flush = !is_break;
            self.add_flush(&header);
        }
        if let Some(catalog) = header.catalog.take() {
            self.catalogs.push((number, catalog));
        }
        header.database_count = header.database_count.max(self.so_far.header.database_count);
        header.spans_slots |= self.so_far.header.spans_slots;
        let may_end_here = match goal {
            Goal::Until(at) => header.is_instant_until(at),
            Goal::Edge(_) | Goal::BeforeFlush(_) | Goal::Batch(_) => true,
        };
        self.so_far.last_batch = number;
        self.so_far.header = header;
        self.so_far.entry_bytes += u64::from(frame.uncompressed_bytes);
        if self.so_far.header.kind == Kind::Whole && may_end_here {
            self.last_whole = Some(self.so_far.clone());
        }
        Ok(())
    }

    fn count_entries(&mut self, frame: &Frame) -> Result<()> {
        for entry in replayable_entries(&frame.entries()?)? {
            match entry {
                Entry::Write { slot, db, request } if frame.header.kind.is_copy() => {
                    let key_count = u64::from(begins_key(request));
                    *self.copied_keys.entry((db, slot)).or_default() += key_count;
                    self.so_far.copied_keys += key_count;
                }
                Entry::Clear { slots, db: only } => {
                    self.copied_keys.retain(|(db, slot), _| !slots.has(*slot) || only.is_some_and(|only| only != *db));
                    self.so_far.copied_keys = self.copied_keys.values().sum();
                    if only.is_none() && slots == Slots::all() {
                        self.so_far.later_writes = 0;
                    }
                }
                Entry::Write { .. } | Entry::Swap { .. } => self.so_far.later_writes += 1,
            }
        }
        Ok(())
    }

    fn add_flush(&mut self, header: &Header) {
        let flush = &mut self.last_flush;
        let repeats_slots = !flush.slots.intersection(&header.flushed_slots).is_empty();
        let is_much_later = header.time - flush.began_at > TIMEOUT.as_millis() as i64;
        if repeats_slots || is_much_later {
            *flush = Flush { slots: Slots::none(), began_at: header.time, plan_before: self.last_whole.clone() };
        }
        flush.slots = flush.slots.union(&header.flushed_slots);
    }

    fn into_plan(self, before_flush: bool) -> Option<Plan> {
        let flushed_at = before_flush.then_some(self.last_flush.began_at);
        let mut plan = if before_flush { self.last_flush.plan_before? } else { self.last_whole? };
        let newest = self.catalogs.into_iter().rfind(|(batch, _)| *batch <= plan.last_batch);
        plan.header.catalog = newest.map(|(_, catalog)| catalog);
        plan.takes_break_for_flush = before_flush && !self.has_client_flush;
        plan.flushed_at = flushed_at;
        Some(plan)
    }
}

/// `None` if the journal has no such instant.
pub(super) fn make(archive: &Archive, journal: &Journal, goal: Goal) -> Result<Option<Plan>> {
    let before_flush = matches!(goal, Goal::BeforeFlush(_));
    let part_count = match journal.parts.iter().rposition(|part| part.last_flush_at.is_some()) {
        Some(last_flush) if before_flush => last_flush + 1,
        _ => journal.parts.len(),
    };
    let gaps = journal.gaps();
    let mut scan = Scan::default();
    let mut last_read = Some(BatchId::default());
    let mut objects = Objects::of(archive, journal);
    for index in 0..part_count {
        let frames = match gaps.first() {
            Some(gap) if gap.part_index == index => Err(anyhow!("{}", gap.text)),
            _ => objects.read(index, &mut last_read),
        };
        let reached_until = scan.last_whole.as_ref().map(|whole| whole.header.time);
        if frames.is_err() && scan.last_whole.is_some() && goal.is_reached_by(&scan.so_far) {
            break;
        }
        let frames = frames.with_context(|| advice(journal, reached_until))?;
        let is_last = frames.last().is_some_and(|frame| !goal.needs(frame));
        for frame in frames.into_iter().take_while(|frame| goal.needs(frame)) {
            let added = scan.add(frame, goal);
            added.with_context(|| advice(journal, scan.last_whole.as_ref().map(|whole| whole.header.time)))?;
        }
        if is_last {
            break;
        }
    }
    Ok(scan.into_plan(before_flush))
}

/// `reached_until` is the time of the last whole batch before the damage.
fn advice(journal: &Journal, reached_until: Option<UnixMs>) -> String {
    let start = shown_time(start_of(journal.id));
    match reached_until {
        Some(time) => format!("only times up to {} can be restored, with --at", shown_time(time)),
        None => format!("the full copy of {start} can't be restored, but earlier ones may be"),
    }
}
