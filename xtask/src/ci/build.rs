//! The builds of the checks, and their lints.
//!
//! There are two builds. `cargo test` makes one with the profile `dev`, which compiles quickly. The outside tests belong to it, but
//! their server has the profile `release`, which users build.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::tally::Tally;
use crate::workspace::{self, cargo};

/// The environment of CI's builds, which are quicker from cold than incremental ones. `.ci/run` sets the same.
pub(crate) const SETTINGS: [(&str, &str); 3] =
    [("CARGO_INCREMENTAL", "0"), ("CARGO_PROFILE_DEV_CODEGEN_UNITS", "1"), ("CARGO_PROFILE_DEV_DEBUG", "false")];

/// The program with the unit tests of a library.
pub(crate) struct UnitTests {
    /// The directory of its package.
    pub(crate) directory: PathBuf,
    pub(crate) program: PathBuf,
}

pub(crate) fn server() -> Result<PathBuf> {
    workspace::built("release", "quorate")
}

pub(crate) fn benchmark() -> Result<PathBuf> {
    workspace::built("dev", "quorate-bench")
}

/// Builds the server with a profile, and the programs that test it from outside.
pub(crate) fn programs(profile: &str) -> Result<()> {
    let mut tests = cargo();
    tests.args(["build", "--workspace", "--profile", "test", "--test", "it", "--bin", "quorate-bench"]);
    workspace::succeed(cargo().args(["build", "--profile", profile, "--bin", "quorate"]))?;
    workspace::succeed(&mut tests)
}

/// Builds the unit tests of one package, or with `None` all that `cargo test` runs.
pub(crate) fn unit_tests(package: Option<&str>) -> Result<Vec<UnitTests>> {
    let mut command = cargo();
    command.args(["test", "--quiet", "--no-run", "--lib", "--message-format", "json-render-diagnostics"]);
    if let Some(package) = package {
        command.args(["--package", package]);
    }
    let mut child = command.stdout(Stdio::piped()).spawn().context("can't start cargo")?;
    let mut built = Vec::new();
    for line in BufReader::new(child.stdout.take().context("standard output is a pipe")?).lines() {
        let message: Value = serde_json::from_str(&line?).unwrap_or_default();
        if let Some(manifest) = message["manifest_path"].as_str()
            && let Some(program) = message["executable"].as_str()
        {
            built.push(UnitTests { directory: Path::new(manifest).with_file_name(""), program: program.into() });
        }
    }
    ensure!(child.wait()?.success(), "the build has failed");
    Ok(built)
}

/// Runs clippy on all code, and fails for any warning.
pub(crate) fn lint() -> Result<Tally> {
    // rustup installs placeholders for programs that are missing.
    if workspace::output(cargo().args(["clippy", "--version"])).is_err() {
        return Ok(Tally::skipped("clippy", "not installed (rustup component add clippy)"));
    }
    let mut is_clean = true;
    // The first selection lacks the outside tests, because `cargo test` doesn't run them.
    for targets in ["--all-targets", "--test=it"] {
        let mut clippy = cargo();
        clippy.args(["clippy", "--quiet", "--workspace", "--keep-going", targets, "--", "--deny", "warnings"]);
        is_clean &= clippy.status().context("can't start cargo")?.success();
    }
    Ok(Tally::of("clippy", is_clean))
}
