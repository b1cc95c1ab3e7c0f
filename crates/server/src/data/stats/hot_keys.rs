//! One session of HOTKEYS: finds the keys whose commands take the most CPU time and traffic.
//!
//! The memory is bounded. When a ranking holds twice `KEPT` keys, the lighter half is dropped. A key that stays has
//! its exact sum since it last came in, so a hot key is at most slightly underestimated.

use std::collections::HashMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_commands::{Args, Spec};
use quorate_keyspace::Slot;
use quorate_stdx::UnixMs;

use crate::data::stats::slot_load::Load;
use crate::os::process::{self, CpuTime};

/// Keys that stay when a ranking is thinned out.
const KEPT: usize = 1024;
/// Longer keys count under their first bytes.
const KEY_MAX: usize = 1024;

/// The options of HOTKEYS START.
#[derive(Debug, Clone)]
pub struct Plan {
    pub by_cpu: bool,
    pub by_net: bool,
    /// Number of keys to report.
    pub count: usize,
    /// `None` measures until HOTKEYS STOP.
    pub duration: Option<Duration>,
    /// One in this many commands counts for its keys.
    pub ratio: u64,
    /// The slots to look at, sorted; empty for all.
    pub slots: Vec<u16>,
}

#[derive(Debug, Default)]
pub struct Ranking(Mutex<HashMap<Box<[u8]>, u64>>);

impl Ranking {
    fn add(&self, key: &[u8], weight: u64) {
        let key = &key[..key.len().min(KEY_MAX)];
        let mut sums = self.0.lock();
        if let Some(sum) = sums.get_mut(key) {
            *sum += weight;
            return;
        }
        if sums.len() == 2 * KEPT {
            let mut all: Vec<_> = sums.drain().collect();
            all.select_nth_unstable_by_key(KEPT, |(_, sum)| std::cmp::Reverse(*sum));
            sums.extend(all.into_iter().take(KEPT));
        }
        sums.insert(key.into(), weight);
    }

    /// The heaviest keys with their sums, in descending order.
    pub fn top(&self, count: usize) -> Vec<(Box<[u8]>, u64)> {
        let mut all: Vec<_> = self.0.lock().iter().map(|(key, sum)| (key.clone(), *sum)).collect();
        all.sort_unstable_by(|(key_a, sum_a), (key_b, sum_b)| sum_b.cmp(sum_a).then_with(|| key_a.cmp(key_b)));
        all.truncate(count);
        all
    }
}

/// The sums of a group of commands.
#[derive(Debug, Default)]
pub struct Total {
    pub nanos: AtomicU64,
    pub bytes: AtomicU64,
}

/// The clocks at the start or the end of a session.
#[derive(Debug, Clone, Copy)]
struct Reading {
    at: Instant,
    cpu: CpuTime,
}

impl Reading {
    fn now() -> Reading {
        Reading { at: Instant::now(), cpu: process::cpu_time(false) }
    }
}

#[derive(Debug)]
pub struct HotKeys {
    pub plan: Plan,
    pub started: UnixMs,
    began: Reading,
    ended: OnceLock<Reading>,
    pub all: Total,
    /// The commands in the selected slots.
    pub selected: Total,
    /// Those of them that count for their keys.
    pub sampled: Total,
    /// Nanoseconds by key.
    pub cpu: Ranking,
    /// Bytes of requests and replies by key.
    pub net: Ranking,
}

impl HotKeys {
    pub fn new(plan: Plan, started: UnixMs) -> HotKeys {
        HotKeys {
            plan,
            started,
            began: Reading::now(),
            ended: OnceLock::new(),
            all: Total::default(),
            selected: Total::default(),
            sampled: Total::default(),
            cpu: Ranking::default(),
            net: Ranking::default(),
        }
    }

    pub fn is_active(&self) -> bool {
        self.ended.get().is_none()
    }

    /// Whether it is active although its duration has passed.
    pub fn is_overdue(&self) -> bool {
        self.is_active() && self.plan.duration.is_some_and(|duration| self.began.at.elapsed() >= duration)
    }

    pub fn stop(&self) {
        self.ended.get_or_init(Reading::now);
    }

    /// The length of the session so far, and the CPU time of the process in it.
    pub fn spent(&self) -> (Duration, CpuTime) {
        let end = self.ended.get().copied().unwrap_or_else(Reading::now);
        let user = end.cpu.user.saturating_sub(self.began.cpu.user);
        let system = end.cpu.system.saturating_sub(self.began.cpu.system);
        (end.at.duration_since(self.began.at), CpuTime { user, system })
    }

    /// Adds a command that has run. Its keys share its load equally.
    pub fn note(&self, spec: &Spec, args: Args<'_>, load: Load) {
        let bytes = load.bytes_in + load.bytes_out;
        let count = |total: &Total| {
            total.nanos.fetch_add(load.nanos, Ordering::Relaxed);
            total.bytes.fetch_add(bytes, Ordering::Relaxed);
        };
        count(&self.all);
        let indices = spec.key_indices(args);
        let plan = &self.plan;
        let is_selected =
            |key| plan.slots.is_empty() || plan.slots.binary_search(&(Slot::of(key).index() as u16)).is_ok();
        if !indices.first().is_some_and(|index| is_selected(args.at(*index))) {
            return;
        }
        count(&self.selected);
        if plan.ratio > 1 && rand::random_range(0..plan.ratio) > 0 {
            return;
        }
        count(&self.sampled);
        let share_among_keys = |ranking: &Ranking, weight: u64| {
            for index in &indices {
                ranking.add(args.at(*index), weight / indices.len() as u64);
            }
        };
        if plan.by_cpu {
            share_among_keys(&self.cpu, load.nanos);
        }
        if plan.by_net {
            share_among_keys(&self.net, bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hot_key_stays_among_many_cold_ones_in_bounded_memory() {
        let ranking = Ranking::default();
        for number in 0..20_000 {
            ranking.add(number.to_string().as_bytes(), 10);
            if number % 100 == 0 {
                ranking.add(b"hot", 10);
            }
        }
        assert_eq!(ranking.top(1), [(b"hot"[..].into(), 2000)]);
        assert!(ranking.top(usize::MAX).len() <= 2 * KEPT);
    }
}
