//! Asks a primary before a proxy answers a request itself, because only the hosts know the users and their rights.

use crate::client::context::Client;
use crate::client::driver::{Command, Role, SessionDriver};
use crate::client::links::Reach;
use crate::client::merge::Merge;
use crate::client::policy::Policy;
use crate::client::session::{Gather, GatherKind, RequestOutcome};
use crate::wire::message::CHECK;

impl<S: SessionDriver> Client<'_, S> {
    /// Returns whether the request has to wait for a primary. It is routed again afterwards.
    #[inline]
    pub(crate) fn try_check(&mut self, command: S::Command, policy: Policy, words: &[&[u8]]) -> bool {
        if !policy.runs_at_gateway() || self.session.attempt.is_checked {
            return false;
        }
        // The primary checks a transaction at its EXEC. The others only give something up.
        let needs_no_right = matches!(command.role(), Role::Multi | Role::Release | Role::Reset);
        if needs_no_right || self.is_checked_as_change(policy) {
            return false;
        }
        self.check(words);
        true
    }

    pub(crate) fn check(&mut self, words: &[&[u8]]) {
        // A primary that is cut off still has a link. So each further try goes to the next one.
        let primaries = &self.links.topology.primaries;
        let next = primaries.iter().cycle().nth(self.session.attempt.check_count).cloned();
        self.session.attempt.check_count += 1;
        match next {
            Some(primary) if matches!(self.reach(&primary), Reach::Usable(_)) => {
                let words = [&[CHECK], words].concat();
                let mut gather = self.new_gather(GatherKind::Check, Merge::First, &words);
                gather.add([primary]);
                self.advance_gather(Box::new(gather));
            }
            _ => self.reroute_later(),
        }
    }

    pub(crate) fn finish_check(&mut self, gather: &Gather) {
        let reply = gather.parts[0].answer.reply.as_deref().unwrap_or_default();
        match reply.strip_prefix(b"-") {
            Some(error) => {
                self.session.attempt.outcome = Some(RequestOutcome::Refused(error.trim_ascii_end().to_vec()))
            }
            None => self.session.attempt.is_checked = true,
        }
        self.route_again();
    }
}
