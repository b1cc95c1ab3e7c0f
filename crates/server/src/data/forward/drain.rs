//! Ends the connections of the plain port when the server stops, so that each forwarded request has its reply.
//!
//! `quorate_route::DrainPhase` has the rule. A request that waits for keys is recalled, because only its owner knows whether it has just
//! popped an element.

use std::time::Duration;

use crossbeam_channel::Sender;
use quorate_route::{DrainPhase, Message, PIPELINE_WAIT, Unanswered};

use crate::data::clients::client::{Blocked, Closing};
use crate::data::clients::plain::Task;
use crate::data::forward::gateway::{self, Gateway};
use crate::data::forward::links::Drain;
use crate::data::mail::Mail;
use crate::data::network::worker::Worker;
use crate::data::state::Data;

/// Longest wait after `PIPELINE_WAIT`, for the last replies.
const REPLY_WAIT: Duration = Duration::from_secs(2);
/// A recall has no effect if it arrives before its request has blocked.
const RECALL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns when all fronts are closed, or when their time is over.
pub fn run(data: &Data) {
    let (unfinished, finished) = crossbeam_channel::bounded(0);
    data.mail_all(|| Mail::Drain(unfinished.clone()));
    drop(unfinished);
    // The server stops in either case.
    let _ = finished.recv_timeout(PIPELINE_WAIT + REPLY_WAIT);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// It has requests to finish.
    Busy,
    Blocked,
    Closing,
}

impl Worker {
    #[cold]
    pub(crate) fn begin_drain(&mut self, unfinished: Sender<()>) {
        let now = self.thread.now.mono;
        let links = &mut self.thread.net.links;
        if links.is_used {
            links.drain = Some(Drain {
                since: now,
                phase: DrainPhase::Finishing,
                next_recall: now,
                unfinished: Some(unfinished),
            });
        }
    }

    /// Runs in each turn, before fronts send their batches.
    #[cold]
    pub(super) fn drain_fronts(&mut self) {
        let Some(mut drain) = self.thread.net.links.drain.take() else { return };
        let now = self.thread.now.mono;
        let clients: Vec<_> = self.thread.net.clients.values().cloned().collect();
        let mut fronts = Vec::new();
        for client in &clients {
            if let Some(progress) = gateway::with(&mut self.thread, client, |gateway| gateway.drain(drain.phase)) {
                fronts.push(progress);
                self.queue_write(client);
            }
        }
        let is_busy = fronts.contains(&Progress::Busy);
        if drain.phase == DrainPhase::Finishing {
            drain.phase = if is_busy { DrainPhase::after(now.since(drain.since)) } else { DrainPhase::Closing };
        }
        // An owner of an earlier release answers a recall by closing the link, so no other request may be on it.
        if !is_busy && now >= drain.next_recall {
            drain.next_recall = now + RECALL_INTERVAL;
            for client in &clients {
                gateway::with(&mut self.thread, client, |gateway| gateway.recall());
            }
        }
        if fronts.is_empty() {
            drain.unfinished = None;
        }
        self.thread.net.links.drain = Some(drain);
    }
}

impl Gateway<'_> {
    /// Closes the client behind its replies, if that is safe now.
    fn drain(&mut self, phase: DrainPhase) -> Progress {
        if self.front.is_blocked() {
            return Progress::Blocked;
        }
        let is_here = matches!(self.front.task, Task::None | Task::Ready(_) | Task::Waiting)
            && matches!(self.session.blocked, None | Some(Blocked::OnLink | Blocked::OnPause));
        // The request has run, but its reply is not written yet.
        let has_outcome = self.front.attempt.outcome.is_some();
        let has_begun = !self.session.input.is_empty() || self.session.transaction.is_some();
        let unanswered = if !is_here || has_outcome {
            Unanswered::PassedOn
        } else if has_begun {
            Unanswered::Here
        } else {
            Unanswered::None
        };
        if self.session.closing.is_none() {
            if !phase.closes(unanswered) {
                return Progress::Busy;
            }
            self.session.closing = Some(Closing::AfterReplies);
            self.resume();
        }
        Progress::Closing
    }

    fn recall(&mut self) {
        if let Task::Batch(sent) = &self.front.task
            && !sent.is_lost
        {
            self.links.outgoing[sent.guest.link].wire.send(sent.guest.number, &Message::Recall);
        }
    }
}
