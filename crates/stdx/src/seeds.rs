//! The seeds of simulations. `tests/simulations.toml` says how many of them CI plays.

use std::ops::Range;

fn knob(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// The seeds that a simulation's test tries: `otherwise` seeds from 0 on. `SIM_SEEDS` overrides their number, and
/// `SIM_SEED` the first one. `SIM_TRACE` selects a single seed.
pub fn seeds(otherwise: u64) -> Range<u64> {
    let (first, count) = match knob("SIM_TRACE") {
        Some(seed) => (seed, 1),
        None => (knob("SIM_SEED").unwrap_or(0), knob("SIM_SEEDS").unwrap_or(otherwise)),
    };
    first..first.saturating_add(count)
}

/// Prints the trace of the seed in `SIM_TRACE`, if that is set. `cargo xtask sim --trace` sets it.
pub fn print_trace(trace: impl FnOnce(u64) -> String) {
    if let Some(seed) = knob("SIM_TRACE") {
        println!("{}", trace(seed));
    }
}
