//! Waits that an interrupt can end.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::interrupt;

/// Longer than a copy of a few gigabytes takes, or the start of a server under an emulator.
const LONGEST_WAIT: Duration = Duration::from_secs(120);

/// Checks the condition after every `pause` until it holds.
pub(super) fn until(what: &str, pause: Duration, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + LONGEST_WAIT;
    while !condition()? {
        interrupt::check()?;
        ensure!(Instant::now() < deadline, "timed out after {LONGEST_WAIT:?} waiting until {what}");
        std::thread::sleep(pause);
    }
    Ok(())
}

pub(super) fn sleep(mut time: Duration) -> Result<()> {
    while !time.is_zero() {
        interrupt::check()?;
        let piece = time.min(Duration::from_millis(50));
        std::thread::sleep(piece);
        time -= piece;
    }
    Ok(())
}
