//! The thread that syncs the append-only file: with `always` as soon as a client waits for it, with `everysec` once a
//! second. It also writes the parts of the log that network threads have not written.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_config::Fsync;
use quorate_keyspace::Member;

use super::Aof;
use crate::data::replication::disk_watch::DiskCall;
use crate::os::log;
use crate::persist::Storage;

/// How often to check for unwritten parts of the log.
const WRITE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The same while there is no append-only file.
const CHECK_INTERVAL_WITHOUT_FILE: Duration = Duration::from_secs(1);

/// Starts the thread. It ends soon after the server's `stopping` is set.
pub fn start(storage: &Arc<Storage>) -> io::Result<JoinHandle<()>> {
    let storage = Arc::clone(storage);
    let run = move || {
        // Only this thread sets it.
        let _ = storage.disk.syncer.set(std::thread::current());
        Syncer { member: storage.space.join(), storage, synced_at: Instant::now() }.run();
    };
    std::thread::Builder::new().name("aof-sync".to_owned()).spawn(run)
}

struct Syncer {
    storage: Arc<Storage>,
    member: Member,
    synced_at: Instant,
}

impl Syncer {
    fn run(mut self) {
        let storage = Arc::clone(&self.storage);
        let aof = &storage.aof;
        while !storage.stopping.load(Ordering::Acquire) {
            if aof.marks.follows_log() {
                self.turn();
            }
            let due = aof.marks.holds_replies_back() && aof.marks.durable_mark() < aof.marks.end_mark(&storage.replog);
            if !due {
                std::thread::park_timeout(if aof.marks.follows_log() {
                    WRITE_CHECK_INTERVAL
                } else {
                    CHECK_INTERVAL_WITHOUT_FILE
                });
            }
        }
    }

    fn turn(&mut self) {
        let storage = Arc::clone(&self.storage);
        let aof = &storage.aof;
        let settings = storage.config.load().append_only.clone();
        let mut fine = true;
        if aof.marks.written_mark.load(Ordering::Acquire) < aof.marks.end_mark(&storage.replog) {
            fine = aof.write(&storage);
        }
        let is_behind = aof.marks.durable_mark() < aof.marks.written_mark.load(Ordering::Acquire);
        let is_due = match settings.fsync {
            Fsync::Always => is_behind,
            Fsync::EverySecond => is_behind && self.synced_at.elapsed() >= Duration::from_secs(1),
            Fsync::No => false,
        };
        let is_spared = settings.no_fsync_on_rewrite && storage.persistence.is_walking();
        if fine && is_due && is_spared && aof.marks.holds_replies_back() {
            // With `no-appendfsync-on-rewrite`, replies wait only until the log is written.
            aof.marks.durable_mark.fetch_max(aof.marks.written_mark.load(Ordering::Acquire), Ordering::AcqRel);
            aof.tell(&storage);
        } else if fine && is_due && !is_spared {
            self.synced_at = Instant::now();
            fine = aof.sync(&storage);
            storage.drivers().on_disk_moved();
        }
        self.report(fine);
    }

    /// Reacts to a write error: blocks clients' writes until writing works again. With `always` the process exits.
    fn report(&mut self, fine: bool) {
        let aof = &self.storage.aof;
        let failure = aof.failure.lock().clone();
        let Some(failure) = failure else { return };
        if aof.marks.holds_replies_back() {
            log::warning("Can't recover from AOF write error when the AOF fsync policy is 'always'. Exiting...");
            std::process::exit(1);
        }
        let storage = &self.storage;
        if fine {
            log::warning("AOF write error looks solved, Redis can write again.");
            self.member.exclusively(|_| aof.recovered(storage));
        } else if storage.published().append_failure.is_none() {
            self.member.exclusively(|_| storage.publish(|next| next.append_failure = Some(failure.into())));
        }
    }
}

impl Aof {
    /// Syncs the written part of the log, and tells the waiting threads. Returns whether that worked.
    pub(super) fn sync(&self, storage: &Storage) -> bool {
        let writer = self.writer.lock();
        let Some((files, written)) =
            writer.as_ref().map(|writer| (writer.unsynced(), self.marks.written_mark.load(Ordering::Acquire)))
        else {
            return true;
        };
        self.syncing_since.store(storage.mono().0.max(1), Ordering::Release);
        drop(writer);
        let result = files.iter().try_for_each(|file| self.marks.watch.during(DiskCall::Sync, || file.sync_data()));
        self.syncing_since.store(0, Ordering::Release);
        match result {
            Ok(()) => {
                if let Some(writer) = &mut *self.writer.lock() {
                    writer.synced(&files);
                }
                self.marks.durable_mark.fetch_max(written, Ordering::AcqRel);
                self.tell(storage);
                true
            }
            Err(error) => {
                let why = crate::os::process::plain(&error);
                self.fail(&format!("Fail to fsync the AOF file: {why}"), &error);
                false
            }
        }
    }
}
