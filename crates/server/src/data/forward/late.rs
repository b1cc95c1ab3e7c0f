//! Refuses requests that their clients may have given up; `quorate_route::Lateness` has the rule.

use std::sync::Arc;

use quorate_commands::Flags;
use quorate_route::{Age, Message, NOTICEABLE_WAIT};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::data::clients::client::{Blocked, Session};
use crate::data::clients::plain::{Delay, Task};
use crate::data::forward::gateway::{self, Gateway};
use crate::data::forward::placement::is_repeatable;
use crate::data::network::worker::Worker;
use crate::data::table::Command;

impl Worker {
    /// Runs before the thread reads the input of a turn.
    #[inline]
    pub(crate) fn note_stall(&mut self) {
        let links = &mut *self.thread.net.links;
        links.lateness.on_turn(self.thread.now.mono);
        let woke_at = links.lateness.woke_at();
        if woke_at.is_none() || woke_at == links.noted_stall {
            return;
        }
        links.noted_stall = woke_at;
        for client in Vec::from_iter(self.thread.net.clients.values().cloned()) {
            if let Some(front) = self.thread.presence.session(&client).front_mut() {
                front.delay.found_at = woke_at;
                self.thread.net.links.delayed_fronts.push(client.id);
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
                    gateway.links.delayed_fronts.push(id);
                } else {
                    gateway.front.delay = Delay::default();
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
        let delay = &mut self.front.delay;
        if !waits || delay.request_number != self.session.command_count {
            delay.request_number = self.session.command_count;
            delay.seen_at = None;
        }
        if !waits {
            return;
        }
        self.links.needs_early_sweep = true;
        if self.now.since(*delay.seen_at.get_or_insert(self.now)) < NOTICEABLE_WAIT {
            return;
        }
        if !delay.has_waited {
            delay.has_waited = true;
            self.links.delayed_fronts.push(self.client.id);
        }
        if self.session.has_input_ended {
            give_up_spanning(self.session);
            // An owner that grants no tags would close the link.
            if let Task::Batch(batch) = &self.front.task
                && batch.identity.tag.is_some()
                && !batch.is_lost
            {
                self.links.outgoing[batch.guest.link].wire.send(batch.guest.number, &Message::Recall);
            }
        }
    }

    /// A request that is blocked on keys doesn't count.
    fn has_unanswered_input(&self) -> bool {
        let blocked_len = match &self.front.task {
            Task::Batch(batch) if batch.is_blocking => batch.input_len,
            _ => 0,
        };
        self.session.input.len() > blocked_len || self.socket_has(PollFlags::IN)
    }

    /// The age of the request at the start of the input.
    #[inline]
    pub(super) fn age(&self) -> Age {
        let waiting_since = self.front.attempt.retries.waiting_since;
        let least = if self.front.delay.has_waited { Age::Delayed } else { Age::Fresh };
        if waiting_since.is_none() && !self.links.lateness.has_stalled() {
            return least;
        }
        let read_at = self.front.delay.found_at.unwrap_or(self.session.active_at);
        match self.links.lateness.age(self.now, read_at, waiting_since, self.wait_limit()) {
            Age::Fresh => least,
            age => age,
        }
    }

    /// Answers the next request with LOADING if it is too late for it. Returns whether it is.
    #[inline]
    pub(super) fn give_up_if_late(&mut self, command: &Command) -> bool {
        let age = self.age();
        if age == Age::Fresh {
            return false;
        }
        // The end of the connection may still be behind unread input.
        let has_left = self.session.has_input_ended || self.socket_has(PollFlags::RDHUP);
        // A worker that is still connected still wants its job.
        let may_overwrite = !is_repeatable(command) && !command.spec.flags.has(Flags::BLOCKING);
        let is_late = has_left || (age == Age::Overdue && may_overwrite);
        if is_late {
            // The rest of its input is as old.
            self.front.closes_after_reply = has_left;
            self.give_up();
        }
        is_late
    }

    #[cold]
    fn socket_has(&self, event: PollFlags) -> bool {
        let mut wanted = [PollFd::new(&self.session.socket, event)];
        let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
        poll(&mut wanted, Some(&at_once)).is_ok_and(|count| count > 0)
    }
}
