//! Follows the clock of a server with the monotonic clock of this machine.

use quorate_stdx::{Mono, Now, UnixMs};

use crate::mistake::Mistake;
use crate::timers::CLOCK_TOLERANCE;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceClock {
    /// The server's time when the monotonic clock was 0, in Unix milliseconds.
    origin_ms: i64,
}

fn milliseconds(time: Mono) -> i64 {
    (time.0 / 1000) as i64
}

impl SourceClock {
    /// The clock of this machine.
    pub fn local(now: Now) -> SourceClock {
        SourceClock { origin_ms: now.unix.0 - milliseconds(now.mono) }
    }

    /// The server has read `time` between the question and the answer. The clock moves no further than that proves.
    #[must_use]
    pub fn corrected(self, asked_at: Mono, time: UnixMs, answered_at: Mono) -> SourceClock {
        let earliest = time.0 - milliseconds(answered_at);
        let latest = time.0 - milliseconds(asked_at);
        SourceClock { origin_ms: self.origin_ms.max(earliest).min(latest) }
    }

    /// The clock of a deployment. This machine breaks a tie, so one wrong server among several changes nothing.
    pub fn median(mut clocks: Vec<SourceClock>, now: Now) -> SourceClock {
        if clocks.len().is_multiple_of(2) {
            clocks.push(SourceClock::local(now));
        }
        clocks.sort_unstable();
        clocks[clocks.len() / 2]
    }

    /// `now` in the server's time.
    pub fn read(self, now: Now) -> Now {
        let unix = UnixMs(self.origin_ms + milliseconds(now.mono));
        let agrees = u128::from(unix.0.abs_diff(now.unix.0)) <= CLOCK_TOLERANCE.as_millis();
        if agrees || Mistake::OwnClock.is_planted() { now } else { Now { unix, ..now } }
    }
}
