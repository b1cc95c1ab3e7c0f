//! Saves the batches that a promoted standby lacks, as files that `quorate set-aside` reads.
//!
//! Writes become a file of commands. If a shard had to be copied meanwhile, its single writes are unknown, and the copy becomes a snapshot.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use quorate_formats::rdb;
use quorate_journal::{Batch, Entry, removal};
use quorate_resp::{Requests, encode_request};
use quorate_stdx::{Slots, set_aside};

use super::late_catalog::LateCatalog;
use crate::frame::Frame;
use crate::process::{create_directory, log};
use crate::recording::CopiedKey;
use crate::spool::Spool;
use crate::timing::now;

pub(super) const DIRECTORY: &str = "set-aside";

/// The authors of the deletions that a server has not marked as its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Deletions {
    OfClients,
    OfServers,
    /// They get a file of their own, because a replayed expiry would remove a key that has been renewed.
    Unknown,
}

#[derive(Default)]
pub(super) struct Counts {
    pub(super) of_clients: u64,
    /// They may also be expiries.
    pub(super) deletions: u64,
}

pub(super) fn count_writes(frame: &Frame) -> Result<Counts> {
    let mut counts = Counts::default();
    if frame.header.kind.is_copy() {
        return Ok(counts);
    }
    for entry in Entry::parse_all(&frame.entries()?).unwrap_or_default() {
        if has_command(&entry, removal::is_ambiguous) {
            counts.deletions += 1;
        } else if !has_command(&entry, removal::is_marked) {
            counts.of_clients += 1;
        }
    }
    Ok(counts)
}

fn has_command(entry: &Entry<'_>, is_wanted: fn(&[u8]) -> bool) -> bool {
    let Entry::Write { request, .. } = entry else { return false };
    Requests::new(request).read().is_some_and(|request| is_wanted(request.words[0]))
}

struct Files {
    /// The path of each file without its ending. It is the same in a second attempt.
    path_stem: String,
    paths: Vec<PathBuf>,
    deletions: Deletions,
    catalog: LateCatalog,
    /// By the endings of their names.
    command_files: BTreeMap<&'static str, Output<BufWriter<File>>>,
    snapshot: Option<Output<rdb::Writer<File>>>,
    snapshot_slots: Slots,
    /// For each slot, with its database: the key that may get further pieces. The copies of several shards are interleaved.
    last_keys: BTreeMap<u16, (u16, CopiedKey)>,
}

struct Output<W> {
    writer: W,
    selected_db: Option<u16>,
}

/// Saves the batches behind `after`, up to `last`. Returns the files.
pub(super) fn write(
    spool: &Spool,
    mut after: u64,
    last: u64,
    parent: &Path,
    deletions: Deletions,
    catalog: LateCatalog,
) -> Result<Vec<PathBuf>> {
    let directory = parent.join(DIRECTORY);
    let last_dropped = spool.index().number_before_first();
    create_directory(&directory)?;
    if after < last_dropped {
        log("The journal no longer has the first writes that the other site lacks");
        after = last_dropped;
    }
    let time = spool.index().get(after + 1).map_or(now().unix, |batch| batch.time);
    let path_stem = format!("{}/{}-link-{:x}", directory.display(), time.seconds(), spool.journal);
    let mut files = Files {
        path_stem,
        paths: Vec::new(),
        deletions,
        catalog,
        command_files: BTreeMap::new(),
        snapshot: None,
        snapshot_slots: Slots::none(),
        last_keys: BTreeMap::new(),
    };
    files
        .fill(spool, after, last, &directory)
        .with_context(|| format!("can't set writes aside in {}", directory.display()))?;
    for path in &files.paths {
        log(format_args!("Set aside {}", path.display()));
    }
    Ok(files.paths)
}

/// Follows a sentence without its period. It is empty unless a snapshot is set aside below `parent`.
pub(super) fn snapshot_warning(parent: &Path) -> &'static str {
    let files = set_aside::list(&parent.join(DIRECTORY)).unwrap_or_default();
    if !files.iter().any(|file| file.kind == set_aside::Kind::Snapshot) {
        return "";
    }
    ". Warning: an .rdb file there has all keys, because the single writes are unknown. A replay would bring deleted keys back, so \
     load it into a spare server, and copy the keys that you need"
}

pub(super) fn snapshot_writer(file: File) -> rdb::Writer<File> {
    let preamble = rdb::Preamble {
        redis_version: "7.2.0",
        created: now().unix,
        used_memory: 0,
        replication: None,
        aof_base: false,
    };
    rdb::Writer::new(file, Default::default(), &preamble)
}

impl Files {
    /// Writes the batches behind `after`, up to `last`, and makes the files in `directory` durable.
    fn fill(&mut self, spool: &Spool, mut after: u64, last: u64, directory: &Path) -> Result<()> {
        while after < last {
            for frame in spool.read(after, last, Batch::USUAL_BYTES)? {
                self.add_batch(&frame)?;
                after = frame.position.batch;
            }
        }
        self.end_snapshot()?;
        for command_file in std::mem::take(&mut self.command_files).into_values() {
            command_file.writer.into_inner()?.sync_all()?;
        }
        quorate_stdx::file::sync_directory(directory)?;
        Ok(())
    }

    fn add_batch(&mut self, frame: &Frame) -> Result<()> {
        let bytes = frame.entries()?;
        let mut last_slot = None;
        for entry in Entry::parse_all(&bytes).context("a batch has an unknown entry")? {
            if !frame.header.kind.is_copy() {
                self.add_write(&entry)?;
                continue;
            }
            // A batch has the keys of one shard, so a key is complete when another one follows it there.
            if let Entry::Write { slot, .. } = entry
                && let Some(earlier_slot) = last_slot.replace(slot)
                && earlier_slot != slot
                && let Some((db, key)) = self.last_keys.remove(&earlier_slot)
            {
                self.write_key(db, &key)?;
            }
            self.add_key(&entry)?;
        }
        let Some(catalog) = &frame.header.catalog else { return Ok(()) };
        let changes = self.catalog.advance(catalog);
        for (ending, requests) in [("aof", changes.writes), ("deleted-or-lost.aof", changes.removals)] {
            if !requests.is_empty() {
                self.command_file(ending)?.writer.write_all(&requests)?;
            }
        }
        Ok(())
    }

    fn command_file(&mut self, ending: &'static str) -> Result<&mut Output<BufWriter<File>>> {
        let command_file = match self.command_files.remove(ending) {
            Some(command_file) => command_file,
            None => Output { writer: BufWriter::new(self.create_file(ending)?), selected_db: None },
        };
        Ok(self.command_files.entry(ending).or_insert(command_file))
    }

    fn create_file(&mut self, ending: &str) -> Result<File> {
        let path = PathBuf::from(format!("{}-{}.{ending}", self.path_stem, self.paths.len() + 1));
        self.paths.push(path.clone());
        Ok(File::create(path)?)
    }

    fn add_write(&mut self, entry: &Entry<'_>) -> Result<()> {
        let is_deletion = has_command(entry, removal::is_ambiguous);
        if has_command(entry, removal::is_marked) || (is_deletion && self.deletions == Deletions::OfServers) {
            return Ok(());
        }
        let ending = if is_deletion && self.deletions == Deletions::Unknown { "deleted-or-expired.aof" } else { "aof" };
        let command_file = self.command_file(ending)?;
        let mut bytes = Vec::new();
        if let Entry::Write { db, .. } | Entry::Clear { db: Some(db), .. } = *entry
            && command_file.selected_db != Some(db)
        {
            command_file.selected_db = Some(db);
            encode_request(&mut bytes, &["SELECT", &db.to_string()]);
        }
        match entry {
            Entry::Write { request, .. } => bytes.extend_from_slice(request),
            Entry::Swap { dbs: (first, second) } => {
                encode_request(&mut bytes, &["SWAPDB", &first.to_string(), &second.to_string()])
            }
            Entry::Clear { slots, db } if *slots == Slots::all() => {
                let command = if db.is_some() { "FLUSHDB" } else { "FLUSHALL" };
                encode_request(&mut bytes, &[command]);
            }
            // No command flushes only one shard's slots in a deployment of another shape.
            Entry::Clear { slots, .. } => write!(bytes, "#A shard with {} slots was flushed here\r\n", slots.len())?,
        }
        command_file.writer.write_all(&bytes)?;
        Ok(())
    }

    fn add_key(&mut self, entry: &Entry<'_>) -> Result<()> {
        if let Entry::Clear { slots, .. } = entry
            && !slots.intersection(&self.snapshot_slots).is_empty()
        {
            // These slots are copied again, and a snapshot can have each key only once.
            self.end_snapshot()?;
        }
        let Entry::Write { slot, db, request } = *entry else { return Ok(()) };
        let mut requests = Requests::new(request);
        let words = requests.read().context("a copy has an unknown entry")?.words;
        if let Some(key) = CopiedKey::begin(&words)? {
            self.snapshot_slots.insert(slot);
            if let Some((earlier_db, earlier)) = self.last_keys.insert(slot, (db, key)) {
                self.write_key(earlier_db, &earlier)?;
            }
        } else if let Some((_, key)) = self.last_keys.get_mut(&slot) {
            key.add(&words)?;
        }
        // A piece without a key belongs to one that has begun before the batches that are set aside.
        Ok(())
    }

    fn write_key(&mut self, db: u16, key: &CopiedKey) -> Result<()> {
        let mut snapshot = match self.snapshot.take() {
            Some(snapshot) => snapshot,
            None => {
                let file = self.create_file("rdb")?;
                Output { writer: snapshot_writer(file), selected_db: None }
            }
        };
        if snapshot.selected_db != Some(db) {
            snapshot.selected_db = Some(db);
            let unknown_count = 0;
            snapshot.writer.select_db(db.into(), unknown_count, unknown_count)?;
        }
        snapshot.writer.entry(&key.name, key.value.as_ref(), key.expiry, None)?;
        self.snapshot = Some(snapshot);
        Ok(())
    }

    fn end_snapshot(&mut self) -> Result<()> {
        for (db, key) in std::mem::take(&mut self.last_keys).into_values() {
            self.write_key(db, &key)?;
        }
        self.snapshot_slots = Slots::none();
        if let Some(snapshot) = self.snapshot.take() {
            snapshot.writer.finish()?.sync_all()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_formats::dump;
    use quorate_values::{Hash, Limits, Value, ValueRef};

    use super::*;

    #[test]
    fn the_pieces_of_large_keys_are_joined_although_two_shards_send_them_in_turns() {
        let directory = tempfile::tempdir().unwrap();
        let mut files = Files {
            path_stem: format!("{}/late", directory.path().display()),
            paths: Vec::new(),
            deletions: Deletions::Unknown,
            catalog: LateCatalog { known: Default::default(), kept_users: Default::default() },
            command_files: BTreeMap::new(),
            snapshot: None,
            snapshot_slots: Slots::none(),
            last_keys: BTreeMap::new(),
        };
        let mut hash = Hash::new();
        hash.insert(b"first", b"1", &Limits::default());
        let mut payload = Vec::new();
        dump::encode(&mut payload, ValueRef::Hash(&hash), &rdb::WriteOptions::default());
        let writes: [(u16, &[&[u8]]); 8] = [
            (1, &[b"SET", b"text", b""]),
            (2, &[b"RESTORE", b"hash", b"0", &payload, b"REPLACE", b"ABSTTL"]),
            (1, &[b"SETRANGE", b"text", b"2", b"cd"]),
            (2, &[b"HSET", b"hash", b"second", b"2"]),
            (1, &[b"SETRANGE", b"text", b"0", b"ab"]),
            (2, &[b"HPEXPIREAT", b"hash", b"9000000000000", b"FIELDS", b"1", b"second"]),
            (1, &[b"PEXPIREAT", b"text", b"7"]),
            (1, &[b"SET", b"small", b"value"]),
        ];
        for (slot, words) in writes {
            let mut request = Vec::new();
            encode_request(&mut request, words);
            files.add_key(&Entry::Write { slot, db: 0, request: &request }).unwrap();
        }
        files.end_snapshot().unwrap();

        let bytes = std::fs::read(&files.paths[0]).unwrap();
        let mut reader = rdb::Reader::new(&bytes[..], Default::default()).unwrap();
        let mut found = Vec::new();
        loop {
            match reader.next().unwrap() {
                rdb::Item::Entry(entry) => {
                    let content = match &entry.value {
                        Value::Str(text) => text.escape_ascii().to_string(),
                        Value::Hash(hash) => {
                            format!("{} fields, {} with expiry", hash.iter_all().count(), hash.expiring())
                        }
                        _ => unreachable!(),
                    };
                    found.push(format!("{} {content} {:?}", entry.key.escape_ascii(), entry.expire_at.map(|at| at.0)));
                }
                rdb::Item::End { .. } => break,
                _ => {}
            }
        }
        assert_eq!(found, ["text abcd Some(7)", "small value None", "hash 2 fields, 1 with expiry None"]);
    }
}
