//! The record of a run.

use std::fmt::Write as _;

use crate::MS;

/// Lines that begin with their time in milliseconds. A trace that is off formats nothing.
#[derive(Debug, Default)]
pub struct Trace(Option<String>);

impl Trace {
    pub fn new(is_on: bool) -> Trace {
        Trace(is_on.then(String::new))
    }

    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    pub fn note(&mut self, now: u64, line: impl FnOnce() -> String) {
        if let Some(text) = &mut self.0 {
            writeln!(text, "{:>7}.{:03} {}", now / MS, now % MS, line()).expect("a string takes everything");
        }
    }

    pub fn take(&mut self) -> String {
        self.0.take().unwrap_or_default()
    }
}
