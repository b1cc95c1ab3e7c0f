//! Paths and commands of the workspace: its root, and the directories below `target/` for files that these tools fetch or write.
//!
//! These directories do not follow `CARGO_TARGET_DIR`, so that tests always find the peers at the same path. The benchmark includes
//! this file, too.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// The directory that holds the workspace's `Cargo.toml`.
pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the package lies one level below the root")
}

/// `target/<name>`, which is created if it is missing.
pub(crate) fn scratch(name: &str) -> Result<PathBuf> {
    let path = root().join("target").join(name);
    fs::create_dir_all(&path).with_context(|| format!("can't create {}", path.display()))?;
    Ok(path)
}

/// The cargo that runs this program. It works at the root.
pub(crate) fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root());
    command
}

/// The path of a program that cargo builds with this profile.
pub(crate) fn built(profile: &str, name: &str) -> Result<PathBuf> {
    let metadata = metadata()?;
    let target = metadata["target_directory"].as_str().context("cargo metadata names no target directory")?;
    Ok(Path::new(target).join(if profile == "dev" { "debug" } else { profile }).join(name))
}

/// The profile for packages, images and measurements.
pub(crate) const TUNED: &str = "dist";

/// Builds the server with the tuned profile, which can take half an hour. Returns the path of its binary.
pub(crate) fn tuned_server() -> Result<PathBuf> {
    server(TUNED)
}

/// The same with any profile.
pub(crate) fn server(profile: &str) -> Result<PathBuf> {
    succeed(cargo().args(["build", "--profile", profile, "--locked", "--package", "quorate"]))?;
    built(profile, "quorate")
}

/// The output of `cargo metadata` about the members. Their dependencies are listed as declared, not resolved.
pub(crate) fn metadata() -> Result<serde_json::Value> {
    let text = output(cargo().args(["metadata", "--format-version", "1", "--no-deps", "--offline"]))?;
    serde_json::from_str(&text).context("can't read the output of cargo metadata")
}

/// Runs a command to its end, and lets it print. A failed command is an error.
pub(crate) fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("can't start {command:?}"))?;
    ensure!(status.success(), "{command:?} failed ({status})");
    Ok(())
}

/// Runs a command to its end. Returns its standard output; a failed command is an error.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let out = command.output().with_context(|| format!("can't start {command:?}"))?;
    ensure!(
        out.status.success(),
        "{command:?} failed ({}): {}",
        out.status,
        String::from_utf8_lossy(&out.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}

/// The first program of this name on `PATH`.
pub(crate) fn program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|directory| directory.join(name)).find(|candidate| candidate.is_file())
}
