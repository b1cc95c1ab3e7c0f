//! Writes the log to the last increment.
//!
//! A write begins and ends between two requests, and is undone if it fails. So the file always ends with a complete
//! request, unless the machine crashes during a write. Only [zeros](super::zeros) may follow it.

use std::fs::File;
use std::io::{self, ErrorKind, IoSlice, Write};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use quorate_formats::aof::{Annotation, SELECT, Unsealed};
use quorate_replog::{Position, ReplicationLog, Stretch};
use quorate_stdx::{Offset, UnixMs};
use rustix::fs::{Advice, fadvise};

use super::zeros::{Zeros, warn_if_left};
use crate::data::published::Role;
use crate::persist::Storage;

/// Bytes of the log to write at a time.
const PIECE: usize = 1 << 20;
/// Most slices in one system call.
const SLICES: usize = 64;
/// Most bytes of the file that stay in the kernel's cache when they are on disk. Only a start reads them again.
const CACHED: u64 = 4 << 20;

/// An increment that follows the log.
pub(super) struct Writer {
    file: Arc<File>,
    /// Position in the log up to which the file is written.
    position: Arc<Position>,
    /// Length of the file in bytes, without its zeros.
    size: u64,
    /// Bytes of it that are known to be on disk.
    synced_size: u64,
    /// Bytes of it up to the last write that has more than the count of skipped bytes.
    content_size: u64,
    /// The offset behind its last request, if only skipped bytes have followed.
    skips_from: Option<Offset>,
    /// Bytes that the last sync has added to these.
    last_commit: u64,
    /// Bytes before the first write that this writer has announced in the file.
    announced_at: Option<u64>,
    zeros: Zeros,
    /// Total length of the files before it, in bytes.
    size_before: u64,
    /// Bytes to write before the next request.
    head: Vec<u8>,
    /// Bytes of the log that were left out since the last request.
    skipped: u64,
    /// Ranges of the log to leave out, as far as they are known.
    asides: Vec<Range<Offset>>,
    /// Offsets where the word SELECT begins, as far as they are known.
    selects: Vec<Offset>,
    /// `None` if the file gets no seals. It is empty between two writes.
    unsealed: Option<Unsealed>,
    /// The last timestamp in the file, in seconds since the Unix epoch.
    noted_second: i64,
    /// Whether the file may end with bytes of a failed write.
    torn: bool,
    /// The file has a gap or is lost, so the log is discarded until a repair begins.
    is_abandoned: bool,
    /// Earlier files that may not be completely on disk.
    retired: Vec<Arc<File>>,
}

/// The files that may not be completely on disk, the oldest first.
pub(super) struct Unsynced {
    pub(super) files: Vec<Arc<File>>,
    /// Length of the last one in bytes.
    size: u64,
    /// Bytes of it that were on disk before.
    synced_size: u64,
}

impl Unsynced {
    /// Frees the cache of the last file after its sync, in steps of [`CACHED`].
    pub(super) fn release_cache(&self) {
        if self.size / CACHED > self.synced_size / CACHED
            && let Some(file) = self.files.last()
        {
            release_cache(file, self.size);
        }
    }
}

/// Lets the kernel reuse the cached pages of a file with `size` bytes, but not the last one, which the next write needs. Pages that
/// are not on disk yet stay, and the kernel begins to write them.
fn release_cache(file: &File, size: u64) {
    if let Some(length) = NonZeroU64::new(size / CACHED * CACHED) {
        // It is only advice.
        let _ = fadvise(file, 0, Some(length), Advice::DontNeed);
    }
}

impl Writer {
    /// Writes the log from its current end on to `file`, which has `size` bytes on disk.
    pub(super) fn new(storage: &Storage, file: File, size: u64, size_before: u64) -> Writer {
        let replog = &storage.replog;
        let position = replog.read_from(replog.end()).expect("the log's end can be read from");
        replog.keep_notes(true);
        Writer {
            file: Arc::new(file),
            position,
            size,
            synced_size: size,
            content_size: size,
            skips_from: None,
            last_commit: 0,
            announced_at: None,
            zeros: Zeros::default(),
            size_before,
            head: Vec::new(),
            skipped: 0,
            asides: Vec::new(),
            selects: Vec::new(),
            unsealed: storage.commit_point.is_on().then(Unsealed::default),
            noted_second: 0,
            torn: false,
            is_abandoned: false,
            retired: Vec::new(),
        }
    }

    /// Overwrites the zeros that the last process has left.
    pub(super) fn with_zeros(self, zeros: Zeros) -> Writer {
        Writer { zeros, ..self }
    }

    /// Continues in another file, which is empty: a new base holds everything before this moment.
    pub(super) fn switch(&mut self, file: File) {
        let before = std::mem::replace(&mut self.file, Arc::new(file));
        self.retired.push(before);
        self.size_before += std::mem::take(&mut self.size);
        self.synced_size = 0;
        self.content_size = 0;
        self.announced_at = None;
        self.zeros = Zeros::default();
        self.head.clear();
        self.skipped = 0;
        self.noted_second = 0;
        self.torn = false;
    }

    /// Discards the log from now on.
    pub(super) fn abandon(&mut self) {
        self.is_abandoned = true;
        self.retired.clear();
        // A removed file keeps its blocks while it is open, and the repair may need them.
        if self.file.metadata().is_ok_and(|metadata| metadata.nlink() == 0) {
            let _ = self.file.set_len(0);
        }
    }

    /// Like [`Writer::switch`], after the file was abandoned.
    pub(super) fn resume(&mut self, file: File) {
        self.switch(file);
        self.retired.clear();
        self.is_abandoned = false;
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    /// The file that gets the log, unless it is abandoned.
    pub(super) fn file(&self) -> Option<Arc<File>> {
        (!self.is_abandoned).then(|| Arc::clone(&self.file))
    }

    /// Length of that file in bytes, without its zeros.
    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Whether our own writes explain the end of the file, which has `length` bytes.
    pub(super) fn explains(&mut self, length: u64) -> bool {
        let is_right = length == self.zeros.file_length(self.size) || (self.torn && length > self.size);
        is_right && self.zeros.check(&self.file, self.size)
    }

    /// Adds zeros to the file, if they are due.
    pub(super) fn prepare(&mut self) -> io::Result<()> {
        let has_announcement_on_disk = self.announced_at.is_some_and(|at| at < self.synced_size);
        if !has_announcement_on_disk || self.torn || self.is_abandoned {
            return Ok(());
        }
        self.zeros.extend(&self.file, self.size, self.last_commit)
    }

    /// Cuts the zeros off. The next sync makes that durable.
    pub(super) fn remove_zeros(&mut self) -> io::Result<()> {
        if self.is_abandoned { Ok(()) } else { self.zeros.remove(&self.file, self.size) }
    }

    /// Like [`Writer::remove_zeros`], and this file gets no further ones. Returns whether it ever had some.
    pub(super) fn stop_preparing(&mut self) -> io::Result<bool> {
        self.zeros.stop();
        self.remove_zeros()?;
        Ok(self.zeros.are_in_use())
    }

    /// Sets the length of the new base, which replaces all files before this one.
    pub(super) fn rebased(&mut self, size: u64) {
        self.size_before = size;
    }

    /// Selects the log's current database, because a new file is read from database 0 on.
    pub(super) fn select(&mut self, storage: &Storage) {
        let leads = storage.published().role == Role::Primary;
        if leads {
            storage.replog.force_select();
        }
        // A member that has started as a primary may still return to the middle of another's stream.
        let may_follow = !leads || storage.commit_point.is_on();
        let db = storage.stream.db();
        if may_follow && self.size == 0 && db.0 != 0 {
            quorate_resp::encode_request(&mut self.head, &[SELECT.as_slice(), db.0.to_string().as_bytes()]);
            // This request is not part of the history, so the position has to be stated again.
            self.note_position(&storage.position_lines());
        }
    }

    /// States the position of the next request in the history, with these annotations.
    pub(super) fn note_position(&mut self, position: &[u8]) {
        if !position.is_empty() {
            self.skipped = 0;
            self.head.extend_from_slice(position);
        }
    }

    pub(super) fn note_term(&mut self, record: quorate_stdx::TermRecord) {
        Annotation::Term(record).write(&mut self.head);
    }

    /// Continues at the beginning of a new log.
    pub(super) fn restart(&mut self, replog: &ReplicationLog, position: &[u8]) {
        self.asides.clear();
        self.selects.clear();
        replog.forget(&self.position);
        self.position = replog.read_from(replog.end()).expect("the log's end can be read from");
        self.note_position(position);
    }

    /// Stops following the log.
    pub(super) fn end(mut self, replog: &ReplicationLog) {
        warn_if_left(self.remove_zeros());
        replog.forget(&self.position);
    }

    /// Offset in the log up to which the file is written.
    pub(super) fn upto(&self) -> Offset {
        self.position.get()
    }

    /// Total length of all files in bytes.
    pub(super) fn total_size(&self) -> u64 {
        self.size_before + self.size
    }

    /// Whether the disk lacks only the length of requests that change no data, such as messages.
    pub(super) fn has_content_on_disk(&self) -> bool {
        self.content_size <= self.synced_size && self.retired.is_empty() && !self.is_abandoned
    }

    pub(super) fn skips_from(&self) -> Option<Offset> {
        self.skips_from
    }

    pub(super) fn unsynced(&self) -> Unsynced {
        let files = self.retired.iter().chain([&self.file]).cloned().collect();
        Unsynced { files, size: self.size, synced_size: self.synced_size }
    }

    /// Records that these files are on disk.
    pub(super) fn synced(&mut self, Unsynced { files, size, .. }: &Unsynced) {
        if !self.is_abandoned && files.last().is_some_and(|last| Arc::ptr_eq(last, &self.file)) {
            self.last_commit = size.saturating_sub(self.synced_size);
            self.synced_size += self.last_commit;
        }
        self.retired.retain(|retired| !files.iter().any(|file| Arc::ptr_eq(file, retired)));
    }

    /// Keeps the next process from appending behind pages that only the kernel's cache has.
    pub(super) fn cut_unsynced(&self) {
        // After an error, only the checksums can find these pages.
        let _ = self.file.set_len(self.synced_size);
    }

    /// Replaces the file for a test, and returns it.
    #[cfg(test)]
    pub(super) fn exchange_file(&mut self, file: Arc<File>) -> Arc<File> {
        std::mem::replace(&mut self.file, file)
    }

    /// Writes the new part of the log. `now` is the time to record, if any.
    pub(super) fn write(&mut self, replog: &ReplicationLog, now: Option<UnixMs>) -> io::Result<()> {
        if self.position.get() == replog.end() && self.head.is_empty() {
            return Ok(());
        }
        if self.torn && !self.is_abandoned {
            self.file.set_len(self.size)?;
            self.torn = false;
        }
        let start = self.size;
        let before = (self.size, self.head.clone(), self.skipped, self.noted_second);
        match self.write_all(replog, now) {
            Ok(upto) => {
                self.asides.retain(|aside| aside.end > upto);
                self.selects.retain(|word| *word >= upto);
                self.position.set(upto);
                // If another program has cut the file, this write has made it long again.
                self.zeros.check(&self.file, start);
                Ok(())
            }
            Err(error) => {
                (self.size, self.head, self.skipped, self.noted_second) = before;
                if let Some(unsealed) = &mut self.unsealed {
                    *unsealed = Unsealed::default();
                }
                self.torn = self.file.set_len(self.size).is_err();
                self.zeros.forget(self.size);
                Err(error)
            }
        }
    }

    fn write_all(&mut self, replog: &ReplicationLog, now: Option<UnixMs>) -> io::Result<Offset> {
        let mut at = self.position.get();
        loop {
            let stretch = replog.stretch_from(at, PIECE);
            if stretch.is_empty() {
                let needs_seal =
                    self.skipped > 0 || self.unsealed.as_ref().is_some_and(|unsealed| !unsealed.is_empty());
                if needs_seal || !self.head.is_empty() {
                    // The position must be in the file even if no request follows.
                    self.put(&[], needs_seal.then_some(at), None)?;
                }
                return Ok(at);
            }
            let end = stretch.end();
            self.asides.extend(replog.take_asides(end));
            self.selects.extend(replog.take_selects(end));
            let asides: Vec<Range<Offset>> = self.asides.iter().filter(|aside| aside.end > at).cloned().collect();
            for aside in asides.iter().filter(|aside| aside.start < end) {
                if aside.start > at {
                    self.put(&self.marked(&stretch, at..aside.start), Some(aside.start), now)?;
                    self.skips_from = None;
                }
                let from = aside.start.max(at);
                self.skips_from.get_or_insert(from);
                at = aside.end.min(end);
                self.skipped += at.0 - from.0;
            }
            if at < end {
                // A full piece may end within a request.
                let seal_at = (stretch.len() < PIECE).then_some(end);
                self.put(&self.marked(&stretch, at..end), seal_at, now)?;
                self.skips_from = None;
                at = end;
                if seal_at.is_none() && self.zeros.are_in_use() {
                    // Replies wait for the disk, so it should begin with a large write before its sync.
                    release_cache(&self.file, self.size);
                }
            }
        }
    }

    /// The requests in `range`, with our spelling of SELECT.
    fn marked<'s>(&self, stretch: &'s Stretch, range: Range<Offset>) -> Vec<&'s [u8]> {
        let mut slices = Vec::new();
        let mut at = range.start;
        for &word in &self.selects {
            // The stretch may end within the word.
            let from = word.max(at);
            let to = word.advance(SELECT.len()).min(range.end);
            if from < to {
                slices.extend(stretch.slices_between(at..from));
                slices.push(&SELECT[(from.0 - word.0) as usize..(to.0 - word.0) as usize]);
                at = to;
            }
        }
        slices.extend(stretch.slices_between(at..range.end));
        slices
    }

    /// Adds requests to the checksum. Returns the line of the seal at the offset `seal_at`, if one is due.
    fn seal(&mut self, requests: &[&[u8]], seal_at: Option<Offset>) -> Vec<u8> {
        let mut line = Vec::new();
        let Some(unsealed) = &mut self.unsealed else { return line };
        for slice in requests {
            unsealed.add(slice);
        }
        if let Some(end) = seal_at {
            Annotation::Seal(std::mem::take(unsealed).seal(end)).write(&mut line);
        }
        line
    }

    /// Writes requests with the annotations that are due. Their seal shares their system call, so that a kill rarely parts them.
    fn put(&mut self, requests: &[&[u8]], seal_at: Option<Offset>, now: Option<UnixMs>) -> io::Result<()> {
        let is_only_skip = requests.is_empty() && self.head.is_empty();
        if self.skipped > 0 {
            Annotation::Skipped(self.skipped).write(&mut self.head);
            self.skipped = 0;
        }
        if let Some(now) = now
            && now.seconds() > self.noted_second
        {
            self.noted_second = now.seconds();
            Annotation::Time(self.noted_second).write(&mut self.head);
        }
        let has_content = seal_at.is_some() || !requests.is_empty();
        if has_content && self.unsealed.as_ref().is_some_and(Unsealed::is_empty) {
            Annotation::Synced(self.synced_size).write(&mut self.head);
            self.announced_at.get_or_insert(self.size);
        }
        let head = std::mem::take(&mut self.head);
        let seal = self.seal(requests, seal_at);
        if self.is_abandoned {
            return Ok(());
        }
        let mut slices: Vec<&[u8]> = Vec::with_capacity(requests.len() + 2);
        slices.push(&head);
        slices.extend_from_slice(requests);
        slices.push(&seal);
        slices.retain(|slice| !slice.is_empty());
        for some in slices.chunks(SLICES) {
            let mut left: Vec<IoSlice<'_>> = some.iter().map(|slice| IoSlice::new(slice)).collect();
            let mut left = left.as_mut_slice();
            while !left.is_empty() {
                match self.write_some(left) {
                    Ok(0) => return Err(ErrorKind::WriteZero.into()),
                    Ok(count) => {
                        self.size += count as u64;
                        IoSlice::advance_slices(&mut left, count);
                    }
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
        }
        if !is_only_skip {
            self.content_size = self.size;
        }
        Ok(())
    }

    fn write_some(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.zeros.are_in_use() {
            Ok(rustix::io::pwritev(&*self.file, slices, self.size)?)
        } else {
            (&*self.file).write_vectored(slices)
        }
    }
}
