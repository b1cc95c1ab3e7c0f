//! Ends the connections of the plain port when the server stops, so that each forwarded request has its reply.
//!
//! `quorate_route::Drain` has the rule. A request that waits for keys is recalled, because only its owner knows whether it has just
//! popped an element.

use crossbeam_channel::Sender;
use quorate_route::{DRAIN_LIMIT, Drain, Message, Unanswered};

use crate::data::clients::client::{Blocked, Closing};
use crate::data::clients::plain::Task;
use crate::data::forward::gateway::{self, Gateway};
use crate::data::forward::links::Stopping;
use crate::data::mail::Mail;
use crate::data::network::worker::Worker;
use crate::data::state::Data;

/// Returns when all fronts are closed, or when their time is over.
pub fn run(data: &Data) {
    let (unfinished, finished) = crossbeam_channel::bounded(0);
    data.mail_all(|| Mail::Drain(unfinished.clone()));
    drop(unfinished);
    // The server stops in either case.
    let _ = finished.recv_timeout(DRAIN_LIMIT);
}

impl Worker {
    #[cold]
    pub(crate) fn begin_drain(&mut self, unfinished: Sender<()>) {
        let now = self.thread.now.mono;
        let links = &mut self.thread.net.links;
        if links.is_used {
            links.stopping = Some(Stopping { drain: Drain::new(now), unfinished: Some(unfinished) });
        }
    }

    /// Runs in each turn, before fronts send their batches.
    #[cold]
    pub(super) fn drain_fronts(&mut self) {
        let Some(mut stopping) = self.thread.net.links.stopping.take() else { return };
        let clients: Vec<_> = self.thread.net.clients.values().cloned().collect();
        let mut has_fronts = false;
        for client in &clients {
            let drained_front =
                gateway::with(&mut self.thread, client, |gateway| gateway.close_if_safe(&mut stopping.drain));
            if drained_front.is_some() {
                has_fronts = true;
                self.queue_write(client);
            }
        }
        let recalls = stopping.drain.end_round(self.thread.now.mono);
        if recalls {
            for client in &clients {
                gateway::with(&mut self.thread, client, |gateway| gateway.recall());
            }
        }
        if !has_fronts {
            stopping.unfinished = None;
        }
        self.thread.net.links.stopping = Some(stopping);
    }
}

impl Gateway<'_> {
    fn close_if_safe(&mut self, drain: &mut Drain) {
        if self.session.closing.is_some() {
            return;
        }
        let closes = drain.on_client(self.unanswered());
        if closes {
            self.session.closing = Some(Closing::AfterReplies);
            self.resume();
        }
    }

    fn unanswered(&self) -> Unanswered {
        if self.front.is_blocked() {
            return Unanswered::Blocked;
        }
        let is_at_several_nodes = matches!(self.front.task, Task::Gather(_) | Task::Scatter(_) | Task::Bundle { .. });
        let runs_here = !matches!(self.session.blocked, None | Some(Blocked::OnLink | Blocked::OnPause));
        // The request has run, but its reply is not written yet.
        let has_outcome = self.front.attempt.outcome.is_some();
        if is_at_several_nodes || runs_here || has_outcome {
            return Unanswered::PassedOn;
        }
        let has_begun = !self.session.input.is_empty() || self.session.transaction.is_some();
        self.front.flow.unanswered(has_begun)
    }

    fn recall(&mut self) {
        if let Task::Batch(sent) = &self.front.task
            && self.front.flow.running_batch().is_some_and(|batch| batch.is_blocking)
        {
            self.links.outgoing[sent.guest.link].wire.send(sent.guest.number, &Message::Recall);
        }
    }
}
