//! Finds the batch at which a restore ends. It reads every object up to there, so damage shows before the target changes.

use anyhow::{Context as _, Result, anyhow, ensure};
use quorate_archive::Archive;
use quorate_journal::{Header, Kind};
use quorate_stdx::{Slots, UnixMs};

use super::listing::{Journal, start_of};
use super::objects::Objects;
use crate::timing::PATIENCE;
use crate::units::shown_time;

#[derive(Clone, Default)]
pub(super) struct Plan {
    pub(super) last: u64,
    /// That of the last batch, with the needs and the catalog of all up to it.
    pub(super) header: Header,
    /// Bytes of all entries.
    pub(super) bytes: u64,
}

/// The journal with the newest instant up to `at`.
pub(super) fn choose(journals: &[Journal], at: Option<UnixMs>) -> Result<&Journal> {
    let spans = || journals.iter().filter_map(Journal::span);
    let newest = spans().map(|span| span.1).max().context("no full copy is complete yet")?;
    let at = at.unwrap_or(newest);
    let end = shown_time(newest);
    let wanted = shown_time(at);
    ensure!(at <= newest, "the backup ends at {end}, before {wanted}. Name an earlier time, or leave --at out");
    // A journal with a gap may have had the instant, and must not silently give way to an older one.
    let rank = |journal: &Journal| {
        let intact = journal.intact().iter().filter_map(|part| part.whole);
        let is_beyond_gap = journal.gaps().next().is_some() && intact.clone().all(|(_, to)| to < at);
        match is_beyond_gap {
            true => journal.span().filter(|_| start_of(journal.id) <= at).map(|(_, to)| (to.min(at), false)),
            false => intact.filter(|(from, _)| *from <= at).map(|(_, to)| (to.min(at), true)).max(),
        }
    };
    let best = journals.iter().filter(|journal| rank(journal).is_some()).max_by_key(|journal| rank(journal));
    let first = shown_time(spans().min().unwrap_or_default().0);
    best.ok_or_else(|| anyhow!("the backup begins at {first}, after {wanted}. Name a later time"))
}

/// The plan for the last whole batch up to `at`, or for the one before the last flush up to then.
pub(super) fn make(archive: &Archive, journal: &Journal, at: UnixMs, before_flush: bool) -> Result<Option<Plan>> {
    let mut read = Plan::default();
    let mut whole = None::<Plan>;
    let mut catalogs = Vec::new();
    // A tool flushes a cluster shard by shard. The slots of such a series, its time, and the state before it.
    let mut flush = (Slots::none(), UnixMs(0), None);
    let gap = journal.gaps().next();
    let mut end = Some((0, 0));
    let mut objects = Objects::of(archive, journal);
    let last_flush = journal.parts.iter().rposition(|part| part.flush.is_some()).filter(|_| before_flush);
    let start = shown_time(start_of(journal.id));
    for index in 0..last_flush.map_or(journal.parts.len(), |index| index + 1) {
        let advice = || match &whole {
            Some(whole) => format!("only times up to {} can be restored, with --at", shown_time(whole.header.time)),
            None => format!("the full copy of {start} can't be restored, but earlier ones may be"),
        };
        let frames = match &gap {
            Some((first, gap)) if index == *first => Err(anyhow!("{gap}")),
            _ => objects.read(index, &mut end),
        };
        if frames.is_err() && whole.as_ref().is_some_and(|whole| whole.header.time == at) {
            break;
        }
        let frames = frames.with_context(advice)?;
        let is_last = frames.last().is_some_and(|frame| frame.header.time > at);
        for mut frame in frames.into_iter().take_while(|frame| frame.header.time <= at) {
            let header = &mut frame.header;
            if !header.flushed.is_empty() {
                if !flush.0.common(&header.flushed).is_empty() || header.time - flush.1 > PATIENCE.as_millis() as i64 {
                    flush = (Slots::none(), header.time, whole.clone());
                }
                flush.0 = flush.0.and(&header.flushed);
            }
            catalogs.extend(header.catalog.take().map(|catalog| (frame.position.batch, catalog)));
            header.databases = header.databases.max(read.header.databases);
            header.spans_slots |= read.header.spans_slots;
            read =
                Plan { last: frame.position.batch, header: frame.header, bytes: read.bytes + u64::from(frame.length) };
            whole = if read.header.kind == Kind::Whole { Some(read.clone()) } else { whole };
        }
        if is_last {
            break;
        }
    }
    Ok(if before_flush { flush.2 } else { whole }.map(|mut plan| {
        plan.header.catalog = catalogs.into_iter().rfind(|(batch, _)| *batch <= plan.last).map(|(_, catalog)| catalog);
        plan
    }))
}
