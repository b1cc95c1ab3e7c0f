//! Random choices.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use quorate_stdx::Rng;

pub(super) struct Dice(pub(super) Rng);

impl Default for Dice {
    fn default() -> Dice {
        Dice(Rng::new(0))
    }
}

impl Dice {
    pub(super) fn index(&mut self, count: usize) -> usize {
        self.0.below(count as u64) as usize
    }

    pub(super) fn one_in(&mut self, count: u64) -> bool {
        self.0.below(count) == 0
    }

    pub(super) fn millis(&mut self, range: Range<u64>) -> Duration {
        self.micros(range) * 1000
    }

    pub(super) fn micros(&mut self, range: Range<u64>) -> Duration {
        Duration::from_micros(range.start + self.0.below(range.end - range.start))
    }

    pub(super) fn third_of(&mut self, hosts: Range<usize>) -> BTreeSet<usize> {
        hosts.filter(|_| self.one_in(3)).collect()
    }
}
