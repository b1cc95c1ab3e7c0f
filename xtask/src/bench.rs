//! `cargo xtask bench` and `cargo xtask profile`: start the benchmark, which is the crate in `bench/`.

use std::process::{Command, ExitCode};

use anyhow::Result;

use crate::ci::build;
use crate::process::exit_code_of;
use crate::workspace;

/// Passes the options on to the benchmark, which explains them.
pub(crate) fn run(words: &[String]) -> Result<ExitCode> {
    // Instructions are counted in the ordinary build, and don't depend on the benchmark's speed.
    let mut bench = if words.first().is_some_and(|word| word == "counts") {
        build::programs("release")?;
        let mut counts = Command::new(build::benchmark()?);
        counts.envs(build::SETTINGS);
        counts
    } else {
        optimized()?
    };
    exit_code_of(bench.args(words))
}

/// Builds and starts the benchmark. Paths among its options are relative to the present directory.
pub(crate) fn optimized() -> Result<Command> {
    let mut cargo = workspace::cargo();
    cargo.current_dir(std::env::current_dir()?).args(["run", "--quiet", "--manifest-path"]);
    cargo.arg(workspace::root().join("bench/Cargo.toml"));
    cargo.args(["--release", "--config", "profile.release.package.quorate-bench.opt-level=3", "--"]);
    Ok(cargo)
}
