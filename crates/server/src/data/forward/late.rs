//! Refuses requests that their clients may have given up; `quorate_route::Flow` has the rule.

use std::sync::Arc;

use quorate_commands::Flags;
use quorate_route::{Admission, Message};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::data::clients::client::{Blocked, Session};
use crate::data::clients::plain::Task;
use crate::data::forward::gateway::{self, Gateway};
use crate::data::forward::placement::is_repeatable;
use crate::data::network::worker::Worker;
use crate::data::table::Command;

impl Worker {
    /// Runs before the thread reads the input of a turn.
    #[inline]
    pub(crate) fn note_stall(&mut self) {
        let links = &mut *self.thread.net.links;
        links.note_busy_time();
        links.lateness.on_turn(self.thread.now.mono);
        let Some(woke_at) = links.lateness.woke_at() else { return };
        if links.noted_stall == Some(woke_at) {
            return;
        }
        links.noted_stall = Some(woke_at);
        for client in Vec::from_iter(self.thread.net.clients.values().cloned()) {
            if let Some(front) = self.thread.presence.session(&client).front_mut() {
                front.flow.on_stall(woke_at);
                self.thread.net.links.delayed_fronts.insert(client.id);
            }
        }
    }

    /// Forgets the delays of fronts without further input. It runs before their replies are written, which bring new requests.
    #[cold]
    pub(super) fn end_delays(&mut self) {
        for id in std::mem::take(&mut self.thread.net.links.delayed_fronts) {
            let Some(client) = self.thread.client(id) else { continue };
            gateway::with(&mut self.thread, &client, |gateway| {
                if gateway.has_unanswered_input() {
                    gateway.links.delayed_fronts.insert(id);
                } else {
                    gateway.front.flow.on_idle();
                }
            });
        }
    }
}

/// Lets a request on several shards begin no further attempt. The client still gets its end.
pub(super) fn give_up_spanning(session: &mut Session) {
    if session.spanning.is_some() {
        session.spanning = Some(Arc::new(()));
    }
}

impl Gateway<'_> {
    /// Runs at each sweep. Measures the wait of the present request, wherever it is.
    pub(super) fn note_wait(&mut self) {
        let waits = match self.session.blocked {
            Some(Blocked::OnLink) => !self.front.is_blocked(),
            Some(Blocked::OnPause) => true,
            _ => self.session.spanning.is_some() && self.front.blocking_request.is_empty(),
        };
        self.links.needs_early_sweep |= waits;
        let is_noticeable = self.front.flow.on_sweep(self.now, waits);
        if !is_noticeable {
            return;
        }
        self.links.delayed_fronts.insert(self.client.id);
        if self.session.has_input_ended {
            give_up_spanning(self.session);
            // An owner that grants no tags would close the link.
            if let Task::Batch(batch) = &self.front.task
                && self.front.flow.running_batch().is_some_and(|running| running.identity.tag.is_some())
            {
                self.links.outgoing[batch.guest.link].wire.send(batch.guest.number, &Message::Recall);
            }
        }
    }

    /// A request that is blocked on keys doesn't count.
    fn has_unanswered_input(&self) -> bool {
        let blocked_len = match &self.front.task {
            Task::Batch(batch) if self.front.flow.is_blocked() => batch.input_len,
            _ => 0,
        };
        self.session.input.len() > blocked_len || self.socket_has(PollFlags::IN)
    }

    /// Answers the next request with LOADING if it is too late for it. Returns whether it is.
    #[inline]
    pub(super) fn give_up_if_late(&mut self, command: &Command) -> bool {
        // The end of the connection may still be behind unread input.
        let has_left = || self.session.has_input_ended || self.socket_has(PollFlags::RDHUP);
        let may_overwrite = !is_repeatable(command) && !command.spec.flags.has(Flags::BLOCKING);
        let admission = self.front.flow.admit(self.timing(), &self.links.lateness, may_overwrite, has_left);
        if admission == Admission::Send {
            return false;
        }
        self.front.closes_after_reply = admission == Admission::RefuseAndClose;
        self.give_up();
        true
    }

    #[cold]
    fn socket_has(&self, event: PollFlags) -> bool {
        let mut wanted = [PollFd::new(&self.session.socket, event)];
        let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
        poll(&mut wanted, Some(&at_once)).is_ok_and(|count| count > 0)
    }
}
