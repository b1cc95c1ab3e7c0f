//! Reads the objects of a journal in their order. It fetches several at once, because a day has thousands and a bucket is far away.

use std::collections::VecDeque;

use anyhow::{Context as _, Result, bail, ensure};
use quorate_archive::Archive;

use super::listing::{Journal, Part, path};
use crate::frame::{BatchId, Frame};

/// Objects that are fetched at the same time. Most have at most 16 MiB.
const PARALLEL_FETCHES: usize = 8;
/// No further object is fetched once they have this many bytes together.
const PREFETCH_BYTES: u64 = 40 << 20;

pub(super) struct Objects<'j> {
    archive: &'j Archive,
    journal: &'j Journal,
    /// Consecutive objects.
    prefetched: VecDeque<Fetched>,
}

struct Fetched {
    /// The index of its part.
    index: usize,
    object: Result<Option<Vec<u8>>>,
}

impl<'j> Objects<'j> {
    pub(super) fn of(archive: &'j Archive, journal: &'j Journal) -> Objects<'j> {
        Objects { archive, journal, prefetched: VecDeque::new() }
    }

    /// The batches of the part at `index` that follow `last_read`. Moves `last_read` to the last of them.
    pub(super) fn read(&mut self, index: usize, last_read: &mut Option<BatchId>) -> Result<Vec<Frame>> {
        let journal = self.journal.id;
        let part = self.journal.parts[index];
        let name = path(journal, part);
        let Some(object) = self.fetch(index)? else { bail!("{name} is missing") };
        let mut frames = Frame::parse_object(&object).with_context(|| format!("{name} is damaged"))?;
        ensure!(Part::of(&frames) == Some(part), "{name} is damaged: it has other batches than its name says");
        if let Some(last_read) = last_read {
            frames.retain(|frame| frame.position.batch > last_read.number);
        }
        for frame in &frames {
            let fits =
                frame.position.journal == journal && last_read.is_none_or(|last_read| frame.previous_id() == last_read);
            ensure!(fits, "{name} is damaged: batch {} doesn't continue the journal", frame.position.batch);
            *last_read = Some(frame.id());
        }
        Ok(frames)
    }

    fn fetch(&mut self, index: usize) -> Result<Option<Vec<u8>>> {
        if self.prefetched.front().is_none_or(|next| next.index != index) {
            self.fetch_ahead(index);
        }
        self.prefetched.pop_front().expect("the journal has this part").object
    }

    fn fetch_ahead(&mut self, first: usize) {
        let archive = self.archive;
        let journal = self.journal;
        self.prefetched = std::thread::scope(|scope| {
            let mut threads = Vec::new();
            let mut bytes = 0;
            for (index, part) in journal.parts.iter().enumerate().skip(first).take(PARALLEL_FETCHES) {
                if bytes >= PREFETCH_BYTES {
                    break;
                }
                bytes += journal.part_bytes.get(&part.first_batch).copied().unwrap_or(0);
                let name = path(journal.id, part);
                threads.push(scope.spawn(move || Fetched { index, object: archive.get(&name) }));
            }
            threads.into_iter().map(|thread| thread.join().expect("reading an object doesn't panic")).collect()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fewer_large_objects_are_fetched_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let archive = Archive::open(directory.path().to_str().unwrap()).unwrap();
        for (bytes, count) in [(1 << 20, PARALLEL_FETCHES), (16 << 20, 3)] {
            let parts = (1..20).map(|batch| Part {
                first_batch: batch,
                last_batch: batch,
                whole_period: None,
                last_flush_at: None,
            });
            let part_bytes = (1..20).map(|batch| (batch, bytes)).collect();
            let journal = Journal { parts: parts.collect(), part_bytes, ..Journal::default() };
            let mut objects = Objects::of(&archive, &journal);
            objects.fetch_ahead(0);
            assert_eq!(objects.prefetched.len(), count);
        }
    }
}
