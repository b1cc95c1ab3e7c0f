//! Estimates the round trip to a server from the last requests.

use std::time::Duration;

const SAMPLES: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct RoundTrips {
    /// The latest first.
    samples: [Duration; SAMPLES],
    count: usize,
}

impl RoundTrips {
    pub(crate) fn note(&mut self, round_trip: Duration) {
        self.samples.rotate_right(1);
        self.samples[0] = round_trip;
        self.count = SAMPLES.min(self.count + 1);
    }

    /// The third longest of the last round trips. A process that stands still once delays a PING and a renewal of its
    /// lease, which says nothing about its distance. Zero before the first reply.
    pub(crate) fn usual(&self) -> Duration {
        let mut sorted = self.samples;
        sorted.sort_unstable();
        sorted[SAMPLES - self.count.clamp(1, 3)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_a_lasting_change_and_ignores_a_single_pause() {
        let mut trips = RoundTrips::default();
        let mut after = |millis: &[u64]| {
            for millis in millis {
                trips.note(Duration::from_millis(*millis));
            }
            trips.usual().as_millis()
        };
        assert_eq!([after(&[]), after(&[2]), after(&[2, 900, 900]), after(&[2; 8])], [0, 2, 2, 2]);
        assert_eq!([after(&[300, 310, 305]), after(&[2; 5]), after(&[2])], [300, 300, 2]);
    }
}
