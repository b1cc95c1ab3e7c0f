//! `cargo xtask days`: plays drawn deployments and the steps of their operators (`crates/interop/src/days.rs`).
//!
//! Each process has a network namespace, which only root can create.

use std::process::ExitCode;

use anyhow::Result;

pub(crate) fn run(words: &[String]) -> Result<ExitCode> {
    crate::jepsen::run_program("days", words, &["--server", "--list"])
}
