//! The replication log of this node, as the primary's end of the client port sees it.

use std::cell::OnceCell;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quorate_gateway::feed::{self, Excerpt, LaterMessages, LoggedMessage};
use quorate_gateway::{BatchOutcome, Commit, LinkId, Log, LogState, StatusQuery, fence_record};
use quorate_stdx::{Lineage, Mono, Offset};

use crate::data::clients::durability::Held;
use crate::data::published::{Loading, Published, Role};
use crate::data::replication::commit_point::Fate;
use crate::data::state::Data;

pub(super) struct OwnLog<'l> {
    pub(super) data: &'l Data,
    pub(super) published: &'l Published,
    pub(super) worker: usize,
    /// Keeps the part of the log that the feeds of the thread have not passed yet.
    pub(super) reader: &'l mut Option<Arc<quorate_replog::Position>>,
}

impl OwnLog<'_> {
    fn hold(&self, disk_mark: Option<u64>, end: Offset) -> Held {
        let output_len = 0;
        self.data.commit_point.hold(self.data.mono(), disk_mark, Some(end), output_len)
    }

    fn judge(&self, held: Held) -> Commit {
        match self.data.commit_point.judge(self.data, held) {
            Fate::Send => Commit::Done,
            Fate::Wait => Commit::Pending,
            Fate::Unknown => Commit::Unknown,
        }
    }
}

impl Log for OwnLog<'_> {
    type Wait = Held;

    fn state(&self) -> LogState {
        let published = self.published;
        LogState {
            end: self.data.receipt_position(),
            is_primary: published.role == Role::Primary && published.loading == Loading::No,
            takes_messages: published.logs_messages,
            first_slot_at: published.first_slot_at,
            files_end: self.data.pubsub.files_end(),
        }
    }

    fn takes_writes(&mut self) -> bool {
        self.published.leads() && !self.published.pauses_writes()
    }

    fn committed(&self) -> Offset {
        self.data.commit_point.committed_offset().unwrap_or(Offset(u64::MAX)).min(self.data.replog.end())
    }

    fn messages_end(&self) -> Offset {
        self.data.replog.messages_end()
    }

    fn messages_start_after(&self, time: Mono) -> LaterMessages {
        self.data.pubsub.recent_messages.lock().start_after(time)
    }

    fn clock(&self) -> Mono {
        self.data.mono()
    }

    fn unlogged_message_age(&self) -> Option<Duration> {
        self.data.pubsub.unlogged_at().map(|at| self.data.mono().since(at))
    }

    fn lineage(&self) -> Lineage {
        self.data.drivers().lineage()
    }

    fn read_messages(&self, range: Range<Offset>, cuts: &[Offset]) -> Option<Excerpt> {
        let stretch = self.data.replog.stretch_from(range.start, (range.end.0 - range.start.0) as usize);
        if stretch.end() < range.end {
            return None;
        }
        feed::read_messages(stretch.slices(), range.start, cuts)
    }

    fn find_links(&self, message: &LoggedMessage, links: &mut Vec<LinkId>) {
        self.data.pubsub.find_links(self.worker, message, links);
    }

    fn search(&mut self, query: &StatusQuery, lineage: &Lineage, end: Offset) -> Vec<BatchOutcome> {
        let backlog = OnceCell::new();
        let log_from = |from| {
            let (_, stretch) = self.data.replog.after(from)?;
            Some(backlog.get_or_init(|| stretch).slices_between(from..end))
        };
        query.search(lineage, log_from, |from| self.data.replog.receipt_copies_after(from))
    }

    fn append_fence(&mut self) -> (Offset, Held) {
        let data = self.data;
        let end = data.replog.append_raw(&fence_record());
        let disk_mark = data.disk.holds_replies_back().then(|| data.disk.end_mark(&data.replog));
        if let Some(mark) = disk_mark {
            // The wait checks the mark, so this only asks for the fsync.
            let _ = data.disk.await_durable(self.worker, mark);
        }
        (end, self.hold(disk_mark, end))
    }

    fn begin_wait(&mut self, end: Offset) -> Held {
        self.hold(self.data.disk.unsynced_mark(end), end)
    }

    fn poll_wait(&mut self, held: Held) -> Commit {
        let data = self.data;
        let commit = self.judge(held);
        if commit != Commit::Pending {
            return commit;
        }
        data.commit_point.add_waiting_worker(self.worker);
        // Our disk is usually quicker than the replicas, so it wakes this thread only if it is the last.
        if let Some(mark) = held.disk_mark
            && held.commit_offset.is_some_and(|end| data.commit_point.may_show_log(data, end))
        {
            // The wait is judged again in either case.
            let _ = data.disk.await_durable(self.worker, mark);
        }
        self.judge(held)
    }

    fn await_message(&mut self) {
        self.data.pubsub.await_logged(self.worker);
    }

    fn keep_from(&mut self, from: Option<Offset>) {
        if let (Some(reader), Some(from)) = (&self.reader, from)
            && reader.get() <= from
        {
            reader.set(from);
            return;
        }
        let reader = from.and_then(|from| self.data.replog.read_from(from));
        if let Some(former) = std::mem::replace(self.reader, reader) {
            self.data.replog.forget(&former);
        }
    }

    fn random(&mut self) -> u64 {
        rand::random()
    }
}
