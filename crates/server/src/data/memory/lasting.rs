//! Tells lasting memory from replies that are being built.
//!
//! A network thread reports its memory between two commands. So a sample finds a huge reply before any thread knows that it belongs to
//! a client, and keys would be evicted for it. Therefore unreported memory counts only when the last `SAMPLES` have all found it.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use crate::data::state::Data;

/// With the default `hz`, these take two seconds.
const SAMPLES: usize = 20;

#[derive(Default)]
pub struct Lasting {
    /// Unreported bytes, the oldest sample first.
    samples: VecDeque<i64>,
    /// The turns that each network thread had ended at the newest sample.
    turns: Vec<i64>,
}

impl Lasting {
    /// Follows each regular sample.
    pub fn on_sample(&mut self, data: &Data) {
        let Some(workers) = data.workers.get() else { return };
        let mut earlier = workers.iter().zip(&self.turns);
        let is_in_long_turn =
            earlier.any(|(worker, turns)| worker.stats.idles.get() == 0 && worker.stats.turns.get() == *turns);
        if is_in_long_turn {
            return;
        }
        self.turns = workers.iter().map(|worker| worker.stats.turns.get()).collect();
        if !data.published().leads() {
            // No thread reports the keys that it loads, and they must count at once.
            self.samples.clear();
            data.memory.lasting_besides.store(i64::MAX, Ordering::Relaxed);
            return;
        }
        if self.samples.len() == SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(data.memory.sampled.load(Ordering::Relaxed));
        let least = self.samples.iter().min().expect("one was just added");
        data.memory.lasting_besides.store(*least, Ordering::Relaxed);
    }
}
