//! The thread that syncs the append-only file: with `always` as soon as a client waits for it, with `everysec` once a
//! second. It also writes the parts of the log that network threads have not written.
//!
//! With durable writes, a message needs no fsync of its own, because the replicas have it in memory. The file only counts its bytes.
//! That count is written at once, so a killed process keeps its offset, and is synced with the next write or after a second.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_config::Fsync;
use quorate_keyspace::Member;
use quorate_stdx::Offset;

use super::space::SpaceWatch;
use super::writer::Writer;
use super::{Aof, SHARED_FAULT_WAIT, is_guarded, waits_for_disk};
use crate::data::replication::disk_watch::DiskCall;
use crate::os::log;
use crate::persist::Storage;

/// How often to check for unwritten parts of the log.
const WRITE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The same while there is no append-only file.
const CHECK_INTERVAL_WITHOUT_FILE: Duration = Duration::from_secs(1);
/// The delay of an fsync for which no reply waits.
const SYNC_PERIOD: Duration = Duration::from_secs(1);
/// Most bytes of the log that wait in memory for room on the disk. A replica's stream doesn't stop for its full disk.
const MOST_UNWRITTEN: u64 = 64 << 20;

/// Starts the thread. It ends soon after the server's `stopping` is set.
pub fn start(storage: &Arc<Storage>) -> io::Result<JoinHandle<()>> {
    let storage = Arc::clone(storage);
    let run = move || {
        // Only this thread sets it.
        let _ = storage.disk.syncer.set(std::thread::current());
        Syncer {
            member: storage.space.join(),
            storage,
            synced_at: Instant::now(),
            unsynced_since: None,
            space: SpaceWatch::new(),
        }
        .run();
    };
    std::thread::Builder::new().name("aof-sync".to_owned()).spawn(run)
}

struct Syncer {
    storage: Arc<Storage>,
    member: Member,
    synced_at: Instant,
    /// Since when the file has bytes that are not synced.
    unsynced_since: Option<Instant>,
    space: SpaceWatch,
}

/// The facts on which WAITAOF and the acknowledgements of a replica depend.
#[derive(PartialEq, Eq)]
struct Progress {
    durable_mark: u64,
    acknowledgeable: Offset,
}

impl Progress {
    fn of(storage: &Storage) -> Progress {
        let acknowledgeable = storage.commit_point.acknowledgeable_offset(storage, Offset(u64::MAX));
        Progress { durable_mark: storage.disk.durable_mark(), acknowledgeable }
    }
}

impl Syncer {
    fn run(mut self) {
        let storage = Arc::clone(&self.storage);
        let aof = &storage.aof;
        let mut reported = Progress::of(&storage);
        while !storage.stopping.load(Ordering::Acquire) {
            if aof.marks.follows_log() {
                self.turn();
            }
            let progress = Progress::of(&storage);
            if progress != reported {
                reported = progress;
                storage.drivers().on_disk_moved();
            }
            self.publish_room();
            if aof.failure.lock().is_some() {
                // Waiting clients would wake a parked thread all the time.
                std::thread::sleep(WRITE_CHECK_INTERVAL);
            }
            let due = aof.marks.holds_replies_back() && aof.marks.durable_mark() < aof.marks.end_mark(&storage.replog);
            if !due || storage.group_commit.is_collecting() || aof.is_damaged() {
                std::thread::park_timeout(if aof.marks.follows_log() {
                    WRITE_CHECK_INTERVAL
                } else {
                    CHECK_INTERVAL_WITHOUT_FILE
                });
            }
        }
    }

    fn publish_room(&mut self) {
        let storage = &self.storage;
        let room = self.space.room(storage);
        if room != storage.published().disk_room {
            self.member.exclusively(|_| {
                storage.publish(|next| {
                    next.disk_room = room;
                    next.disk_room_since = storage.mono();
                })
            });
        }
    }

    fn turn(&mut self) {
        let storage = Arc::clone(&self.storage);
        let aof = &storage.aof;
        let settings = storage.config.load().append_only.clone();
        let began = Instant::now();
        let mut fine = true;
        if aof.marks.written_mark.load(Ordering::Acquire) < aof.marks.end_mark(&storage.replog) {
            fine = aof.write(&storage);
        }
        let written = aof.marks.written_mark.load(Ordering::Acquire);
        let unwritten = aof.marks.end_mark(&storage.replog).saturating_sub(written);
        if !fine && unwritten > MOST_UNWRITTEN && is_guarded(&storage.config.load()) {
            aof.leave_gap("the disk has had no room for 64 MiB of writes");
        }
        if fine {
            aof.pass_skipped(&storage);
        }
        let is_behind = aof.marks.durable_mark() < written && !aof.is_damaged();
        let is_unsynced = aof.synced_mark.load(Ordering::Acquire) < written && !aof.is_damaged();
        self.unsynced_since = is_unsynced.then(|| self.unsynced_since.unwrap_or(began));
        let is_due = match settings.fsync {
            Fsync::Always => is_behind || self.unsynced_since.is_some_and(|since| since.elapsed() >= SYNC_PERIOD),
            Fsync::EverySecond => is_behind && self.synced_at.elapsed() >= SYNC_PERIOD,
            Fsync::No => false,
        };
        let is_spared = settings.no_fsync_on_rewrite && storage.persistence.is_walking();
        if fine && is_due && is_spared && aof.marks.holds_replies_back() {
            // With `no-appendfsync-on-rewrite`, replies wait only until the log is written.
            aof.marks.durable_mark.fetch_max(written, Ordering::AcqRel);
            aof.tell(&storage);
        } else if fine && is_due && !is_spared {
            self.synced_at = Instant::now();
            self.unsynced_since = None;
            fine = aof.sync(&storage);
            // The quick fsync after a stall must not hide it.
            let micros = began.elapsed().as_micros() as u64;
            let _ = aof.marks.fsync_micros.compare_exchange(0, micros, Ordering::Relaxed, Ordering::Relaxed);
            if fine {
                aof.prepare(&storage);
            }
        }
        self.report(fine);
    }

    /// Refuses clients' writes while the files can't take them. With `always`, any error but a lack of space ends the process.
    fn report(&mut self, fine: bool) {
        let storage = &self.storage;
        let aof = &storage.aof;
        let failure = aof.failure.lock().clone();
        if failure.as_ref().is_some_and(|failure| !failure.is_out_of_space) && aof.marks.holds_replies_back() {
            log::warning("Can't recover from AOF write error when the AOF fsync policy is 'always'. Exiting...");
            let writer = aof.writer.lock();
            if let Some(writer) = &*writer
                && aof.has_synced.load(Ordering::Relaxed)
                && waits_for_disk(&storage.config.load())
                && !aof.state.lock().has_lost_files()
            {
                writer.cut_unsynced();
            }
            std::process::exit(1);
        }
        let damage = aof.state.lock().damage.clone();
        let is_refusing = storage.published().append_failure.is_some();
        let reason = match (damage, failure) {
            (Some(damage), _) if damage.since.elapsed() < SHARED_FAULT_WAIT => return,
            (Some(damage), _) => damage.reason,
            (None, Some(failure)) if !fine => failure.text,
            (None, None) if !is_refusing => return,
            (None, _) => {
                log::warning("AOF write error looks solved, Redis can write again.");
                return self.member.exclusively(|_| aof.recovered(storage));
            }
        };
        if !is_refusing {
            self.member.exclusively(|_| storage.publish(|next| next.append_failure = Some(reason.into())));
        }
    }
}

impl Aof {
    /// Lets replies go that wait only for requests which the file skips.
    fn pass_skipped(&self, storage: &Storage) {
        // A backup or a link would need a full copy if a power failure took back an offset that it has reached.
        let may_skip_sync = storage.commit_point.is_on() && !storage.journal.is_recorded();
        if !may_skip_sync || !self.marks.holds_replies_back() || !self.has_synced.load(Ordering::Relaxed) {
            return;
        }
        let writer = self.writer.lock();
        if writer.as_ref().is_some_and(Writer::has_content_on_disk) && !self.is_damaged() {
            let written = self.marks.written_mark.load(Ordering::Acquire);
            drop(writer);
            if self.marks.durable_mark.fetch_max(written, Ordering::AcqRel) < written {
                self.tell(storage);
            }
        }
    }

    /// Syncs the written part of the log, and tells the waiting threads. Returns whether that worked.
    pub(super) fn sync(&self, storage: &Storage) -> bool {
        let writer = self.writer.lock();
        let Some((unsynced, written)) =
            writer.as_ref().map(|writer| (writer.unsynced(), self.marks.written_mark.load(Ordering::Acquire)))
        else {
            return true;
        };
        self.syncing_since.store(storage.mono().0.max(1), Ordering::Release);
        let was_damaged = self.is_damaged();
        drop(writer);
        let begun_at = storage.mono();
        let result =
            unsynced.files.iter().try_for_each(|file| self.marks.watch.during(DiskCall::Sync, || file.sync_data()));
        self.marks.watch.sync_times.note(begun_at, storage.mono());
        self.syncing_since.store(0, Ordering::Release);
        match result {
            Ok(()) => {
                if let Some(writer) = &mut *self.writer.lock() {
                    writer.synced(&unsynced);
                }
                if !was_damaged && !self.is_damaged() {
                    self.has_synced.store(true, Ordering::Relaxed);
                    self.synced_mark.fetch_max(written, Ordering::AcqRel);
                    self.marks.durable_mark.fetch_max(written, Ordering::AcqRel);
                    self.tell(storage);
                }
                unsynced.release_cache();
                true
            }
            Err(error) => {
                let why = crate::os::process::plain(&error);
                self.fail(&format!("Fail to fsync the AOF file: {why}"), &error);
                if is_guarded(&storage.config.load()) {
                    // The kernel may have dropped the bytes, and would let the next fsync succeed.
                    self.leave_gap("an fsync of them has failed");
                }
                false
            }
        }
    }
}
