//! Spaces the copies of one source while they fail, whatever the reason is.

use std::time::Duration;

use quorate_stdx::Mono;

use crate::timers::{MAX_COPY_PAUSE, MIN_COPY_PAUSE};

#[derive(Debug, Default)]
pub struct CopyBackoff {
    pause: Duration,
    next_at: Mono,
}

impl CopyBackoff {
    /// Shards that fail together count once.
    pub fn on_failure(&mut self, now: Mono) {
        if now >= self.next_at {
            self.pause = (self.pause * 2).clamp(MIN_COPY_PAUSE, MAX_COPY_PAUSE);
            self.next_at = now + self.pause;
        }
    }

    pub fn on_success(&mut self) {
        *self = CopyBackoff::default();
    }

    /// The time until the next copy may begin.
    pub fn remaining(&self, now: Mono) -> Duration {
        self.next_at.since(now)
    }
}
