//! Turns Ctrl-C and SIGTERM into an error that unwinds.
//!
//! A run owns child processes and temporary directories, which are removed by their `Drop`. So a signal only sets a flag. Every
//! loop that may take long checks the flag, and the first check returns an error. A second signal ends the process at once. The
//! benchmark includes this file, too.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use anyhow::{Result, bail};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

static FLAG: OnceLock<Arc<AtomicBool>> = OnceLock::new();

/// From now on, SIGINT and SIGTERM make [`check`] fail.
pub(crate) fn watch() -> Result<()> {
    let raised = FLAG.get_or_init(Arc::default);
    for signal in [SIGINT, SIGTERM] {
        flag::register_conditional_shutdown(signal, 130, Arc::clone(raised))?;
        flag::register(signal, Arc::clone(raised))?;
    }
    Ok(())
}

/// Fails after a signal.
pub(crate) fn check() -> Result<()> {
    if FLAG.get().is_some_and(|raised| raised.load(Ordering::Relaxed)) {
        bail!("interrupted");
    }
    Ok(())
}
