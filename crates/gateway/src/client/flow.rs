//! Decides the course of one client's requests: whether they are sent, wait, go out again, are refused, or end the connection.
//!
//! The client port, the relay of handovers and the simulated world all drive this machine. It sees counts and kinds, and never bytes.
//! A client has one batch at a time, and its requests stay in its input until they are answered. So they keep their order.
//!
//! Each request takes this path, so events are methods that return their decision, and there is no queue of outputs.

use std::time::Duration;

use quorate_stdx::Mono;

use crate::client::drain_rule::Unanswered;
use crate::client::forwarder::{Effect, Sent};
use crate::client::lateness::{Age, Lateness};
use crate::client::retry::Retries;
use crate::timers::NOTICEABLE_WAIT;
use crate::wire::message::Stop;

/// The times on which a decision about waiting depends.
#[derive(Debug, Clone, Copy)]
pub struct Timing {
    pub now: Mono,
    /// When the client's latest input was read.
    pub read_at: Mono,
    pub wait_limit: Duration,
}

/// The driver's next step for the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Next {
    /// Go on with the first unanswered request.
    Route,
    /// The same, at the time that [`Flow::back_off`] returns.
    BackOff,
    /// Close the client behind the replies that it has. A request may have run.
    Close,
}

/// The decision about a request that may be old.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    Send,
    Refuse,
    /// The client has left, and the rest of its input is as old.
    RefuseAndClose,
}

/// Requests that one owner is running.
#[derive(Debug, Clone, Copy)]
pub struct InFlight {
    pub identity: Sent,
    pub request_count: u64,
    /// So many replies have reached the client's output.
    pub reply_count: u64,
    /// Its only request may wait for keys.
    pub is_blocking: bool,
    /// The remote session is gone, and there is no outcome yet.
    pub is_lost: bool,
    sent_at: Mono,
}

/// The end of a lost batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settlement {
    /// The client already has so many of the outcome's replies, and gets the others.
    pub delivered_count: u64,
    /// So many requests leave the input.
    pub done_count: u64,
    pub next: Next,
}

/// The delays of a client's input. They count for all of its requests, until it has none left.
#[derive(Debug, Default)]
struct Delay {
    /// The end of a stall during which the input may have come.
    found_at: Option<Mono>,
    /// One of the requests has waited for a noticeable time.
    is_noticeable: bool,
}

/// See the module's text.
#[derive(Debug, Default)]
pub struct Flow {
    /// Those of the first unanswered request.
    retries: Retries,
    /// The first sweep that has found that request waiting.
    seen_waiting_at: Option<Mono>,
    /// When a request was last refused. The requests that had arrived by then have waited as long.
    refused_at: Option<Mono>,
    delay: Delay,
    batch: Option<InFlight>,
}

impl Flow {
    // ---- before a batch ---------------------------------------------------------------------------------

    /// When the first unanswered request first had to wait.
    pub fn waiting_since(&self) -> Option<Mono> {
        self.retries.waiting_since
    }

    /// Whether the input has had to wait for an owner.
    #[inline]
    pub fn has_waited(&self) -> bool {
        self.delay.is_noticeable || self.retries.waiting_since.is_some()
    }

    /// The age of the first unanswered request. One that is overdue must be alone in its batch.
    #[inline]
    pub fn age(&self, timing: Timing, lateness: &Lateness) -> Age {
        if !self.has_waited() && !lateness.has_stalled() {
            return Age::Fresh;
        }
        let read_at = self.delay.found_at.unwrap_or(timing.read_at);
        match lateness.age(timing.now, read_at, self.waiting_since(), timing.wait_limit) {
            Age::Fresh if self.delay.is_noticeable => Age::Delayed,
            age => age,
        }
    }

    /// Decides whether the first unanswered request may still run. `has_left` looks at the client's socket.
    ///
    /// A blocking pop doesn't count for `may_overwrite`, because a worker that is still connected still wants its job.
    #[inline]
    pub fn admit(
        &self,
        timing: Timing,
        lateness: &Lateness,
        may_overwrite: bool,
        has_left: impl FnOnce() -> bool,
    ) -> Admission {
        match self.age(timing, lateness) {
            Age::Fresh => Admission::Send,
            _ if has_left() => Admission::RefuseAndClose,
            Age::Overdue if may_overwrite => Admission::Refuse,
            Age::Delayed | Age::Overdue => Admission::Send,
        }
    }

    /// No owner has taken the first unanswered request. Returns the time of its next try; `None` if it must be refused.
    pub fn back_off(&mut self, timing: Timing) -> Option<Mono> {
        let has_waited_behind_another = self.refused_at.is_some_and(|at| timing.read_at < at);
        if has_waited_behind_another {
            return None;
        }
        // No owner could be tried during a stall. `admit` refuses a write that has become too old by it.
        let untried_for = match (self.waiting_since(), self.delay.found_at) {
            (Some(since), Some(woke_at)) => woke_at.since(since),
            _ => Duration::ZERO,
        };
        self.retries.back_off(timing.now, timing.wait_limit + untried_for)
    }

    /// The first unanswered request has been at other nodes since this time, in vain.
    pub fn on_wasted_try(&mut self, began_at: Mono) {
        self.retries.waiting_since.get_or_insert(began_at);
    }

    pub fn on_refused(&mut self, now: Mono) {
        self.refused_at = Some(now);
    }

    /// A request has got its reply or its refusal, so the next one is the first.
    #[inline]
    pub fn on_answered(&mut self) {
        self.retries = Retries::default();
        self.seen_waiting_at = None;
    }

    // ---- during a batch ---------------------------------------------------------------------------------

    pub fn batch(&self) -> Option<&InFlight> {
        self.batch.as_ref()
    }

    /// The batch, unless it is lost.
    pub fn running_batch(&self) -> Option<&InFlight> {
        self.batch().filter(|batch| !batch.is_lost)
    }

    pub fn is_blocked(&self) -> bool {
        self.batch().is_some_and(|batch| batch.is_blocking)
    }

    pub fn on_sent(&mut self, now: Mono, identity: Sent, request_count: u64, is_blocking: bool) {
        self.batch =
            Some(InFlight { identity, request_count, reply_count: 0, is_blocking, is_lost: false, sent_at: now });
    }

    /// The client has got further replies of its batch.
    pub fn on_replies(&mut self, count: u64) {
        if let Some(batch) = &mut self.batch {
            batch.reply_count = batch.request_count.min(batch.reply_count + count);
        }
    }

    /// The request waits for keys. It has found a working primary, so a later failover has the whole wait limit.
    pub fn on_blocked(&mut self) {
        self.retries.waiting_since = None;
    }

    /// The owner has answered all requests that it has run. With a `stop`, it has handed the others back.
    ///
    /// The driver follows a hint in `stop` only if the result is [`Next::Route`].
    pub fn on_end(&mut self, stop: Option<&Stop>) -> Next {
        let Some(batch) = self.batch.take() else { return Next::Route };
        if batch.reply_count > 0 || stop.is_none() {
            self.on_answered();
        } else if stop == Some(&Stop::Fenced) && !batch.is_blocking {
            self.on_wasted_try(batch.sent_at);
        }
        match stop {
            None => Next::Route,
            Some(Stop::Wait | Stop::Spans | Stop::Fenced | Stop::Disturbed) => Next::BackOff,
            Some(Stop::Ask(_) | Stop::Follows(_)) if !self.retries.may_follow_hint() => Next::BackOff,
            Some(Stop::Ask(_) | Stop::Follows(_) | Stop::NoScript | Stop::Refused(_)) => {
                self.retries.repeat_now();
                Next::Route
            }
        }
    }

    /// The owner is gone without an end. Returns the batch that needs an outcome; `None` if nothing was on its way.
    pub fn on_lost(&mut self) -> Option<Sent> {
        let batch = self.batch.as_mut().filter(|batch| !batch.is_lost)?;
        batch.is_lost = true;
        Some(batch.identity)
    }

    /// Ends a lost batch. Its outcome has `logged_count` replies; `None` if the outcome is unknown.
    /// `has_later_input` says whether requests wait behind the batch.
    pub fn on_outcome(&mut self, logged_count: Option<u64>, has_later_input: bool) -> Settlement {
        let (Some(batch), Some(logged_count)) = (self.batch.take(), logged_count) else {
            return Settlement { delivered_count: 0, done_count: 0, next: Next::Close };
        };
        // Reads behind the last write are in no receipt, but the client may have their replies.
        let done_count = logged_count.clamp(batch.reply_count, batch.request_count);
        let is_complete = done_count == batch.request_count;
        if done_count > 0 {
            self.on_answered();
        }
        let has_unanswered = has_later_input || !is_complete;
        if has_unanswered && !batch.is_blocking {
            self.on_wasted_try(batch.sent_at);
        }
        let next = if is_complete { Next::Route } else { Next::BackOff };
        Settlement { delivered_count: batch.reply_count, done_count, next }
    }

    /// The owner of the batch is silent. Returns whether the batch is given up, so that its first request must be refused.
    /// Only reads are, because the owner may still run them.
    pub fn on_silence(&mut self, timing: Timing) -> bool {
        let Some(batch) = self.running_batch() else { return false };
        let is_harmless = batch.identity.effect == Effect::None && batch.reply_count == 0;
        let waited = timing.now.since(self.waiting_since().unwrap_or(batch.sent_at));
        let gives_up = is_harmless && waited >= timing.wait_limit;
        if gives_up {
            self.batch = None;
        }
        gives_up
    }

    // ---- at any time ------------------------------------------------------------------------------------

    /// Measures the wait of the first unanswered request, wherever it is. Time in which it is blocked on keys is no wait.
    /// Returns whether it has waited so long that it must be recalled if its client has left.
    pub fn on_sweep(&mut self, now: Mono, is_waiting: bool) -> bool {
        if !is_waiting {
            self.seen_waiting_at = None;
            return false;
        }
        let since = *self.seen_waiting_at.get_or_insert(now);
        let is_noticeable = now.since(since) >= NOTICEABLE_WAIT;
        self.delay.is_noticeable |= is_noticeable;
        is_noticeable
    }

    /// The client's thread has stood still until this time.
    pub fn on_stall(&mut self, ended_at: Mono) {
        self.delay.found_at = Some(ended_at);
    }

    /// The client has no unanswered input, also not in its socket.
    pub fn on_idle(&mut self) {
        self.delay = Delay::default();
    }

    /// The client's state for a [`Drain`](crate::Drain). `has_begun` says whether it has input or an open transaction.
    pub fn unanswered(&self, has_begun: bool) -> Unanswered {
        match &self.batch {
            Some(batch) if batch.is_blocking => Unanswered::Blocked,
            Some(_) => Unanswered::PassedOn,
            None if has_begun => Unanswered::Here,
            None => Unanswered::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_stall_only_a_write_is_refused_without_a_further_wait() {
        let at = |seconds: u64| Timing {
            now: Mono(seconds * 1_000_000),
            read_at: Mono(0),
            wait_limit: Duration::from_secs(4),
        };
        let mut flow = Flow::default();
        assert!(flow.back_off(at(0)).is_some());
        flow.on_stall(at(8).now);
        let admissions =
            [true, false].map(|may_overwrite| flow.admit(at(8), &Lateness::default(), may_overwrite, || false));
        assert_eq!(admissions, [Admission::Refuse, Admission::Send]);
        assert!(flow.back_off(at(8)).is_some());
        assert_eq!(flow.back_off(at(12)), None);
    }
}
