//! Records one journal, and moves its batches from the spool into objects.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_archive::Archive;
use quorate_journal::{Kind, Registration};
use quorate_stdx::UnixMs;
use quorate_stdx::codec::Wire as _;

use super::listing::{EXPIRED, HEAD, Journal, Part, path};
use crate::deployment::Deployment;
use crate::frame::MAGIC;
use crate::recording::{Options, Recording};
use crate::spool::Spool;
use crate::timing::{HEARTBEAT, Lasting, REPLAY, SILENCE};

/// Bytes at which an object is uploaded before its time.
const OBJECT: u64 = 16 << 20;

/// Whether writes between two whole batches may be unrecorded. An object has no such gap, so its name tells which times it covers.
pub(super) fn is_gap(before: UnixMs, after: UnixMs) -> bool {
    after - before > SILENCE.as_millis() as i64
}

pub(super) struct Upload {
    pub(super) recording: Recording,
    pub(super) spool: Arc<Spool>,
    /// The last batch in the archive.
    uploaded: u64,
    /// The newest instant in the archive.
    pub(super) newest: Option<UnixMs>,
    uploaded_at: Instant,
    /// When the archive was last seen to have all uploads.
    listed_at: Option<Instant>,
}

impl Upload {
    pub(super) fn start(source: &Arc<Deployment>, folder: &Path, journal: u64, limit: u64) -> Result<Upload> {
        let spool = Spool::open(folder, journal, limit)?;
        let registration = Registration { kind: "backup".to_owned(), term: 0 };
        let recording = Recording::start(source, &spool, Options { registration, skips_copy: false, is_limited: true });
        Ok(Upload { recording, spool, uploaded: 0, newest: None, uploaded_at: Instant::now(), listed_at: None })
    }

    /// Uploads if that is due. The error is [`Lasting`] if the spool doesn't continue the archive's journal.
    pub(super) fn step(&mut self, archive: &Archive, interval: Duration) -> Result<()> {
        let index = self.spool.index();
        // After a flush, an operator will want to restore at once.
        let is_awaited = (self.newest.is_none() && index.whole.is_some())
            || (index.flush > self.uploaded && self.uploaded_at.elapsed() > HEARTBEAT);
        let is_due =
            is_awaited || self.uploaded_at.elapsed() >= interval || index.surplus() >= OBJECT.min(self.spool.limit / 4);
        drop(index);
        if is_due || self.listed_at.is_none() { self.upload_all(archive) } else { Ok(()) }
    }

    pub(super) fn upload_all(&mut self, archive: &Archive) -> Result<()> {
        let listed_at = match self.listed_at.take().filter(|at| at.elapsed() < REPLAY) {
            Some(at) => at,
            None => self.find_end(archive)?,
        };
        let start = Instant::now();
        let last = self.spool.index().end().0;
        while self.uploaded < last {
            self.upload_one(archive, last)?;
        }
        // After an error, the next attempt asks the archive what has arrived.
        self.uploaded_at = start;
        self.listed_at = Some(listed_at);
        Ok(())
    }

    fn find_end(&mut self, archive: &Archive) -> Result<Instant> {
        let journal = Journal::list(archive, Some(self.spool.journal))?.pop().unwrap_or_default();
        let last = journal.intact().iter().max_by_key(|part| part.last);
        let mut end = None;
        self.uploaded = last.map_or(0, |part| part.last);
        self.newest = journal.intact().iter().filter_map(|part| Some(part.whole?.1)).max();
        // A spool from a snapshot of its disk has other batches under the same numbers.
        if let Some(object) = last.map(|part| archive.get(&path(journal.id, part))).transpose()?.flatten() {
            end = crate::frame::Frame::parse_object(&object).ok().and_then(|frames| Some(frames.last()?.checksum));
        }
        let index = self.spool.index();
        let fits = index.continues(self.uploaded) && index.get(self.uploaded).map(|batch| batch.checksum) == end;
        ensure!(fits && !journal.has(EXPIRED), Lasting(format!("{archive} lacks a part of the running journal")));
        Ok(Instant::now())
    }

    fn upload_one(&mut self, archive: &Archive, last: u64) -> Result<()> {
        let mut object = MAGIC.to_vec();
        let mut frames = Vec::new();
        let mut whole = None;
        'filling: while self.uploaded + (frames.len() as u64) < last && (object.len() as u64) < OBJECT {
            for frame in self.spool.read(self.uploaded + frames.len() as u64, last, OBJECT as usize / 4)? {
                let time = frame.header.time;
                if frame.header.kind == Kind::Whole && whole.replace(time).is_some_and(|before| is_gap(before, time)) {
                    break 'filling;
                }
                frame.put(&mut object);
                frames.push(frame);
            }
        }
        let part = Part::of(&frames).expect("the spool has the batch `last`");
        let journal = self.spool.journal;
        archive.put(&path(journal, part), &object)?;
        archive.put(&path(journal, HEAD), format!("{part}\n").as_bytes())?;
        self.uploaded = part.last;
        self.newest = part.whole.map(|(_, to)| to).or(self.newest);
        self.spool.trim(part.last)
    }
}
