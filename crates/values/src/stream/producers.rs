//! The ids by which a stream recognises entries that a producer sends again (XADD with IDMP or IDMPAUTO).
//!
//! A producer gives each message an idempotent id. The stream keeps the last ones of each producer, with the ids of
//! their entries. An entry's id is its time, so primary and replicas forget the same ids without telling each other.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::StreamId;

/// How long, and how many, idempotent ids are kept for each producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    pub seconds: u32,
    pub ids: u32,
}

impl Window {
    pub const SECONDS: RangeInclusive<u32> = 1..=86_400;
    pub const IDS: RangeInclusive<u32> = 1..=10_000;

    /// Whether the id of this entry is still kept at `now`, in milliseconds since 1970.
    fn keeps(self, entry: StreamId, now: u64) -> bool {
        entry.ms.saturating_add(u64::from(self.seconds) * 1000) > now
    }
}

impl Default for Window {
    fn default() -> Window {
        Window { seconds: 100, ids: 100 }
    }
}

/// An id that a producer has given, and the entry that was added for it.
type KnownId<'a> = (&'a [u8], StreamId);

#[derive(Debug, Clone, Default)]
struct Producer {
    entries: HashMap<Arc<[u8]>, StreamId>,
    /// The keys of `entries`, the oldest first.
    order: VecDeque<Arc<[u8]>>,
}

impl Producer {
    fn forget_oldest(&mut self) {
        if let Some(oldest) = self.order.pop_front() {
            self.entries.remove(&oldest);
        }
    }

    fn forget_expired(&mut self, window: Window, now: u64) {
        while self.order.front().is_some_and(|oldest| !window.keeps(self.entries[oldest], now)) {
            self.forget_oldest();
        }
    }
}

/// The producers of a stream. Times are in milliseconds since 1970.
#[derive(Debug, Clone)]
pub struct Producers {
    window: Window,
    by_name: BTreeMap<Box<[u8]>, Producer>,
    /// When all producers were last searched for expired ids.
    swept: u64,
    /// Number of idempotent ids that were ever recorded.
    pub added: u64,
    /// Number of entries that were recognised as repeated.
    pub duplicates: u64,
}

impl Producers {
    pub(super) fn new(window: Window) -> Producers {
        Producers { window, by_name: BTreeMap::new(), swept: 0, added: 0, duplicates: 0 }
    }

    pub fn window(&self) -> Window {
        self.window
    }

    /// Changes the window, and returns whether it differs. Then all ids are forgotten, as in Redis.
    pub fn set_window(&mut self, window: Window) -> bool {
        let differs = std::mem::replace(&mut self.window, window) != window;
        if differs {
            self.by_name.clear();
        }
        differs
    }

    /// The entry that a producer has added with this idempotent id, unless the id has expired.
    pub fn find(&self, producer: &[u8], id: &[u8], now: u64) -> Option<StreamId> {
        self.by_name.get(producer)?.entries.get(id).copied().filter(|entry| self.window.keeps(*entry, now))
    }

    /// Records that an idempotent id stands for `entry`.
    pub fn record(&mut self, producer: &[u8], id: &[u8], entry: StreamId) {
        let known = match self.by_name.get_mut(producer) {
            Some(known) => known,
            None => self.by_name.entry(producer.into()).or_default(),
        };
        // An id comes again only after it has expired, so this search ends near the front.
        if known.entries.contains_key(id)
            && let Some(at) = known.order.iter().position(|other| **other == *id)
        {
            known.order.remove(at);
        }
        let id: Arc<[u8]> = id.into();
        known.entries.insert(Arc::clone(&id), entry);
        known.order.push_back(id);
        if known.order.len() > self.window.ids as usize {
            known.forget_oldest();
        }
        self.added = self.added.wrapping_add(1);
    }

    /// Frees expired ids, and producers without ids. It does so at most once in the window's time.
    pub fn sweep(&mut self, now: u64) {
        if now.abs_diff(self.swept) >= u64::from(self.window.seconds) * 1000 {
            self.swept = now;
            self.by_name.retain(|_, producer| {
                producer.forget_expired(self.window, now);
                !producer.order.is_empty()
            });
        }
    }

    /// The numbers of producers and of ids that have not expired.
    pub fn count(&self, now: u64) -> (usize, usize) {
        let live = |producer: &Producer| producer.entries.values().filter(|at| self.window.keeps(**at, now)).count();
        let counts = self.by_name.values().map(live).filter(|count| *count > 0);
        counts.fold((0, 0), |(producers, ids), count| (producers + 1, ids + count))
    }

    /// The producers by name, each with its ids and their entries, the oldest first. Some may have expired.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], impl ExactSizeIterator<Item = KnownId<'_>>)> {
        self.by_name.iter().map(|(name, known)| (&**name, known.order.iter().map(|id| (&**id, known.entries[id]))))
    }

    /// Approximate bytes on the heap.
    pub(super) fn heap_bytes(&self) -> usize {
        const ID: usize = 3 * size_of::<Arc<[u8]>>() + size_of::<StreamId>();
        let bytes = |(name, known): (&[u8], &Producer)| {
            name.len() + size_of::<Producer>() + known.order.iter().map(|id| ID + id.len()).sum::<usize>()
        };
        size_of::<Producers>() + self.by_name.iter().map(|(name, known)| bytes((name, known))).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> StreamId {
        StreamId { ms, seq: 0 }
    }

    #[test]
    fn ids_are_forgotten_by_number_and_by_age() {
        let mut producers = Producers::new(Window { seconds: 1, ids: 2 });
        for (id, ms) in [(b"a", 10), (b"b", 20), (b"c", 30)] {
            producers.record(b"p", id, at(ms));
        }
        let found = |producers: &Producers, now| [b"a", b"b", b"c"].map(|id| producers.find(b"p", id, now));
        assert_eq!(found(&producers, 30), [None, Some(at(20)), Some(at(30))]);
        assert_eq!((found(&producers, 1020), producers.count(1020)), ([None, None, Some(at(30))], (1, 1)));
        producers.record(b"p", b"b", at(1021));
        assert_eq!(found(&producers, 1021), [None, Some(at(1021)), Some(at(30))]);
        producers.sweep(5000);
        assert_eq!(producers.iter().len(), 0);
    }
}
