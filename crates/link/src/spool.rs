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
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_config::disk;
use quorate_journal::{Batch, Catalog, Kind};
use quorate_stdx::UnixMs;
use quorate_stdx::codec::Wire;

use crate::frame::{BatchId, Frame, MAGIC, seal, strip_magic, unseal};
use crate::process::create_directory;
use crate::timing::LastingError;
use crate::units::shown_size;

/// Bytes after which the next file begins, unless the spool is small.
const FILE_BYTES: u64 = 8 << 20;
/// A small spool has smaller files, so that about this many fit into it.
const MIN_FILES: u64 = 16;
/// A copy of any size can pass through a spool of this size, if its reader keeps up.
const MIN_FREE_BYTES: u64 = 4 * FILE_BYTES;

#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredBatch {
    pub(crate) number: u64,
    pub(crate) time: UnixMs,
    pub(crate) kind: Kind,
    pub(crate) checksum: u64,
    /// The number of its file's first batch, and its place in that file.
    file: u64,
    start_byte: u64,
    end_byte: u64,
    /// The size of its entries.
    uncompressed_bytes: u32,
}

#[derive(Default)]
pub(crate) struct Index {
    /// Their numbers have no gaps.
    batches: VecDeque<StoredBatch>,
    pub(crate) total_bytes: u64,
    /// That of the last batch; at a standby only its identity, or empty.
    pub(crate) checkpoint: Vec<u8>,
    /// The number of the last base that this process has seen; 0 if there is none.
    pub(crate) last_base: u64,
    /// The same of the last flush.
    pub(crate) last_flush: u64,
    pub(crate) last_whole: Option<StoredBatch>,
    /// The numbers of the batches of the kind `Loss`.
    pub(crate) loss_batches: Vec<u64>,
    /// The numbers of the present batches that have a catalog.
    catalog_batches: Vec<u64>,
    last_file: Option<Arc<File>>,
    last_synced: u64,
}

impl Index {
    pub(crate) fn number_before_first(&self) -> u64 {
        self.batches.front().map_or(0, |first| first.number - 1)
    }

    /// The number of the last batch; 0 if there is none.
    pub(crate) fn last_number(&self) -> u64 {
        self.last_id().number
    }

    /// The last batch; zeros if there is none.
    pub(crate) fn last_id(&self) -> BatchId {
        let Some(last) = self.batches.back() else { return BatchId::default() };
        BatchId { number: last.number, checksum: last.checksum }
    }

    /// Whether it has all batches that follow this one.
    pub(crate) fn has_all_after(&self, number: u64) -> bool {
        (self.number_before_first()..=self.last_number()).contains(&number)
    }

    /// The bytes of all files but the last one, which can't be removed.
    pub(crate) fn removable_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.batches.back().map_or(0, |last| last.end_byte))
    }

    pub(crate) fn get(&self, number: u64) -> Option<&StoredBatch> {
        let index = number.checked_sub(self.number_before_first() + 1)?;
        self.batches.get(index as usize)
    }

    /// The last whole batch up to `number`.
    pub(crate) fn last_whole_until(&self, number: u64) -> Option<StoredBatch> {
        let count = self.batches.partition_point(|batch| batch.number <= number);
        self.batches.range(..count).rfind(|batch| batch.kind == Kind::Whole).copied()
    }

    /// The last batch up to `number` that has a catalog.
    pub(crate) fn last_catalog_until(&self, number: u64) -> Option<u64> {
        self.catalog_batches.iter().copied().rfind(|batch| *batch <= number)
    }

    /// Whether the data after this batch lack no part of a copy.
    pub(crate) fn is_past_copies(&self, number: u64) -> bool {
        let count = self.batches.partition_point(|batch| batch.number <= number);
        let last = self.batches.range(..count).rfind(|batch| batch.kind != Kind::Partial);
        last.is_some_and(|batch| batch.kind == Kind::Whole)
    }

    /// The number of the last batch before `time`.
    pub(crate) fn last_number_before(&self, time: UnixMs) -> u64 {
        self.number_before_first() + self.batches.partition_point(|batch| batch.time < time) as u64
    }

    /// `place` is the range of its bytes in the file.
    fn add_batch(&mut self, frame: &Frame, file: u64, place: Range<u64>) {
        let number = frame.position.batch;
        let stored = StoredBatch {
            number,
            time: frame.header.time,
            kind: frame.header.kind,
            checksum: frame.checksum,
            file,
            start_byte: place.start,
            end_byte: place.end,
            uncompressed_bytes: frame.uncompressed_bytes,
        };
        match stored.kind {
            Kind::Base => self.last_base = number,
            Kind::Whole => self.last_whole = Some(stored),
            Kind::Loss => self.loss_batches.push(number),
            Kind::Partial | Kind::Copy => {}
        }
        if !frame.header.flushed_slots.is_empty() {
            self.last_flush = number;
        }
        if frame.header.catalog.is_some() {
            self.catalog_batches.push(number);
        }
        self.total_bytes += place.end - place.start;
        self.batches.push_back(stored);
    }
}

pub(crate) struct Spool {
    pub(crate) journal: u64,
    /// The bytes at which a recorder stops.
    max_bytes: AtomicU64,
    pub(crate) directory: PathBuf,
    index: Mutex<Index>,
    version: Mutex<u64>,
    changed: Condvar,
}

/// The numbers that name the entries of a directory, in ascending order.
fn numbers_in_directory(directory: &Path, prefix: &str) -> Result<Vec<u64>> {
    let names = fs::read_dir(directory).with_context(|| format!("can't read {}", directory.display()))?.flatten();
    let number =
        |name: &str| u64::from_str_radix(name.strip_prefix(prefix).filter(|digits| digits.len() == 16)?, 16).ok();
    let mut numbers = Vec::from_iter(names.filter_map(|entry| number(entry.file_name().to_str()?)));
    numbers.sort_unstable();
    Ok(numbers)
}

impl Spool {
    /// Lets a read go on to the end of a file.
    pub(crate) const NO_BYTE_LIMIT: usize = usize::MAX;

    /// The journals that have a spool in this directory.
    pub(crate) fn list(parent: &Path) -> Result<Vec<u64>> {
        numbers_in_directory(parent, "journal-")
    }

    /// The oldest file goes first, so a crash leaves no gap.
    pub(crate) fn remove(parent: &Path, journal: u64) -> Result<()> {
        let max_bytes = 0;
        let spool = Spool::unloaded(parent, journal, max_bytes);
        spool.clear(&mut spool.index())?;
        fs::remove_dir_all(&spool.directory).with_context(|| format!("can't remove {}", spool.directory.display()))
    }

    fn unloaded(parent: &Path, journal: u64, max_bytes: u64) -> Spool {
        let directory = parent.join(format!("journal-{journal:016x}"));
        let max_bytes = AtomicU64::new(max_bytes);
        Spool {
            journal,
            max_bytes,
            directory,
            index: Mutex::default(),
            version: Mutex::new(0),
            changed: Condvar::new(),
        }
    }

    pub(crate) fn open(parent: &Path, journal: u64, max_bytes: u64) -> Result<Arc<Spool>> {
        let spool = Spool::unloaded(parent, journal, max_bytes);
        create_directory(&spool.directory)?;
        let files = numbers_in_directory(&spool.directory, "batch-")?;
        for file in &files {
            let is_last = Some(file) == files.last();
            spool.load_file(*file, is_last).with_context(|| {
                format!(
                    "can't use {}. Remove its directory, and the data are copied again",
                    spool.path(*file).display()
                )
            })?;
        }
        Ok(Arc::new(spool))
    }

    fn load_file(&self, file: u64, is_last: bool) -> Result<()> {
        let bytes = fs::read(self.path(file))?;
        let mut index = self.index();
        let is_torn = is_last && (MAGIC.starts_with(&bytes) || bytes[0] == 0);
        let mut rest = if is_torn { &[] } else { strip_magic(&bytes)? };
        let mut group = Vec::new();
        let mut start = MAGIC.len() as u64;
        let mut kept_bytes = 0;
        while let Some((frame, checkpoint)) = take_stored(&mut rest) {
            let end = (bytes.len() - rest.len()) as u64;
            group.push((frame, start..end));
            start = end;
            let Some(checkpoint) = checkpoint else { continue };
            let (first, _) = &group[0];
            let continues = index.batches.is_empty() || first.position.batch == index.last_number() + 1;
            ensure!(continues, "a file before it is missing");
            for (frame, place) in group.drain(..) {
                index.add_batch(&frame, file, place);
            }
            index.checkpoint = checkpoint;
            kept_bytes = end;
        }
        ensure!(is_last || kept_bytes == bytes.len() as u64, "it is damaged at byte {kept_bytes}");
        if kept_bytes == 0 {
            fs::remove_file(self.path(file))?;
            return Ok(());
        }
        let open = File::options().write(true).open(self.path(file))?;
        open.set_len(kept_bytes)?;
        index.last_file = Some(Arc::new(open));
        Ok(())
    }

    fn path(&self, file: u64) -> PathBuf {
        self.directory.join(format!("batch-{file:016x}"))
    }

    /// Fails if someone has deleted the directory. Open files would take batches that nobody can read.
    pub(crate) fn require_directory(&self) -> Result<()> {
        ensure!(self.directory.is_dir(), "{} was deleted. Start this process again", self.directory.display());
        Ok(())
    }

    /// Fails unless the disk has room to begin a copy of about this size.
    pub(crate) fn require_disk_space(&self, copy_bytes: u64) -> Result<()> {
        let Ok(Some(usage)) = disk::usage(&self.directory) else { return Ok(()) };
        let needed = copy_bytes.min(self.max_bytes()).min(MIN_FREE_BYTES);
        let why = format!(
            "a copy needs {} of free space in {}. Make room there",
            shown_size(needed),
            self.directory.display()
        );
        ensure!(usage.free_bytes >= needed, LastingError(why));
        Ok(())
    }

    pub(crate) fn max_bytes(&self) -> u64 {
        self.max_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_max_bytes(&self, bytes: u64) {
        self.max_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Whether so much waits that a paused recording would not go on.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.index().removable_bytes() > self.max_bytes() / 4 * 3
    }

    pub(crate) fn is_full(&self) -> bool {
        self.index().removable_bytes() > self.max_bytes()
    }

    pub(crate) fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock()
    }

    /// Appends a group, or nothing. It must continue the spool, or begin with a base; then it replaces what it doesn't continue.
    pub(crate) fn append(&self, frames: &[Frame], checkpoint: Vec<u8>) -> Result<()> {
        let mut index = self.index();
        let Some(first) = frames.first() else { return Ok(()) };
        if first.previous_id() != index.last_id() {
            ensure!(first.header.kind == Kind::Base, "batch {} doesn't continue the journal", first.position.batch);
            self.clear(&mut index)?;
        }
        let max_file_bytes = FILE_BYTES.min(self.max_bytes() / MIN_FILES);
        let (file, file_offset) = match index.batches.back() {
            Some(last) if last.end_byte < max_file_bytes => (last.file, last.end_byte),
            _ => (first.position.batch, 0),
        };
        let mut bytes = if file_offset == 0 { MAGIC.to_vec() } else { Vec::new() };
        let mut places = Vec::new();
        for (frame_index, frame) in frames.iter().enumerate() {
            let start = file_offset + bytes.len() as u64;
            frame.put(&mut bytes);
            let ends_group = frame_index + 1 == frames.len();
            let trailer = if ends_group { Some(checkpoint.clone()) } else { None };
            seal(&trailer.encode(), &mut bytes);
            places.push(start..file_offset + bytes.len() as u64);
        }
        let written = self.write(index.last_file.clone(), file, file_offset, &bytes);
        index.last_file = Some(written.with_context(|| format!("can't write to {}", self.directory.display()))?);
        for (frame, place) in frames.iter().zip(places) {
            index.add_batch(frame, file, place);
        }
        index.checkpoint = checkpoint;
        self.wake();
        Ok(())
    }

    fn write(
        &self,
        last_file: Option<Arc<File>>,
        file: u64,
        file_offset: u64,
        bytes: &[u8],
    ) -> std::io::Result<Arc<File>> {
        let open = match last_file {
            Some(last_file) if file_offset > 0 => last_file,
            last_file => {
                if let Some(last_file) = last_file {
                    last_file.sync_data()?;
                }
                let new = File::create(self.path(file))?;
                quorate_stdx::file::sync_directory(&self.directory)?;
                Arc::new(new)
            }
        };
        if let Err(error) = open.write_all_at(bytes, file_offset) {
            open.set_len(file_offset)?;
            return Err(error);
        }
        Ok(open)
    }

    /// Makes all batches durable. Returns [`Index::last_id`].
    pub(crate) fn sync(&self) -> Result<BatchId> {
        let mut index = self.index();
        let last_id = index.last_id();
        if let Some(open) = index.last_file.clone()
            && index.last_synced < last_id.number
        {
            MutexGuard::unlocked(&mut index, || open.sync_data())
                .with_context(|| format!("can't sync {}", self.directory.display()))?;
            // Another thread may have synced later batches while the lock was free.
            index.last_synced = index.last_synced.max(last_id.number);
        }
        Ok(last_id)
    }

    /// As [`Spool::read`], up to the newest batch.
    pub(crate) fn read_to_newest(&self, after: u64, enough_bytes: usize) -> Result<Vec<Frame>> {
        self.read(after, u64::MAX, enough_bytes)
    }

    /// The batches behind `after`, up to `last`. It stops when they have `enough_bytes`, and at the end of a file.
    pub(crate) fn read(&self, after: u64, last: u64, enough_bytes: usize) -> Result<Vec<Frame>> {
        let synced = self.sync()?;
        let last = last.min(synced.number);
        let index = self.index();
        ensure!(index.has_all_after(after), "the batches after {after} are no longer in {}", self.directory.display());
        let Some(&first) = index.get(after + 1).filter(|first| first.number <= last) else { return Ok(Vec::new()) };
        let mut last_read = first;
        let mut read_bytes = first.uncompressed_bytes as usize;
        while let Some(next) = index.get(last_read.number + 1) {
            // A derivation begins a batch even within a transaction, whose parts a standby should apply together.
            let is_cut_short =
                last_read.kind == Kind::Partial && (last_read.uncompressed_bytes as usize) < Batch::USUAL_BYTES;
            let limit = if is_cut_short { enough_bytes.saturating_mul(4) } else { enough_bytes };
            if next.file != first.file || next.number > last || read_bytes >= limit {
                break;
            }
            last_read = *next;
            read_bytes += next.uncompressed_bytes as usize;
        }
        let path = self.path(first.file);
        let mut bytes = vec![0; (last_read.end_byte - first.start_byte) as usize];
        // Under the lock, no trim can remove the file. Once it is open, the read needs no lock.
        let file = File::open(&path);
        drop(index);
        file.and_then(|file| file.read_exact_at(&mut bytes, first.start_byte))
            .with_context(|| format!("can't read {}", path.display()))?;
        let mut rest = &bytes[..];
        let damaged = || format!("{} is damaged. Stop this process, and remove that directory", path.display());
        let mut frames = Vec::new();
        for _ in first.number..=last_read.number {
            let (frame, _) = take_stored(&mut rest).with_context(damaged)?;
            frames.push(frame);
        }
        Ok(frames)
    }

    /// The functions and users as of this batch; `None` if they have left the spool.
    pub(crate) fn catalog_at(&self, number: u64) -> Result<Option<Catalog>> {
        let Some(batch) = self.index().last_catalog_until(number) else { return Ok(None) };
        Ok(self.read(batch - 1, batch, Spool::NO_BYTE_LIMIT)?.pop().and_then(|frame| frame.header.catalog))
    }

    /// It rises with each append, and with [`Spool::wake`].
    pub(crate) fn version(&self) -> u64 {
        *self.version.lock()
    }

    /// Waits for a later version, or for `limit`.
    pub(crate) fn await_change(&self, seen_version: u64, limit: Duration) {
        self.changed.wait_while_for(&mut self.version.lock(), |version| *version == seen_version, limit);
    }

    pub(crate) fn wake(&self) {
        *self.version.lock() += 1;
        self.changed.notify_all();
    }

    /// Removes the files that have only batches before `number`. The last file stays, because it has the checkpoint.
    pub(crate) fn trim_before(&self, number: u64) -> Result<()> {
        let mut index = self.index();
        let first_kept = number.min(index.last_synced);
        let Some(first_kept_file) = index.get(first_kept).map(|batch| batch.file) else { return Ok(()) };
        while let Some(&StoredBatch { file, .. }) = index.batches.front()
            && file < first_kept_file
        {
            fs::remove_file(self.path(file)).with_context(|| format!("can't remove {}", self.path(file).display()))?;
            while let Some(batch) = index.batches.pop_front_if(|batch| batch.file == file) {
                index.total_bytes -= batch.end_byte - batch.start_byte;
            }
            let last_dropped = index.number_before_first();
            index.catalog_batches.retain(|batch| *batch > last_dropped);
        }
        Ok(())
    }

    pub(crate) fn remove_batches(&self) -> Result<()> {
        self.clear(&mut self.index())
    }

    fn clear(&self, index: &mut Index) -> Result<()> {
        *index = Index::default();
        for file in numbers_in_directory(&self.directory, "batch-")? {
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
        let BatchId { number: last, checksum: mut previous } = spool.index().last_id();
        let frames = Vec::from_iter((last + 1..=last + count).map(|batch| {
            let frame = Frame::new(Position { journal: 1, batch }, previous, Header::default(), b"entries").unwrap();
            previous = frame.checksum;
            frame
        }));
        spool.append(&frames, vec![checkpoint]).unwrap();
    }

    #[test]
    fn a_file_that_is_cut_anywhere_keeps_whole_groups_with_their_checkpoint() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Spool::open(directory.path(), 1, 1 << 20).unwrap();
        let spool = open();
        append(&spool, 1, 7);
        let first = spool.index().get(1).unwrap().end_byte as usize;
        append(&spool, 2, 8);
        let bytes = fs::read(spool.path(1)).unwrap();
        for length in (0..bytes.len()).step_by(7) {
            fs::write(spool.path(1), &bytes[..length]).unwrap();
            let spool = open();
            let kept = usize::from(length >= first);
            assert_eq!(spool.index().checkpoint, vec![7; kept]);
            append(&spool, 1, 9);
            assert_eq!(open().read_to_newest(0, Spool::NO_BYTE_LIMIT).unwrap().len(), kept + 1);
        }
    }

    #[test]
    fn trimming_keeps_the_named_batch_and_a_missing_file_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let spool = Spool::open(directory.path(), 1, 16).unwrap();
        for _ in 0..5 {
            append(&spool, 2, 0);
        }
        spool.sync().unwrap();
        spool.trim_before(4).unwrap();
        assert_eq!(spool.index().number_before_first(), 2);
        assert!(spool.read(1, 9, 1).is_err());
        fs::remove_file(spool.path(5)).unwrap();
        assert!(Spool::open(directory.path(), 1, 16).is_err());
    }
}
