//! Begins the batches of remote sessions, takes their output, and reports their ends.
//!
//! The driver offers output only when it may leave the process, so it has passed the exit of durable writes by then. A remote session
//! that waits there delays no other one of its link.

use crate::client::driver::ClientId;
use crate::planted::Planted;
use crate::primary::driver::{Check, Execution, Node, Order, Owner, Permission, RemoteWait};
use crate::primary::links::{Link, LinkId, Primary};
use crate::primary::session::{RemoteSession, RunningBatch, WriteRight};
use crate::wire::frame::{Malformed, PING_STREAM};
use crate::wire::message::{Batch, BatchKind, End, Message, Stop};
use crate::wire::receipt::{Recorder, Tag};

/// Replies up to this length may enter a full link, in bytes.
const SHORT_REPLY_BYTES: usize = 64 << 10;

/// Whether short replies wait while a link is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShortReplies {
    Wait,
    /// They don't wait for the huge reply of another client. Each remote session has only one batch, which bounds them.
    Overtake,
}

impl<N: Node> Owner<'_, N> {
    /// # Errors
    /// The session has a batch already.
    #[inline]
    pub(super) fn on_batch(&mut self, id: ClientId, batch: &Batch<'_>) -> Result<(), Malformed> {
        let begun = self.node.with_remote(id, |primary, remote, execution| {
            let permission = execution.check(Check::Batch(batch));
            if permission == Permission::Allowed {
                primary.begin_batch(remote, batch)?;
                primary.note_progress(id);
            }
            Ok(permission)
        });
        if !self.enforce(id, begun.transpose()?) {
            return Ok(());
        }
        if batch.kind == BatchKind::Watch {
            self.report_position(id);
        }
        self.node.order(id, Order::Run(batch));
        Ok(())
    }

    fn report_position(&mut self, id: ClientId) {
        let Some(position) = self.node.with_log(|_, log| log.state().end) else { return };
        self.node.with_remote(id, |primary, remote, _| {
            if !primary.bugs.has(Planted::WatchLacksPosition) {
                primary.send(remote.link, remote.stream, &Message::Watching(position));
            }
        });
    }
}

impl<W> Primary<W> {
    /// Does nothing if the link is closed.
    pub(super) fn send(&mut self, link: LinkId, stream: u64, message: &Message<'_>) {
        if let Some(link) = self.links.get_mut(&link) {
            link.send(stream, message);
        }
    }

    #[inline]
    fn begin_batch(&mut self, remote: &mut RemoteSession, batch: &Batch<'_>) -> Result<(), Malformed> {
        if remote.is_running {
            return Err(Malformed);
        }
        remote.is_running = true;
        remote.batch = RunningBatch {
            kind: batch.kind,
            is_for_any_node: batch.is_for_any_node,
            has_scripts: batch.scripts.is_some(),
            has_new_watch: remote.watch_number != batch.watch,
            caches_reads: batch.caches,
            watched_keys: batch.watched.iter().map(|(db, key)| (*db, Box::from(*key))).collect(),
            is_recoverable: batch.is_repeatable,
            ..RunningBatch::default()
        };
        remote.watch_number = batch.watch;
        if let BatchKind::Read { since } = batch.kind
            && let Some(link) = self.links.get_mut(&remote.link)
        {
            link.told_log_end.get_or_insert(since);
            self.log_end.get_or_insert(since);
        }
        let Some(tag) = batch.tag else { return Ok(()) };
        match self.admit(remote.link, tag, batch) {
            Some(right) => {
                remote.batch.is_recoverable = right.recorder.is_some();
                remote.batch.write_right = Some(right);
                remote.batch.receipts_from = Some(self.swept_log_end);
            }
            None => remote.hand_back(Stop::Fenced),
        }
        Ok(())
    }

    /// The right of a batch with a tag; `None` if its incarnation is fenced.
    #[inline]
    fn admit(&self, link: LinkId, mut tag: Tag, batch: &Batch<'_>) -> Option<WriteRight> {
        let Link { grantor: Some(grantor), proxy, .. } = self.links.get(&link)? else { return None };
        if let Some(proxy) = proxy {
            if tag.incarnation != proxy.secret {
                return None;
            }
            tag.incarnation = proxy.incarnation;
        }
        let incarnation = grantor.admit(tag)?;
        let gets_receipts = grantor.has_receipts() && batch.waits != Some(false);
        let recorder = gets_receipts.then(|| Recorder::with_bugs(tag, self.bugs));
        Some(WriteRight { incarnation, recorder })
    }

    /// Moves the output of a remote session to its link, and returns whether it has. Otherwise [`Order::Flush`] follows.
    #[inline]
    pub fn take_output(
        &mut self,
        id: ClientId,
        remote: &mut RemoteSession,
        output: &[u8],
        short: ShortReplies,
    ) -> bool {
        let Some(link) = self.links.get_mut(&remote.link) else { return false };
        let may_overtake = short == ShortReplies::Overtake && output.len() <= SHORT_REPLY_BYTES && !remote.has_pushes;
        if link.outbox.is_full() && !may_overtake {
            if !remote.is_stalled {
                remote.is_stalled = true;
                link.stalled.push(id);
            }
            return false;
        }
        link.send_new_stamp(self.stamp, &self.settings);
        link.send_output(remote, output);
        self.touched.push(id);
        true
    }

    /// Tells the gateway if a request waits for keys, or if the batch has ended and all of its replies are in the link.
    #[inline]
    pub(super) fn report_progress(&mut self, remote: &mut RemoteSession, execution: &mut dyn Execution) {
        if !remote.is_running {
            return;
        }
        let progress = execution.progress();
        if matches!(progress.wait, RemoteWait::Keys | RemoteWait::BeingServed) {
            self.report_block(remote, execution);
        }
        let has_run = !progress.has_input && progress.wait == RemoteWait::None;
        if progress.has_output || !(has_run || remote.is_stopped()) {
            return;
        }
        remote.is_running = false;
        let batch = &mut remote.batch;
        batch.is_cut_short = false;
        batch.write_right = None;
        batch.receipts_from = None;
        let rest = execution.end_batch(batch.is_for_any_node);
        let end = End {
            stop: batch.stop.take(),
            rest: rest.input.len() as u64,
            again: if batch.has_new_request { rest.input } else { Vec::new() },
            db: rest.db,
            coverage: batch.coverage,
            replicas: rest.replicas,
            span: batch.span.take(),
        };
        let Some(link) = self.links.get_mut(&remote.link) else { return };
        if let (Some(told), Some(log_end)) = (&mut link.told_log_end, self.log_end)
            && *told != log_end
        {
            // So the client's own writes don't disturb its next read.
            *told = log_end;
            link.send(PING_STREAM, &Message::LogEnd(log_end));
        }
        link.send(remote.stream, &Message::End(end));
    }

    fn report_block(&mut self, remote: &mut RemoteSession, execution: &dyn Execution) {
        if remote.batch.write_right.is_none() || remote.batch.has_reported_block {
            return;
        }
        let Some((request, time_left)) = execution.blocked_request() else { return };
        remote.batch.has_reported_block = true;
        self.send(remote.link, remote.stream, &Message::Blocked { request: &request, time_left });
        self.has_blocked = true;
        if self.bugs.has(Planted::FenceSparesWaiters)
            && let Some(right) = &mut remote.batch.write_right
        {
            right.incarnation = self.incarnations.open(0);
        }
    }

    pub(super) fn refuse_change(&mut self, remote: &RemoteSession, number: u64) {
        let Some(link) = self.links.get_mut(&remote.link) else { return };
        link.send(remote.stream, &Message::ChangeRefused { number });
        // The gateway must hear of it before the barrier that would confirm the change.
        link.outbox.mark(remote.stream);
    }

    /// Tells the gateway that a remote session is closed. `has_overflowed` says that its output has exceeded a limit.
    pub fn on_remote_closed(&mut self, remote: &RemoteSession, has_overflowed: bool) {
        let Some(link) = self.links.get_mut(&remote.link) else { return };
        link.remotes.remove(&remote.stream);
        let knows_dismissals = link.proxy.is_some() || link.key.is_some();
        if let Some(error) = remote.dismissal.filter(|_| knows_dismissals) {
            let error = if remote.is_running { b"" } else { error.as_bytes() };
            link.send(remote.stream, &Message::Dismiss { error });
        }
        if has_overflowed {
            link.send(remote.stream, &Message::OVERFLOW);
        }
        link.send(remote.stream, &Message::Close);
        // The gateway must hear of it before the feed passes over messages for this session.
        link.outbox.mark(remote.stream);
    }

    /// Answers the batches that have arrived while a script is busy. Other messages wait for its end.
    ///
    /// `run` gets the requests, and returns their replies or an error. A proxy's requests are empty, because no rights can be checked now.
    pub fn answer_while_busy(&mut self, run: impl Fn(&[u8]) -> Result<&'static [u8], Vec<u8>>) {
        for arrived in std::mem::take(&mut self.arrived) {
            let (Ok(Message::Run(batch)), Some(link)) =
                (Message::decode(&arrived.message), self.links.get_mut(&arrived.link))
            else {
                self.arrived.push_back(arrived);
                continue;
            };
            let mut end = End { db: batch.db, ..End::default() };
            match run(if link.proxy.is_some() { &[] } else { batch.requests }) {
                Ok(bytes) => link.send(arrived.stream, &Message::Output { has_pushes: false, bytes }),
                Err(error) => {
                    end.stop = Some(Stop::Refused(error));
                    end.rest = batch.requests.len() as u64;
                }
            }
            link.send(arrived.stream, &Message::End(end));
        }
    }
}
