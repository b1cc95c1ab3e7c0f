//! Decides when a server that stops may close a client whose requests it passes on. The client port and the relay share this rule.
//!
//! Libraries repeat a request whose connection ends without a reply. That is right only if the request has not run.

use quorate_stdx::Mono;

use crate::timers::{PIPELINE_WAIT, RECALL_INTERVAL, RECALL_WAIT};

/// How far a server is from its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainPhase {
    Running,
    /// Clients may finish the pipelines and transactions that they have begun.
    Finishing,
    /// No further request is passed on.
    Closing,
}

/// The unanswered requests of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unanswered {
    None,
    /// None of them has run.
    Here,
    /// Another server has some of them, or their reply is not written yet.
    PassedOn,
    /// One may wait for keys at another server. Only that server knows whether it has just popped an element.
    Blocked,
}

impl DrainPhase {
    /// Whether to close a client behind the replies that it has.
    pub fn closes(self, unanswered: Unanswered) -> bool {
        match unanswered {
            Unanswered::None => self != DrainPhase::Running,
            Unanswered::Here => self == DrainPhase::Closing,
            Unanswered::PassedOn | Unanswered::Blocked => false,
        }
    }
}

/// The end of one thread's clients. The driver shows it each open client, and then ends the round.
#[derive(Debug)]
pub struct Drain {
    since: Mono,
    phase: DrainPhase,
    next_recall: Mono,
    /// A client of this round has requests that will end without a recall.
    has_busy_client: bool,
}

impl Drain {
    pub fn new(now: Mono) -> Drain {
        Drain { since: now, phase: DrainPhase::Finishing, next_recall: now, has_busy_client: false }
    }

    pub fn phase(&self) -> DrainPhase {
        self.phase
    }

    /// Returns whether to close this client behind the replies that it has.
    pub fn on_client(&mut self, unanswered: Unanswered) -> bool {
        let closes = self.phase.closes(unanswered);
        self.has_busy_client |= !closes && unanswered != Unanswered::Blocked;
        closes
    }

    /// Returns whether to recall the blocked requests now.
    ///
    /// Other requests get time to end first, because an owner of 0.2.0 answers a recall by closing the link that they share.
    pub fn end_round(&mut self, now: Mono) -> bool {
        let is_quiet = !self.has_busy_client;
        self.has_busy_client = false;
        let elapsed = now.since(self.since);
        if is_quiet || elapsed >= PIPELINE_WAIT {
            self.phase = DrainPhase::Closing;
        }
        let recalls = (is_quiet || elapsed >= RECALL_WAIT) && now >= self.next_recall;
        if recalls {
            self.next_recall = now + RECALL_INTERVAL;
        }
        recalls
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timers::DRAIN_LIMIT;

    #[test]
    fn a_request_that_never_ends_delays_the_recall_but_leaves_time_for_it() {
        let mut drain = Drain::new(Mono(0));
        let first_recall = (0..DRAIN_LIMIT.as_millis() as u64).find(|ms| {
            assert!(!drain.on_client(Unanswered::PassedOn));
            assert!(!drain.on_client(Unanswered::Blocked));
            drain.end_round(Mono(ms * 1000))
        });
        assert_eq!(first_recall, Some(2000));
    }
}
