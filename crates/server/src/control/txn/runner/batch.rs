//! Saves the rounds of a script's calls whose replies nobody reads. They go to their owners with the next call that needs a round.
//!
//! The script goes on as if they had succeeded. If one has not, the script may have taken a wrong path. Then the request
//! begins again, and sends each call at once.

use std::time::{Duration, Instant};

use quorate_keyspace::Db;
use quorate_resp::{Protocol, Reply, parse_reply};

use super::exchange::{Exchange, Over};
use crate::control::txn::sequence::Setting;
use crate::data::txn::Call;

const CALLS_MAX: usize = 1000;
const BYTES_MAX: usize = 1 << 20;
/// A script may compute for ever on a path that an error would have spared it.
const AGE_MAX: Duration = Duration::from_millis(10);

pub(super) struct Batch {
    calls: Vec<Call>,
    bytes: usize,
    since: Instant,
    db: Db,
    /// The client's output limit.
    limit: usize,
}

impl Batch {
    pub(super) fn is_due(&self) -> bool {
        self.calls.len() >= CALLS_MAX || self.bytes >= BYTES_MAX || self.since.elapsed() >= AGE_MAX
    }
}

impl Exchange {
    pub(super) fn add_to_batch(&mut self, call: Call, db: Db, limit: usize) {
        let batch =
            self.batch.get_or_insert_with(|| Batch { calls: Vec::new(), bytes: 0, since: Instant::now(), db, limit });
        batch.bytes += call.words.iter().map(Vec::len).sum::<usize>();
        batch.calls.push(call);
    }

    /// Runs the batch alone, unless the attempt is over.
    pub(super) fn send_batch(&mut self) {
        let Some(Batch { db, limit, .. }) = self.batch.as_ref().filter(|_| self.over.is_none()) else { return };
        let map = std::sync::Arc::clone(&self.task.map);
        let setting = self.setting(&map, (*db, Protocol::Resp2), *limit);
        self.over = self.run_behind_batch(&mut Vec::new(), &setting, None).err();
    }

    /// Sends the batch, followed by `call`. Only the reply to `call` is appended to `out`.
    pub(super) fn run_behind_batch(
        &mut self,
        out: &mut Vec<u8>,
        setting: &Setting<'_>,
        call: Option<Call>,
    ) -> Result<(), Over> {
        let mut calls = self.batch.take().map(|batch| batch.calls).unwrap_or_default();
        let unread = calls.len();
        let start = out.len();
        calls.extend(call);
        match self.sequence(out, setting, None, &calls) {
            Err(Over::Failed(_)) if unread > 0 => return Err(Over::Again),
            result => result?,
        }
        let mut end = start;
        for _ in 0..unread {
            match parse_reply(&out[end..]) {
                Ok(Some((reply, len))) if !matches!(reply, Reply::Error(_)) => end += len,
                _ => return Err(Over::Again),
            }
        }
        out.drain(start..end);
        Ok(())
    }
}
