//! The round trip from a leader to another server, and the times that follow from it.
//!
//! The shortest recent round trip is the distance. It decides how long a promise must be, and how long acknowledgements
//! may take. The longest one shows the pauses of a busy machine, such as those of a container under a CPU limit.

use std::time::Duration;

use quorate_stdx::Mono;

use crate::timers::{DISTANCE_PERIOD, NEAR_DISTANCE, PAUSE_MAX, PAUSE_PERIOD};
use crate::{ABSENCE, PROMISE, PROMISE_MAX, SILENCE};

#[derive(Debug, Default)]
pub(super) struct RoundTrip {
    shortest: Extreme,
    longest: Extreme,
    /// `None` for [`PROMISE`].
    promise: Option<Duration>,
}

/// The extreme samples of the current period and of the one before, with the start of the current one.
#[derive(Debug, Default)]
struct Extreme(Option<(Mono, [Duration; 2])>);

impl Extreme {
    fn add(&mut self, now: Mono, sample: Duration, period: Duration, pick: fn(Duration, Duration) -> Duration) {
        self.0 = Some(match self.0 {
            None => (now, [sample; 2]),
            Some((start, [_, current])) if now.since(start) >= period => (now, [current, sample]),
            Some((start, [before, current])) => (start, [before, pick(current, sample)]),
        });
    }

    fn get(&self, pick: fn(Duration, Duration) -> Duration) -> Duration {
        self.0.map_or(Duration::ZERO, |(_, [before, current])| pick(before, current))
    }
}

impl RoundTrip {
    pub(super) fn add(&mut self, now: Mono, took: Duration) {
        self.shortest.add(now, took, DISTANCE_PERIOD, Duration::min);
        self.longest.add(now, took, PAUSE_PERIOD, Duration::max);
        let steps = (2 * self.distance()).div_duration_f64(PROMISE).ceil() as u32;
        let wanted = if self.distance() <= NEAR_DISTANCE { PROMISE } else { (PROMISE * (steps + 1)).min(PROMISE_MAX) };
        // The voter stores each longer promise, so the length must not waver.
        if wanted > self.promise() || wanted <= self.promise() / 2 {
            self.promise = Some(wanted);
        }
    }

    pub(super) fn distance(&self) -> Duration {
        self.shortest.get(Duration::min)
    }

    /// The length of the promise to ask for. The promise counts from the request, so one round trip of it is lost.
    pub(super) fn promise(&self) -> Duration {
        self.promise.unwrap_or(PROMISE)
    }

    /// The time after which a server that answers nothing counts as absent.
    pub(super) fn absence(&self) -> Duration {
        ABSENCE + self.distance().max(self.longest.get(Duration::max).min(PAUSE_MAX))
    }

    /// The time after which a member that answers, but acknowledges nothing, counts as silent.
    pub(super) fn silence(&self) -> Duration {
        SILENCE + 2 * self.distance()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a sample for each beat, and returns the promise and the absence in milliseconds.
    fn after(samples: &[(usize, u64)]) -> (u128, u128) {
        let mut trip = RoundTrip::default();
        let all = samples.iter().flat_map(|(count, ms)| std::iter::repeat_n(*ms, *count));
        for (ms, beat) in all.zip(0..) {
            trip.add(Mono(beat * 20_000), Duration::from_millis(ms));
        }
        (trip.promise().as_millis(), trip.absence().as_millis())
    }

    #[test]
    fn the_promise_follows_the_distance_and_the_absence_also_follows_pauses() {
        assert_eq!(after(&[(50, 1)]), (100, 61));
        assert_eq!(after(&[(1, 300)]), (700, 360));
        assert_eq!(after(&[(50, 1), (30, 150)]), (400, 210), "the server has moved away");
        assert_eq!(after(&[(50, 1), (1, 100), (50, 1)]), (100, 160), "one pause");
        assert_eq!(after(&[(50, 300), (600, 1)]), (100, 61), "it has come back");
        assert_eq!(after(&[(1, 60_000)]).0, PROMISE_MAX.as_millis());
    }
}
