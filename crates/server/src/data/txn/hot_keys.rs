//! The keys that requests on several shards use most often, by the summary of Misra and Gries.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_keyspace::Slot;
use quorate_stdx::Mono;

/// Most keys that are counted. A key that has at least one in this many uses is among them.
const COUNTED: usize = 128;
/// Most keys of one request that count.
const KEYS_OF_REQUEST: usize = 32;
/// Bytes of a name that are kept.
const NAME_MAX: usize = 100;
/// The counts are those of the last whole interval.
const COUNTING_PERIOD: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HotKey {
    pub slot: Slot,
    /// The beginning of its name.
    pub name: Vec<u8>,
    /// A lower bound.
    pub requests: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CountedKey {
    slot: Slot,
    /// At most [`NAME_MAX`] bytes.
    name: Vec<u8>,
}

#[derive(Default)]
pub struct HotKeys {
    counts: BTreeMap<CountedKey, u64>,
    since: Mono,
    last: Vec<HotKey>,
}

impl HotKeys {
    pub fn count<'k>(&mut self, now: Mono, keys: impl Iterator<Item = &'k [u8]>) {
        self.end_period_if_due(now);
        for key in keys.take(KEYS_OF_REQUEST) {
            let name = key[..key.len().min(NAME_MAX)].to_vec();
            *self.counts.entry(CountedKey { slot: Slot::of(key), name }).or_default() += 1;
            if self.counts.len() > COUNTED {
                for count in self.counts.values_mut() {
                    *count -= 1;
                }
                self.counts.retain(|_, count| *count > 0);
            }
        }
    }

    /// The keys of the last whole interval, or of the present one if that had none. The hottest comes first.
    pub fn hottest(&mut self, now: Mono) -> Vec<HotKey> {
        self.end_period_if_due(now);
        if self.last.is_empty() { self.ranking() } else { self.last.clone() }
    }

    fn end_period_if_due(&mut self, now: Mono) {
        let age = now.since(self.since);
        if age >= COUNTING_PERIOD {
            self.last = if age < 2 * COUNTING_PERIOD { self.ranking() } else { Vec::new() };
            self.counts.clear();
            self.since = now;
        }
    }

    fn ranking(&self) -> Vec<HotKey> {
        let mut keys = Vec::new();
        for (key, &requests) in &self.counts {
            keys.push(HotKey { slot: key.slot, name: key.name.clone(), requests });
        }
        keys.sort_by_key(|key| std::cmp::Reverse(key.requests));
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hot_key_stands_out_among_many_cold_ones_until_its_requests_end() {
        let mut keys = HotKeys::default();
        let start = Mono(0);
        for job in 0..10_000 {
            keys.count(start, [&b"queue"[..], format!("job:{job}").as_bytes()].into_iter());
        }

        let hottest = keys.hottest(start + COUNTING_PERIOD);
        assert!(hottest.len() <= COUNTED && hottest[0].name == b"queue" && hottest[0].requests > 9800, "{hottest:?}");
        assert_eq!(keys.hottest(start + 2 * COUNTING_PERIOD), []);
    }
}
