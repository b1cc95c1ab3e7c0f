//! Saves the writes that a primary lacks, before its dataset replaces ours. The files are in `set-aside/` below `dir`:
//!
//! | name | content |
//! | --- | --- |
//! | `TIME-ID-FROM-TO.aof` | a *tail*: the commands between two offsets of the replication stream |
//! | `TIME-ID-TO.rdb` | a snapshot, if the log no longer has the tail |
//!
//! `TIME` is in seconds since the Unix epoch. The rest names the last write, so a second attempt finds the file of the first.

use std::fs;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_config::disk;
use quorate_formats::aof::{Item, Reader};
use quorate_keyspace::{Db, Exclusive};
use quorate_replog::Stretch;
use quorate_stdx::Offset;
use quorate_stdx::file::sync_directory;
use quorate_stdx::set_aside::{DIRECTORY, Kind, list};

use super::file::Pending;
use super::{Snapshot, Storage};
use crate::os::clock::unix_now;
use crate::os::log;

/// Bytes between two looks at the free space.
const LOOK: u64 = 4 << 20;
/// The files are counted again after this time, because an operator may remove them.
const RECOUNT: Duration = Duration::from_secs(1);

/// Number of files to keep without `sync-replication`, besides the largest one.
const TAILS_KEPT: usize = 16;
const SNAPSHOTS_KEPT: usize = 2;

/// The content of the directory, for INFO, which must not wait for a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    pub tails: usize,
    pub snapshots: usize,
    pub bytes: u64,
}

#[derive(Clone, Copy, Default)]
struct LastCount {
    counts: Counts,
    /// `None` before the first count.
    at: Option<Instant>,
}

#[derive(Default)]
pub struct SetAside {
    last_count: Mutex<LastCount>,
    /// The thread of a broken link finishes its file, and the next one waits for that.
    saving: Mutex<()>,
    /// The content of the last file of this process, such as `300 keys`.
    newest: Mutex<Option<String>>,
}

impl SetAside {
    pub fn counts(&self) -> Counts {
        self.last_count.lock().counts
    }

    pub fn newest(&self) -> Option<String> {
        self.newest.lock().clone()
    }

    /// Counts the files, if there were any and the last count is old.
    pub fn refresh(&self) {
        let LastCount { counts, at } = *self.last_count.lock();
        if at.is_none_or(|at| counts != Counts::default() && at.elapsed() >= RECOUNT)
            && let Some(_saving) = self.saving.try_lock()
        {
            self.count();
        }
    }

    fn count(&self) {
        let files = list(Path::new(DIRECTORY)).unwrap_or_default();
        let tails = files.iter().filter(|file| file.kind == Kind::Tail).count();
        let counts = Counts { tails, snapshots: files.len() - tails, bytes: files.iter().map(|file| file.bytes).sum() };
        *self.last_count.lock() = LastCount { counts, at: Some(Instant::now()) };
    }

    /// Saves the log after `tail`, or else all keys. The file is on disk when this returns. `on_progress` is called often.
    /// Returns the text of an event, if there is a new file.
    pub fn save(
        &self,
        storage: &Storage,
        tail: Option<Offset>,
        on_progress: &mut dyn FnMut(),
    ) -> io::Result<Option<String>> {
        let _saving = loop {
            match self.saving.try_lock_for(RECOUNT) {
                Some(saving) => break saving,
                None => on_progress(),
            }
        };
        let lineage = storage.lineage();
        let (id, to) = lineage.last_write().unwrap_or((storage.history.load().id(), lineage.end()));
        let id = &id.as_str()[..12];
        let stretch = tail.and_then(|from| Some((from, storage.replog.after(from)?)));
        // The offsets of an edited append-only file may lie within our requests.
        let stretch = stretch.filter(|(_, (db, stretch))| write_tail(stretch, *db, &mut io::sink()).is_ok());
        let name = match &stretch {
            Some((from, _)) => format!("{id}-{from}-{to}.aof"),
            None if storage.space.is_empty() => return Ok(None),
            None => format!("{id}-{to}.rdb"),
        };
        let directory = Path::new(DIRECTORY);
        if list(directory)?.iter().any(|file| file.path.to_string_lossy().ends_with(&name)) {
            return sync_directory(directory).map(|()| None);
        }
        fs::create_dir_all(directory).and_then(|()| sync_directory(Path::new(".")))?;
        let path = directory.join(format!("{}-{name}", unix_now().seconds()));
        let mut file = BufWriter::new(Metered { file: Pending::create(&path, true)?, bytes: 0 });
        let what = match stretch {
            Some((_, (db, stretch))) => match write_tail(&stretch, db, &mut file)? {
                0 => return Ok(None),
                count => format!("{count} commands"),
            },
            None => format!("{} keys", write_snapshot(storage, &mut file, on_progress)?),
        };
        file.into_inner().map_err(io::IntoInnerError::into_error)?.finish()?;
        let shown = std::path::absolute(&path).unwrap_or_else(|_| path.clone());
        log::warning(&format!("Set {what} aside in {}. See quorate set-aside --help", shown.display()));
        if !storage.commit_point.is_on() {
            remove_oldest(&path);
        }
        let event = format!(
            "set {what} aside that the primary lacked. quorate set-aside replay brings them back from {}",
            shown.display()
        );
        *self.newest.lock() = Some(what);
        self.count();
        Ok(Some(event))
    }
}

/// Removes the oldest files of the same kind as `newest`, beyond the number to keep. The largest one stays too, because a
/// primary that keeps restarting empty would push the only copy of the dataset out.
fn remove_oldest(newest: &Path) {
    let Some(kind) = Kind::of(newest) else { return };
    let mut others = list(Path::new(DIRECTORY)).unwrap_or_default();
    others.retain(|file| file.kind == kind);
    let largest = others.iter().map(|file| file.bytes).max().unwrap_or(0);
    let last_of_largest = others.iter().rfind(|file| file.bytes == largest).map(|file| file.path.clone());
    others.retain(|file| file.path != newest && Some(&file.path) != last_of_largest.as_ref());
    let kept = if kind == Kind::Tail { TAILS_KEPT } else { SNAPSHOTS_KEPT };
    for file in others.iter().rev().skip(kept - 1) {
        if fs::remove_file(&file.path).is_err() {
            continue;
        }
        log::warning(&format!("Removed {}, the oldest of the files that were set aside", file.path.display()));
    }
}

/// Writes the requests that change data, beginning in database `db`. Returns their number.
fn write_tail(stretch: &Stretch, db: Db, output: &mut impl Write) -> io::Result<u64> {
    let mut select = Vec::new();
    quorate_resp::encode_request(&mut select, &["SELECT", &db.0.to_string()]);
    output.write_all(&select)?;
    let mut input = BufReader::new(Pieces { unread: &[], later: stretch.slices() });
    let mut count = 0;
    // A stream may have blank lines between its requests.
    while let Some(&first) = input.fill_buf()?.first() {
        if first.is_ascii_whitespace() {
            input.consume(1);
        } else if let Some(Item::Request(request)) = Reader::new(&mut input, 0).next().map_err(io::Error::other)?
            && !["ping", "replconf", "publish", "spublish"].iter().any(|name| request.is(name))
        {
            count += u64::from(!["select", "multi", "exec"].iter().any(|name| request.is(name)));
            output.write_all(request.bytes())?;
        }
    }
    Ok(count)
}

/// Reads slices one after the other.
struct Pieces<'a, I> {
    /// The rest of the present slice.
    unread: &'a [u8],
    later: I,
}

impl<'a, I: Iterator<Item = &'a [u8]>> Read for Pieces<'a, I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() {
            self.unread = self.later.find(|slice| !slice.is_empty()).unwrap_or_default();
        }
        self.unread.read(buffer)
    }
}

/// Writes all keys, as soon as no other snapshot is under way. Returns their number.
fn write_snapshot(storage: &Storage, output: &mut impl Write, on_progress: &mut dyn FnMut()) -> io::Result<u64> {
    let mut member = storage.space.join();
    while !storage.stopping.load(Ordering::Acquire) {
        let is_free = || !storage.persistence.is_walking();
        let begin = |exclusive: &mut Exclusive<'_>| is_free().then(|| Snapshot::begin(storage, exclusive));
        if let Some(snapshot) = is_free().then(|| member.exclusively(begin)).flatten() {
            let keys = snapshot.progress().keys_total();
            snapshot.run(storage, &mut member, &mut |bytes| output.write_all(bytes).inspect(|()| on_progress()))?;
            return Ok(keys);
        }
        on_progress();
        std::thread::sleep(Duration::from_millis(10));
    }
    Err(io::Error::other("the server is shutting down"))
}

/// A file that leaves as much free space as it takes, so that the server can still save its next dataset.
struct Metered {
    file: Pending,
    bytes: u64,
}

impl Metered {
    fn check_space(&self) -> io::Result<()> {
        match disk::usage(self.file.temporary())?.is_some_and(|usage| usage.free_bytes < self.bytes) {
            true => Err(io::Error::new(io::ErrorKind::StorageFull, "the file would take over half of the free space")),
            false => Ok(()),
        }
    }

    fn finish(self) -> io::Result<()> {
        self.check_space()?;
        self.file.finish()
    }
}

impl Write for Metered {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.file.write(bytes)?;
        let before = self.bytes;
        self.bytes += count as u64;
        if before / LOOK != self.bytes / LOOK {
            self.check_space()?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
