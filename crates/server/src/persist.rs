//! Saves the dataset to disk while clients write, and loads it at the start.
//!
//! - [`save`]: a snapshot as a stream of bytes, for a file or a replica, without a fork.
//! - [`mod@file`]: a file that gets its name only when it is complete and on disk.
//! - [`leftovers`]: temporary files of processes that were killed.
//! - [`saver`]: the thread for background saves.
//! - [`mod@load`]: reads a snapshot into the keyspace.
//! - [`boot`]: loads the dataset at the start.
//! - [`check`]: `quorate check-rdb`.
//! - [`set_aside`]: saves the writes that a primary lacks.
//! - [`aof`]: the append-only file.
//!
//! At most one snapshot is under way at a time, for a file, a replica or the append-only file. [`Figures`] holds the
//! fields of INFO.

pub mod aof;
pub mod boot;
pub mod check;
pub mod events;
pub mod file;
pub mod leftovers;
pub mod load;
pub mod new_dataset;
pub mod peek;
pub mod replication;
pub mod save;
pub mod saver;
pub mod set_aside;
pub mod tail;
#[cfg(test)]
mod tests;

use std::ffi::OsStr;
use std::ops::Deref;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use quorate_config::Config;
use quorate_formats::rdb::WriteOptions;
use quorate_stdx::UnixMs;

pub use load::{Loaded, load};
pub use save::Snapshot;

use self::aof::Aof;
use self::save::Progress;
use self::set_aside::SetAside;
use crate::data::published::Loading;
use crate::data::state::Data;
use crate::os::clock::unix_now;

/// The path of the RDB file. It is relative to `dir`, the process's working directory.
pub(crate) fn path(config: &Config) -> PathBuf {
    PathBuf::from(OsStr::from_bytes(config.snapshots.file_name.as_bytes()))
}

/// The port in the names of this server's own files. Several servers may share a directory.
fn port_in_names(config: &Config) -> u16 {
    if config.network.port > 0 { config.network.port } else { config.tls.port }
}

/// The format of snapshots, from the configuration.
pub fn write_options(config: &Config) -> WriteOptions {
    let snapshots = &config.snapshots;
    WriteOptions { compress: snapshots.compression, checksum: snapshots.checksum, ..WriteOptions::default() }
}

/// The state of saving and loading.
pub struct Persistence {
    /// Whether a snapshot is under way, for any purpose. Set and cleared with exclusive access.
    walking: AtomicBool,
    state: Mutex<State>,
    /// Wakes the saver.
    wake: Condvar,
    pub loading: LoadProgress,
    /// Whether the snapshot file was there at the start, or was saved since.
    has_snapshot: AtomicBool,
}

/// Whether the server saves its data by itself.
pub fn has_files(config: &Config) -> bool {
    config.append_only.enabled || !config.snapshots.save.is_empty()
}

#[derive(Default)]
struct State {
    /// A snapshot that has begun and that the saver has yet to take over.
    begun: Option<saver::Begun>,
    /// The snapshot that the saver writes.
    current: Option<Arc<saver::Current>>,
    /// Whether to begin a snapshot as soon as possible (BGSAVE SCHEDULE).
    scheduled: bool,
    last_save: UnixMs,
    last_try: UnixMs,
    runs: Runs,
    expired_at_load: u64,
    loaded: u64,
}

/// Progress of loading.
#[derive(Default)]
pub struct LoadProgress {
    /// When loading began, in seconds since the Unix epoch; 0 if nothing is being loaded.
    pub since: AtomicI64,
    /// Bytes to load; 0 if unknown.
    pub total: AtomicU64,
    /// Bytes loaded.
    pub loaded: AtomicU64,
}

/// The record of one kind of job: saves, or rewrites of the append-only file.
#[derive(Debug, Clone, Copy, Default)]
pub struct Runs {
    /// Number of those that have succeeded.
    pub done: u64,
    /// The duration of the last one that has ended in the background.
    pub last_took: Option<Duration>,
    pub last_failed: bool,
    /// Bytes of old values that writers have saved for it. A fork would have copied these.
    pub last_old_bytes: u64,
}

/// The state of saving at one moment, for INFO.
pub struct Figures {
    pub runs: Runs,
    /// Whether a snapshot is under way, for the RDB file or for a replica.
    pub is_saving: bool,
    /// The age of the background save, if there is one.
    pub running_for: Option<Duration>,
    /// That of the background save, or of the rewrite.
    pub progress: Option<Arc<Progress>>,
    pub last_save: UnixMs,
    /// Keys that the last loading has taken, and that it has left out.
    pub loaded: u64,
    pub expired_at_load: u64,
}

impl Default for Persistence {
    fn default() -> Persistence {
        Persistence {
            walking: AtomicBool::new(false),
            has_snapshot: AtomicBool::new(false),
            state: Mutex::new(State { last_save: unix_now(), ..State::default() }),
            wake: Condvar::new(),
            loading: LoadProgress::default(),
        }
    }
}

impl Persistence {
    /// Whether the next start may find data. A server without rules for saving may have saved on request.
    pub fn keeps_data(&self, config: &Config) -> bool {
        has_files(config) || self.has_snapshot.load(Ordering::Relaxed)
    }

    fn look_for_snapshot(&self, config: &Config) {
        self.has_snapshot.store(path(config).is_file(), Ordering::Relaxed);
    }

    /// Whether a snapshot is under way, for a file, a replica or the append-only file.
    pub fn is_walking(&self) -> bool {
        self.walking.load(Ordering::Acquire)
    }

    pub fn last_save(&self) -> UnixMs {
        self.state.lock().last_save
    }

    /// Records the numbers of loaded and expired keys, for INFO.
    fn note_loaded(&self, loaded: &Loaded) {
        let mut state = self.state.lock();
        state.loaded = loaded.keys;
        state.expired_at_load = loaded.expired;
    }

    pub fn figures(&self, storage: &Storage) -> Figures {
        let walking = self.is_walking() && !storage.aof.has_current();
        let rewrite = storage.aof.progress();
        let state = self.state.lock();
        Figures {
            runs: state.runs,
            is_saving: walking || state.begun.is_some() || state.current.is_some(),
            running_for: state.current.as_ref().map(|current| current.since.elapsed()),
            progress: state.current.as_ref().map(|current| Arc::clone(&current.progress)).or(rewrite),
            last_save: state.last_save,
            loaded: state.loaded,
            expired_at_load: state.expired_at_load,
        }
    }
}

/// The dataset with its files: the state of this layer.
pub struct Storage {
    pub data: Arc<Data>,
    pub persistence: Persistence,
    pub aof: Aof,
    pub set_aside: SetAside,
}

impl Deref for Storage {
    type Target = Data;

    fn deref(&self) -> &Data {
        &self.data
    }
}

impl Storage {
    pub fn new(data: Arc<Data>) -> Storage {
        let aof = Aof::new(Arc::clone(&data.disk));
        Storage { persistence: Persistence::default(), aof, set_aside: SetAside::default(), data }
    }

    /// Publishes that `bytes` bytes are being loaded; 0 if that is unknown. The caller has exclusive access.
    pub fn begin_loading(&self, bytes: u64, loading: Loading) {
        let progress = &self.persistence.loading;
        progress.total.store(bytes, Ordering::Relaxed);
        progress.loaded.store(0, Ordering::Relaxed);
        progress.since.store(unix_now().seconds().max(1), Ordering::Relaxed);
        self.publish(|next| next.loading = loading);
    }

    /// Publishes that loading is over. The caller has exclusive access.
    pub fn end_loading(&self) {
        self.persistence.loading.since.store(0, Ordering::Relaxed);
        self.publish(|next| next.loading = Loading::No);
    }

    /// Takes over the functions, the open transactions and the counters of a snapshot that has become the dataset.
    pub fn took_over(&self, loaded: &Loaded) {
        self.libraries.set(loaded.libraries.clone());
        self.replace_records(&loaded.records, &loaded.shares, loaded.journal.clone());
        self.persistence.note_loaded(loaded);
    }

    /// About the memory that the dataset takes, in bytes.
    pub fn dataset_bytes(&self) -> u64 {
        let used = self.memory.used().saturating_sub(self.memory.of_clients());
        let grown = used.saturating_sub(self.memory.at_start.load(Ordering::Relaxed));
        let backlog = self.replog.backlog().map_or(0, |held| held.end.0 - held.start.0);
        if self.space.is_empty() { 0 } else { grown.saturating_sub(backlog) }
    }

    /// `rdb_changes_since_last_save`
    pub fn changes_since_save(&self) -> i64 {
        self.changes() - self.saved_dirty.load(Ordering::Relaxed)
    }

    /// Number of all changes to keys since the start.
    pub fn changes(&self) -> i64 {
        self.sum(|stats| stats.dirty.get())
    }
}

/// Sleeps for `pause` (`rdb-key-save-delay` or `key-load-delay`), or until `stop` returns true.
fn delay(pause: Duration, stop: impl Fn() -> bool) {
    let until = Instant::now() + pause;
    while !stop() {
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return;
        }
        std::thread::sleep(left.min(Duration::from_millis(10)));
    }
}
