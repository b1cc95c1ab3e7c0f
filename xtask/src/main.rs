//! The repository's own tools: `cargo xtask <command>`.
//!
//! Each command is a module with its options, and does its work on the repository that it was built in. Nothing here is
//! part of the product, and no crate of the product depends on it.

#![forbid(unsafe_code)]

mod architecture;
mod arm64;
mod bench;
mod check;
mod ci;
mod cluster;
mod compat;
mod first_start;
mod fuzz;
mod git;
mod interop;
mod interrupt;
mod long;
mod markdown;
mod package;
mod peers;
mod pgo;
mod process;
mod release;
mod sbom;
mod simulations;
mod test;
mod tidy;
mod workspace;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
// It has no code. With it, the product reuses the libraries that this tool has compiled.
use quorate_features as _;

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Check, test, measure and package Quorate")]
struct Line {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run all tests that need no root and no other program, and print their total
    Test,
    /// Run the checks for every edit: format, lints, the tests of the packages that depend on it, and a few outside tests
    Check,
    Ci(ci::Options),
    Long(long::Options),
    Sim(simulations::Options),
    Peers(peers::Options),
    /// Check the rules of this repository, such as imports between crates, sizes, names and links
    Tidy,
    Compat(compat::Options),
    /// Compare the replies to random requests with those of Valkey and Redis (options: cargo xtask differential --help)
    #[command(disable_help_flag = true)]
    Differential(Rest),
    /// Test a deployment under real network faults; needs root (options: cargo xtask faults --help)
    #[command(disable_help_flag = true)]
    Faults(Rest),
    #[command(subcommand)]
    Cluster(cluster::What),
    FirstStart(first_start::Options),
    Fuzz(fuzz::Options),
    /// Test durable writes while servers fail; needs root (options: cargo xtask jepsen --help)
    #[command(disable_help_flag = true)]
    Jepsen(Rest),
    /// Play drawn deployments and the steps of their operators; needs root (options: cargo xtask days --help)
    #[command(disable_help_flag = true)]
    Days(Rest),
    Package(package::Options),
    Release(release::Options),
    Arm64(arm64::Options),
    Pgo(pgo::Options),
    Sbom(sbom::Options),
    /// Check that memory and latency stay flat under mixed load (options: cargo xtask soak --help)
    #[command(disable_help_flag = true)]
    Soak(Rest),
    /// Compare the performance of Quorate and Redis (options: cargo xtask bench --help)
    #[command(disable_help_flag = true)]
    Bench(Rest),
    /// Show where a server spends its time (options: cargo xtask profile --help)
    #[command(disable_help_flag = true)]
    Profile(Rest),
}

// Arguments that the command parses itself.
#[derive(clap::Args)]
struct Rest {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

fn main() -> ExitCode {
    run(Line::parse().command).unwrap_or_else(|error| {
        eprintln!("xtask: {error:#}");
        ExitCode::FAILURE
    })
}

fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::Test => test::run(),
        Command::Check => check::run(),
        Command::Ci(options) => ci::run(&options),
        Command::Long(options) => long::run(&options),
        Command::Sim(options) => simulations::run(&options),
        Command::Peers(options) => peers::run(&options),
        Command::Tidy => Ok(tidy::run()?.conclude()),
        Command::Compat(options) => compat::run(&options),
        Command::Differential(rest) => interop::run("differential", &rest.words, interop::ordinary_server),
        Command::Faults(rest) => interop::run("faults", &rest.words, interop::ordinary_server),
        Command::Cluster(what) => cluster::run(&what),
        Command::FirstStart(options) => first_start::run(&options),
        Command::Fuzz(options) => fuzz::run(&options),
        Command::Jepsen(rest) => interop::run("jepsen", &rest.words, interop::ordinary_server),
        Command::Days(rest) => interop::run("days", &rest.words, interop::ordinary_server),
        Command::Package(options) => package::run(&options),
        Command::Release(options) => release::run(&options),
        Command::Arm64(options) => arm64::run(&options),
        Command::Pgo(options) => pgo::run(&options),
        Command::Sbom(options) => sbom::run(&options),
        Command::Soak(rest) => interop::run("soak", &rest.words, workspace::tuned_server),
        Command::Bench(rest) => bench::run(&rest.words),
        Command::Profile(rest) => bench::run(&[&["profile".to_owned()], &rest.words[..]].concat()),
    }
}
