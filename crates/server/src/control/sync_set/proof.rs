//! The record that the data files have every write that this server has acknowledged.
//!
//! The settings of a start prove nothing about the process before. So that process writes a record when its files become
//! intact, and removes it before they cease to be:
//!
//! | record | written | removed before |
//! | --- | --- | --- |
//! | `synced` | once the append-only file has everything, and acknowledgements wait for it | a weaker setting; a full resync |
//! | `stopped` | at a clean end, with the last offset | the first acknowledgement of the next process |
//! | `plain`, before one of these | at a start without `sync-replication` | the first acknowledgement with the directive |
//!
//! A record names its member and its directories, and the loaded dataset must reach its offset. So it says nothing about a copy,
//! about files that were moved away, or about a snapshot that was never saved. A log that was cut behind that offset, or a volume
//! that was rolled back, still has its record. So the sync set also compares the data with those of the other members.
//!
//! The first release wrote no records. So the first start after it still infers `synced` from its settings, if there is an
//! append-only file.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use quorate_config::{Config, replace};
use quorate_stdx::file::sync_directory;
use quorate_stdx::{Lineage, Offset, ReplId};

use crate::os::log;
use crate::os::process::plain;
use crate::persist::Storage;
use crate::persist::aof::directory::Directory;
use crate::persist::aof::waits_for_disk;

/// File in `dir`.
const FILE: &str = "sync-set.proof";
/// Begins a record that held until the server ran without `sync-replication`. It proves nothing about later writes.
const PLAIN: &str = "plain ";

pub(super) struct Proof {
    path: PathBuf,
    /// The first words of a record: our id and the identity of our directory.
    owner_prefix: String,
    /// The last process was of the first release.
    is_inherited: bool,
    state: Mutex<State>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// There is no record.
    Absent,
    /// It is written when the log is on disk up to this mark. Earlier acknowledgements did not wait for the disk.
    Due(u64),
    /// `synced` may be on disk.
    Written,
}

/// If acknowledgements wait for the disk, none leaves until `synced` is written.
fn withhold_acks_if_syncing(storage: &Storage, config: &Config) {
    if waits_for_disk(config) {
        storage.commit_point.withhold_acks();
    } else {
        storage.commit_point.allow_acks();
    }
}

/// Tells a directory from its copies, and from a later one with the same name.
fn identity(directory: &Path) -> String {
    let Ok(metadata) = fs::metadata(directory) else { return "-".to_owned() };
    let created = metadata.created().unwrap_or(UNIX_EPOCH);
    let since_epoch = created.duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{}.{}", metadata.ino(), since_epoch.as_nanos())
}

/// Whether `record` consists of `prefix` and an offset, and a dataset that ends at `end` reaches this offset.
fn reaches_record(end: Offset, record: &str, prefix: &str) -> bool {
    let Some(offset) = record.strip_prefix(prefix) else { return false };
    offset.trim_end().parse().is_ok_and(|offset| end >= Offset(offset))
}

/// Ends the record of a server that starts without `sync-replication`, because nothing keeps it true. If it is about these directories,
/// it stays as the sign that later writes are this server's own, and not those of a copy.
pub(super) fn suspend(config: &Config) -> Result<(), String> {
    let path = Path::new(FILE);
    let text = read_record(path);
    let record = text.strip_prefix(PLAIN).unwrap_or(&text);
    let words = Vec::from_iter(record.split_whitespace());
    let [_, directory, kind, subject, _] = words[..] else { return remove(path) };
    let loads_same_log = config.append_only.enabled && subject == identity(Directory::of(config).path());
    let is_ours = directory == identity(Path::new(".")) && (kind == "stopped" || loads_same_log);
    if !is_ours {
        return remove(path);
    }
    replace::write(path, format!("{PLAIN}{record}").as_bytes()).or_else(|_| remove(path))
}

fn read_record(path: &Path) -> String {
    String::from_utf8_lossy(&replace::read(path).unwrap_or_default()).into_owned()
}

fn remove(path: &Path) -> Result<(), String> {
    if !path.exists() {
        return Ok(());
    }
    let directory = crate::persist::file::directory(path);
    let removed = fs::remove_file(path).and_then(|()| sync_directory(directory));
    match removed {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(format!("Can't remove {}: {}. Make the directory writable", path.display(), plain(&error)))
        }
        _ => Ok(()),
    }
}

impl Proof {
    pub(super) fn new(member: ReplId, is_inherited: bool) -> Proof {
        let path = std::path::absolute(FILE).unwrap_or_else(|_| FILE.into());
        crate::persist::leftovers::clean_beside(&path);
        Proof {
            path,
            owner_prefix: format!("{member} {}", identity(Path::new("."))),
            is_inherited,
            state: Mutex::new(State::Absent),
        }
    }

    fn synced_prefix(&self, config: &Config) -> String {
        format!("{} synced {} ", self.owner_prefix, identity(Directory::of(config).path()))
    }

    fn stopped_prefix(&self, history: ReplId) -> String {
        format!("{} stopped {history} ", self.owner_prefix)
    }

    /// Whether this server has gone on from intact files without `sync-replication`, and has loaded the result.
    pub(super) fn has_run_plain(&self, config: &Config, loaded: &Lineage) -> bool {
        let text = read_record(&self.path);
        let Some(record) = text.strip_prefix(PLAIN) else { return false };
        let synced_prefix = self.synced_prefix(config);
        loaded.branch_ends().any(|(history, end)| {
            reaches_record(end, record, &synced_prefix) || reaches_record(end, record, &self.stopped_prefix(history))
        })
    }

    /// Whether the record of the last process holds for the dataset that was loaded up to `loaded`. Call this before the
    /// first acknowledgement.
    pub(super) fn take_over_record(&self, storage: &Storage, loaded: Option<(ReplId, Offset)>) -> bool {
        let config = storage.config.load();
        let mut state = self.state.lock();
        let record = read_record(&self.path);
        let mut is_synced = false;
        let mut is_stopped = false;
        if let Some((history, end)) = loaded {
            is_synced = config.append_only.enabled && reaches_record(end, &record, &self.synced_prefix(&config));
            is_stopped = reaches_record(end, &record, &self.stopped_prefix(history));
        }
        *state = State::Written;
        let stays_true = is_synced && waits_for_disk(&config);
        // The file stays if `synced` will follow, because a full disk may have no room for a new one.
        let is_emptied = is_stopped && waits_for_disk(&config) && replace::write(&self.path, b"-\n").is_ok();
        if is_emptied {
            *state = State::Absent;
        } else if !stays_true {
            self.revoke(&mut state);
        }
        withhold_acks_if_syncing(storage, &config);
        let is_inferred = self.is_inherited && waits_for_disk(&config) && loaded.is_some();
        is_synced || is_stopped || is_inferred
    }

    /// Removes the record of the last process, before it is taken over.
    pub(super) fn withdraw(&self) -> Result<(), String> {
        if self.is_inherited {
            return Err(
                "The append-only file is damaged. Move its directory away to get all data from a peer".to_owned()
            );
        }
        remove(&self.path)
    }

    /// Writes `synced` if it has become true. The machine must have stored any earlier loss.
    pub(super) fn write_if_synced(&self, storage: &Storage) {
        let mut state = self.state.lock();
        let config = storage.config.load();
        if !waits_for_disk(&config) {
            storage.commit_point.allow_acks();
            return;
        }
        if !storage.disk.holds_replies_back() {
            return;
        }
        if *state == State::Absent {
            *state = State::Due(storage.disk.end_mark(&storage.replog));
        }
        if let State::Due(due_mark) = *state
            && storage.disk.durable_mark() >= due_mark
            && let Some(offset) = storage.aof.synced_offset()
        {
            *state = State::Written;
            self.write_record(&format!("{}{offset}\n", self.synced_prefix(&config)));
        }
        if *state == State::Written {
            storage.commit_point.allow_acks();
        }
    }

    /// Writes `synced` again if another program has removed it, or if the disk had no room for it.
    pub(super) fn restore(&self, storage: &Storage) {
        if self.path.exists() {
            return;
        }
        let state = self.state.lock();
        if *state == State::Written
            && let Some(offset) = storage.aof.synced_offset()
        {
            let text = format!("{}{offset}\n", self.synced_prefix(&storage.config.load()));
            // The next call tries again.
            let _ = replace::write(&self.path, text.as_bytes());
        }
    }

    /// The settings have changed. No acknowledgement has been given under them yet.
    pub(super) fn on_configured(&self, config: &Config) {
        if !waits_for_disk(config) {
            self.revoke(&mut self.state.lock());
        }
    }

    /// The files no longer follow the dataset. A server that syncs them acknowledges nothing until they do again.
    pub(super) fn on_replaced(&self, storage: &Storage) {
        let mut state = self.state.lock();
        self.revoke(&mut state);
        withhold_acks_if_syncing(storage, &storage.config.load());
    }

    /// Writes `stopped`. All other threads have ended, and the machine has stored any loss.
    pub(super) fn on_stopped(&self, storage: &Storage) {
        if let Some((history, end)) = storage.position() {
            let is_synced = *self.state.lock() == State::Written;
            let end = match storage.aof.synced_offset() {
                Some(durable_end) if is_synced => durable_end,
                _ => end,
            };
            self.write_record(&format!("{}{end}\n", self.stopped_prefix(history)));
        }
    }

    fn write_record(&self, text: &str) {
        if let Err(error) = replace::write(&self.path, text.as_bytes()) {
            log::warning(&format!(
                "Can't write {}: {}. After a restart, this server can't show that it has all acknowledged writes",
                self.path.display(),
                plain(&error)
            ));
        }
    }

    /// A record that stays would let the next process lead without the writes of this one. So the process ends.
    fn revoke(&self, state: &mut State) {
        let may_be_on_disk = *state == State::Written;
        *state = State::Absent;
        if may_be_on_disk && let Err(error) = remove(&self.path) {
            log::warning(&format!("{error}. Exiting."));
            std::process::exit(1);
        }
    }
}
