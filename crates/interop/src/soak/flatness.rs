//! Judges whether memory and latency stayed flat during a run.

use std::fmt;
use std::time::Duration;

use super::load::Latency;
use crate::median;

/// Measurements of one stretch of a run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    /// End of the stretch, as time since the load began.
    pub(super) at: Duration,
    /// The part of the primary's `used_memory` that counts for `maxmemory`, in bytes.
    pub(super) used: u64,
    /// `used_memory_rss` of the primary, in bytes.
    pub(super) resident: u64,
    /// `used_memory_rss` of the replica that stays, in bytes.
    pub(super) of_replica: u64,
    pub(super) keys: u64,
    pub(super) latency: Latency,
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:>6.1} s  {:>7} keys  used {:>6.1} MiB  resident {:>6.1} MiB  replica {:>6.1} MiB  median {:>6.2} ms  \
             p99 {:>7.2} ms  longest {:>8.2} ms",
            self.at.as_secs_f64(),
            self.keys,
            mib(self.used),
            mib(self.resident),
            mib(self.of_replica),
            millis(self.latency.median),
            millis(self.latency.tail),
            millis(self.latency.longest),
        )
    }
}

/// Compares the medians of the last quarter of a run with those of the second quarter. A figure is *flat* if it grew by
/// at most 10 % plus its slack, which covers noise of the machine, and if it is within its absolute bound.
#[derive(Debug)]
pub struct FlatnessReport {
    /// A line for each figure.
    lines: String,
    pub(super) is_flat: bool,
    /// Whether the used memory stayed below 105 % of `maxmemory` plus 1 MiB.
    pub is_within_limit: bool,
}

impl FlatnessReport {
    /// Judges a run whose `maxmemory` was `max_memory` bytes.
    pub(super) fn of(samples: &[Sample], max_memory: u64) -> FlatnessReport {
        let quarter = (samples.len() / 4).max(1);
        let second = &samples[quarter.min(samples.len() - 1)..(2 * quarter).min(samples.len())];
        let last = &samples[samples.len() - quarter..];
        let mut lines = String::new();
        let mut is_steady = true;
        // Returns the figure of the last quarter.
        let mut compare = |name: &str, unit: &str, slack: f64, of: fn(&Sample) -> f64| {
            let [second, last] = [second, last].map(|samples| median(samples.iter().map(of).collect()));
            is_steady &= last <= second * 1.1 + slack;
            lines += &format!("{name}: {second:.2} {unit} in the second quarter, {last:.2} {unit} in the last ");
            lines += &format!("(limit: 10 % plus {slack} {unit} more)\n");
            last
        };
        let used = compare("used memory", "MiB", 1.0, |sample| mib(sample.used));
        compare("resident memory", "MiB", 4.0, |sample| mib(sample.resident));
        compare("resident memory of the replica", "MiB", 4.0, |sample| mib(sample.of_replica));
        compare("median latency", "ms", 0.2, |sample| millis(sample.latency.median));
        compare("99th percentile of latency", "ms", 2.0, |sample| millis(sample.latency.tail));
        // The server checks `maxmemory` between requests, so one request may exceed it.
        let most = mib(max_memory) * 1.05 + 1.0;
        lines += &format!("used memory may be at most {most:.1} MiB\n");
        FlatnessReport { lines, is_flat: is_steady && used <= most, is_within_limit: used <= most }
    }
}

impl fmt::Display for FlatnessReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}flat: {}", self.lines, if self.is_flat { "yes" } else { "NO" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(mib: u64, micros: u64) -> Sample {
        let time = Duration::from_micros(micros);
        let latency = Latency { median: time, tail: time, longest: time };
        let bytes = mib << 20;
        Sample { at: time, used: bytes, resident: bytes, of_replica: bytes, keys: 0, latency }
    }

    #[test]
    fn flat_is_what_grows_by_no_more_than_a_tenth_and_the_slack_once_it_is_warm() {
        let run = |figures: [(u64, u64); 4]| {
            let samples: Vec<Sample> =
                figures.iter().flat_map(|&(mib, micros)| std::iter::repeat_n(sample(mib, micros), 5)).collect();
            FlatnessReport::of(&samples, 100 << 20)
        };
        assert!(run([(1, 9000), (100, 500), (90, 700), (102, 600)]).is_flat);
        assert!(!run([(1, 500), (100, 500), (90, 500), (120, 500)]).is_flat, "memory has grown");
        assert!(!run([(1, 500), (100, 500), (90, 500), (100, 800)]).is_flat, "the median has grown");
        assert!(!run([(1, 500), (130, 500), (130, 500), (130, 500)]).is_within_limit);
        assert!(run([(1, 500), (100, 500), (90, 500), (100, 800)]).to_string().ends_with("flat: NO"));
    }
}
