//! `cargo xtask test`: the README's test command. It runs the tests of `cargo test`, goes on after a failure, and ends with one total.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::Result;

use crate::ci::runner::{run_examples, run_libtest};
use crate::workspace::cargo;

pub(crate) fn run() -> Result<ExitCode> {
    let start = Instant::now();
    let mut all = run_libtest("tests", cargo().args(["test", "--tests"]))?;
    all.add(run_examples()?);
    println!("== test: {:.1} s", start.elapsed().as_secs_f64());
    Ok(all.conclude())
}
