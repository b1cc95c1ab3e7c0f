//! `cargo xtask jepsen`: tests durable writes while servers fail (`crates/interop/src/jepsen.rs`).
//!
//! Each server has a network namespace, which only root can create.

use std::process::ExitCode;

use anyhow::{Context, Result, ensure};

use crate::{interop, workspace};

pub(crate) fn run(words: &[String]) -> Result<ExitCode> {
    run_program("jepsen", words, &[])
}

/// Passes the options on to a program of `interop`, which explains them. The server is built first, unless an option
/// in `without_server` is among them.
pub(crate) fn run_program(program: &str, words: &[String], without_server: &[&str]) -> Result<ExitCode> {
    let mut play = interop::tool(program);
    // Paths among the options are relative to the present directory.
    play.current_dir(std::env::current_dir()?).args(words);
    let mut options = words.iter().filter_map(|word| word.split('=').next());
    let needs_server = !options.any(|option| ["--help", "-h"].contains(&option) || without_server.contains(&option));
    if needs_server && std::env::var_os("QUORATE_BINARY").is_none() {
        let built = workspace::cargo().args(["build", "--quiet", "--package", "quorate"]).status();
        ensure!(built.context("can't build the server")?.success(), "the build of the server failed");
        play.env("QUORATE_BINARY", workspace::built(&workspace::metadata()?)?.join("debug/quorate"));
    }
    let ended = play.status().context("can't start the test")?;
    Ok(if ended.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
