//! Refuses requests that their clients may have given up; `crate::client::flow::Flow` has the rule.

use crate::client::context::Client;
use crate::client::driver::{Command, SessionDriver, Wait};
use crate::client::flow::Admission;
use crate::client::host::{Gateway, Host};
use crate::client::session::Task;
use crate::planted::Planted;
use crate::wire::message::Message;

impl<H: Host> Gateway<'_, H> {
    /// Runs before the thread reads the input of a turn.
    #[inline]
    pub fn note_stall(&mut self) {
        let now = self.host.now().mono;
        let links = self.host.links();
        if links.bugs.has(Planted::IgnoresStalls) {
            return;
        }
        links.lateness.on_turn(now);
        let Some(woke_at) = links.lateness.woke_at() else { return };
        if links.noted_stall == Some(woke_at) {
            return;
        }
        links.noted_stall = Some(woke_at);
        for id in self.host.clients() {
            self.host.with_client(id, |client| {
                client.session.flow.on_stall(woke_at);
                client.links.delayed_clients.insert(id);
            });
        }
    }

    /// Forgets the delays of client sessions without further input. It runs before their replies are written, which bring new requests.
    #[cold]
    pub(crate) fn end_delays(&mut self) {
        for id in std::mem::take(&mut self.host.links().delayed_clients) {
            self.host.with_client(id, |client| {
                if client.has_unanswered_input() {
                    client.links.delayed_clients.insert(id);
                } else {
                    client.session.flow.on_idle();
                }
            });
        }
    }
}

impl<S: SessionDriver> Client<'_, S> {
    /// Runs at each sweep. Measures the wait of the present request, wherever it is.
    pub(crate) fn note_wait(&mut self) {
        let waits = match self.state().wait {
            Wait::Gateway => !self.session.is_blocked(),
            Wait::Pause => true,
            Wait::None | Wait::Node => self.state().is_spanning && self.session.blocking_request.is_empty(),
        };
        self.links.needs_early_sweep |= waits;
        let is_noticeable = self.session.flow.on_sweep(self.now, waits);
        if !is_noticeable {
            return;
        }
        self.links.delayed_clients.insert(self.id);
        if self.state().has_input_ended {
            self.driver.give_up_spanning();
            // An owner that grants no tags would close the link.
            if let Task::Batch(batch) = &self.session.task
                && self.session.flow.running_batch().is_some_and(|running| running.identity.tag.is_some())
            {
                self.links.outgoing[batch.remote.link].send(batch.remote.number, &Message::Recall);
            }
        }
    }

    /// A request that is blocked on keys doesn't count.
    fn has_unanswered_input(&self) -> bool {
        let blocked_len = match &self.session.task {
            Task::Batch(batch) if self.session.flow.is_blocked() => batch.input_len,
            _ => 0,
        };
        self.driver.input().len() > blocked_len || self.driver.socket_has_input()
    }

    /// Answers the next request with LOADING if it is too late for it. Returns whether it is.
    #[inline]
    pub(crate) fn give_up_if_late(&mut self, command: S::Command) -> bool {
        // The end of the connection may still be behind unread input.
        let has_left = || self.state().has_input_ended || self.driver.socket_has_ended();
        let may_overwrite = !command.is_repeatable() && !command.is_blocking();
        let admission = self.session.flow.admit(self.timing(), &self.links.lateness, may_overwrite, has_left);
        if admission == Admission::Send {
            return false;
        }
        self.session.closes_after_reply = admission == Admission::RefuseAndClose;
        self.give_up();
        true
    }
}
