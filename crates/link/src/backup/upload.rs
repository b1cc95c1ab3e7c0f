//! Records one journal, and moves its batches from the spool into objects.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_archive::Archive;
use quorate_journal::{Checkpoint, Identity, Kind, OnBreak, Registration};
use quorate_stdx::UnixMs;
use quorate_stdx::codec::Wire as _;

use super::breaks::Break;
use super::listing::{
    CLOSED_PREFIX, EXPIRED_OBJECT, HEAD_OBJECT, IDENTITY_OBJECT, Journal, OPENED_PREFIX, Part, UNSEEN_PREFIX, path,
};
use super::series::Series;
use crate::deployment::Deployment;
use crate::frame::{Frame, MAGIC};
use crate::process::log;
use crate::recording::{Options, Recording};
use crate::spool::Spool;
use crate::timing::{HEARTBEAT, LastingError, REPLAY_WINDOW, SILENCE_LIMIT};
use crate::units::shown_time;

/// Bytes at which an object is uploaded before its time.
const OBJECT_BYTES: u64 = 16 << 20;

/// Whether writes between two whole batches may be unrecorded. An object has no such gap, so its name tells which times it covers.
pub(super) fn is_gap(before: UnixMs, after: UnixMs) -> bool {
    after - before > SILENCE_LIMIT.as_millis() as i64
}

pub(super) struct Upload {
    pub(super) recording: Recording,
    pub(super) spool: Arc<Spool>,
    /// The last batch in the archive.
    last_uploaded: u64,
    /// The newest instant in the archive.
    pub(super) newest_instant: Option<UnixMs>,
    uploaded_at: Instant,
    uploaded_identity: Identity,
    heads: Series,
    identities: Series,
    source: Arc<Deployment>,
    /// The source has been a standby or fenced since the last upload.
    was_closed: bool,
    /// The archive says so about the next instants.
    is_marked_closed: bool,
    pub(super) started_at: Instant,
    /// When the archive was last seen to have all uploads.
    listed_at: Option<Instant>,
}

impl Upload {
    /// `identity` counts only for a journal without batches.
    pub(super) fn start(
        source: &Arc<Deployment>,
        directory: &Path,
        journal: u64,
        max_bytes: u64,
        identity: Identity,
    ) -> Result<Upload> {
        let spool = Spool::open(directory, journal, max_bytes)?;
        let registration = Registration { kind: "backup".to_owned(), term: 0 };
        let options = Options {
            on_break: OnBreak::Mark,
            identity,
            is_target: Box::new(|_| false),
            registration,
            skips_copy: false,
            pauses_when_full: true,
        };
        let recording = Recording::start(source, &spool, options);
        Ok(Upload {
            recording,
            spool,
            last_uploaded: 0,
            heads: Series::of(&Journal::default(), HEAD_OBJECT),
            identities: Series::of(&Journal::default(), IDENTITY_OBJECT),
            source: Arc::clone(source),
            was_closed: false,
            is_marked_closed: false,
            uploaded_identity: Identity::default(),
            started_at: Instant::now(),
            newest_instant: None,
            uploaded_at: Instant::now(),
            listed_at: None,
        })
    }

    /// The history of the source at the end of the spool.
    pub(super) fn identity(&self) -> Identity {
        Checkpoint::decode(&self.spool.index().checkpoint).unwrap_or_default().identity
    }

    /// The number of the last batch that marks a break.
    pub(super) fn last_loss(&self) -> Option<u64> {
        self.spool.index().loss_batches.last().copied()
    }

    /// Whether an instant has followed each break, so that the identity is complete again.
    pub(super) fn is_past_breaks(&self) -> bool {
        let last_whole = self.spool.index().last_whole.map(|whole| whole.number);
        last_whole >= self.last_loss()
    }

    /// A small spool must not fill up before its upload, nor wait long for room during it.
    fn object_bytes(&self) -> u64 {
        OBJECT_BYTES.min(self.spool.max_bytes() / 4)
    }

    /// Uploads if that is due. The error is [`LastingError`] if the spool doesn't continue the archive's journal.
    pub(super) fn step(&mut self, archive: &Archive, interval: Duration) -> Result<()> {
        self.was_closed |= self.is_source_closed();
        let index = self.spool.index();
        let has_first_instant = self.newest_instant.is_none() && index.last_whole.is_some();
        // After a flush, an operator will want to restore at once.
        let has_new_flush = index.last_flush > self.last_uploaded && self.uploaded_at.elapsed() > HEARTBEAT;
        let fills_object = index.removable_bytes() >= self.object_bytes();
        let is_due = has_first_instant || has_new_flush || fills_object || self.uploaded_at.elapsed() >= interval;
        drop(index);
        if is_due || self.listed_at.is_none() { self.upload_all(archive) } else { Ok(()) }
    }

    pub(super) fn upload_all(&mut self, archive: &Archive) -> Result<()> {
        // The time is put back only at the end. So after an error, the next attempt asks the archive what has arrived.
        let listed_at = match self.listed_at.take() {
            Some(at) if at.elapsed() < REPLAY_WINDOW && self.has_heads(archive)? => at,
            _ => self.find_end(archive)?,
        };
        let started_at = Instant::now();
        let last = self.spool.index().last_number();
        let identity = self.identity();
        if self.last_uploaded < last {
            self.mark_role(archive)?;
        }
        while self.last_uploaded < last {
            self.upload_object(archive, last)?;
        }
        if identity != self.uploaded_identity && self.newest_instant.is_some() {
            self.identities.put(archive, self.spool.journal, last, &identity.encode())?;
            self.uploaded_identity = identity;
        }
        self.was_closed = self.is_source_closed();
        self.uploaded_at = started_at;
        self.listed_at = Some(listed_at);
        Ok(())
    }

    /// A location that was emptied or unmounted would still take new objects. If that happened during an upload, it has the newest
    /// head, and lacks the first one.
    fn has_heads(&self, archive: &Archive) -> Result<bool> {
        if self.last_uploaded == 0 {
            return Ok(true);
        }
        let has_first = archive.get(&path(self.spool.journal, HEAD_OBJECT))?.is_some();
        Ok(has_first && self.heads.get(archive, self.spool.journal)?.is_some())
    }

    fn is_source_closed(&self) -> bool {
        self.source.servers().iter().any(|server| server.is_closed_by_link())
    }

    /// The mark comes before the instants that it describes.
    fn mark_role(&mut self, archive: &Archive) -> Result<()> {
        if self.was_closed == self.is_marked_closed {
            return Ok(());
        }
        let prefix = if self.was_closed { CLOSED_PREFIX } else { OPENED_PREFIX };
        let after = self.newest_instant.unwrap_or_default();
        archive.put(&path(self.spool.journal, format_args!("{prefix}{}", after.0)), b"")?;
        self.is_marked_closed = self.was_closed;
        if self.was_closed {
            log(
                "Warning: these servers are a standby or fenced, so their data may be old. Back up the site that takes the writes",
            );
        }
        Ok(())
    }

    /// Asks the archive which batches it has. Returns the time of that.
    fn find_end(&mut self, archive: &Archive) -> Result<Instant> {
        let journal = Journal::find(archive, self.spool.journal)?.unwrap_or_default();
        self.heads = Series::of(&journal, HEAD_OBJECT);
        self.identities = Series::of(&journal, IDENTITY_OBJECT);
        self.is_marked_closed = journal.ends_closed();
        // The spool may still have instants of that time.
        self.was_closed |= self.is_marked_closed;
        let last = journal.intact_parts().iter().max_by_key(|part| part.last_batch);
        self.last_uploaded = last.map_or(0, |part| part.last_batch);
        self.newest_instant =
            journal.intact_parts().iter().filter_map(|part| part.whole_period).map(|period| period.to).max();
        // A spool from a snapshot of its disk has other batches under the same numbers.
        let mut checksum = None;
        if let Some(part) = last
            && let Some(object) = archive.get(&path(journal.id, part))?
        {
            let frames = Frame::parse_object(&object).unwrap_or_default();
            checksum = frames.last().map(|frame| frame.checksum);
        }
        let index = self.spool.index();
        let spooled_checksum = index.get(self.last_uploaded).map(|batch| batch.checksum);
        let fits = index.has_all_after(self.last_uploaded) && spooled_checksum == checksum;
        ensure!(
            fits && !journal.has_object(EXPIRED_OBJECT),
            LastingError(format!("{archive} lacks a part of the running journal"))
        );
        Ok(Instant::now())
    }

    /// It comes before the batches of the new history, so that no restore and no retention sees those without it.
    fn note_break(&self, archive: &Archive, at: UnixMs) -> Result<()> {
        let last_before = match self.newest_instant {
            Some(own) => Some(own),
            None => {
                let parts = Journal::all(archive)?.into_iter().flat_map(|journal| journal.parts);
                parts.filter_map(|part| part.whole_period).map(|period| period.to).filter(|to| *to < at).max()
            }
        };
        let Some(last_before) = last_before else { return Ok(()) };
        archive.put(&Break { last_before, at }.object_name(), b"")?;
        let time = shown_time(last_before);
        log(format_args!("Break: the source doesn't continue the recorded history, whose last instant is {time}"));
        Ok(())
    }

    fn upload_object(&mut self, archive: &Archive, last: u64) -> Result<()> {
        let mut object = MAGIC.to_vec();
        let mut frames = Vec::new();
        let mut last_whole_at = None;
        let mut marked_instant = None;
        'filling: loop {
            let after = self.last_uploaded + frames.len() as u64;
            if after >= last || object.len() as u64 >= self.object_bytes() {
                break;
            }
            for frame in self.spool.read(after, last, OBJECT_BYTES as usize / 4)? {
                if frame.header.kind == Kind::Loss {
                    if !frames.is_empty() {
                        break 'filling;
                    }
                    self.note_break(archive, frame.header.time)?;
                }
                if frame.header.kind.is_copy()
                    && let Some(instant) = last_whole_at.or(self.newest_instant)
                    && marked_instant != Some(instant)
                {
                    archive.put(&path(self.spool.journal, format_args!("{UNSEEN_PREFIX}{}", instant.0)), b"")?;
                    marked_instant = Some(instant);
                }
                if frame.header.kind == Kind::Whole {
                    if last_whole_at.is_some_and(|before| is_gap(before, frame.header.time)) {
                        break 'filling;
                    }
                    last_whole_at = Some(frame.header.time);
                }
                frame.put(&mut object);
                frames.push(frame);
            }
        }
        let part = Part::of(&frames).expect("the spool has the batch `last`");
        let journal = self.spool.journal;
        // The object comes first, so the head never names one that is missing.
        archive.put(&path(journal, part), &object)?;
        self.heads.put(archive, journal, part.last_batch, format!("{part}\n").as_bytes())?;
        // `has_heads` relies on the first head being in the same location as the first object.
        let lacks_first_object = self.last_uploaded == 0 && archive.get(&path(journal, part))?.is_none();
        ensure!(!lacks_first_object, "{archive} lacks the object that was just uploaded");
        self.last_uploaded = part.last_batch;
        if let Some(period) = part.whole_period {
            self.newest_instant = Some(period.to);
        }
        self.spool.trim_before(part.last_batch)
    }
}
