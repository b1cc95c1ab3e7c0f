//! The thread that saves in the background: on request (BGSAVE) and by the rules of `save`.
//!
//! A thread with exclusive access begins the snapshot and hands it to this one, so the snapshot has the dataset at the
//! moment of the command. This thread decides what happens then. The new file replaces the last one. An error may stop
//! writes (`stop-writes-on-bgsave-error`). If the dataset was replaced meanwhile, the snapshot is dropped.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_config::Config;
use quorate_keyspace::{Exclusive, Member, Walk};

use super::file::Pending;
use super::save::{Progress, write_file};
use super::{Persistence, Snapshot, path};
use crate::data::published::Loading;
use crate::os::clock::unix_now;
use crate::os::log;
use crate::os::process;
use crate::persist::Storage;

/// How often to check the rules while keys change.
const RULE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait after a failed save.
const SAVE_RETRY: Duration = Duration::from_secs(5);

/// A snapshot that has begun, for the saver.
pub(super) struct Begun {
    snapshot: Snapshot,
    /// Number of changes up to the snapshot's moment.
    changes: i64,
    current: Arc<Current>,
}

/// The snapshot that is being written, as seen by other threads.
pub(super) struct Current {
    pub(super) since: Instant,
    pub(super) progress: Arc<Progress>,
    walk: Arc<Walk>,
    fate: Mutex<Fate>,
}

/// Whether the snapshot may become the dataset's file.
#[derive(Default)]
struct Fate {
    /// Whether the snapshot is unwanted. Then it must not replace a newer file, and is not retried.
    dropped: bool,
    /// The unfinished file. It must be removed if the process ends first.
    temporary: Option<PathBuf>,
}

impl Current {
    /// Keeps this snapshot from becoming the dataset's file. If that is just happening, this waits until it is done.
    fn drop_it(&self) {
        let mut fate = self.fate.lock();
        fate.dropped = true;
        if let Some(temporary) = fate.temporary.take() {
            // If the saver was faster, the file is already gone.
            let _ = fs::remove_file(temporary);
        }
        self.walk.cancel();
    }
}

impl Persistence {
    /// Begins a snapshot for the RDB file. Returns false if another one is under way, for any purpose.
    pub fn begin(&self, storage: &Storage, exclusive: &mut Exclusive<'_>) -> bool {
        if self.is_walking() {
            return false;
        }
        let snapshot = Snapshot::begin(storage, exclusive);
        let current = Arc::new(Current {
            since: Instant::now(),
            progress: Arc::clone(snapshot.progress()),
            walk: Arc::clone(snapshot.walk()),
            fate: Mutex::default(),
        });
        let mut state = self.state.lock();
        state.scheduled = false;
        state.last_try = unix_now();
        state.current = Some(Arc::clone(&current));
        state.begun = Some(Begun { snapshot, changes: storage.changes(), current });
        self.wake.notify_all();
        true
    }

    /// Wakes the saver.
    pub fn wake(&self) {
        self.wake.notify_all();
    }

    /// Lets the saver begin a snapshot as soon as possible.
    pub fn schedule(&self) {
        self.state.lock().scheduled = true;
        self.wake.notify_all();
    }

    /// Whether a snapshot is scheduled, and has not begun yet.
    pub fn is_scheduled(&self) -> bool {
        self.state.lock().scheduled
    }

    /// Takes back [`Persistence::schedule`]. Returns whether a snapshot was scheduled.
    pub fn unschedule(&self) -> bool {
        std::mem::take(&mut self.state.lock().scheduled)
    }

    /// Whether a snapshot is being written to the RDB file.
    pub fn is_saving(&self) -> bool {
        self.state.lock().current.is_some()
    }

    /// Cancels the background save after FLUSHALL, because its dataset is gone. If there are `save` rules, it saves the
    /// empty dataset at once, and returns whether that worked.
    pub fn flushed_all(&self, storage: &Storage, exclusive: &mut Exclusive<'_>) -> bool {
        self.drop_current();
        // An error is logged. The flush has succeeded anyway.
        !storage.config.load().snapshots.save.is_empty() && self.save_now(storage, exclusive).is_ok()
    }

    /// Saves while all clients wait (SAVE, SHUTDOWN, DEBUG RELOAD). A background save is cancelled.
    pub fn save_now(&self, storage: &Storage, exclusive: &mut Exclusive<'_>) -> io::Result<()> {
        self.drop_current();
        let config = storage.config.load();
        let result = create(&config).and_then(|file| write_file(storage, exclusive, file, None));
        match &result {
            Ok(()) => {
                log::notice("DB saved on disk");
                self.look_for_snapshot(&config);
                storage.saved_dirty.store(storage.changes(), Ordering::Relaxed);
                let mut state = self.state.lock();
                state.last_save = unix_now();
                state.runs.last_failed = false;
                state.runs.done += 1;
                drop(state);
                note_outcome(storage, false);
            }
            Err(error) => log::warning(&why(&config, error)),
        }
        result
    }

    /// Cancels the background save and removes its file. This also happens when the process ends.
    pub fn drop_current(&self) {
        if let Some(current) = &self.state.lock().current {
            current.drop_it();
        }
    }
}

/// Creates the file that becomes the RDB file.
fn create(config: &Config) -> io::Result<Pending> {
    Pending::create(&path(config), config.snapshots.incremental_fsync)
}

/// Publishes whether the last save has failed, for `stop-writes-on-bgsave-error`. The calling thread has exclusive
/// access.
fn note_outcome(storage: &Storage, failed: bool) {
    if storage.published().save_failed != failed {
        storage.publish(|published| published.save_failed = failed);
    }
}

/// The log line for a failed save: the error, the path, and the state of the previous file.
fn why(config: &Config, error: &io::Error) -> String {
    let path = std::path::absolute(path(config)).unwrap_or_else(|_| path(config));
    let is_mounted = matches!(error.raw_os_error(), Some(libc::EBUSY | libc::EXDEV));
    let remedy = if is_mounted { ". A mounted file can't be replaced: mount its directory instead" } else { "" };
    format!("Error saving DB on disk to {}: {error}. The previous file is unchanged{remedy}", path.display())
}

/// Starts the thread. It ends soon after the server's `stopping` is set.
pub fn start(storage: &Arc<Storage>) -> io::Result<JoinHandle<()>> {
    let storage = Arc::clone(storage);
    let run = move || Saver { member: storage.space.join(), storage }.run();
    std::thread::Builder::new().name("saver".to_owned()).spawn(run)
}

struct Saver {
    storage: Arc<Storage>,
    member: Member,
}

impl Saver {
    fn run(mut self) {
        process::step_back();
        let storage = Arc::clone(&self.storage);
        let persistence = &storage.persistence;
        while !storage.stopping.load(Ordering::Acquire) {
            let begun = {
                let mut state = persistence.state.lock();
                if state.begun.is_none() {
                    persistence.wake.wait_for(&mut state, storage.idle.period(RULE_CHECK_INTERVAL));
                }
                state.begun.take()
            };
            match begun {
                Some(begun) => self.save(begun),
                None => self.tick(),
            }
        }
        persistence.drop_current();
    }

    /// Begins a snapshot if one is due.
    fn tick(&mut self) {
        let storage = &self.storage;
        storage.set_aside.refresh();
        if storage.knobs.cron_paused.load(Ordering::Relaxed)
            || storage.published().loading != Loading::No
            || storage.persistence.is_walking()
            || !self.is_due()
        {
            return;
        }
        self.member.exclusively(|exclusive| storage.persistence.begin(storage, exclusive));
    }

    fn is_due(&self) -> bool {
        let config = self.storage.config.load();
        let changes = self.storage.changes_since_save();
        let now = unix_now();
        let since = |then: quorate_stdx::UnixMs| Duration::from_millis(u64::try_from(now.0 - then.0).unwrap_or(0));
        let state = self.storage.persistence.state.lock();
        if state.runs.last_failed && since(state.last_try) <= SAVE_RETRY {
            return false;
        }
        if state.scheduled {
            return true;
        }
        let age = since(state.last_save);
        let due = config
            .snapshots
            .save
            .iter()
            .find(|rule| u64::try_from(changes).unwrap_or(0) >= rule.changes && age > rule.within);
        if let Some(rule) = due {
            log::notice(&format!("{} changes in {} seconds. Saving...", rule.changes, rule.within.as_secs()));
        }
        due.is_some()
    }

    /// Writes a snapshot to its file, and records the result.
    fn save(&mut self, begun: Begun) {
        let Begun { snapshot, changes, current } = begun;
        let storage = Arc::clone(&self.storage);
        let config = storage.config.load_full();
        log::notice("Background saving started");
        let result = self.write(snapshot, &current, &config);
        let mut outcome = None;
        let mut state = storage.persistence.state.lock();
        state.current = None;
        state.runs.last_old_bytes = current.progress.old_bytes();
        match result {
            Ok(()) => {
                state.last_save = unix_now();
                state.runs.last_took = Some(current.since.elapsed());
                state.runs.last_failed = false;
                state.runs.done += 1;
                storage.saved_dirty.store(changes, Ordering::Relaxed);
                outcome = Some(false);
                log::notice("DB saved on disk");
                log::notice("Background saving terminated with success");
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                let dropped = current.fate.lock().dropped;
                state.scheduled |= !dropped;
                let then = if dropped { "" } else { "; saving starts again" };
                log::notice(&format!("Background saving cancelled: {error}{then}"));
            }
            Err(error) => {
                state.runs.last_took = Some(current.since.elapsed());
                state.runs.last_failed = true;
                outcome = Some(true);
                log::warning(&why(&config, &error));
                log::warning("Background saving error");
            }
        }
        drop(state);
        if let Some(failed) = outcome.filter(|failed| storage.published().save_failed != *failed) {
            self.member.exclusively(|_| note_outcome(&storage, failed));
        }
    }

    fn write(&mut self, snapshot: Snapshot, current: &Current, config: &Config) -> io::Result<()> {
        let file = create(config).inspect(|file| current.fate.lock().temporary = Some(file.temporary().to_owned()));
        let file = snapshot.run_into(&self.storage, &mut self.member, file, |_| Ok(()))?;
        file.sync()?;
        let mut fate = current.fate.lock();
        if fate.dropped {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "the snapshot is no longer needed"));
        }
        fate.temporary = None;
        file.finish()?;
        self.storage.persistence.look_for_snapshot(config);
        Ok(())
    }
}
