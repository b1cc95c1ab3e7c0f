//! The journals in an archive, as the names of their objects describe them. docs/backup-reference.md has the layout.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use quorate_archive::Archive;
use quorate_journal::Kind;
use quorate_stdx::UnixMs;

use super::series::{Series, is_of_series};
use crate::frame::Frame;

/// Names the last object, so that its loss shows.
pub(super) const HEAD_OBJECT: &str = "head";
/// The history of the source at the last upload.
pub(super) const IDENTITY_OBJECT: &str = "identity";
/// Retention has begun to delete the journal.
pub(super) const EXPIRED_OBJECT: &str = "expired";
/// Begins the name of a restore's mark, which ends with its time.
pub(super) const PIN_PREFIX: &str = "restore-";
/// Begins the name of a mark, which ends with the last instant before a shard was copied again.
pub(super) const UNSEEN_PREFIX: &str = "unseen-";
/// Begin the names of marks, which end with a time. After it the source was a standby or fenced, or took writes again.
pub(super) const CLOSED_PREFIX: &str = "closed-";
pub(super) const OPENED_PREFIX: &str = "opened-";
/// The low bits of a journal's ID are random, and the others are its first time.
const RANDOM_BITS: u32 = 20;

pub(super) fn new_journal_id(time: UnixMs) -> u64 {
    let random = rand::random::<u64>() >> (64 - RANDOM_BITS);
    ((time.0 as u64) << RANDOM_BITS) | random
}

pub(super) fn start_of(journal: u64) -> UnixMs {
    UnixMs((journal >> RANDOM_BITS) as i64)
}

pub(super) fn path(journal: u64, name: impl std::fmt::Display) -> String {
    format!("{journal:016x}/{name}")
}

/// It includes both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Period {
    pub(super) from: UnixMs,
    pub(super) to: UnixMs,
}

impl Period {
    fn between(from: Option<UnixMs>, to: Option<UnixMs>) -> Option<Period> {
        Some(Period { from: from?, to: to? })
    }
}

/// Batches that are missing from a journal.
pub(super) struct Gap {
    /// The index of the first part that it makes useless.
    pub(super) part_index: usize,
    pub(super) text: String,
}

/// An object with consecutive batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Part {
    pub(super) first_batch: u64,
    pub(super) last_batch: u64,
    /// The times of its first and its last whole batch.
    pub(super) whole_period: Option<Period>,
    /// The time of its last flush.
    pub(super) last_flush_at: Option<UnixMs>,
}

impl Part {
    pub(super) fn of(frames: &[Frame]) -> Option<Part> {
        let headers = || frames.iter().map(|frame| &frame.header);
        let whole = || headers().filter(|header| header.kind == Kind::Whole).map(|header| header.time);
        Some(Part {
            first_batch: frames.first()?.position.batch,
            last_batch: frames.last()?.position.batch,
            whole_period: Period::between(whole().next(), whole().next_back()),
            last_flush_at: headers().rfind(|header| !header.flushed_slots.is_empty()).map(|header| header.time),
        })
    }

    fn parse(name: &str) -> Option<Part> {
        let numbers: Option<Vec<i64>> =
            name.strip_suffix(".qj")?.split('-').map(|number| number.parse().ok()).collect();
        let [first, last, from, to, flush] = numbers?[..] else { return None };
        if first < 1 || last < first {
            return None;
        }
        let time = |time| (time > 0).then_some(UnixMs(time));
        let whole = Period::between(time(from), time(to));
        let part = Part {
            first_batch: first as u64,
            last_batch: last as u64,
            whole_period: whole,
            last_flush_at: time(flush),
        };
        // Another spelling of the same numbers is no object of ours.
        (part.to_string() == name).then_some(part)
    }
}

impl std::fmt::Display for Part {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Period { from, to } = self.whole_period.unwrap_or_default();
        let flush = self.last_flush_at.unwrap_or_default();
        write!(f, "{:012}-{:012}-{}-{}-{}.qj", self.first_batch, self.last_batch, from.0, to.0, flush.0)
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Journal {
    pub(super) id: u64,
    /// In order. They overlap if an upload was repeated. The last one may be missing from the archive.
    pub(super) parts: Vec<Part>,
    /// The names of all its objects.
    pub(super) object_names: Vec<String>,
    pub(super) bytes: u64,
    /// The size of each part, by its first batch. Those that were uploaded during the listing are missing.
    pub(super) part_bytes: BTreeMap<u64, u64>,
    pub(super) has_damaged_head: bool,
}

impl Journal {
    /// The oldest first.
    pub(super) fn all(archive: &Archive) -> Result<Vec<Journal>> {
        Journal::list(archive, "")
    }

    pub(super) fn find(archive: &Archive, id: u64) -> Result<Option<Journal>> {
        Ok(Journal::list(archive, &format!("{id:016x}"))?.pop())
    }

    fn list(archive: &Archive, prefix: &str) -> Result<Vec<Journal>> {
        let mut journals = BTreeMap::<u64, Journal>::new();
        for object in archive.list(prefix)? {
            let Some((directory, name)) = object.name.split_once('/') else { continue };
            if directory.len() != 16 {
                continue;
            }
            let Ok(id) = u64::from_str_radix(directory, 16) else { continue };
            let part = Part::parse(name);
            if part.is_some()
                || name == EXPIRED_OBJECT
                || [HEAD_OBJECT, IDENTITY_OBJECT].iter().any(|stem| is_of_series(stem, name))
                || [PIN_PREFIX, UNSEEN_PREFIX, CLOSED_PREFIX, OPENED_PREFIX]
                    .iter()
                    .any(|prefix| name.starts_with(prefix))
            {
                let journal = journals.entry(id).or_insert_with(|| Journal { id, ..Journal::default() });
                if let Some(part) = part {
                    journal.parts.push(part);
                    journal.part_bytes.insert(part.first_batch, object.bytes);
                }
                journal.object_names.push(name.to_owned());
                journal.bytes += object.bytes;
            }
        }
        journals.into_values().map(|journal| journal.with_head(archive)).collect()
    }

    /// The journals that a restore can use.
    pub(super) fn usable(archive: &Archive) -> Result<Vec<Journal>> {
        let mut journals = Journal::all(archive)?;
        journals.retain(|journal| !journal.has_object(EXPIRED_OBJECT) && !journal.parts.is_empty());
        ensure!(!journals.is_empty(), "there is no backup in {archive}");
        Ok(journals)
    }

    fn with_head(mut self, archive: &Archive) -> Result<Journal> {
        let Some(text) = Series::of(&self, HEAD_OBJECT).get(archive, self.id)? else { return Ok(self) };
        let Some(head) = Part::parse(String::from_utf8_lossy(&text).trim()) else {
            self.has_damaged_head = true;
            return Ok(self);
        };
        if !self.parts.contains(&head) || !self.gaps().is_empty() {
            // A running backup may have added objects since the list was made.
            self.object_names.clear();
            for object in archive.list(&format!("{:016x}", self.id))? {
                if let Some((_, name)) = object.name.split_once('/') {
                    self.object_names.push(name.to_owned());
                }
            }
            let parts = self.object_names.iter().filter_map(|name| Part::parse(name));
            self.parts = parts.filter(|part| *part < head).collect();
            self.parts.push(head);
        }
        Ok(self)
    }

    pub(super) fn has_object(&self, name: &str) -> bool {
        self.object_names.iter().any(|object| object == name)
    }

    fn marks(&self, prefix: &str) -> impl Iterator<Item = UnixMs> {
        self.object_names.iter().filter_map(move |name| name.strip_prefix(prefix)?.parse().ok()).map(UnixMs)
    }

    /// Whether the last of these marks says that the source is a standby or fenced.
    pub(super) fn ends_closed(&self) -> bool {
        self.marks(CLOSED_PREFIX).max().is_some_and(|closed| self.marks(OPENED_PREFIX).all(|opened| opened <= closed))
    }

    /// The instants that may lack writes which another site had acknowledged before them.
    pub(super) fn closed_periods(&self) -> Vec<Period> {
        let Some(span) = self.span() else { return Vec::new() };
        let period = |after: UnixMs| Period {
            from: span.from.max(after + 1),
            to: self.marks(OPENED_PREFIX).filter(|time| *time > after).min().unwrap_or(span.to),
        };
        self.marks(CLOSED_PREFIX).map(period).filter(|period| period.from <= period.to).collect()
    }

    pub(super) fn gaps(&self) -> Vec<Gap> {
        let mut gaps = Vec::new();
        let mut last_reached = 0;
        for (index, part) in self.parts.iter().enumerate() {
            let next = last_reached + 1;
            let is_last = index + 1 == self.parts.len();
            if part.first_batch > next {
                let name = path(self.id, format_args!("{next:012}-*"));
                let text = format!("{name} is missing, with the batches {next} to {}", part.first_batch - 1);
                gaps.push(Gap { part_index: index, text });
            } else if is_last && !self.has_object(&part.to_string()) {
                gaps.push(Gap { part_index: index, text: format!("{} is missing", path(self.id, part)) });
            }
            last_reached = last_reached.max(part.last_batch);
        }
        gaps
    }

    /// The parts before the first gap.
    pub(super) fn intact_parts(&self) -> &[Part] {
        match self.gaps().first() {
            Some(gap) => &self.parts[..gap.part_index],
            None => &self.parts,
        }
    }

    /// The first and the last time that it has recorded.
    pub(super) fn span(&self) -> Option<Period> {
        let periods = self.parts.iter().filter_map(|part| part.whole_period);
        periods.reduce(|all, period| Period { from: all.from, to: all.to.max(period.to) })
    }

    /// The last time that it has recorded, or its start if it has no whole batch.
    pub(super) fn end_time(&self) -> UnixMs {
        self.span().map_or(start_of(self.id), |span| span.to)
    }
}

/// The instants after which the backup has only a new copy, and not the single writes. The oldest comes first.
pub(super) fn instants_before_unseen_writes(journals: &[Journal]) -> Vec<UnixMs> {
    let names = journals.iter().flat_map(|journal| &journal.object_names);
    let mut instants =
        Vec::from_iter(names.filter_map(|name| name.strip_prefix(UNSEEN_PREFIX)?.parse().ok()).map(UnixMs));
    let mut spans = Vec::from_iter(journals.iter().filter_map(Journal::span));
    spans.sort();
    let mut covered_until = None;
    for span in spans {
        if let Some(end) = covered_until
            && end < span.from
        {
            instants.push(end);
        }
        covered_until = covered_until.max(Some(span.to));
    }
    instants.sort();
    instants.dedup();
    instants
}
