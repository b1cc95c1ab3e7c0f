//! Lets Ctrl-C end a demonstration and its servers at any point, even while it waits.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// The time limit of each step. It outlasts a failover at default settings.
pub(crate) const STEP_LIMIT: Duration = Duration::from_secs(60);
/// The delay between two probes. The times in the timeline are as exact as this.
pub(crate) const PROBE_PAUSE: Duration = Duration::from_millis(5);

static RAISED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Makes [`check`] report SIGINT and SIGTERM from now on.
pub(crate) fn listen() -> Result<()> {
    for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&RAISED))?;
    }
    Ok(())
}

/// Fails once a signal has arrived.
pub(crate) fn check() -> Result<()> {
    ensure!(!RAISED.load(Ordering::Relaxed), "interrupted");
    Ok(())
}

/// Repeats `ask` until it returns a value. Fails after [`STEP_LIMIT`].
pub(crate) fn until<T>(what: &str, mut ask: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let deadline = Instant::now() + STEP_LIMIT;
    loop {
        if let Some(answer) = ask().with_context(|| format!("error while waiting until {what}"))? {
            return Ok(answer);
        }
        check()?;
        ensure!(Instant::now() < deadline, "gave up after {} s of waiting until {what}", STEP_LIMIT.as_secs());
        std::thread::sleep(PROBE_PAUSE);
    }
}

/// Repeats `look` for this time.
pub(crate) fn during(time: Duration, mut look: impl FnMut() -> Result<()>) -> Result<()> {
    let end = Instant::now() + time;
    while Instant::now() < end {
        check()?;
        look()?;
        std::thread::sleep(PROBE_PAUSE);
    }
    Ok(())
}
