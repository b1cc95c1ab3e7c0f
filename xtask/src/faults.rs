//! `cargo xtask faults`: measures the effects of real network faults, on separate hosts (`crates/interop/src/faults.rs`).
//!
//! The hosts are network namespaces, which only root can create. Without that privilege the command reports this and ends.

use std::process::ExitCode;

use anyhow::{Context, Result, ensure};

use crate::{interop, workspace};

/// Test Sentinel or Cluster under real network faults (needs root)
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Strategy to test
    strategy: Strategy,
    /// Faults to play (default: all), and more options such as --runs; `-- --help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Strategy {
    Sentinel,
    Cluster,
    Profile,
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let strategy = match options.strategy {
        Strategy::Sentinel => "sentinel",
        Strategy::Cluster => "cluster",
        Strategy::Profile => "profile",
    };
    let built = workspace::cargo().args(["build", "--quiet", "--package", "quorate"]).status();
    ensure!(built.context("can't build the server")?.success(), "the build of the server failed");
    let mut play = interop::tool("faults");
    play.arg(strategy).args(&options.words);
    if std::env::var_os("QUORATE_BINARY").is_none() {
        play.env("QUORATE_BINARY", workspace::built(&workspace::metadata()?)?.join("debug/quorate"));
    }
    let ended = play.status().context("can't start the faults program")?;
    Ok(if ended.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
