//! Decides when a request that was not done is routed again, and when it is refused.

use std::time::Duration;

use quorate_stdx::Mono;

use crate::timers::{BACKOFF_MAX, BACKOFF_MIN};

/// A request follows this many hints of owners without a delay. Two nodes with different maps could send it to and fro.
const HINTS_AT_ONCE: u32 = 3;

/// The earlier tries of one request.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Retries {
    /// When it first had to wait.
    pub(crate) waiting_since: Option<Mono>,
    count: u32,
}

impl Retries {
    /// Counts a try in vain, and returns the time of the next one. `None` if the request has waited long enough.
    pub(crate) fn back_off(&mut self, now: Mono, wait_limit: Duration) -> Option<Mono> {
        let deadline = *self.waiting_since.get_or_insert(now) + wait_limit;
        let backoff = BACKOFF_MIN * (1 << self.count.min(8));
        self.count = self.count.saturating_add(1);
        (now < deadline).then(|| deadline.min(now + backoff.min(BACKOFF_MAX)))
    }

    /// Counts a try that follows at once.
    pub(crate) fn repeat_now(&mut self) {
        self.count += 1;
    }

    /// Whether the request may go at once to the node that an owner has named. After the first few hints, every second one waits.
    pub(crate) fn may_follow_hint(&self) -> bool {
        self.count < HINTS_AT_ONCE || self.count.is_multiple_of(2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delays_double_up_to_their_bound_and_end_at_the_wait_limit() {
        let mut retries = Retries::default();
        let mut now = Mono(0);
        let mut delays = Vec::new();
        while let Some(next) = retries.back_off(now, Duration::from_millis(300)) {
            delays.push(next.since(now).as_millis());
            now = next;
        }
        assert_eq!(delays, [1, 2, 4, 8, 16, 32, 64, 100, 73]);
    }
}
