//! Zeros ahead of the writer. The fdatasync of a write that overwrites them stores no new length and no new blocks.
//!
//! A crash may keep any sector of such a write, and only a seal tells which writes are whole. The rules keep a start as strict as it
//! is with files that only grow:
//!
//! - A file gets zeros only when an announced write of it is on disk. So the audit always knows that seals must follow.
//! - Only the last increment has zeros. They are gone from the disk before a manifest names the next one.
//! - With `aof-load-truncated no` there are none, because they look like lost writes.
//!
//! The zeros lie within the reserve of [`super::space`], so they take no room.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use quorate_config::Config;
pub(super) use quorate_formats::aof::filled_length;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

use super::space::{self, Space};
use super::{Aof, waits_for_disk};
use crate::data::replication::disk_watch::DiskCall;
use crate::os::log;
use crate::os::process::plain;
use crate::persist::Storage;

/// Bytes of zeros to add at a time. They reach the disk with the next commit, which must not take much longer for it.
const STEP: u64 = 256 << 10;
/// Most bytes of a commit that gains from zeros. For a larger one, writing its blocks twice costs more than storing a length.
const SMALL_COMMIT: u64 = 32 << 10;
/// Bytes of one system call. Larger writes get larger folios in the kernel's cache, which each commit would have to walk.
const PAGE: usize = 4096;

/// The zeros of the file that gets the log. The `size` in its methods is the number of bytes before them.
#[derive(Default)]
pub(super) struct Zeros {
    /// Their end in the file, which the writer may have passed; `None` while the file is open for appending.
    end: Option<u64>,
    /// The file gets no further ones.
    is_stopped: bool,
    /// Another program has cut or replaced the file, and a later write may have hidden that from its length.
    has_lost_bytes: bool,
}

impl Zeros {
    /// Whether writes must name their place in the file.
    pub(super) fn are_in_use(&self) -> bool {
        self.end.is_some()
    }

    /// The length of the file in bytes.
    pub(super) fn file_length(&self, size: u64) -> u64 {
        self.end.map_or(size, |end| end.max(size))
    }

    /// Notes that `file` has zeros up to byte `end`.
    pub(super) fn take_over(&mut self, file: &File, end: u64) -> io::Result<()> {
        if self.end.is_none() {
            fcntl_setfl(file, fcntl_getfl(file)? - OFlags::APPEND)?;
        }
        self.end = Some(end);
        Ok(())
    }

    /// Adds zeros if another commit like the last one, which had `commit` bytes, needs them soon.
    pub(super) fn extend(&mut self, file: &File, size: u64, commit: u64) -> io::Result<()> {
        let mut end = self.file_length(size);
        if self.is_stopped || commit > SMALL_COMMIT || end - size >= SMALL_COMMIT {
            return Ok(());
        }
        if file.metadata()?.len() != end {
            // The next inspection must still see the other program's length.
            return Ok(());
        }
        self.take_over(file, end)?;
        for _ in 0..STEP / PAGE as u64 {
            end += file.write_at(&[0; PAGE][end as usize % PAGE..], end)? as u64;
            self.end = Some(end);
        }
        Ok(())
    }

    pub(super) fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Notes that the file has been cut at `size`.
    pub(super) fn forget(&mut self, size: u64) {
        self.end = self.end.map(|_| size);
    }

    /// Cuts the zeros off, and keeps the reserve.
    pub(super) fn remove(&mut self, file: &File, size: u64) -> io::Result<()> {
        if !self.are_in_use() {
            return Ok(());
        }
        if !self.check(file, size) {
            return Err(io::Error::other("another program has changed the append-only file"));
        }
        if file.metadata()?.len() > size {
            let reserved = space::reserved(file, size);
            file.set_len(size)?;
            // If another program was quicker, the next look at the disk finds it full.
            let _ = space::reserve(file, size, reserved);
        }
        self.forget(size);
        Ok(())
    }

    /// Whether the file has passed all checks so far. This one looks for the line feed that ends its first `size` bytes.
    pub(super) fn check(&mut self, file: &File, size: u64) -> bool {
        let mut last = [0];
        // An error proves nothing.
        if self.are_in_use() && size > 0 && file.read_at(&mut last, size - 1).is_ok() && last != *b"\n" {
            self.has_lost_bytes = true;
        }
        !self.has_lost_bytes
    }
}

/// Whether the settings allow zeros in a file with seals.
pub(super) fn are_allowed(config: &Config) -> bool {
    waits_for_disk(config) && config.append_only.load_truncated
}

impl Aof {
    /// Prepares the file for the next commits, after the replies of the last one are released.
    pub(super) fn prepare(&self, storage: &Storage) {
        if !storage.commit_point.is_on() || self.is_about_to_stop(storage) {
            return;
        }
        // The settings are read under the lock, because a change of them removes the zeros only once.
        if let Some(writer) = &mut *self.writer.lock()
            && are_allowed(&storage.config.load())
        {
            // Without zeros, the next write makes the file longer, and reports the error if it lasts.
            let _ = self.marks.watch.during(DiskCall::Append, || writer.prepare());
        }
    }

    /// Cuts the zeros off, which Redis doesn't read. The file gets no further ones.
    pub(super) fn remove_zeros_at_exit(&self, storage: &Storage) {
        if Space::measure(storage).is_some_and(|space| space.free == 0) {
            // A cut frees the reserve, and only root might get it back. The next start needs it to serve reads.
            return;
        }
        if let Some(writer) = &mut *self.writer.lock() {
            warn_if_left(writer.stop_preparing().map(drop));
        }
    }
}

/// Logs a failed removal. Zeros that stay endanger no write.
pub(super) fn warn_if_left(removal: io::Result<()>) {
    if let Err(error) = removal {
        log::warning(&format!(
            "Can't cut the zeros off the append-only file: {}. Quorate reads it with them, but Redis does not",
            plain(&error)
        ));
    }
}
