//! Decides whether a write is too old to be sent. Its client may have given it up, and written a newer value through another host.

use std::time::Duration;

use quorate_stdx::Mono;

use crate::timers::{FIRST_LOOK, NOTICEABLE_WAIT, STALL};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Age {
    Fresh,
    /// The request must not run if its client has closed the connection.
    Delayed,
    /// The same, and a write must not run at all.
    Overdue,
}

#[derive(Debug, Clone, Copy)]
struct Stall {
    began_at: Mono,
    ended_at: Mono,
}

/// The stalls of one network thread.
#[derive(Debug, Default)]
pub struct Lateness {
    last_turn: Option<Mono>,
    last_stall: Option<Stall>,
}

impl Lateness {
    /// When the last stall has ended, while it still counts.
    pub fn woke_at(&self) -> Option<Mono> {
        self.last_stall.map(|stall| stall.ended_at)
    }

    /// Call it before the thread reads the input of a turn.
    #[inline]
    pub fn on_turn(&mut self, now: Mono) {
        if let Some(began_at) = self.last_turn.replace(now)
            && now.since(began_at) >= STALL
        {
            self.last_stall = Some(Stall { began_at, ended_at: now });
        }
    }

    /// The thread has run a slow command since its last turn. That is no stall: one server would run the waiting requests too.
    pub fn on_busy(&mut self, busy_for: Duration) {
        self.last_turn = self.last_turn.map(|at| at + busy_for);
    }

    /// Whether a request can be older than its wait.
    #[inline]
    pub fn has_stalled(&self) -> bool {
        self.last_stall.is_some()
    }

    /// Forgets a stall once all input from that time is answered.
    pub fn on_sweep(&mut self, now: Mono, wait_limit: Duration) {
        self.last_stall.take_if(|stall| now.since(stall.ended_at) > wait_limit + STALL);
    }

    /// The client's unanswered input was found at `read_at`. Time in which it was blocked on keys doesn't count as a wait.
    pub fn age(&self, now: Mono, read_at: Mono, waiting_since: Option<Mono>, wait_limit: Duration) -> Age {
        let mut since = waiting_since.unwrap_or(now);
        if let Some(stall) = self.last_stall
            && read_at <= stall.ended_at + FIRST_LOOK
        {
            since = since.min(stall.began_at);
        }
        let waited = now.since(since);
        // A paused virtual machine gets old input with the next retransmission.
        let may_be_old = self.last_stall.is_some_and(|stall| stall.ended_at.since(stall.began_at) >= wait_limit);
        if waited >= wait_limit {
            Age::Overdue
        } else if waited >= NOTICEABLE_WAIT || may_be_old {
            Age::Delayed
        } else {
            Age::Fresh
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT_LIMIT: Duration = Duration::from_secs(4);

    fn at(millis: u64) -> Mono {
        Mono(millis * 1000)
    }

    fn after_turns(turns: &[u64]) -> Lateness {
        let mut lateness = Lateness::default();
        for millis in turns {
            lateness.on_turn(at(*millis));
        }
        lateness
    }

    #[test]
    fn without_a_stall_only_the_wait_counts() {
        let lateness = after_turns(&[8000, 9000, 10_000]);
        let ages = [None, Some(9501), Some(9500), Some(6000)]
            .map(|since| lateness.age(at(10_000), at(0), since.map(at), WAIT_LIMIT));
        assert_eq!(ages, [Age::Fresh, Age::Fresh, Age::Delayed, Age::Overdue]);
    }

    #[test]
    fn input_is_as_old_as_the_stall_before_it() {
        let lateness = after_turns(&[0, 2000]);
        assert_eq!(lateness.age(at(2010), at(2010), None, WAIT_LIMIT), Age::Delayed);
        assert_eq!(lateness.age(at(4000), at(2010), Some(at(2010)), WAIT_LIMIT), Age::Overdue);
        assert_eq!(lateness.age(at(2100), at(2100), None, WAIT_LIMIT), Age::Fresh);
    }

    #[test]
    fn later_input_is_doubtful_for_a_while_after_a_long_stall() {
        let mut lateness = after_turns(&[0, 10_000]);
        for (millis, age) in [(10_000, Age::Overdue), (14_000, Age::Delayed), (16_000, Age::Fresh)] {
            lateness.on_sweep(at(millis), WAIT_LIMIT);
            assert_eq!(lateness.age(at(millis), at(millis), None, WAIT_LIMIT), age);
        }
        assert!(!lateness.has_stalled());
    }
}
