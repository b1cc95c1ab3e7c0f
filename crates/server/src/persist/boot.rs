//! Loads the dataset at the start, or explains why it can't be loaded.
//!
//! The listeners are already open, and clients get the error LOADING. If loading fails, the server does not start. So
//! it never serves a partial dataset, and never overwrites files that may still be repaired.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use quorate_advice::Advice;

use super::aof::start::Files;
use super::load::{LoadError, Loaded, load};
use super::{aof, path};
use crate::data::published::{Loading, Role};
use crate::os::clock::unix_now;
use crate::os::log;
use crate::persist::Storage;

/// The files that hold the dataset.
pub enum Source {
    /// The RDB file.
    Snapshot {
        /// The open file.
        file: File,
        /// Its length in bytes.
        bytes: u64,
        /// Its absolute path.
        path: PathBuf,
    },
    /// The append-only file.
    AppendOnly(Files),
}

/// Finds the dataset's files. If there are any, or with `appendonly yes`, clients get the error LOADING from now on,
/// until [`open_doors`] is called. Call this before the threads start.
pub fn prepare(storage: &Storage) -> Result<Option<Source>, String> {
    storage.persistence.look_for_snapshot(&storage.config.load());
    if storage.config.load().append_only.enabled {
        let config = storage.config.load();
        let files = aof::start::find(storage)?;
        // DIFFERS: Redis starts empty beside a snapshot, which undoes a restore or the switch to `appendonly yes`.
        let loads_snapshot = files.is_none() && path(&config).is_file() && !config.has_profile();
        if !loads_snapshot {
            // This also happens without files: no client may write before the append-only file is open.
            storage.begin_loading(files.as_ref().map_or(0, |files| files.bytes), Loading::Blocking);
            if files.is_none() {
                keep_unloaded(&config)?;
            }
            return Ok(files.map(Source::AppendOnly));
        }
        log::warning("There is no append-only file yet, so the server loads its RDB file");
    }
    let path = std::path::absolute(path(&storage.config.load())).unwrap_or_default();
    let opened = File::open(&path).and_then(|file| Ok((file.metadata()?.len(), file)));
    let (bytes, file) = match opened {
        Ok(opened) => opened,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("Fatal error loading the DB: {}: {error}. Exiting.", path.display())),
    };
    storage.begin_loading(bytes, Loading::Blocking);
    Ok(Some(Source::Snapshot { file, bytes, path }))
}

/// Keeps an RDB file that the host of a store does not load, because the next save replaces it. The log says how to load it.
fn keep_unloaded(config: &quorate_config::Config) -> Result<(), String> {
    let path = &path(config);
    if !path.is_file() {
        return Ok(());
    }
    let kept = second_name(path, "unloaded").map_err(|error| {
        format!(
            "Can't keep {}, which 'appendonly yes' does not load and the next save would replace: {error}. Move the \
             file away, or start with 'appendonly no'. Exiting.",
            path.display()
        )
    })?;
    let name = kept.display();
    // The hosts of a store can't take data in one by one.
    let directory = std::path::absolute(&kept).unwrap_or_default().display().to_string();
    let advice = Advice::MakeOwnDeployment { directory };
    log::warning(&format!(
        "The dataset is empty, because there is no append-only file yet. With a profile, the server does not \
         load the RDB file ('dbfilename'). It is kept as {name}. {advice}"
    ));
    Ok(())
}

/// Gives a file a second name, and returns that name. A save replaces only the first one.
pub(super) fn second_name(path: &Path, ending: &str) -> io::Result<PathBuf> {
    let mut number = 1;
    loop {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".{ending}-{number}"));
        let kept = PathBuf::from(name);
        match fs::hard_link(path, &kept) {
            Ok(()) => return Ok(kept),
            // An earlier start may have kept the same file.
            Err(_) if kept.exists() => {
                if fs::metadata(&kept)?.ino() == fs::metadata(path)?.ino() {
                    return Ok(kept);
                }
                number += 1;
            }
            // Some file systems have no hard links, and a mounted file can't get one.
            Err(_) => return fs::copy(path, &kept).map(|_| kept),
        }
    }
}

/// Loads the dataset. Call [`open_doors`] afterwards. The error is a text for the log; the process then ends.
///
/// It calls `on_loss` before it gives up damaged writes.
pub fn finish(
    storage: &Arc<Storage>,
    source: Source,
    on_loss: impl FnOnce() -> Result<(), String>,
) -> Result<Loaded, String> {
    match source {
        Source::AppendOnly(files) => {
            files.load(storage, on_loss).inspect(|loaded| storage.persistence.note_loaded(loaded))
        }
        Source::Snapshot { file, bytes, path } => finish_snapshot(storage, file, bytes, &path),
    }
}

fn finish_snapshot(storage: &Storage, file: File, bytes: u64, path: &Path) -> Result<Loaded, String> {
    let began = Instant::now();
    // An operator may have just copied the file here. A pipe, or a file system that is read-only, has nothing to sync.
    let _ = file.sync_all();
    let mut member = storage.space.join();
    // A primary may have to yield to a replica first. Until then it changes no key.
    let may_yield =
        storage.is_clustered || storage.commit_point.is_on() || storage.is_unconfirmed.load(Ordering::Relaxed);
    let drop_expired = storage.published().role == Role::Primary && !may_yield && !storage.published().doubts_clock();
    let result = load(storage, &mut member, BufReader::with_capacity(1 << 20, file), drop_expired);
    let loaded = result.map_err(|error| explain(&error, &path.display().to_string(), bytes))?;
    storage.took_over(&loaded);
    let mut made =
        format!("Loading RDB produced by version {}", if loaded.writer.is_empty() { "?" } else { &loaded.writer });
    if let Some(created) = loaded.created {
        // Writing to a string can't fail.
        let _ = write!(made, ", {} seconds old", (unix_now().seconds() - created.seconds()).max(0));
    }
    log::notice(&made);
    let keys = loaded.keys;
    let expired = loaded.expired;
    log::notice(&match loaded.empty {
        0 => format!("Done loading RDB, keys loaded: {keys}, keys expired: {expired}."),
        empty => {
            format!("Done loading RDB, keys loaded: {keys}, keys expired: {expired}, empty keys skipped: {empty}.")
        }
    });
    log::notice(&format!("DB loaded from disk: {:.3} seconds", began.elapsed().as_secs_f64()));
    Ok(loaded)
}

/// Lets clients in. Before this, it must be decided which history new writes continue.
pub fn open_doors(storage: &Storage) {
    storage.space.join().exclusively(|_| storage.end_loading());
}

/// Explains why the server does not start: the error and its place, that the file is unchanged, and the possible
/// remedies.
fn explain(error: &LoadError, path: &str, bytes: u64) -> String {
    let kind = match error {
        LoadError::Rdb(error) => super::check::kind(error),
        LoadError::Stopping => return "Loading cancelled: the server is shutting down".to_owned(),
        LoadError::Thread(_) => return format!("Fatal error loading the DB: {error}. Exiting."),
        LoadError::Database { .. }
        | LoadError::Duplicate { .. }
        | LoadError::Function { .. }
        | LoadError::End { .. } => "Internal error in RDB".to_owned(),
    };
    format!(
        "Fatal error loading the DB, {kind}: {path} ({bytes} bytes), {error}. The file is unchanged. Check it with \
         'quorate check-rdb {path}'. Then restore a backup or a replica's file, or move this file away to start with \
         an empty dataset. Exiting."
    )
}

/// Opens the RDB file, for DEBUG RELOAD.
pub fn open(storage: &Storage) -> io::Result<BufReader<File>> {
    Ok(BufReader::with_capacity(1 << 20, File::open(path(&storage.config.load()))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_not_loaded_survives_the_saves_that_follow() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("dump.rdb");
        for (number, content) in ["first", "second"].iter().enumerate() {
            // A save replaces the file by a new one.
            fs::write(directory.path().join("new"), content).unwrap();
            fs::rename(directory.path().join("new"), &path).unwrap();
            let kept = second_name(&path, "unloaded").unwrap();
            assert_eq!(second_name(&path, "unloaded").unwrap(), kept, "the same file needs no third name");
            assert_eq!(kept, directory.path().join(format!("dump.rdb.unloaded-{}", number + 1)));
        }
        assert_eq!(fs::read(directory.path().join("dump.rdb.unloaded-1")).unwrap(), b"first");
    }
}
