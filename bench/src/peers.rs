//! Finds the servers of other projects that Quorate is compared with.
//!
//! `cargo xtask peers` installs Valkey 9.1 and Redis 8.8. Only this benchmark needs kevy, so the first run builds it.

use std::path::PathBuf;

use anyhow::{Result, ensure};

use crate::workspace;

/// The version of the crate `kevy`.
const KEVY: &str = "3.17.3";

pub(super) fn valkey() -> Result<PathBuf> {
    installed("valkey-9.1/bin/valkey-server")
}

/// Redis 8.8; otherwise the redis-server on PATH.
pub(super) fn redis() -> Result<PathBuf> {
    installed("redis-8.8/bin/redis-server").or_else(|error| workspace::program("redis-server").ok_or(error))
}

/// A program that `cargo xtask peers` installs.
fn installed(file: &str) -> Result<PathBuf> {
    let path = workspace::scratch("peers")?.join(file);
    ensure!(path.is_file(), "not installed; run cargo xtask peers");
    Ok(path)
}

/// The server of the crate `kevy`, which takes a few minutes to build.
pub(super) fn kevy() -> Result<PathBuf> {
    let place = workspace::scratch("peers")?.join(format!("kevy-{KEVY}"));
    let program = place.join("bin/kevy");
    if !program.is_file() {
        eprintln!("building kevy {KEVY} in {}", place.display());
        let mut install = workspace::cargo();
        install.args(["install", "kevy", "--version", KEVY, "--locked", "--bin", "kevy", "--root"]).arg(&place);
        workspace::succeed(&mut install)?;
    }
    Ok(program)
}
