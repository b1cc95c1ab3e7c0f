//! Detects a disk that hangs. A call that the kernel never ends gives no error, so other threads count the calls that begin and end.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_stdx::Mono;

use crate::data::stats::progress::LOOKED_AWAY;
use crate::data::stats::sync_times::SyncTimes;

/// A call that takes this long hangs. After each call of a slow disk, a Sentinel has this time for a good PING, and it asks once a
/// second.
pub const HUNG_AFTER: Duration = Duration::from_secs(2);

/// The work for which a thread calls the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskCall {
    /// A write to the append-only file.
    Append,
    /// An fsync of that file.
    Sync,
    /// The sync set's thread waits for its file, and renews no lease meanwhile.
    Store,
    /// A write of nodes.conf or of the sync set's file that no client waits for.
    Save,
}

const CALLS: [DiskCall; 4] = [DiskCall::Append, DiskCall::Sync, DiskCall::Store, DiskCall::Save];

/// The state of the disk, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskState {
    Works,
    /// A call hangs, but writes are still answered.
    Hangs,
    /// A call hangs, and replies wait for it.
    BlocksWrites,
}

#[derive(Default)]
pub struct DiskWatch {
    begun_calls: [AtomicU64; CALLS.len()],
    ended_calls: [AtomicU64; CALLS.len()],
    seen: Mutex<Seen>,
    pub sync_times: SyncTimes,
}

#[derive(Default)]
struct Seen {
    /// By [`DiskCall`]; `None` if no call of that kind is under way.
    pending: [Option<Pending>; CALLS.len()],
    looked_at: Mono,
}

#[derive(Clone, Copy)]
struct Pending {
    /// Number of calls that have ended.
    ended: u64,
    /// That number is the same since then.
    since: Mono,
}

impl DiskWatch {
    /// Counts `work` as one call.
    pub fn during<R>(&self, call: DiskCall, work: impl FnOnce() -> R) -> R {
        self.begun_calls[call as usize].fetch_add(1, Ordering::Relaxed);
        let result = work();
        self.ended_calls[call as usize].fetch_add(1, Ordering::Relaxed);
        result
    }

    /// Must be called at least twice a second. `syncs_each_write` is whether replies wait for an fsync.
    pub fn look(&self, now: Mono, syncs_each_write: bool) -> DiskState {
        let mut seen = self.seen.lock();
        let looked_away = now.since(seen.looked_at) > LOOKED_AWAY;
        // Another thread may have looked with a later time.
        seen.looked_at = now.max(seen.looked_at);
        let mut state = DiskState::Works;
        for (call, pending) in CALLS.into_iter().zip(&mut seen.pending) {
            let ended = self.ended_calls[call as usize].load(Ordering::Relaxed);
            let begun = self.begun_calls[call as usize].load(Ordering::Relaxed);
            if begun <= ended {
                *pending = None;
                continue;
            }
            let since = match *pending {
                Some(before) if before.ended == ended && !looked_away => before.since,
                _ => now,
            };
            *pending = Some(Pending { ended, since });
            if now.since(since) >= HUNG_AFTER {
                let blocks = match call {
                    DiskCall::Append | DiskCall::Store => true,
                    DiskCall::Sync => syncs_each_write,
                    DiskCall::Save => false,
                };
                state = state.max(if blocks { DiskState::BlocksWrites } else { DiskState::Hangs });
            }
        }
        state
    }
}
