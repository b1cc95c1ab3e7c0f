//! How much of the replication log the append-only file has. Network threads read this before they send replies, and
//! `persist/aof.rs` writes it.
//!
//! Offsets of the log start again with another history. So threads that wait for the disk compare *marks*:
//! numbers of bytes in the log since the process started. Marks never decrease.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::Thread;

use parking_lot::Mutex;
use quorate_replication::wire::{DISK_FULL, Request};
use quorate_replog::ReplicationLog;
use quorate_stdx::{Mono, Offset};

use super::disk_watch::{DiskState, DiskWatch};

/// See the module's text.
#[derive(Default)]
pub struct DiskMarks {
    /// Whether the log is written to a file.
    pub follows_log: AtomicBool,
    /// Whether replies wait for the disk.
    pub holds_replies_back: AtomicBool,
    /// The mark up to which the log is written to the file.
    pub written_mark: AtomicU64,
    /// The mark before which all writes are on disk.
    pub durable_mark: AtomicU64,
    /// Added to an offset of the log, wrapping, to get its mark. Changes only while a thread has exclusive access.
    pub mark_shift: AtomicU64,
    /// The log fits on the disk up to this mark. Valid unless the published room is ample.
    pub room_mark: AtomicU64,
    /// Whether only the reserve of the disk is left.
    pub is_full: AtomicBool,
    /// Microseconds of the first write and fsync that has ended since the last report of the sync set; else 0.
    pub fsync_micros: AtomicU64,
    /// The thread that syncs the file.
    pub syncer: OnceLock<Thread>,
    pub watch: DiskWatch,
    /// Network threads that keep replies until more of the log is on disk.
    waiting_workers: Mutex<Vec<usize>>,
}

impl DiskMarks {
    /// Whether the log is written to a file. If not, network threads have nothing to do for it.
    #[inline]
    pub fn follows_log(&self) -> bool {
        // The flag publishes the first marks to the syncing thread, which exclusive access doesn't stop.
        self.follows_log.load(Ordering::Acquire)
    }

    #[inline]
    pub fn holds_replies_back(&self) -> bool {
        self.holds_replies_back.load(Ordering::Relaxed)
    }

    /// Whether the disk hangs. The observers' thread asks often enough for all others.
    pub fn state(&self, now: Mono) -> DiskState {
        self.watch.look(now, self.holds_replies_back())
    }

    /// The mark of the log's end.
    pub fn end_mark(&self, replog: &ReplicationLog) -> u64 {
        replog.end().0.wrapping_add(self.mark_shift.load(Ordering::Relaxed))
    }

    /// The mark of `end`, if replies that show the log up to there must still wait for the disk.
    pub fn unsynced_mark(&self, end: Offset) -> Option<u64> {
        let shift = self.mark_shift.load(Ordering::Relaxed);
        // An offset from before the start of the process has no mark.
        let durable_end = self.durable_mark().wrapping_sub(shift);
        (self.holds_replies_back() && durable_end < end.0).then(|| end.0.wrapping_add(shift))
    }

    /// The mark up to which the log is on disk.
    pub fn durable_mark(&self) -> u64 {
        self.durable_mark.load(Ordering::Acquire)
    }

    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Encodes an acknowledgement with further `words`. Its last ones say whether the disk is full.
    pub fn encode(&self, ack: &Request, words: &[&str], out: &mut Vec<u8>) {
        if self.is_full() { ack.encode_with(&[words, &DISK_FULL].concat(), out) } else { ack.encode_with(words, out) }
    }

    pub fn wake_syncer(&self) {
        if let Some(thread) = self.syncer.get() {
            thread.unpark();
        }
    }

    /// Registers a network thread that keeps replies until the log is on disk up to `mark`. Returns false if it needn't
    /// wait any more.
    #[must_use = "if it returns false, the thread must send its replies itself"]
    pub fn await_durable(&self, worker: usize, mark: u64) -> bool {
        if self.allows_replies_at(mark) {
            return false;
        }
        let mut waiting = self.waiting_workers.lock();
        if !waiting.contains(&worker) {
            waiting.push(worker);
        }
        drop(waiting);
        self.wake_syncer();
        // The order matters: the syncing thread publishes its progress first, and then reads the list of waiting
        // threads.
        self.holds_replies_back() && self.durable_mark() < mark
    }

    /// Whether replies that wait for `mark` may be sent.
    pub fn allows_replies_at(&self, mark: u64) -> bool {
        self.durable_mark() >= mark || !self.holds_replies_back()
    }

    /// Takes the network threads that wait. The caller tells them to check their replies again.
    pub fn take_waiting_workers(&self) -> Vec<usize> {
        std::mem::take(&mut *self.waiting_workers.lock())
    }
}
