//! Starts the tools, which are the subcommands of `crates/interop/src/bin/harness.rs`.

use std::process::Command;

use crate::workspace;

/// Builds and starts a tool; further arguments are its own. The tests build `interop` without optimization, but a tool makes more
/// load and checks longer histories.
pub(crate) fn tool(name: &str) -> Command {
    let mut cargo = workspace::cargo();
    cargo.args(["run", "--quiet", "--manifest-path"]).arg(workspace::root().join("crates/interop/Cargo.toml"));
    cargo.args(["--config", "profile.dev.package.quorate-interop.opt-level=1", "--bin", "harness", "--", name]);
    cargo
}
