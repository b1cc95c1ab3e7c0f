//! Packs entries into batches.

use std::time::Duration;

use quorate_stdx::UnixMs;

use super::Checkpoint;
use crate::{Entry, Header, Kind};

/// Bytes after which a batch ends even within a transaction. The readers of a standby may then see a part of it for a moment.
const FORCED_SEAL_BYTES: usize = 64 << 20;

pub struct Batch {
    pub header: Header,
    pub entries: Vec<u8>,
    /// `None` within a cut. Such a batch must not be used before the next checkpoint is stored.
    pub checkpoint: Option<Checkpoint>,
}

impl Batch {
    /// Bytes after which a batch ends with the present event. A target serves no client while it applies a batch.
    pub const USUAL_BYTES: usize = 1 << 20;
}

#[derive(Default)]
pub(super) struct Writer {
    pub(super) header: Header,
    entries: Vec<u8>,
    pub(super) batches: Vec<Batch>,
}

impl Writer {
    /// The times of batches never fall, even if the clock does.
    pub(super) fn set_time(&mut self, time: UnixMs, spread: Duration) {
        self.header.time = self.header.time.max(time);
        let rounded_up_ms = spread.as_micros().div_ceil(1000);
        self.header.spread_ms = u32::try_from(rounded_up_ms).unwrap_or(u32::MAX);
    }

    pub(super) fn push(&mut self, entry: &Entry<'_>) {
        if self.entries.len() >= FORCED_SEAL_BYTES {
            self.seal_without_checkpoint();
        }
        self.header.database_count = self.header.database_count.max(entry.databases());
        entry.put(&mut self.entries);
    }

    pub(super) fn end_event(&mut self) {
        if self.entries.len() >= Batch::USUAL_BYTES {
            self.seal_without_checkpoint();
        }
    }

    /// Makes the next entry the first one of its batch.
    pub(super) fn begin_batch(&mut self) {
        if !self.entries.is_empty() {
            self.seal_without_checkpoint();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn awaits_checkpoint(&self) -> bool {
        self.batches.last().is_some_and(|batch| batch.checkpoint.is_none())
    }

    fn seal_without_checkpoint(&mut self) {
        self.seal(Kind::Partial, None);
    }

    pub(super) fn seal(&mut self, kind: Kind, checkpoint: Option<Checkpoint>) {
        assert!(kind == Kind::Partial || checkpoint.is_some(), "only a partial batch ends within a cut");
        let next = Header { time: self.header.time, spread_ms: self.header.spread_ms, ..Header::default() };
        let mut header = std::mem::replace(&mut self.header, next);
        header.kind = kind;
        let entries = std::mem::take(&mut self.entries);
        self.batches.push(Batch { header, entries, checkpoint });
    }
}
