//! The facts from which later events are made.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::thread::Thread;

use parking_lot::Mutex;
use quorate_stdx::Mono;

#[derive(Default)]
pub struct Recorder {
    /// When the stream of our primary ended, unless it flows again.
    pub(super) link_lost_at: Mutex<Option<Mono>>,
    /// The beginning of the pause of writes that this new primary is about to end.
    pub(super) paused_since: Mutex<Option<Mono>>,
    pub(super) watcher: OnceLock<Thread>,
    /// The mean wait of replies for the sync set in the last second, in microseconds; 0 if none has waited.
    pub recent_wait: AtomicU64,
}
