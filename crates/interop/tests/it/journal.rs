//! `quorate backup` and `quorate link`, with real processes. With `QUORATE_MEASURE`, the tests take their full size and check limits
//! of time. `QUORATE_SEED` chooses the faults.

mod backup;
mod bank;
mod breaks;
mod bucket;
mod cost;
mod derivations;
mod migration;
mod site;
mod stalls;
mod standby;
mod tools;

use quorate_interop::{setting, size};
use quorate_stdx::Rng;

fn drawn() -> Rng {
    let seed = setting("QUORATE_SEED", 1);
    println!("QUORATE_SEED={seed}");
    Rng::new(seed)
}

/// In Unix milliseconds, as the journal has it.
fn now() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}
