//! Measures the time from a write to its acknowledgement by one replica.

use std::time::Duration;

use quorate_stdx::{Mono, Offset};

/// It times one write after each report.
#[derive(Debug, Default)]
pub enum AckTimer {
    #[default]
    Ready,
    Running {
        end: Offset,
        sent_at: Mono,
    },
    Stopped(Duration),
}

impl AckTimer {
    pub fn on_sent(&mut self, end: Offset, now: impl FnOnce() -> Mono) {
        if matches!(self, AckTimer::Ready) {
            *self = AckTimer::Running { end, sent_at: now() };
        }
    }

    pub fn on_acked(&mut self, acked: Offset, now: impl FnOnce() -> Mono) {
        if let AckTimer::Running { end, sent_at } = *self
            && acked >= end
        {
            *self = AckTimer::Stopped(now().since(sent_at));
        }
    }

    pub fn take(&mut self) -> Option<Duration> {
        let AckTimer::Stopped(time) = *self else { return None };
        *self = AckTimer::Ready;
        Some(time)
    }
}
