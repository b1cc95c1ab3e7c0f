//! Saves the batches that a promoted standby lacks, as files that `quorate set-aside` reads.
//!
//! Writes become a file of commands. If a shard had to be copied meanwhile, its single writes are unknown, and the copy becomes a snapshot.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use quorate_formats::{dump, rdb};
use quorate_journal::{Batch, Entry, Kind};
use quorate_resp::{Requests, encode_request};
use quorate_stdx::{Slots, UnixMs};
use quorate_values::{StrRef, ValueRef};

use crate::frame::Frame;
use crate::process::{create_folder, log};
use crate::spool::Spool;
use crate::timing::now;

pub(super) const FOLDER: &str = "set-aside";

/// The writes of clients in a batch. Deletions don't count, because keys and fields go on expiring.
pub(super) fn count_writes(frame: &Frame) -> Result<u64> {
    let is_of_client = |entry: &&Entry<'_>| {
        let Entry::Write { request, .. } = entry else { return true };
        let is_deletion =
            |name: &[u8]| ["del", "unlink", "hdel"].iter().any(|other| name.eq_ignore_ascii_case(other.as_bytes()));
        !Requests::new(request).read().is_some_and(|request| is_deletion(request.words[0]))
    };
    let entries = if is_copy(frame) { Vec::new() } else { frame.entries()? };
    Ok(Entry::parse_all(&entries).unwrap_or_default().iter().filter(is_of_client).count() as u64)
}

fn is_copy(frame: &Frame) -> bool {
    !matches!(frame.header.kind, Kind::Whole | Kind::Partial)
}

struct Files {
    /// The path of each file without its ending. It is the same in a second attempt.
    stem: String,
    paths: Vec<PathBuf>,
    /// Each with its selected database.
    tail: Option<(BufWriter<File>, Option<u16>)>,
    snapshot: Option<(rdb::Writer<File>, Option<u16>)>,
    /// The slots in that snapshot.
    copied: Slots,
}

/// Saves the batches behind `after`, up to `last`. Returns the files.
pub(super) fn write(spool: &Spool, mut after: u64, last: u64, parent: &Path) -> Result<Vec<PathBuf>> {
    let folder = parent.join(FOLDER);
    let start = spool.index().start();
    create_folder(&folder)?;
    if after < start {
        log(
            "The journal no longer has the first writes that the other site lacks. Take a backup of these servers before a rejoin",
        );
        after = start;
    }
    let time = spool.index().get(after + 1).map_or(now().unix, |batch| batch.time);
    let stem = format!("{}/{}-link-{:x}", folder.display(), time.seconds(), spool.journal);
    let mut files = Files { stem, paths: Vec::new(), tail: None, snapshot: None, copied: Slots::none() };
    let mut write_all = || {
        while after < last {
            for frame in spool.read(after, last, Batch::USUAL)? {
                for entry in Entry::parse_all(&frame.entries()?).context("a batch has an unknown entry")? {
                    if is_copy(&frame) { files.add_key(&entry)? } else { files.add_write(&entry)? }
                }
                after = frame.position.batch;
            }
        }
        files.end_snapshot()?;
        files.tail.take().map_or(Ok(()), |(tail, _)| tail.into_inner()?.sync_all())?;
        anyhow::Ok(quorate_stdx::file::sync_folder(&folder)?)
    };
    write_all().with_context(|| format!("can't set writes aside in {}", folder.display()))?;
    for path in &files.paths {
        log(format_args!("Set aside {}", path.display()));
    }
    Ok(files.paths)
}

impl Files {
    fn create(&mut self, ending: &str) -> Result<File> {
        let path = PathBuf::from(format!("{}-{}.{ending}", self.stem, self.paths.len() + 1));
        self.paths.push(path.clone());
        Ok(File::create(path)?)
    }

    fn add_write(&mut self, entry: &Entry<'_>) -> Result<()> {
        let (mut file, mut selected) =
            self.tail.take().map_or_else(|| anyhow::Ok((BufWriter::new(self.create("aof")?), None)), Ok)?;
        let mut bytes = Vec::new();
        if let Entry::Write { db, .. } | Entry::Clear { db: Some(db), .. } = *entry
            && selected.replace(db) != Some(db)
        {
            encode_request(&mut bytes, &["SELECT", &db.to_string()]);
        }
        match entry {
            Entry::Write { request, .. } => bytes.extend_from_slice(request),
            Entry::Swap { dbs } => encode_request(&mut bytes, &["SWAPDB", &dbs.0.to_string(), &dbs.1.to_string()]),
            Entry::Clear { slots, db } if *slots == Slots::all() => {
                encode_request(&mut bytes, &[db.map_or("FLUSHALL", |_| "FLUSHDB")])
            }
            // No command flushes only one shard's slots in a deployment of another shape.
            Entry::Clear { slots, .. } => write!(bytes, "#A shard with {} slots was flushed here\r\n", slots.len())?,
        }
        file.write_all(&bytes)?;
        self.tail = Some((file, selected));
        Ok(())
    }

    fn add_key(&mut self, entry: &Entry<'_>) -> Result<()> {
        let (slot, db, mut requests) = match entry {
            Entry::Write { slot, db, request } => (*slot, *db, Requests::new(request)),
            Entry::Clear { slots, .. } if !slots.common(&self.copied).is_empty() => return self.end_snapshot(),
            _ => return Ok(()),
        };
        let preamble = rdb::Preamble {
            redis_version: "7.2.0",
            created: now().unix,
            used_memory: 0,
            replication: None,
            aof_base: false,
        };
        let (mut writer, mut selected) = match self.snapshot.take() {
            Some(snapshot) => snapshot,
            None => (rdb::Writer::new(self.create("rdb")?, Default::default(), &preamble), None),
        };
        if selected.replace(db) != Some(db) {
            writer.select_db(db.into(), 0, 0)?;
        }
        let expiry = |word: &[u8]| String::from_utf8_lossy(word).parse().ok().filter(|at| *at > 0).map(UnixMs);
        match requests.read().map(|request| request.words).as_deref() {
            Some([b"SET", key, text, rest @ ..]) => {
                writer.entry(key, ValueRef::Str(StrRef::Bytes(text)), rest.last().and_then(|at| expiry(at)), None)?;
            }
            Some([b"RESTORE", key, at, payload, ..]) => {
                let options = rdb::ReadOptions { sanitize: rdb::Sanitize::No, ..Default::default() };
                writer.entry(key, dump::decode(payload, &options)?.as_ref(), expiry(at), None)?;
            }
            _ => bail!("a copy has an unknown entry"),
        }
        self.copied.insert(slot);
        self.snapshot = Some((writer, selected));
        Ok(())
    }

    fn end_snapshot(&mut self) -> Result<()> {
        self.copied = Slots::none();
        Ok(self.snapshot.take().map_or(Ok(()), |(writer, _)| writer.finish()?.sync_all())?)
    }
}
