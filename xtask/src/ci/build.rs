//! Builds the workspace for the tests, with clippy as the compiler.
//!
//! Clippy is a compiler with more checks, so the build finds what `cargo clippy` finds, without a second pass. Its code is slower
//! than that of rustc, so instructions can be compared only between its builds.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::tally::Tally;
use crate::workspace;

/// The programs, and the tests that see them from outside.
pub(crate) const PROGRAMS: &[&str] = &["--bins", "--test", "it"];
pub(crate) const EVERYTHING: &[&str] = &["--all-targets"];

/// The environment of CI's builds. They are not incremental, so they need no small units and no link-time optimization of these.
/// That saves a third of the time. Instructions can be compared only between builds with these settings.
pub(crate) const SETTINGS: [(&str, &str); 3] =
    [("CARGO_INCREMENTAL", "0"), ("CARGO_PROFILE_DEV_CODEGEN_UNITS", "1"), ("CARGO_PROFILE_DEV_LTO", "off")];

/// The result of a build.
pub(crate) struct Build {
    /// Fails if there was a warning.
    pub(crate) lints: Tally,
    /// The programs with the unit tests of libraries, each with the folder of its package.
    pub(crate) unit_tests: Vec<(PathBuf, PathBuf)>,
}

fn clippy() -> Option<PathBuf> {
    let sysroot = workspace::output(Command::new("rustc").args(["--print", "sysroot"])).ok()?;
    Some(Path::new(sysroot.trim()).join("bin/clippy-driver")).filter(|driver| driver.is_file())
}

/// Cargo for every command that builds, or uses the build.
pub(crate) fn cargo() -> Command {
    let mut command = workspace::cargo();
    if let Some(driver) = clippy() {
        command.env("QUORATE_CLIPPY", driver);
        command.env("RUSTC_WORKSPACE_WRAPPER", workspace::root().join("xtask/compiler.sh"));
    }
    command
}

/// The path of a program in the build.
pub(crate) fn program(name: &str) -> Result<PathBuf> {
    workspace::built("dev", name)
}

/// Builds these targets of all packages. Cargo repeats the warnings of the parts that it has built before.
pub(crate) fn build(targets: &[&str]) -> Result<Build> {
    compile(&[&["build", "--workspace", "--keep-going"], targets].concat())
}

/// Builds only the unit tests of one package.
pub(crate) fn build_of(package: &str) -> Result<Vec<(PathBuf, PathBuf)>> {
    Ok(compile(&["test", "--quiet", "--no-run", "--lib", "--package", package])?.unit_tests)
}

fn compile(words: &[&str]) -> Result<Build> {
    let mut command = cargo();
    command.args(words).args(["--message-format", "json"]);
    let mut child = command.stdout(Stdio::piped()).spawn().context("can't start cargo")?;
    let mut is_clean = true;
    let mut unit_tests = Vec::new();
    for line in BufReader::new(child.stdout.take().context("standard output is a pipe")?).lines() {
        let message: Value = serde_json::from_str(&line?).unwrap_or_default();
        if let Some(diagnostic) = message["message"]["rendered"].as_str() {
            print!("{diagnostic}");
            is_clean = false;
        }
        if let (Some(manifest), Some(program)) = (message["manifest_path"].as_str(), message["executable"].as_str())
            && message["target"]["kind"][0] == "lib"
        {
            unit_tests.push((Path::new(manifest).with_file_name(""), program.into()));
        }
    }
    ensure!(child.wait()?.success(), "the build has failed");
    let lints = match clippy() {
        None if is_clean => Tally::skipped("clippy", "not installed (rustup component add clippy)"),
        _ => Tally::of("clippy: the build has warnings", is_clean),
    };
    Ok(Build { lints, unit_tests })
}
