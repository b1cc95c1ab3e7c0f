//! Decides whether a write is too old to be sent. Its client may have given it up, and written a newer value through another host.

use std::time::Duration;

use quorate_stdx::Mono;

/// A longer time between two turns of a thread is a stall. An idle thread has a turn each second.
const STALL: Duration = Duration::from_millis(1500);
/// Input that a thread finds this soon after a stall may be as old as the stall.
const FIRST_LOOK: Duration = Duration::from_millis(50);
/// After a shorter wait, the requests of a client that has closed its side still run, as on one server.
const NOTICEABLE_WAIT: Duration = Duration::from_millis(500);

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
    /// Call it before the thread reads the input of a turn.
    #[inline]
    pub fn on_turn(&mut self, now: Mono) {
        if let Some(began_at) = self.last_turn.replace(now)
            && now.since(began_at) >= STALL
        {
            self.last_stall = Some(Stall { began_at, ended_at: now });
        }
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

    /// The client's last input was read at `read_at`. Time in which it was blocked on keys doesn't count as a wait.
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
