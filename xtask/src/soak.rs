//! `cargo xtask soak`: runs a server through a compressed day (`crates/interop/src/soak.rs`).

use std::process::ExitCode;

use anyhow::{Context, Result};

use crate::{interop, workspace};

/// Put a server under mixed load, and check that its memory and latency stay flat
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Quorate binary to test (default: a new build with the profile dist)
    #[arg(long, value_name = "PATH")]
    server: Option<std::path::PathBuf>,
    /// Duration of the load, in minutes
    #[arg(long, default_value = "20")]
    minutes: String,
    /// More options, such as --memory or --seed; `-- --help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let server = match &options.server {
        Some(path) => std::path::absolute(path).with_context(|| format!("can't find {}", path.display()))?,
        None => workspace::tuned_server()?,
    };
    let mut play = interop::tool("soak");
    play.args(["--minutes", &options.minutes]).args(&options.words).env("QUORATE_BINARY", server);
    let ended = play.status().context("can't start the soak program")?;
    Ok(if ended.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
