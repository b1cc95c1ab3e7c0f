//! The parts of the executable that lie above the server: the name of the build, and two tools of the console.
//!
//! The program passes them in at its start. So the server depends on no tool, and a change of a tool doesn't recompile it.

use std::sync::OnceLock;

use anyhow::{Result, bail};
use quorate_client::step_down::StepDown;
use quorate_config::Config;

/// Promotes another server in place of this process, and returns when that has happened. `tell` gets a line for each step.
pub type StepDownFn = fn(means: &StepDown<'_>, tell: &dyn Fn(&str)) -> Result<()>;

pub struct Executable {
    /// The commit from which the program was compiled, with `-modified` if the sources differed from it, or `unknown`.
    pub commit: &'static str,
    /// The profile of the build: `dev`, `release` or `dist`.
    pub profile: &'static str,
    /// Starts the dashboard of this process if it is configured.
    pub start_dashboard: fn(&Config) -> Result<()>,
    pub step_down: StepDownFn,
}

static EXECUTABLE: OnceLock<Executable> = OnceLock::new();

/// For unit tests and fuzz targets, which run a server without the program.
static WITHOUT_TOOLS: Executable = Executable {
    commit: "unknown",
    profile: "dev",
    start_dashboard: |_| Ok(()),
    step_down: |_, _| bail!("this executable lacks the code of quorate handover"),
};

/// The program calls this before it starts a server or a Sentinel.
pub fn set(executable: Executable) {
    EXECUTABLE.get_or_init(|| executable);
}

pub(crate) fn get() -> &'static Executable {
    EXECUTABLE.get().unwrap_or(&WITHOUT_TOOLS)
}
