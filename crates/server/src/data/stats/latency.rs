//! Samples of events that made clients wait (`latency-monitor-threshold`).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_config::Config;

use crate::os::clock::unix_now;

/// Most samples to keep of an event.
pub const MOST_SAMPLES: usize = 160;

/// The samples of all events.
#[derive(Default)]
pub struct Latency(Mutex<BTreeMap<&'static str, Series>>);

/// The samples of one event.
#[derive(Default, Clone)]
pub struct Series {
    pub samples: VecDeque<Sample>,
    /// Milliseconds.
    pub worst: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// Seconds since the Unix epoch.
    pub at: i64,
    /// Milliseconds.
    pub took: u64,
}

impl Series {
    /// Adds a sample. Of the samples in one second, only the worst is kept.
    pub fn add(&mut self, sample: Sample) {
        self.worst = self.worst.max(sample.took);
        match self.samples.back_mut() {
            Some(last) if last.at == sample.at => last.took = last.took.max(sample.took),
            _ => {
                if self.samples.len() == MOST_SAMPLES {
                    self.samples.pop_front();
                }
                self.samples.push_back(sample);
            }
        }
    }
}

impl Latency {
    /// Records an event that took at least `latency-monitor-threshold`.
    pub fn note(&self, config: &Config, event: &'static str, took: Duration) {
        let threshold = config.latency.monitor_threshold;
        if threshold.is_some_and(|threshold| took >= threshold) {
            let sample = Sample { at: unix_now().0 / 1000, took: took.as_millis() as u64 };
            self.0.lock().entry(event).or_default().add(sample);
        }
    }

    /// All events with their samples.
    pub fn events(&self) -> BTreeMap<&'static str, Series> {
        self.0.lock().clone()
    }

    /// The samples of an event; `None` if there are none.
    pub fn find(&self, name: &[u8]) -> Option<Series> {
        self.0.lock().iter().find(|(event, _)| event.as_bytes() == name).map(|(_, series)| series.clone())
    }

    /// Removes the samples of these events, or of all if `names` is empty. Returns the number of events.
    pub fn reset(&self, names: &[&[u8]]) -> usize {
        let mut events = self.0.lock();
        let before = events.len();
        events.retain(|event, _| !names.is_empty() && !names.contains(&event.as_bytes()));
        before - events.len()
    }
}
