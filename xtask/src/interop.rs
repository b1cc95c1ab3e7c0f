//! `cargo xtask days`, `differential`, `faults`, `jepsen` and `soak`: start `crates/interop/src/bin/harness.rs`.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::Result;

use crate::process::exit_code_of;
use crate::workspace;

/// Passes the options on to a tool, which explains them. `server` builds the server for it.
pub(crate) fn run(tool: &str, words: &[String], server: fn() -> Result<PathBuf>) -> Result<ExitCode> {
    let mut cargo = workspace::cargo();
    // Paths among the options are relative to the present directory.
    cargo.current_dir(std::env::current_dir()?).args(["run", "--quiet", "--manifest-path"]);
    cargo.arg(workspace::root().join("crates/interop/Cargo.toml"));
    // The tests build `interop` without optimization, but a tool makes more load and checks longer histories.
    cargo.args([
        "--release",
        "--config",
        "profile.release.package.quorate-interop.opt-level=1",
        "--bin",
        "harness",
        "--",
    ]);
    cargo.arg(tool).args(words);
    // The other tools use `--server` for a server of another project.
    let replaces_build =
        |option: &str| matches!((tool, option), (_, "--help" | "-h") | ("days", "--list" | "--server"));
    if !words.iter().filter_map(|word| word.split('=').next()).any(replaces_build) {
        name_server(&mut cargo, server)?;
    }
    exit_code_of(&mut cargo)
}

/// Gives a command the server that `build` makes, unless QUORATE_BINARY names one.
pub(crate) fn name_server(command: &mut Command, build: fn() -> Result<PathBuf>) -> Result<()> {
    if std::env::var_os("QUORATE_BINARY").is_none() {
        command.env("QUORATE_BINARY", build()?);
    }
    Ok(())
}

/// Builds the server as users do. Returns the path of its binary.
pub(crate) fn ordinary_server() -> Result<PathBuf> {
    workspace::server("release")
}
