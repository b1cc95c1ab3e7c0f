//! The figures about expiry that the upkeep thread keeps for INFO.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_keyspace::Db;

#[derive(Default)]
pub struct ActiveExpiry {
    /// `expire_cycle_cpu_milliseconds`, but in nanoseconds.
    pub nanos: AtomicU64,
    /// `expired_time_cap_reached_count`: rounds that ended because their time was used up.
    pub cut_short: AtomicU64,
    /// Estimated share of the keys with an expiry that have expired but are not removed yet, in millionths.
    stale_millionths: AtomicU64,
    /// Average time to live of the keys with an expiry, milliseconds, by database. Moving averages of samples.
    ttls: Mutex<HashMap<Db, i64>>,
}

impl ActiveExpiry {
    /// `expired_stale_perc`: a moving average, percent.
    pub fn stale_percent(&self) -> f64 {
        self.stale_millionths.load(Ordering::Relaxed) as f64 / 1e4
    }

    /// `avg_ttl` of a database, milliseconds; 0 if no key in it has an expiry.
    pub fn average_ttl(&self, db: Db) -> i64 {
        self.ttls.lock().get(&db).copied().unwrap_or(0)
    }

    /// Adds a sample's mean to a database's average. `None` means that no key has an expiry.
    pub fn note_ttl(&self, db: Db, mean: Option<i64>) {
        let mut ttls = self.ttls.lock();
        match mean {
            Some(mean) => _ = ttls.entry(db).and_modify(|average| *average += (mean - *average) / 50).or_insert(mean),
            None => _ = ttls.remove(&db),
        }
    }

    /// Resets the figures (CONFIG RESETSTAT).
    pub fn reset(&self) {
        self.stale_millionths.store(0, Ordering::Relaxed);
        self.cut_short.store(0, Ordering::Relaxed);
    }

    /// Adds one round's estimate to the average.
    pub fn estimate(&self, share: f64) {
        let before = self.stale_millionths.load(Ordering::Relaxed) as f64;
        let after = share.clamp(0.0, 1.0) * 1e6 * 0.05 + before * 0.95;
        self.stale_millionths.store(after as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_average_time_to_live_follows_slowly_and_goes_with_the_last_key() {
        let figures = ActiveExpiry::default();
        let shown = [Some(1000), Some(2000), Some(1020), None].map(|mean| {
            figures.note_ttl(Db(3), mean);
            figures.average_ttl(Db(3))
        });
        assert_eq!(shown, [1000, 1020, 1020, 0]);
    }

    #[test]
    fn the_stale_average_follows_slowly() {
        let figures = ActiveExpiry::default();
        figures.estimate(1.0);
        assert_eq!(figures.stale_percent(), 5.0);
        figures.estimate(0.0);
        assert_eq!(figures.stale_percent(), 4.75);
    }
}
