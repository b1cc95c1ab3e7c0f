//! How long an fsync of the append-only file takes at present.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_stdx::Mono;

/// The figure comes from this many periods of a second with an fsync.
const PERIODS: usize = 3;
/// Older periods don't count. An idle shard syncs a heartbeat every 10 s.
const VALIDITY: Duration = Duration::from_secs(40);

#[derive(Default)]
pub struct SyncTimes(Mutex<VecDeque<Period>>);

struct Period {
    begun_at: Mono,
    total: Duration,
    count: u32,
}

impl SyncTimes {
    pub fn note(&self, begun_at: Mono, ended_at: Mono) {
        let time = ended_at.since(begun_at);
        let mut periods = self.0.lock();
        match periods.front_mut() {
            Some(period) if begun_at.since(period.begun_at) < Duration::from_secs(1) => {
                period.total += time;
                period.count += 1;
            }
            _ => {
                periods.truncate(PERIODS - 1);
                periods.push_front(Period { begun_at, total: time, count: 1 });
            }
        }
    }

    /// The mean of the best period. So one stall doesn't count, and a repair shows at once. `None` without enough fsyncs.
    pub fn recent(&self, now: Mono) -> Option<Duration> {
        let periods = self.0.lock();
        if now.since(periods.get(PERIODS - 1)?.begun_at) > VALIDITY {
            return None;
        }
        periods.iter().map(|period| period.total / period.count).min()
    }
}
