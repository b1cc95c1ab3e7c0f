//! The recent batches of one journal, in files on the local disk.
//!
//! A file has frames, each followed by the recorder's checkpoint if it has one. Batches are appended in groups that end with a
//! checkpoint, and a crash keeps whole groups. Readers sync the file, so the recorder doesn't wait for the disk, and no batch is used
//! before it is durable.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_journal::Kind;
use quorate_stdx::UnixMs;
use quorate_stdx::codec::Wire;

use crate::frame::{BatchId, Frame, MAGIC, seal, strip_magic, unseal};
use crate::process::create_folder;

/// Bytes after which the next file begins, unless the spool is small.
const FILE: u64 = 8 << 20;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Stored {
    pub(crate) number: u64,
    pub(crate) time: UnixMs,
    pub(crate) kind: Kind,
    pub(crate) checksum: u64,
    /// The number of its file's first batch, and its place in that file.
    file: u64,
    start: u64,
    end: u64,
    /// Bytes of its entries before their compression.
    length: u32,
}

#[derive(Default)]
pub(crate) struct Index {
    /// Their numbers have no gaps.
    batches: VecDeque<Stored>,
    pub(crate) bytes: u64,
    /// That of the last batch; empty for batches that another site has recorded.
    pub(crate) checkpoint: Vec<u8>,
    /// The number of the last base that this process has seen; 0 if there is none.
    pub(crate) base: u64,
    /// The same of the last flush.
    pub(crate) flush: u64,
    pub(crate) whole: Option<Stored>,
    /// The numbers of the batches of the kind `Loss`.
    pub(crate) losses: Vec<u64>,
    open: Option<Arc<File>>,
    synced: u64,
}

impl Index {
    /// The number before the first batch.
    pub(crate) fn start(&self) -> u64 {
        self.batches.front().map_or(0, |first| first.number - 1)
    }

    /// The number of the last batch; 0 if there is none.
    pub(crate) fn last(&self) -> u64 {
        self.end().number
    }

    /// The last batch; zeros if there is none.
    pub(crate) fn end(&self) -> BatchId {
        let Some(last) = self.batches.back() else { return BatchId::default() };
        BatchId { number: last.number, checksum: last.checksum }
    }

    /// Whether it has all batches that follow this one.
    pub(crate) fn continues(&self, number: u64) -> bool {
        (self.start()..=self.last()).contains(&number)
    }

    /// The bytes of all files but the last one, which can't be removed.
    pub(crate) fn surplus(&self) -> u64 {
        self.bytes.saturating_sub(self.batches.back().map_or(0, |last| last.end))
    }

    pub(crate) fn get(&self, number: u64) -> Option<&Stored> {
        let index = number.checked_sub(self.start() + 1)?;
        self.batches.get(index as usize)
    }

    /// The last whole batch up to `number`.
    pub(crate) fn whole_until(&self, number: u64) -> Option<Stored> {
        let count = self.batches.partition_point(|batch| batch.number <= number);
        self.batches.range(..count).rfind(|batch| batch.kind == Kind::Whole).copied()
    }

    /// The number of the last batch before `time`.
    pub(crate) fn before(&self, time: UnixMs) -> u64 {
        self.start() + self.batches.partition_point(|batch| batch.time < time) as u64
    }

    /// `place` is the range of its bytes in the file.
    fn add(&mut self, frame: &Frame, file: u64, place: Range<u64>) {
        let number = frame.position.batch;
        let stored = Stored {
            number,
            time: frame.header.time,
            kind: frame.header.kind,
            checksum: frame.checksum,
            file,
            start: place.start,
            end: place.end,
            length: frame.length,
        };
        match stored.kind {
            Kind::Base => self.base = number,
            Kind::Whole => self.whole = Some(stored),
            Kind::Loss => self.losses.push(number),
            Kind::Partial | Kind::Copy => {}
        }
        if !frame.header.flushed.is_empty() {
            self.flush = number;
        }
        self.bytes += place.end - place.start;
        self.batches.push_back(stored);
    }
}

pub(crate) struct Spool {
    pub(crate) journal: u64,
    /// The bytes at which a recorder stops.
    pub(crate) limit: u64,
    folder: PathBuf,
    index: Mutex<Index>,
    version: Mutex<u64>,
    changed: Condvar,
}

/// The numbers that name the entries of a folder, in ascending order.
fn numbered(folder: &Path, prefix: &str) -> Result<Vec<u64>> {
    let names = fs::read_dir(folder).with_context(|| format!("can't read {}", folder.display()))?.flatten();
    let number = |name: &str| u64::from_str_radix(name.strip_prefix(prefix)?, 16).ok();
    let mut numbers = Vec::from_iter(names.filter_map(|entry| number(entry.file_name().to_str()?)));
    numbers.sort_unstable();
    Ok(numbers)
}

impl Spool {
    /// The journals that have a spool in this folder.
    pub(crate) fn list(parent: &Path) -> Result<Vec<u64>> {
        numbered(parent, "journal-")
    }

    /// The oldest file goes first, so a crash leaves no gap.
    pub(crate) fn remove(parent: &Path, journal: u64) -> Result<()> {
        let spool = Spool::at(parent, journal, 0);
        spool.clear(&mut spool.index())?;
        fs::remove_dir_all(&spool.folder).with_context(|| format!("can't remove {}", spool.folder.display()))
    }

    fn at(parent: &Path, journal: u64, limit: u64) -> Spool {
        let folder = parent.join(format!("journal-{journal:016x}"));
        Spool { journal, limit, folder, index: Mutex::default(), version: Mutex::new(0), changed: Condvar::new() }
    }

    pub(crate) fn open(parent: &Path, journal: u64, limit: u64) -> Result<Arc<Spool>> {
        let spool = Spool::at(parent, journal, limit);
        create_folder(&spool.folder)?;
        let files = numbered(&spool.folder, "batch-")?;
        for file in &files {
            let is_last = Some(file) == files.last();
            spool.load(*file, is_last).with_context(|| {
                format!("can't use {}. Remove its folder, and the data are copied again", spool.path(*file).display())
            })?;
        }
        Ok(Arc::new(spool))
    }

    fn load(&self, file: u64, is_last: bool) -> Result<()> {
        let bytes = fs::read(self.path(file))?;
        let mut index = self.index();
        let is_torn = is_last && (MAGIC.starts_with(&bytes) || bytes[0] == 0);
        let mut rest = if is_torn { &[] } else { strip_magic(&bytes)? };
        let mut group = Vec::new();
        let mut start = MAGIC.len() as u64;
        let mut kept = 0;
        while let Some((frame, checkpoint)) = take_stored(&mut rest) {
            let end = (bytes.len() - rest.len()) as u64;
            group.push((frame, start..end));
            start = end;
            let Some(checkpoint) = checkpoint else { continue };
            let (first, _) = &group[0];
            let continues = index.batches.is_empty() || first.position.batch == index.last() + 1;
            ensure!(continues, "a file before it is missing");
            for (frame, place) in group.drain(..) {
                index.add(&frame, file, place);
            }
            index.checkpoint = checkpoint;
            kept = end;
        }
        ensure!(is_last || kept == bytes.len() as u64, "it is damaged at byte {kept}");
        if kept == 0 {
            fs::remove_file(self.path(file))?;
            return Ok(());
        }
        let open = File::options().write(true).open(self.path(file))?;
        open.set_len(kept)?;
        index.open = Some(Arc::new(open));
        Ok(())
    }

    fn path(&self, file: u64) -> PathBuf {
        self.folder.join(format!("batch-{file:016x}"))
    }

    pub(crate) fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock()
    }

    /// Appends a group, or nothing. It must continue the spool, or begin with a base; then it replaces what it doesn't continue.
    pub(crate) fn append(&self, frames: &[Frame], checkpoint: Vec<u8>) -> Result<()> {
        let mut index = self.index();
        let Some(first) = frames.first() else { return Ok(()) };
        if first.previous_id() != index.end() {
            ensure!(first.header.kind == Kind::Base, "batch {} doesn't continue the journal", first.position.batch);
            self.clear(&mut index)?;
        }
        let file_limit = FILE.min(self.limit / 16);
        let (file, at) = match index.batches.back() {
            Some(last) if last.end < file_limit => (last.file, last.end),
            _ => (first.position.batch, 0),
        };
        let mut bytes = if at == 0 { MAGIC.to_vec() } else { Vec::new() };
        let mut places = Vec::new();
        for (number, frame) in frames.iter().enumerate() {
            let start = at + bytes.len() as u64;
            frame.put(&mut bytes);
            let ends_group = number + 1 == frames.len();
            let trailer = if ends_group { Some(checkpoint.clone()) } else { None };
            seal(&trailer.encode(), &mut bytes);
            places.push(start..at + bytes.len() as u64);
        }
        let written = self.write(index.open.clone(), file, at, &bytes);
        index.open = Some(written.with_context(|| format!("can't write to {}", self.folder.display()))?);
        for (frame, place) in frames.iter().zip(places) {
            index.add(frame, file, place);
        }
        index.checkpoint = checkpoint;
        self.wake();
        Ok(())
    }

    fn write(&self, last: Option<Arc<File>>, file: u64, at: u64, bytes: &[u8]) -> std::io::Result<Arc<File>> {
        let open = match last {
            Some(last) if at > 0 => last,
            last => {
                if let Some(last) = last {
                    last.sync_data()?;
                }
                let new = File::create(self.path(file))?;
                quorate_stdx::file::sync_folder(&self.folder)?;
                Arc::new(new)
            }
        };
        if let Err(error) = open.write_all_at(bytes, at) {
            open.set_len(at)?;
            return Err(error);
        }
        Ok(open)
    }

    /// Makes all batches durable. Returns [`Index::end`].
    pub(crate) fn sync(&self) -> Result<BatchId> {
        let mut index = self.index();
        let end = index.end();
        if let Some(open) = index.open.clone()
            && index.synced < end.number
        {
            MutexGuard::unlocked(&mut index, || open.sync_data())
                .with_context(|| format!("can't sync {}", self.folder.display()))?;
            index.synced = index.synced.max(end.number);
        }
        Ok(end)
    }

    /// The batches behind `after`, up to `last`. It stops when they have `enough` bytes, and at the end of a file.
    pub(crate) fn read(&self, after: u64, last: u64, enough: usize) -> Result<Vec<Frame>> {
        let synced = self.sync()?;
        let last = last.min(synced.number);
        let index = self.index();
        ensure!(index.continues(after), "the batches after {after} are no longer in {}", self.folder.display());
        let Some(&first) = index.get(after + 1).filter(|first| first.number <= last) else { return Ok(Vec::new()) };
        let mut end = first;
        let mut length = first.length as usize;
        while let Some(next) = index.get(end.number + 1) {
            if next.file != first.file || next.number > last || length >= enough {
                break;
            }
            end = *next;
            length += next.length as usize;
        }
        let path = self.path(first.file);
        let mut bytes = vec![0; (end.end - first.start) as usize];
        let file = File::open(&path);
        drop(index);
        file.and_then(|file| file.read_exact_at(&mut bytes, first.start))
            .with_context(|| format!("can't read {}", path.display()))?;
        let mut rest = &bytes[..];
        let damaged = || format!("{} is damaged. Stop this process, and remove that folder", path.display());
        let mut frames = Vec::new();
        for _ in first.number..=end.number {
            let (frame, _) = take_stored(&mut rest).with_context(damaged)?;
            frames.push(frame);
        }
        Ok(frames)
    }

    /// It rises with each append, and with [`Spool::wake`].
    pub(crate) fn version(&self) -> u64 {
        *self.version.lock()
    }

    /// Waits for a later version, or for `limit`.
    pub(crate) fn wait(&self, seen: u64, limit: Duration) {
        self.changed.wait_while_for(&mut self.version.lock(), |version| *version == seen, limit);
    }

    pub(crate) fn wake(&self) {
        *self.version.lock() += 1;
        self.changed.notify_all();
    }

    /// Removes the files that have only batches before `number`. The last file stays, because it has the checkpoint.
    pub(crate) fn trim(&self, number: u64) -> Result<()> {
        let mut index = self.index();
        let Some(kept) = index.get(number.min(index.synced)).map(|batch| batch.file) else { return Ok(()) };
        while let Some(&Stored { file, .. }) = index.batches.front()
            && file < kept
        {
            fs::remove_file(self.path(file)).with_context(|| format!("can't remove {}", self.path(file).display()))?;
            while let Some(batch) = index.batches.pop_front_if(|batch| batch.file == file) {
                index.bytes -= batch.end - batch.start;
            }
        }
        Ok(())
    }

    fn clear(&self, index: &mut Index) -> Result<()> {
        *index = Index::default();
        for file in numbered(&self.folder, "batch-")? {
            fs::remove_file(self.path(file))?;
        }
        Ok(())
    }
}

/// Reads a frame, and the checkpoint behind it if it ends a group.
fn take_stored(input: &mut &[u8]) -> Option<(Frame, Option<Vec<u8>>)> {
    let frame = Frame::take(input)?;
    let (trailer, _) = unseal(input)?;
    Some((frame, Wire::decode(trailer)?))
}

#[cfg(test)]
mod tests {
    use quorate_journal::{Header, Position};

    use super::*;

    fn append(spool: &Spool, count: u64, checkpoint: u8) {
        let BatchId { number: last, checksum: mut previous } = spool.index().end();
        let frames = Vec::from_iter((last + 1..=last + count).map(|batch| {
            let frame = Frame::new(Position { journal: 1, batch }, previous, Header::default(), b"entries").unwrap();
            previous = frame.checksum;
            frame
        }));
        spool.append(&frames, vec![checkpoint]).unwrap();
    }

    #[test]
    fn a_file_that_is_cut_anywhere_keeps_whole_groups_with_their_checkpoint() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Spool::open(folder.path(), 1, 1 << 20).unwrap();
        let spool = open();
        append(&spool, 1, 7);
        let first = spool.index().get(1).unwrap().end as usize;
        append(&spool, 2, 8);
        let bytes = fs::read(spool.path(1)).unwrap();
        for length in (0..bytes.len()).step_by(7) {
            fs::write(spool.path(1), &bytes[..length]).unwrap();
            let spool = open();
            let kept = usize::from(length >= first);
            assert_eq!(spool.index().checkpoint, vec![7; kept]);
            append(&spool, 1, 9);
            assert_eq!(open().read(0, u64::MAX, usize::MAX).unwrap().len(), kept + 1);
        }
    }

    #[test]
    fn trimming_keeps_the_named_batch_and_a_missing_file_is_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let spool = Spool::open(folder.path(), 1, 16).unwrap();
        for _ in 0..5 {
            append(&spool, 2, 0);
        }
        spool.sync().unwrap();
        spool.trim(4).unwrap();
        assert_eq!(spool.index().start(), 2);
        assert!(spool.read(1, 9, 1).is_err());
        fs::remove_file(spool.path(5)).unwrap();
        assert!(Spool::open(folder.path(), 1, 16).is_err());
    }
}
