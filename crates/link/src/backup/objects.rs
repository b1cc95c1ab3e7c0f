//! Reads the objects of a journal in their order. It fetches several at once, because a day has thousands and a bucket is far away.

use std::collections::VecDeque;

use anyhow::{Context as _, Result, bail, ensure};
use quorate_archive::Archive;
use quorate_journal::Position;

use super::listing::{Journal, Part, path};
use crate::frame::Frame;

/// Objects that are fetched at the same time. Most have at most 16 MiB.
const AT_ONCE: usize = 8;

pub(super) struct Objects<'j> {
    archive: &'j Archive,
    journal: &'j Journal,
    /// Consecutive objects, each with the index of its part.
    ahead: VecDeque<(usize, Result<Option<Vec<u8>>>)>,
}

impl<'j> Objects<'j> {
    pub(super) fn of(archive: &'j Archive, journal: &'j Journal) -> Objects<'j> {
        Objects { archive, journal, ahead: VecDeque::new() }
    }

    /// The batches of the part at `index` that follow the one with the number and checksum in `end`, which moves on.
    pub(super) fn read(&mut self, index: usize, end: &mut Option<(u64, u64)>) -> Result<Vec<Frame>> {
        let journal = self.journal.id;
        let part = self.journal.parts[index];
        let name = path(journal, part);
        let Some(object) = self.fetch(index)? else { bail!("{name} is missing") };
        let mut frames = Frame::parse_object(&object).with_context(|| format!("{name} is damaged"))?;
        ensure!(Part::of(&frames) == Some(part), "{name} is damaged: it has other batches than its name says");
        frames.retain(|frame| end.is_none_or(|(number, _)| frame.position.batch > number));
        for frame in &frames {
            let (number, checksum) = end.unwrap_or((frame.position.batch - 1, frame.previous));
            let fits = (frame.position, frame.previous) == (Position { journal, batch: number + 1 }, checksum);
            ensure!(fits, "{name} is damaged: batch {} doesn't continue the journal", frame.position.batch);
            *end = Some((frame.position.batch, frame.checksum));
        }
        Ok(frames)
    }

    fn fetch(&mut self, index: usize) -> Result<Option<Vec<u8>>> {
        if self.ahead.front().is_none_or(|(next, _)| *next != index) {
            let archive = self.archive;
            let journal = self.journal;
            self.ahead = std::thread::scope(|scope| {
                let parts = journal.parts.iter().enumerate().skip(index).take(AT_ONCE);
                let start = |(index, part)| scope.spawn(move || (index, archive.get(&path(journal.id, part))));
                let threads = Vec::from_iter(parts.map(start));
                threads.into_iter().map(|thread| thread.join().expect("reading an object doesn't panic")).collect()
            });
        }
        self.ahead.pop_front().expect("the journal has this part").1
    }
}
