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
use crate::frame::{Frame, MAGIC};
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
        let has_first_instant = self.newest.is_none() && index.whole.is_some();
        // After a flush, an operator will want to restore at once.
        let has_new_flush = index.flush > self.uploaded && self.uploaded_at.elapsed() > HEARTBEAT;
        let fills_object = index.surplus() >= OBJECT.min(self.spool.limit / 4);
        let is_due = has_first_instant || has_new_flush || fills_object || self.uploaded_at.elapsed() >= interval;
        drop(index);
        if is_due || self.listed_at.is_none() { self.upload_all(archive) } else { Ok(()) }
    }

    pub(super) fn upload_all(&mut self, archive: &Archive) -> Result<()> {
        let listed_at = match self.listed_at.take() {
            Some(at) if at.elapsed() < REPLAY => at,
            _ => self.find_end(archive)?,
        };
        let start = Instant::now();
        let last = self.spool.index().last();
        while self.uploaded < last {
            self.upload_one(archive, last)?;
        }
        // After an error, the next attempt asks the archive what has arrived.
        self.uploaded_at = start;
        self.listed_at = Some(listed_at);
        Ok(())
    }

    /// Asks the archive which batches it has. Returns the time of that.
    fn find_end(&mut self, archive: &Archive) -> Result<Instant> {
        let journal = Journal::find(archive, self.spool.journal)?.unwrap_or_default();
        let last = journal.intact().iter().max_by_key(|part| part.last);
        self.uploaded = last.map_or(0, |part| part.last);
        self.newest = journal.intact().iter().filter_map(|part| part.whole).map(|period| period.to).max();
        // A spool from a snapshot of its disk has other batches under the same numbers.
        let mut checksum = None;
        if let Some(part) = last
            && let Some(object) = archive.get(&path(journal.id, part))?
        {
            let frames = Frame::parse_object(&object).unwrap_or_default();
            checksum = frames.last().map(|frame| frame.checksum);
        }
        let index = self.spool.index();
        let spooled_checksum = index.get(self.uploaded).map(|batch| batch.checksum);
        let fits = index.continues(self.uploaded) && spooled_checksum == checksum;
        ensure!(fits && !journal.has(EXPIRED), Lasting(format!("{archive} lacks a part of the running journal")));
        Ok(Instant::now())
    }

    fn upload_one(&mut self, archive: &Archive, last: u64) -> Result<()> {
        let mut object = MAGIC.to_vec();
        let mut frames = Vec::new();
        let mut last_whole = None;
        'filling: loop {
            let after = self.uploaded + frames.len() as u64;
            if after >= last || object.len() as u64 >= OBJECT {
                break;
            }
            for frame in self.spool.read(after, last, OBJECT as usize / 4)? {
                if frame.header.kind == Kind::Whole {
                    if last_whole.is_some_and(|before| is_gap(before, frame.header.time)) {
                        break 'filling;
                    }
                    last_whole = Some(frame.header.time);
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
        if let Some(period) = part.whole {
            self.newest = Some(period.to);
        }
        self.spool.trim(part.last)
    }
}
