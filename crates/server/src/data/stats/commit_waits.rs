//! Counts commands by the time for which their replies were held back. The durations of commands end before that wait begins.

use std::time::Duration;

use super::Tally;

/// The last bucket takes all waits above 4 s.
const BUCKETS: usize = 24;

/// Bucket `n` has the waits of at most 2^n µs, but more than half of that. Only one thread writes to it.
#[derive(Default)]
pub struct CommitWaits(pub [Tally; BUCKETS]);

impl CommitWaits {
    pub fn record(&self, wait: Duration, commands: u64) {
        let bucket = (wait.as_micros() as u64).next_power_of_two().ilog2() as usize;
        self.0[bucket.min(BUCKETS - 1)].add(commands as i64);
    }

    /// The value for INFO, such as `512=90,1024=7`. `sum` adds up one bucket of all threads.
    pub fn text(sum: impl Fn(usize) -> i64) -> String {
        let mut parts = Vec::new();
        for bucket in 0..BUCKETS {
            let count = sum(bucket);
            if count > 0 {
                parts.push(format!("{}={count}", 1 << bucket));
            }
        }
        parts.join(",")
    }
}
