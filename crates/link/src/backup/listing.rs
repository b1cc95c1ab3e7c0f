//! The journals in an archive, as the names of their objects describe them. docs/journal.md has the layout.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use quorate_archive::Archive;
use quorate_journal::Kind;
use quorate_stdx::UnixMs;

use crate::frame::Frame;

/// Names the last object, so that its loss shows.
pub(super) const HEAD: &str = "head";
/// Retention has begun to delete the journal.
pub(super) const EXPIRED: &str = "expired";
/// Begins the name of a restore's mark, which ends with its time.
pub(super) const PIN: &str = "restore-";
/// The low bits of a journal's ID are random, and the others are its first time.
const RANDOM_BITS: u32 = 20;

pub(super) fn new_journal(time: UnixMs) -> u64 {
    (time.0 as u64) << RANDOM_BITS | rand::random::<u64>() >> (64 - RANDOM_BITS)
}

pub(super) fn start_of(journal: u64) -> UnixMs {
    UnixMs((journal >> RANDOM_BITS) as i64)
}

pub(super) fn path(journal: u64, name: impl std::fmt::Display) -> String {
    format!("{journal:016x}/{name}")
}

/// An object with consecutive batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Part {
    pub(super) first: u64,
    pub(super) last: u64,
    /// The times of its first and its last whole batch.
    pub(super) whole: Option<(UnixMs, UnixMs)>,
    /// The time of its last flush.
    pub(super) flush: Option<UnixMs>,
}

impl Part {
    pub(super) fn of(frames: &[Frame]) -> Option<Part> {
        let headers = || frames.iter().map(|frame| &frame.header);
        let whole = || headers().filter(|header| header.kind == Kind::Whole).map(|header| header.time);
        Some(Part {
            first: frames.first()?.position.batch,
            last: frames.last()?.position.batch,
            whole: whole().next().zip(whole().next_back()),
            flush: headers().rfind(|header| !header.flushed.is_empty()).map(|header| header.time),
        })
    }

    fn parse(name: &str) -> Option<Part> {
        let numbers: Option<Vec<i64>> =
            name.strip_suffix(".qj")?.split('-').map(|number| number.parse().ok()).collect();
        let [first @ 1..=i64::MAX, last, from, to, flush] = numbers?[..] else { return None };
        let time = |time| (time > 0).then_some(UnixMs(time));
        let part = Part { first: first as u64, last: last as u64, whole: time(from).zip(time(to)), flush: time(flush) };
        (first <= last && part.to_string() == name).then_some(part)
    }
}

impl std::fmt::Display for Part {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (from, to) = self.whole.unwrap_or_default();
        let flush = self.flush.unwrap_or_default();
        write!(f, "{:012}-{:012}-{}-{}-{}.qj", self.first, self.last, from.0, to.0, flush.0)
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Journal {
    pub(super) id: u64,
    /// In order. They overlap if an upload was repeated. The last one may be missing from the archive.
    pub(super) parts: Vec<Part>,
    /// The names of all its objects.
    pub(super) objects: Vec<String>,
    pub(super) bytes: u64,
    pub(super) has_damaged_head: bool,
}

impl Journal {
    /// All journals, the oldest first, or only the one with this ID.
    pub(super) fn list(archive: &Archive, only: Option<u64>) -> Result<Vec<Journal>> {
        let mut journals = BTreeMap::<u64, Journal>::new();
        for object in archive.list(&only.map(|id| format!("{id:016x}")).unwrap_or_default())? {
            let Some((folder, name)) = object.name.split_once('/').filter(|(folder, _)| folder.len() == 16) else {
                continue;
            };
            let (Ok(id), part) = (u64::from_str_radix(folder, 16), Part::parse(name)) else { continue };
            if part.is_some() || [HEAD, EXPIRED].contains(&name) || name.starts_with(PIN) {
                let journal = journals.entry(id).or_insert_with(|| Journal { id, ..Journal::default() });
                journal.parts.extend(part);
                journal.objects.push(name.to_owned());
                journal.bytes += object.bytes;
            }
        }
        journals.into_values().map(|journal| journal.with_head(archive)).collect()
    }

    /// The journals that a restore can use.
    pub(super) fn usable(archive: &Archive) -> Result<Vec<Journal>> {
        let mut journals = Journal::list(archive, None)?;
        journals.retain(|journal| !journal.has(EXPIRED) && !journal.parts.is_empty());
        ensure!(!journals.is_empty(), "there is no backup in {archive}");
        Ok(journals)
    }

    fn with_head(mut self, archive: &Archive) -> Result<Journal> {
        let Some(text) = archive.get(&path(self.id, HEAD))? else { return Ok(self) };
        let head = Part::parse(String::from_utf8_lossy(&text).trim());
        self.has_damaged_head = head.is_none();
        if let Some(head) = head.filter(|head| !self.parts.contains(head) || self.gaps().next().is_some()) {
            // A running backup may have added objects since the list was made.
            let again = archive.list(&format!("{:016x}", self.id))?;
            self.objects = again.iter().filter_map(|object| Some(object.name.split_once('/')?.1.to_owned())).collect();
            let parts = self.objects.iter().filter_map(|name| Part::parse(name));
            self.parts = parts.filter(|part| *part < head).chain([head]).collect();
        }
        Ok(self)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.objects.iter().any(|object| object == name)
    }

    /// Each gap, with the index of the first part that it makes useless.
    pub(super) fn gaps(&self) -> impl Iterator<Item = (usize, String)> {
        let mut reached = 0;
        self.parts.iter().enumerate().filter_map(move |(index, part)| {
            let next = reached + 1;
            reached = reached.max(part.last);
            if part.first > next {
                let name = path(self.id, format_args!("{next:012}-*"));
                return Some((index, format!("{name} is missing, with the batches {next} to {}", part.first - 1)));
            }
            let is_lost = index + 1 == self.parts.len() && !self.has(&part.to_string());
            is_lost.then(|| (index, format!("{} is missing", path(self.id, part))))
        })
    }

    /// The parts before the first gap.
    pub(super) fn intact(&self) -> &[Part] {
        &self.parts[..self.gaps().next().map_or(self.parts.len(), |(index, _)| index)]
    }

    /// The first and the last time that it has recorded.
    pub(super) fn span(&self) -> Option<(UnixMs, UnixMs)> {
        self.parts.iter().filter_map(|part| part.whole).reduce(|all, part| (all.0, all.1.max(part.1)))
    }
}
