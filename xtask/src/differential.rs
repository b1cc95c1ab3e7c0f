//! `cargo xtask differential`: compares replies with those of Valkey and Redis (`crates/interop/src/differential.rs`).

use std::process::ExitCode;

use anyhow::{Context, Result, ensure};

use crate::{interop, workspace};

/// Send random requests to Quorate, Valkey and Redis, and show the differences between their replies
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of replies to compare
    #[arg(long, default_value_t = 100_000)]
    replies: usize,
    /// Seed of all random numbers
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Compare the plain port of three shards with one server of Quorate instead
    #[arg(long)]
    plain: bool,
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let built = workspace::cargo().args(["build", "--quiet", "--package", "quorate"]).status();
    ensure!(built.context("can't build the server")?.success(), "the build of the server failed");
    let mut compare = interop::tool("differential");
    compare.args(["--replies", &options.replies.to_string(), "--seed", &options.seed.to_string()]);
    compare.args(options.plain.then_some("--plain"));
    if std::env::var_os("QUORATE_BINARY").is_none() {
        compare.env("QUORATE_BINARY", workspace::built(&workspace::metadata()?)?.join("debug/quorate"));
    }
    let ended = compare.status().context("can't start the comparison")?;
    Ok(if ended.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
