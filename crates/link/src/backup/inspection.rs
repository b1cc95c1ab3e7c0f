//! `quorate backup list` and `check`.

use anyhow::{Context as _, Result, ensure};
use quorate_archive::Archive;
use quorate_journal::Entry;
use quorate_stdx::UnixMs;
use serde_json::json;

use super::listing::{HEAD, Journal, path};
use super::objects::Objects;
use super::upload::is_gap;
use crate::frame::Frame;
use crate::timing::age;
use crate::units::{shown_size, shown_time};

/// Most flushes in the text of `list`.
const FLUSHES: usize = 10;

/// The times that can be restored.
fn ranges(journals: &[Journal]) -> Vec<(UnixMs, UnixMs)> {
    let mut ranges = Vec::from_iter(journals.iter().flat_map(Journal::intact).filter_map(|part| part.whole));
    ranges.sort();
    ranges.dedup_by(|next, range| {
        let continues = !is_gap(range.1, next.0);
        range.1 = if continues { range.1.max(next.1) } else { range.1 };
        continues
    });
    ranges
}

pub(super) fn list(archive: &Archive, as_json: bool) -> Result<()> {
    let journals = Journal::usable(archive)?;
    let ranges = ranges(&journals);
    let bytes = journals.iter().map(|journal| journal.bytes).sum();
    let mut flushes = Vec::from_iter(journals.iter().flat_map(Journal::intact).filter_map(|part| Some(part.flush?.0)));
    flushes.sort_unstable();
    let missing = Vec::from_iter(journals.iter().flat_map(Journal::gaps).map(|(_, gap)| gap));
    if as_json {
        let ranges = Vec::from_iter(ranges.iter().map(|(from, to)| json!({ "from_ms": from.0, "to_ms": to.0 })));
        println!("{}", json!({ "ranges": ranges, "flushes_ms": flushes, "bytes": bytes, "missing": missing }));
        return Ok(());
    }
    println!("{archive}: {}", shown_size(bytes));
    for (from, to) in &ranges {
        println!("  can restore  {} to {}", shown_time(*from), shown_time(*to));
    }
    let recent = &flushes[flushes.len().saturating_sub(FLUSHES)..];
    for time in recent {
        println!("  flush        {}", shown_time(UnixMs(*time)));
    }
    for gap in &missing {
        println!("  problem      {gap}");
    }
    match ranges.last() {
        Some((_, newest)) => println!("The newest instant is {} s old.", age(*newest).as_secs()),
        None => println!("Nothing can be restored: no full copy is complete."),
    }
    Ok(())
}

/// Reads all objects of a journal.
pub(super) fn problems(archive: &Archive, journal: &Journal) -> Vec<String> {
    let mut problems = Vec::from_iter(journal.gaps().map(|(_, gap)| gap));
    let mut end = None;
    if journal.has_damaged_head {
        problems.push(format!("{} is damaged", path(journal.id, HEAD)));
    }
    // The first upload may have ended before its head was written.
    let lacks_head = !journal.has(HEAD) && journal.parts.len() > 1;
    if lacks_head {
        problems.push(format!("{} is missing", path(journal.id, HEAD)));
    }
    let decode = |frame: &Frame| Entry::parse_all(&frame.entries()?).map(drop).context("an entry is malformed");
    let mut objects = Objects::of(archive, journal);
    for (index, part) in journal.parts.iter().enumerate() {
        end.take_if(|(number, _)| *number + 1 < part.first);
        let read = objects.read(index, &mut end).and_then(|frames| {
            frames.iter().try_for_each(decode).with_context(|| format!("{} is damaged", path(journal.id, part)))
        });
        problems.extend(read.err().map(|error| format!("{error:#}")).filter(|problem| !problems.contains(problem)));
    }
    problems
}

pub(super) fn check(archive: &Archive) -> Result<()> {
    let journals = Journal::usable(archive)?;
    let mut is_intact = true;
    for journal in &journals {
        let found = problems(archive, journal);
        // Retention may have deleted the journal meanwhile.
        if !found.is_empty() && Journal::usable(archive)?.iter().any(|present| present.id == journal.id) {
            for problem in &found {
                println!("{problem}");
            }
            is_intact = false;
        }
    }
    let remedy = "For a new full copy, restart the backup with an empty --dir";
    ensure!(is_intact, "objects in {archive} are damaged or missing. {remedy}");
    let (_, newest) = ranges(&journals).pop().context("nothing can be restored: no full copy is complete")?;
    let (objects, bytes) =
        journals.iter().fold((0, 0), |sum, journal| (sum.0 + journal.parts.len(), sum.1 + journal.bytes));
    println!("All {objects} objects are intact ({}). The newest instant is {}.", shown_size(bytes), shown_time(newest));
    Ok(())
}
