//! `quorate backup` and `quorate link`, with real processes. With `QUORATE_MEASURE`, the tests take their full size and check limits
//! of time. `QUORATE_SEED` chooses the faults.

mod backup;
mod bank;
mod bucket;
mod cost;
mod migration;
mod site;
mod standby;
mod tools;

use quorate_interop::{is_measurement, setting};
use quorate_stdx::Rng;

fn drawn() -> Rng {
    let seed = setting("QUORATE_SEED", 1);
    println!("QUORATE_SEED={seed}");
    Rng::new(seed)
}

/// The size of a test in CI, or in a measurement.
fn size<T>(light: T, full: T) -> T {
    if is_measurement() { full } else { light }
}

/// In Unix milliseconds, as the journal has it.
fn now() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}
