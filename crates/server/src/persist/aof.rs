//! The append-only file: the log on disk.
//!
//! ```text
//!   network threads ── write ──────────────┐                      ┌─► increment (append) ─┐
//!   (everysec, no: at the end of a turn)   ├─► Writer (one lock) ─┤                       ├─ named by the manifest
//!   the syncing thread ── write, fsync ────┘                      │   base (a snapshot) ──┘
//!   the rewriting thread: a new base, a new increment ────────────┘
//! ```
//!
//! It is written from the log, as a replica's stream is: the same requests in the same order and form, without those
//! that change no data. So the file also tells its position in the replication history (`quorate_formats::aof`).
//!
//! - `writer`: writes the log to the last increment.
//! - `zeros`: prepares that file, so that a durable write costs less.
//! - [`syncer`]: the thread that syncs the file to disk.
//! - [`rewriter`]: the thread that rewrites the file when it has grown too long.
//! - [`space`]: stops writes before the disk is full.
//! - `damage`: notices files that no longer hold the dataset.
//! - [`directory`]: the names of the files, and the replacement of the manifest.
//! - `as_commands`: a base made of requests, for `aof-use-rdb-preamble no`.
//! - [`start`]: loads the files, and opens the one for the first write.
//! - `flaw`: cuts off the writes that checksums don't confirm.
//! - [`replay`]: runs the requests of a file.
//! - [`rewind`]: cuts the files back to an earlier offset.
//! - [`check`]: `quorate check-aof`.
//!
//! **When clients get their replies.** With `appendfsync always`, a network thread keeps the replies of a turn until
//! the log is on disk up to the turn's end. Meanwhile it serves other clients. One fsync covers the turns of all
//! threads that ended before it began. With the other policies, the kernel has the bytes before the replies leave, so a
//! killed process loses nothing. The exception is an fsync that began less than two seconds ago: a write would have to
//! wait for it, so it is postponed.

pub(super) mod as_commands;
pub mod check;
mod damage;
pub mod directory;
mod flaw;
pub mod replay;
pub mod rewind;
pub mod rewriter;
pub mod space;
pub mod start;
pub mod syncer;
#[cfg(test)]
mod tests;
mod writer;
mod zeros;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_config::disk::is_out_of_space;
use quorate_config::{Config, Fsync, Profile};
use quorate_stdx::{Mono, Offset};

use self::damage::{Damage, Inventory};
use self::directory::Directory;
use self::space::Space;
use self::writer::Writer;
use crate::data::mailbox::ThreadMessage;
use crate::data::published::Role;
use crate::data::replication::disk_marks::DiskMarks;
use crate::data::replication::disk_watch::DiskCall;
use crate::os::log;
use crate::os::process::plain;
use crate::persist::{Runs, Storage};
use quorate_formats::aof::Manifest;

/// How long writes are postponed because of an fsync that is under way.
const LONGEST_POSTPONEMENT: Duration = Duration::from_secs(2);

/// A full disk or a lost file causes no failover for this time. Meanwhile the replicas report whether they have the same fault.
const SHARED_FAULT_WAIT: Duration = Duration::from_millis(200);

/// Whether the settings promise that writes are on disk. Only then the server keeps a reserve, and inspects its files.
fn is_guarded(config: &Config) -> bool {
    config.append_only.fsync == Fsync::Always || config.general.profile == Profile::Store
}

/// Whether these settings let acknowledgements wait for the disk.
pub fn waits_for_disk(config: &Config) -> bool {
    let settings = &config.append_only;
    settings.enabled && settings.fsync == Fsync::Always && !settings.no_fsync_on_rewrite
}

/// See the module's text.
#[derive(Default)]
pub struct Aof {
    marks: Arc<DiskMarks>,
    /// The mark of the last fsync. The durable mark may be further, behind requests that the file skips.
    synced_mark: AtomicU64,
    /// See [`Aof::last_write_end`]. The lock of the writer won't do, because a disk may hang.
    last_write_end: Mutex<Option<Offset>>,
    /// Start of the current fsync, in microseconds of the server's clock; 0 if none is under way.
    syncing_since: AtomicU64,
    /// An fsync has succeeded under the present settings. Until then, writes may be acknowledged under weaker ones and not synced.
    has_synced: AtomicBool,
    /// Writes that no longer waited for an fsync (`aof_delayed_fsync`).
    delayed: AtomicU64,
    /// Delay of each write in microseconds (DEBUG AOF-FLUSH-SLEEP).
    pub flush_sleep: AtomicU64,
    /// Lock it before `state`.
    writer: Mutex<Option<Writer>>,
    state: Mutex<State>,
    /// Held while the manifest of a new base is stored. The phase must not change meanwhile. `state` is not locked for that
    /// long, because INFO and the sync set read it.
    storing: Mutex<()>,
    /// Wakes the rewriting thread.
    wake: Condvar,
    /// The last write error; None if writing works.
    failure: Mutex<Option<Failure>>,
    /// The last measurement of the disk.
    space: Mutex<Option<Space>>,
    /// The disk after a full sync has failed for lack of room.
    space_at_failed_sync: Mutex<Option<Space>>,
    full_since: Mutex<Option<Instant>>,
    /// Held during a rewrite, which changes the files.
    inventory: Mutex<Inventory>,
    size: AtomicU64,
    base_size: AtomicU64,
}

#[derive(Clone)]
struct Failure {
    text: String,
    is_out_of_space: bool,
}

/// The state of the append-only file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Phase {
    /// It is off.
    #[default]
    Off,
    /// It is on, but waits for a dataset whose history is known.
    Awaited,
    /// The first base is being written, or is about to be. Meanwhile the log goes to a separate file that no manifest
    /// names.
    Begun,
    /// The files hold the dataset.
    On,
}

/// State of the rewriting thread.
#[derive(Default)]
pub(super) struct State {
    phase: Phase,
    manifest: Manifest,
    /// Whether the rewriting thread has to check for work again.
    nudged: bool,
    /// Whether a rewrite is requested and has not begun.
    wanted: bool,
    /// Whether it waits for another snapshot (`aof_rewrite_scheduled`).
    scheduled: bool,
    current: Option<Arc<rewriter::Current>>,
    runs: Runs,
    /// Number of failures in a row.
    failures: u32,
    /// After repeated failures, no rewrite begins by itself before this.
    not_before: Option<Instant>,
    /// The last rewrite has failed on a disk without room for it.
    awaits_room: bool,
    damage: Option<Damage>,
    /// The path of the working directory, if it no longer leads there.
    former_home: Option<PathBuf>,
}

impl State {
    fn has_lost_files(&self) -> bool {
        self.damage.as_ref().is_some_and(|damage| damage.is_loss)
    }

    /// Whether a rewrite is under way or about to begin.
    fn is_rewriting(&self) -> bool {
        self.current.is_some() || (self.wanted && !self.scheduled)
    }
}

/// The state of the append-only file at one moment, for INFO. Sizes are in bytes.
pub struct Figures {
    pub runs: Runs,
    pub failures: u32,
    pub is_enabled: bool,
    pub is_rewriting: bool,
    pub is_scheduled: bool,
    pub running_for: Option<Duration>,
    pub has_write_error: bool,
    pub size: u64,
    pub base_size: u64,
    pub buffered: u64,
    pub is_syncing: bool,
    pub delayed: u64,
    pub space: Option<Space>,
    /// Why the files no longer follow the dataset.
    pub damage: Option<String>,
    /// The path of the working directory, if it no longer leads there.
    pub former_home: Option<PathBuf>,
}

impl Aof {
    pub fn new(marks: Arc<DiskMarks>) -> Aof {
        Aof { marks, ..Aof::default() }
    }

    /// Locks the state for a change of the phase.
    fn lock_phase(&self) -> MutexGuard<'_, State> {
        let _stored = self.storing.lock();
        self.state.lock()
    }

    /// The offset before which all writes are on disk; `None` while the files do not hold the dataset.
    pub fn durable_offset(&self) -> Option<Offset> {
        let state = self.state.lock();
        let is_on = state.phase == Phase::On && !state.has_lost_files();
        is_on.then(|| Offset(self.marks.durable_mark().wrapping_sub(self.marks.mark_shift.load(Ordering::Relaxed))))
    }

    /// As [`Aof::durable_offset`], but a start after a power failure reaches this very offset.
    pub fn synced_offset(&self) -> Option<Offset> {
        let shift = self.marks.mark_shift.load(Ordering::Relaxed);
        let synced = Offset(self.synced_mark.load(Ordering::Acquire).wrapping_sub(shift));
        Some(self.durable_offset()?.min(synced))
    }

    /// The end of the last write, if only requests have followed that the file skips, such as messages.
    pub fn last_write_end(&self) -> Option<Offset> {
        if self.marks.follows_log() { *self.last_write_end.lock() } else { None }
    }

    /// Has the next full sync begin as soon as the disk has more room than now.
    pub fn await_room_for_sync(&self, storage: &Storage) {
        *self.space_at_failed_sync.lock() = Space::measure(storage);
    }

    /// Whether the disk has been full for long enough to ask for a failover.
    pub fn stays_full(&self) -> bool {
        self.full_since.lock().is_some_and(|since| since.elapsed() >= SHARED_FAULT_WAIT)
    }

    /// Whether this server could take few or no writes as a primary.
    pub fn is_about_to_stop(&self, storage: &Storage) -> bool {
        let is_almost_full = self.space.lock().is_some_and(Space::is_almost_full);
        self.marks.is_full() || self.is_damaged() || (is_almost_full && is_guarded(&storage.config.load()))
    }

    /// Makes sure that the log is written or synced. A network thread calls this at the end of a turn, before it sends
    /// replies.
    #[cold]
    pub fn hand_on(&self, storage: &Storage) {
        let mark = self.marks.end_mark(&storage.replog);
        if self.marks.holds_replies_back() {
            if self.marks.durable_mark() < mark {
                self.marks.wake_syncer();
            }
        } else if self.marks.written_mark.load(Ordering::Acquire) < mark && self.may_write(storage.mono()) {
            self.write(storage);
        }
    }

    /// Whether to write now. A write is postponed while it would have to wait for an fsync, but for at most
    /// [`LONGEST_POSTPONEMENT`].
    fn may_write(&self, now: Mono) -> bool {
        match self.syncing_since.load(Ordering::Acquire) {
            0 => true,
            since if now.since(Mono(since)) < LONGEST_POSTPONEMENT => false,
            _ => {
                self.delayed.fetch_add(1, Ordering::Relaxed);
                true
            }
        }
    }

    /// Writes the new part of the log to the file. Returns whether that worked.
    fn write(&self, storage: &Storage) -> bool {
        let mut writer = self.writer.lock();
        let Some(writer) = &mut *writer else { return true };
        // The stream of Redis 6 has relative expiry times. A replay must know when they have arrived.
        let may_follow_redis = !storage.commit_point.is_on() && storage.published().role != Role::Primary;
        let timestamps = may_follow_redis || storage.config.load().append_only.timestamps;
        let result = self.marks.watch.during(DiskCall::Append, || {
            let sleep = self.flush_sleep.load(Ordering::Relaxed);
            if sleep > 0 {
                std::thread::sleep(Duration::from_micros(sleep));
            }
            writer.write(&storage.replog, timestamps.then(crate::os::clock::unix_now))
        });
        let shift = self.marks.mark_shift.load(Ordering::Relaxed);
        self.marks.written_mark.store(writer.upto().0.wrapping_add(shift), Ordering::Release);
        *self.last_write_end.lock() = writer.skips_from();
        self.size.store(writer.total_size(), Ordering::Relaxed);
        match result {
            Ok(()) => true,
            Err(error) => {
                self.fail(&format!("Error writing to the AOF file: {}", plain(&error)), &error);
                false
            }
        }
    }

    /// Writes the rest of a history. No later attempt could put it in the right place.
    fn write_rest(&self, storage: &Storage) {
        if !self.write(storage) {
            self.leave_gap("a write to them has failed");
            self.write(storage);
        }
    }

    /// Records a write error. The syncing thread then reacts to it.
    fn fail(&self, line: &str, error: &std::io::Error) {
        let mut failure = self.failure.lock();
        let is_out_of_space = is_out_of_space(error);
        if failure.as_ref().is_none_or(|known| known.is_out_of_space && !is_out_of_space) {
            log::warning(line);
            *failure = Some(Failure { text: plain(error), is_out_of_space });
            self.marks.wake_syncer();
        }
    }

    /// Tells the waiting network threads to check their replies again.
    fn tell(&self, storage: &Storage) {
        for worker in self.marks.take_waiting_workers() {
            storage.send_to_worker(worker, ThreadMessage::Durable);
        }
    }

    /// Decides whether replies wait for the disk, by the configuration and the phase.
    fn settle(&self, storage: &Storage) {
        self.has_synced.store(false, Ordering::Relaxed);
        let config = storage.config.load();
        let is_on = self.state.lock().phase == Phase::On;
        let held =
            self.marks.holds_replies_back.swap(is_on && config.append_only.fsync == Fsync::Always, Ordering::AcqRel);
        if held && !self.marks.holds_replies_back() {
            self.tell(storage);
        }
        self.marks.wake_syncer();
    }

    /// Writes the rest of the log before another history begins in it, or before it ends. The calling thread has
    /// exclusive access.
    pub fn before_restart(&self, storage: &Storage) {
        if self.marks.follows_log() {
            self.write_rest(storage);
            if self.marks.holds_replies_back() {
                self.sync(storage);
            }
        }
    }

    /// Follows the log from its new beginning. The calling thread has exclusive access.
    pub fn after_restart(&self, storage: &Storage) {
        let replog = &storage.replog;
        let mut slot = self.writer.lock();
        if let Some(writer) = &mut *slot {
            let mark = self.marks.written_mark.load(Ordering::Relaxed);
            self.marks.mark_shift.store(mark.wrapping_sub(replog.end().0), Ordering::Relaxed);
            writer.restart(replog, &storage.position_lines());
        }
        drop(slot);
        self.write(storage);
        if self.state.lock().phase == Phase::Awaited {
            self.begin(storage);
        }
    }

    /// Records the new replication ID or lineage in the file. The calling thread has exclusive access.
    pub fn renamed(&self, storage: &Storage) {
        if !self.marks.follows_log() {
            return;
        }
        self.write_rest(storage);
        if let Some(writer) = &mut *self.writer.lock() {
            writer.note_position(&storage.position_lines());
        }
        self.write(storage);
    }

    /// Records the term of the log in the file. The calling thread has exclusive access.
    pub fn record_term(&self, storage: &Storage) {
        if let Some(record) = storage.lineage().term_record()
            && self.marks.follows_log()
        {
            self.write_rest(storage);
            if let Some(writer) = &mut *self.writer.lock() {
                writer.note_term(record);
            }
            self.write(storage);
        }
    }

    /// Stops writing to the files because the dataset is about to be replaced. Their content stays. The calling thread
    /// has exclusive access.
    pub fn suspend(&self, storage: &Storage) {
        let mut state = self.lock_phase();
        if matches!(state.phase, Phase::Begun | Phase::On) {
            state.phase = Phase::Awaited;
            drop(state);
            self.before_restart(storage);
            self.stop_following(storage);
        }
    }

    /// Notes that the files have the log up to its present end, and follow it from there.
    fn begin_following(&self, storage: &Storage) {
        let mark = self.marks.end_mark(&storage.replog);
        self.marks.written_mark.store(mark, Ordering::Release);
        self.synced_mark.store(mark, Ordering::Release);
        *self.last_write_end.lock() = None;
        self.marks.durable_mark.store(mark, Ordering::Release);
        self.marks.follows_log.store(true, Ordering::Release);
    }

    fn stop_following(&self, storage: &Storage) {
        if let Some(current) = &self.state.lock().current {
            log::notice("Killing AOF child: the current rewrite is cancelled");
            current.cancel();
        }
        if let Some(writer) = self.writer.lock().take() {
            writer.end(&storage.replog);
        }
        self.state.lock().damage = None;
        storage.replog.keep_notes(false);
        self.marks.follows_log.store(false, Ordering::Release);
        self.settle(storage);
        self.tell(storage);
    }

    /// Starts to keep the dataset in files. The first base is written as soon as possible.
    fn begin(&self, storage: &Storage) {
        let mut state = self.lock_phase();
        // A primary without a log soon opens one, and the base waits for that. A replica's dataset already belongs to a
        // history.
        let is_counted = storage.replog.backlog().is_some() || storage.published().role != Role::Primary;
        state.phase = if is_counted { Phase::Begun } else { Phase::Awaited };
        state.wanted = true;
        state.nudged = true;
        state.scheduled = storage.persistence.is_walking();
        state.not_before = None;
        drop(state);
        self.wake.notify_all();
    }

    /// Removes the files that the manifest lists as history, unless the configuration keeps them.
    fn tidy(&self, config: &Config) {
        let mut state = self.state.lock();
        // A running rewrite does this at its end.
        if config.append_only.keep_history || state.current.is_some() || state.manifest.history.is_empty() {
            return;
        }
        if let Err(error) = Directory::of(config).clear_history(&mut state.manifest) {
            log::warning(&format!("Can't write the AOF manifest: {error}"));
        }
    }

    /// Applies a changed configuration. The calling thread has exclusive access.
    pub fn configured(&self, storage: &Storage, config: &Config) {
        self.tidy(config);
        if !zeros::are_allowed(config)
            && storage.commit_point.is_on()
            && let Some(writer) = &mut *self.writer.lock()
        {
            zeros::warn_if_left(writer.remove_zeros());
        }
        let phase = self.state.lock().phase;
        match (config.append_only.enabled, phase) {
            (true, Phase::Off) => self.begin(storage),
            (false, Phase::Begun | Phase::On | Phase::Awaited) => {
                if self.marks.follows_log() {
                    self.write(storage);
                    self.sync(storage);
                }
                let mut state = self.lock_phase();
                state.phase = Phase::Off;
                state.wanted = false;
                state.scheduled = false;
                drop(state);
                self.stop_following(storage);
                self.recovered(storage);
            }
            (false, Phase::Off) => {}
            _ => self.settle(storage),
        }
    }

    /// Forgets the last write error, and accepts clients' writes again.
    fn recovered(&self, storage: &Storage) {
        *self.failure.lock() = None;
        if storage.published().append_failure.is_some() {
            storage.publish(|next| next.append_failure = None);
        }
    }

    pub fn phase(&self) -> Phase {
        self.state.lock().phase
    }

    /// Writes and syncs the rest of the log before the process ends. Returns whether that worked; an error is logged.
    pub fn flush(&self, storage: &Storage) -> bool {
        if !self.marks.follows_log() {
            return true;
        }
        log::notice("Calling fsync() on the AOF file.");
        self.remove_zeros_at_exit(storage);
        self.write(storage) && self.sync(storage)
    }

    pub fn figures(&self, storage: &Storage) -> Figures {
        let state = self.state.lock();
        let buffered = match self.marks.follows_log() {
            true => {
                self.marks.end_mark(&storage.replog).saturating_sub(self.marks.written_mark.load(Ordering::Acquire))
            }
            false => 0,
        };
        Figures {
            runs: state.runs,
            failures: state.failures,
            is_enabled: state.phase != Phase::Off,
            is_rewriting: state.is_rewriting(),
            is_scheduled: state.scheduled,
            running_for: state.current.as_ref().map(|current| current.since.elapsed()),
            has_write_error: self.failure.lock().is_some() || state.damage.is_some() || self.marks.is_full(),
            size: self.size.load(Ordering::Relaxed),
            base_size: self.base_size.load(Ordering::Relaxed),
            buffered,
            is_syncing: self.syncing_since.load(Ordering::Relaxed) != 0,
            delayed: self.delayed.load(Ordering::Relaxed),
            space: *self.space.lock(),
            damage: state.damage.as_ref().map(|damage| damage.reason.clone()),
            former_home: state.former_home.clone(),
        }
    }

    fn directory(storage: &Storage) -> Directory {
        Directory::of(&storage.config.load())
    }
}
