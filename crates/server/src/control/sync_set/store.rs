//! Writes the states of the sync set to its file, with or without waiting for the disk.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_syncset::Saved;

use super::file::VotesFile;
use crate::data::replication::disk_watch::DiskCall;
use crate::data::state::Data;
use crate::os::log;
use crate::os::process::plain;
use crate::os::writer::Writer;

/// Time between two attempts to write the file.
const WRITE_RETRY: Duration = Duration::from_millis(100);

/// A state for the thread that writes the file. Later states have higher numbers.
pub(super) struct NumberedState {
    pub(super) number: u64,
    pub(super) saved: Saved,
}

pub(super) struct Store {
    shared: Arc<Shared>,
    writer: Writer<NumberedState>,
}

struct Shared {
    data: Arc<Data>,
    file: Arc<Mutex<VotesFile>>,
    /// The number of the state in the file.
    saved_number: AtomicU64,
}

impl Store {
    /// # Errors
    /// The operating system has no thread left.
    pub(super) fn start(data: &Arc<Data>, file: Arc<Mutex<VotesFile>>) -> io::Result<Store> {
        let shared = Arc::new(Shared { data: Arc::clone(data), file, saved_number: AtomicU64::new(0) });
        let for_writer = Arc::clone(&shared);
        let writer = Writer::start("sync-set-conf", move |state| for_writer.save(&state))?;
        Ok(Store { shared, writer })
    }

    /// Returns whether the state is durable.
    pub(super) fn store(&self, number: u64, saved: &Saved) -> bool {
        self.shared.write(DiskCall::Store, number, saved)
    }

    /// Returns at once. The sync set's thread is woken when the state is durable.
    pub(super) fn save(&self, number: u64, saved: Saved) {
        self.writer.write(NumberedState { number, saved });
    }

    pub(super) fn saved_number(&self) -> u64 {
        self.shared.saved_number.load(Ordering::Acquire)
    }
}

impl Shared {
    /// Tries until the state is durable or the server stops. Then wakes the sync set's thread.
    fn save(&self, state: &NumberedState) {
        loop {
            let is_durable = self.write(DiskCall::Save, state.number, &state.saved);
            if is_durable || self.data.stopping.load(Ordering::Acquire) {
                break;
            }
        }
        self.data.drivers().wake_sync_set();
    }

    /// Returns whether the state is durable. After a failure, it pauses before it returns.
    fn write(&self, call: DiskCall, number: u64, saved: &Saved) -> bool {
        let written = self.data.disk.watch.during(call, || {
            let mut file = self.file.lock();
            if self.saved_number.load(Ordering::Acquire) < number {
                file.write(saved)?;
                self.saved_number.store(number, Ordering::Release);
            }
            io::Result::Ok(())
        });
        let Err(error) = written else { return true };
        let name = self.file.lock().path().display().to_string();
        let error = plain(&error);
        log::warning(&format!("Can't write {name}: {error}. This server can't vote or lead until that works"));
        std::thread::sleep(WRITE_RETRY);
        false
    }
}
