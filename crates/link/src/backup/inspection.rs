//! `quorate backup list` and `check`.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use quorate_archive::Archive;
use quorate_stdx::UnixMs;
use serde_json::json;

use super::breaks::Break;
use super::listing::{HEAD_OBJECT, Journal, Period, path};
use super::objects::Objects;
use super::plan::replayable_entries;
use super::series::Series;
use super::upload::is_gap;
use crate::frame::{BatchId, Frame};
use crate::timing::age;
use crate::units::{shown_size, shown_time};

/// Most flushes in the text of `list`.
const MAX_SHOWN_FLUSHES: usize = 10;

/// The times that can be restored.
pub(super) fn restorable_periods(journals: &[Journal], breaks: &[Break]) -> Vec<Period> {
    let mut periods =
        Vec::from_iter(journals.iter().flat_map(Journal::intact_parts).filter_map(|part| part.whole_period));
    periods.sort();
    let mut ranges: Vec<Period> = Vec::new();
    for period in periods {
        let has_break_after = |end| breaks.iter().any(|found| end < found.at && found.at <= period.from);
        match ranges.last_mut() {
            Some(range) if !is_gap(range.to, period.from) && !has_break_after(range.to) => {
                range.to = range.to.max(period.to)
            }
            _ => ranges.push(period),
        }
    }
    ranges
}

/// In Unix ms, the oldest first. The name of an object has only its last flush, so the newest such objects are read.
fn flush_times(archive: &Archive, journals: &[Journal]) -> Vec<i64> {
    let mut times = BTreeSet::new();
    for journal in journals.iter().rev() {
        for part in journal.intact_parts().iter().rev() {
            let Some(last) = part.last_flush_at else { continue };
            times.insert(last.0);
            // `check` reports an object that can't be read.
            if times.len() < MAX_SHOWN_FLUSHES
                && let Ok(Some(object)) = archive.get(&path(journal.id, part))
            {
                let headers = Frame::parse_object(&object).unwrap_or_default().into_iter().map(|frame| frame.header);
                times.extend(headers.filter(|header| !header.flushed_slots.is_empty()).map(|header| header.time.0));
            }
        }
    }
    Vec::from_iter(times)
}

/// Like [`flush_times`], without those that stand for a break.
pub(super) fn flushes_of_clients(archive: &Archive, journals: &[Journal]) -> Result<Vec<i64>> {
    let mut flushes = flush_times(archive, journals);
    let marks = Break::stored(archive)?;
    flushes.retain(|time| marks.iter().all(|found| found.at.0 != *time));
    Ok(flushes)
}

pub(super) fn list(archive: &Archive, as_json: bool) -> Result<()> {
    let journals = Journal::usable(archive)?;
    let breaks = Break::all(archive)?;
    let ranges = restorable_periods(&journals, &breaks);
    let bytes = journals.iter().map(|journal| journal.bytes).sum();
    let flushes = flushes_of_clients(archive, &journals)?;
    let closed = Vec::from_iter(journals.iter().flat_map(Journal::closed_periods));
    let missing = Vec::from_iter(journals.iter().flat_map(Journal::gaps).map(|gap| gap.text));
    if as_json {
        let period = |Period { from, to }: &Period| json!({ "from_ms": from.0, "to_ms": to.0 });
        let ranges = Vec::from_iter(ranges.iter().map(period));
        let closed = Vec::from_iter(closed.iter().map(period));
        let breaks =
            Vec::from_iter(breaks.iter().map(|it| json!({ "at_ms": it.at.0, "last_before_ms": it.last_before.0 })));
        println!(
            "{}",
            json!({ "ranges": ranges, "flushes_ms": flushes, "breaks": breaks, "bytes": bytes, "missing": missing, "standby": closed })
        );
        return Ok(());
    }
    println!("{archive}: {}", shown_size(bytes));
    for Period { from, to } in &ranges {
        println!("  can restore  {} to {}", shown_time(*from), shown_time(*to));
    }
    for Break { last_before, at } in &breaks {
        println!("  break        {}; the last instant before it is {}", shown_time(*at), shown_time(*last_before));
    }
    for Period { from, to } in &closed {
        println!("  standby      {} to {}; the data may be older than these times", shown_time(*from), shown_time(*to));
    }
    let recent = &flushes[flushes.len().saturating_sub(MAX_SHOWN_FLUSHES)..];
    for time in recent {
        println!("  flush        {}", shown_time(UnixMs(*time)));
    }
    for gap in &missing {
        println!("  problem      {gap}");
    }
    match ranges.last() {
        Some(newest) => println!("The newest instant is {} s old.", age(newest.to).as_secs()),
        None => println!("Nothing can be restored: no full copy is complete."),
    }
    Ok(())
}

/// Reads all objects of a journal.
pub(super) fn problems(archive: &Archive, journal: &Journal) -> Vec<String> {
    let mut problems = Vec::from_iter(journal.gaps().into_iter().map(|gap| gap.text));
    let head = Series::of(journal, HEAD_OBJECT).newest;
    if journal.has_damaged_head
        && let Some(head) = &head
    {
        problems.push(format!("{} is damaged", path(journal.id, head)));
    }
    // The first upload may have ended before its head was written.
    let lacks_head = head.is_none() && journal.parts.len() > 1;
    if lacks_head {
        problems.push(format!("{} is missing", path(journal.id, HEAD_OBJECT)));
    }
    let mut objects = Objects::of(archive, journal);
    let mut last_read: Option<BatchId> = None;
    for (index, part) in journal.parts.iter().enumerate() {
        let follows_gap = last_read.is_some_and(|last_read| last_read.number + 1 < part.first_batch);
        if follows_gap {
            last_read = None;
        }
        let damaged = || format!("{} is damaged", path(journal.id, part));
        let frames = objects.read(index, &mut last_read);
        let Err(error) = frames.and_then(|frames| check_entries(&frames).with_context(damaged)) else { continue };
        let problem = format!("{error:#}");
        if !problems.contains(&problem) {
            problems.push(problem);
        }
    }
    problems
}

fn check_entries(frames: &[Frame]) -> Result<()> {
    for frame in frames {
        replayable_entries(&frame.entries()?)?;
    }
    Ok(())
}

pub(super) fn check(archive: &Archive, as_json: bool) -> Result<()> {
    let journals = Journal::usable(archive)?;
    let mut damage = Vec::new();
    for journal in &journals {
        let found = problems(archive, journal);
        // Retention may have deleted the journal meanwhile.
        if !found.is_empty() && Journal::usable(archive)?.iter().any(|present| present.id == journal.id) {
            damage.extend(found);
        }
    }
    let newest = restorable_periods(&journals, &[]).pop().map(|period| period.to);
    let objects: usize = journals.iter().map(|journal| journal.parts.len()).sum();
    let bytes: u64 = journals.iter().map(|journal| journal.bytes).sum();
    if as_json {
        let is_intact = damage.is_empty() && newest.is_some();
        let newest_ms = newest.map(|time| time.0);
        println!(
            "{}",
            json!({ "intact": is_intact, "problems": damage, "objects": objects, "bytes": bytes, "newest_ms": newest_ms })
        );
    } else {
        for problem in &damage {
            println!("{problem}");
        }
    }
    let remedy = "For a new full copy, restart the backup with an empty --dir";
    ensure!(damage.is_empty(), "objects in {archive} are damaged or missing. {remedy}");
    let newest = newest.context("nothing can be restored: no full copy is complete")?;
    if !as_json {
        println!(
            "All {objects} objects are intact ({}). The newest instant is {}.",
            shown_size(bytes),
            shown_time(newest)
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_journal::{Header, Position};
    use quorate_stdx::Slots;
    use quorate_stdx::codec::Wire as _;

    use super::*;
    use crate::backup::listing::Part;
    use crate::frame::MAGIC;

    #[test]
    fn each_flush_of_an_object_is_listed() {
        let directory = tempfile::tempdir().unwrap();
        let archive = Archive::open(directory.path().to_str().unwrap()).unwrap();
        let frames = [1, 2].map(|batch| {
            let header = Header { time: UnixMs(batch as i64), flushed_slots: Slots::all(), ..Header::default() };
            Frame::new(Position { journal: 1, batch }, 0, header, b"").unwrap()
        });
        let object = [MAGIC, &frames[0].encode(), &frames[1].encode()].concat();
        archive.put(&path(1, Part::of(&frames).unwrap()), &object).unwrap();
        assert_eq!(flush_times(&archive, &Journal::all(&archive).unwrap()), [1, 2]);
    }
}
