//! Refuses requests that their clients may have given up; `quorate_route::Lateness` has the rule.

use quorate_commands::Flags;
use quorate_route::Age;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::data::forward::gateway::Gateway;
use crate::data::forward::placement::is_repeatable;
use crate::data::table::Command;

impl Gateway<'_> {
    /// The age of the request at the start of the input.
    #[inline]
    pub(super) fn age(&self) -> Age {
        let waiting_since = self.front.attempt.retries.waiting_since;
        if waiting_since.is_none() && !self.links.lateness.has_stalled() {
            return Age::Fresh;
        }
        self.links.lateness.age(self.now, self.session.active_at, waiting_since, self.wait_limit())
    }

    /// Answers the next request with LOADING if it is too late for it. Returns whether it is.
    #[inline]
    pub(super) fn give_up_if_late(&mut self, command: &Command) -> bool {
        let age = self.age();
        if age == Age::Fresh {
            return false;
        }
        let has_left = self.has_client_closed();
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

    /// The end of the connection may still be behind unread input.
    #[cold]
    fn has_client_closed(&self) -> bool {
        let mut ended = [PollFd::new(&self.session.socket, PollFlags::RDHUP)];
        let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
        self.session.has_input_ended || poll(&mut ended, Some(&at_once)).is_ok_and(|count| count > 0)
    }
}
