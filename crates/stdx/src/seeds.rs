//! The seeds of simulations. `tests/simulations.toml` says how many of them CI plays.

use std::ops::Range;

fn knob(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// The seeds that a simulation's test tries: `otherwise` seeds from 0 on, unless the environment says something else.
///
/// | variable | seeds |
/// | --- | --- |
/// | `SIM_TRACE` | only this one |
/// | `SIM_MORE` | this many, after the usual ones |
/// | `SIM_SEED`, `SIM_SEEDS` | the first one, and their number |
pub fn seeds(otherwise: u64) -> Range<u64> {
    let range = |first: u64, count: u64| first..first.saturating_add(count);
    if let Some(seed) = knob("SIM_TRACE") {
        return range(seed, 1);
    }
    if let Some(count) = knob("SIM_MORE") {
        return range(otherwise, count);
    }
    range(knob("SIM_SEED").unwrap_or(0), knob("SIM_SEEDS").unwrap_or(otherwise))
}

/// Prints the trace of the seed in `SIM_TRACE`, if that is set. `cargo xtask sim --trace` sets it.
pub fn print_trace(trace: impl FnOnce(u64) -> String) {
    if let Some(seed) = knob("SIM_TRACE") {
        println!("{}", trace(seed));
    }
}
