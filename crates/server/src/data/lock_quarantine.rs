//! The quarantine of a server that may have forgotten locks (`lock-quarantine`).
//!
//! A client holds a lock once a majority of servers has granted it. A server that starts without all its earlier data may
//! have forgotten such a grant, and could help a second client to a majority. So without a proof that its data is complete,
//! it refuses locks until the longest TTL has passed. The proof is a file beside the snapshot, and it names that snapshot.
//! A SHUTDOWN that has saved everything writes it, and the next start removes it.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_config::Config;
use quorate_stdx::Mono;
use quorate_stdx::file::sync_directory;

use crate::os::log;

/// The last line of a proof if the append-only file was complete, too.
const WITH_LOG: &str = "appendonly\n";

#[derive(Debug, Default)]
pub struct Quarantine {
    /// Its end in microseconds of the monotonic clock; 0 for none.
    until: AtomicU64,
}

impl Quarantine {
    /// Begins the quarantine if there is no proof beside `snapshot`. Returns whether it has begun; the caller publishes
    /// that.
    pub fn begin(&self, config: &Config, snapshot: &Path, now: Mono) -> bool {
        let time = config.locks.quarantine;
        let age = fs::metadata(proof_of(snapshot)).and_then(|proof| proof.modified()).map(|written| written.elapsed());
        // After a longer stop, this server may have granted locks from another directory meanwhile.
        let is_recent = matches!(age, Ok(Ok(age)) if age < time);
        let is_proven = take_proof(snapshot, config.append_only.enabled) && is_recent;
        if time.is_zero() || is_proven {
            return false;
        }
        let until = now + time.max(Duration::from_micros(1));
        self.until.store(until.0, Ordering::Relaxed);
        log::warning(&format!(
            "Locks may have been lost before this start: this server refuses locks for {} ms (lock-quarantine)",
            time.as_millis()
        ));
        true
    }

    /// Whether it has ended, or the configuration has disabled it.
    pub fn is_over(&self, config: &Config, mono: Mono) -> bool {
        let until = self.until.load(Ordering::Relaxed);
        until != 0 && (mono.0 >= until || config.locks.quarantine.is_zero())
    }

    /// Writes the proof that the snapshot contains everything. Call this when no more writes are possible.
    pub fn leave_proof(&self, config: &Config, snapshot: &Path) {
        // During the quarantine, the snapshot still lacks the lost locks.
        let is_running = self.until.load(Ordering::Relaxed) != 0;
        if config.locks.quarantine.is_zero() || is_running {
            return;
        }
        let ending = if config.append_only.enabled { WITH_LOG } else { "" };
        let written = name_of(snapshot).and_then(|name| {
            let mut file = File::create(proof_of(snapshot))?;
            file.write_all((name + ending).as_bytes())?;
            file.sync_all()
        });
        if let Err(error) = written {
            log::warning(&format!(
                "Can't record that all locks are saved: {error}. The next start refuses locks (lock-quarantine)"
            ));
        }
    }

    /// Ends it. The caller publishes this.
    pub fn end(&self) {
        self.until.store(0, Ordering::Relaxed);
        log::notice("The lock quarantine is over: this server grants locks from now on.");
    }
}

/// Removes the proof. Returns whether it holds for the files that this start loads.
fn take_proof(snapshot: &Path, loads_log: bool) -> bool {
    let proof = proof_of(snapshot);
    let Ok(claimed) = fs::read_to_string(&proof) else { return false };
    // A proof that can't be removed could be used twice, so it doesn't count.
    let is_gone = fs::remove_file(&proof).and_then(|()| sync_directory(directory_of(&proof)));
    let covers_source = !loads_log || claimed.ends_with(WITH_LOG);
    let named = claimed.trim_end_matches(WITH_LOG);
    is_gone.is_ok() && covers_source && name_of(snapshot).is_ok_and(|name| name == named)
}

fn proof_of(snapshot: &Path) -> PathBuf {
    let mut name = snapshot.as_os_str().to_owned();
    name.push(".complete");
    PathBuf::from(name)
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Identifies a snapshot by its inode, its size and its modification time.
fn name_of(snapshot: &Path) -> std::io::Result<String> {
    let about = fs::metadata(snapshot)?;
    Ok(format!("{} {} {} {}\n", about.ino(), about.len(), about.mtime(), about.mtime_nsec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_is_about_one_snapshot_and_good_for_one_start() {
        let place = tempfile::tempdir().unwrap();
        let snapshot = place.path().join("dump.rdb");
        fs::write(&snapshot, "data").unwrap();
        assert!(!take_proof(&snapshot, false));
        let prove = || fs::write(proof_of(&snapshot), name_of(&snapshot).unwrap()).unwrap();
        prove();
        assert!(take_proof(&snapshot, false) && !take_proof(&snapshot, false));
        prove();
        assert!(!take_proof(&snapshot, true), "an append-only file may be older");
        prove();
        fs::write(&snapshot, "other data").unwrap();
        assert!(!take_proof(&snapshot, false) && !proof_of(&snapshot).exists());
    }
}
