//! Ends the connections of the client port when the server stops, so that each forwarded request has its reply.
//!
//! `crate::client::drain_rule::Drain` has the rule. A request that waits for keys is recalled, because only its owner knows whether it has
//! just popped an element.

use crate::client::context::Client;
use crate::client::drain_rule::{Drain, Unanswered};
use crate::client::driver::{SessionDriver, Wait};
use crate::client::host::{Gateway, Host};
use crate::client::session::Task;
use crate::planted::Planted;
use crate::wire::message::Message;

impl<H: Host> Gateway<'_, H> {
    /// Runs in each turn, before client sessions send their batches.
    #[cold]
    pub(crate) fn drain_clients(&mut self) {
        let Some(mut drain) = self.host.links().drain.take() else { return };
        let clients = self.host.clients();
        for &id in &clients {
            self.host.serve_client(id, |client| client.close_if_safe(&mut drain));
        }
        let recalls = drain.end_round(self.host.now().mono);
        if recalls {
            for id in clients {
                self.host.with_client(id, |client| client.recall());
            }
        }
        self.host.links().drain = Some(drain);
    }
}

impl<S: SessionDriver> Client<'_, S> {
    fn close_if_safe(&mut self, drain: &mut Drain) {
        if self.state().is_closing {
            return;
        }
        let closes = drain.on_client(self.unanswered());
        if closes {
            self.driver.close_after_replies();
            self.resume();
        }
    }

    fn unanswered(&self) -> Unanswered {
        if self.session.is_blocked() {
            if self.links.bugs.has(Planted::DrainsWithoutRecall) {
                return Unanswered::None;
            }
            return Unanswered::Blocked;
        }
        let is_at_several_nodes = matches!(
            self.session.task,
            Task::Gather(_) | Task::Scatter(_) | Task::Reading(_) | Task::Sharing(_) | Task::Bundle { .. }
        );
        let runs_here = self.state().wait == Wait::Node;
        // The request has run, but its reply is not written yet.
        let has_outcome = self.session.attempt.outcome.is_some();
        if is_at_several_nodes || runs_here || has_outcome {
            return Unanswered::PassedOn;
        }
        let has_begun = !self.driver.input().is_empty() || self.driver.transaction().is_some();
        self.session.flow.unanswered(has_begun)
    }

    fn recall(&mut self) {
        if let Task::Batch(sent) = &self.session.task
            && self.session.flow.running_batch().is_some_and(|batch| batch.is_blocking)
        {
            self.links.outgoing[sent.remote.link].send(sent.remote.number, &Message::Recall);
        }
    }
}
