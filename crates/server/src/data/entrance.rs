//! The entrance to the replication log for the server's own appends, which pass none of a request's gates.
//!
//! An append needs an open file, a write also needs room, and neither may fall within the moment of a snapshot. Exclusive access
//! keeps writes out of that moment. Heartbeats come from threads that must never wait for it, so they are put off instead.

use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use super::published::Loading;
use super::published::disk_room::DiskRoom;
use super::state::Data;

#[derive(Default)]
pub struct Entrance(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    /// The number of [`Hold`]s.
    holds: usize,
    asides: Vec<u8>,
}

/// The log stands still until this is dropped.
pub struct Hold<'d>(&'d Data);

impl Data {
    /// Sends the replicas a request that changes no data. The disk's reserve has room for it.
    pub fn append_own_aside(&self, request: &[u8]) {
        // The append-only file opens at the end of loading, and no replica connects before.
        if self.published().loading != Loading::No {
            return;
        }
        let mut waiting = self.entrance.0.lock();
        if waiting.holds > 0 {
            waiting.asides.extend_from_slice(request);
            return;
        }
        self.replog.append_aside(request);
        drop(waiting);
        self.replicas.flush(&self.replog);
    }

    /// Whether an active thread may now make a write of `bytes` that no client has asked for.
    pub fn admits_own_write(&self, bytes: u64) -> bool {
        let published = self.published();
        let is_open = published.loading == Loading::No && published.append_failure.is_none();
        let has_room = match published.disk_room {
            DiskRoom::Ample => true,
            DiskRoom::Scarce => self.fits_on_disk(bytes),
            DiskRoom::Full | DiskRoom::ReplicasFull => false,
        };
        // A replica takes over once it has exactly what we have.
        is_open && has_room && !published.handover
    }

    /// Whether a rare record of `bytes` fits. It may use the reserve, so that a full site can still be backed up or left.
    pub fn admits_own_record(&self, bytes: u64) -> bool {
        self.published().disk_room == DiskRoom::Ample || self.fits_on_disk(bytes)
    }

    /// Whether the log may grow by `bytes`. The answer counts only while the published room is not ample.
    pub fn fits_on_disk(&self, bytes: u64) -> bool {
        self.disk.end_mark(&self.replog) + bytes <= self.disk.room_mark.load(Ordering::Relaxed)
    }

    /// The caller keeps exclusive access until it drops the result.
    pub fn hold_log(&self) -> Hold<'_> {
        self.entrance.0.lock().holds += 1;
        Hold(self)
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        let Hold(data) = self;
        let mut waiting = data.entrance.0.lock();
        waiting.holds -= 1;
        let asides = std::mem::take(&mut waiting.asides);
        drop(waiting);
        if !asides.is_empty() {
            data.append_own_aside(&asides);
        }
    }
}
