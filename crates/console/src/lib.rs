//! The views of a deployment for operators: `quorate status`, `doctor`, `events`, `top` and `dashboard`. Also `quorate init`, `password`
//! and `handover`, and `up`, `down` and `chaos` for local deployments.
//!
//! All of them see a deployment from outside, as `quorate-topology` explores it. They know nothing of our server, so they work with
//! Redis and Valkey too. This crate adds the terminal and the web page.
//!
//! Every text from a server passes through `plain` before it reaches a terminal. In the page it is data, never markup.

#![forbid(unsafe_code)]

// Replaces `println!` and its relatives by macros that escape control characters.
#[macro_use]
extern crate quorate_stdx;

mod advice;
mod cli;
mod dashboard;
mod doctor;
mod events;
mod handover;
mod history;
mod init;
mod json;
mod local;
mod options;
mod report;
mod set_aside;
mod signals;
mod status;
mod text;
mod top;
mod watch;

pub use dashboard::start as serve_dashboard;
pub use handover::step_down;
pub use init::departure::record_membership;
pub use local::{Deployment, Plan, Strategy};

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser};
use quorate_grammar::USAGE;

/// The exit status after an error, except for `quorate status`, where 1 has another meaning.
const FAILURE: u8 = 1;

/// An error in the command line that only shows when the command runs. Its exit status is [`USAGE`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct WrongArguments(String);

/// The subcommands of `quorate` that this crate implements.
pub const COMMANDS: &[&str] = &[
    "chaos",
    "cli",
    "dashboard",
    "doctor",
    "down",
    "events",
    "handover",
    "init",
    "password",
    "set-aside",
    "status",
    "top",
    "up",
];

/// The command line of each of [`COMMANDS`].
pub fn commands() -> Vec<clap::Command> {
    vec![
        local::Chaos::command(),
        cli::Options::command(),
        dashboard::Options::command(),
        doctor::Options::command(),
        local::Down::command(),
        events::Options::command(),
        handover::Options::command(),
        init::Options::command(),
        init::password::Options::command(),
        set_aside::Options::command(),
        status::Options::command(),
        top::Options::command(),
        local::Up::command(),
    ]
}

/// Runs one of [`COMMANDS`] with the arguments that follow it.
pub fn run(command: &str, words: &[OsString]) -> ExitCode {
    match command {
        "dashboard" => perform("quorate dashboard", words, FAILURE, dashboard::show),
        "chaos" => perform("quorate chaos", words, FAILURE, local::play),
        "cli" => perform("quorate cli", words, FAILURE, cli::run),
        "doctor" => perform("quorate doctor", words, status::UNKNOWN, doctor::run),
        "events" => perform("quorate events", words, status::UNKNOWN, events::show),
        "down" => perform("quorate down", words, FAILURE, local::down),
        "handover" => perform("quorate handover", words, FAILURE, handover::hand_over),
        "init" => perform("quorate init", words, FAILURE, init::run),
        "password" => perform("quorate password", words, FAILURE, init::password::run),
        "set-aside" => perform("quorate set-aside", words, FAILURE, set_aside::run),
        "up" => perform("quorate up", words, FAILURE, local::up),
        "status" => perform("quorate status", words, status::UNKNOWN, status::show),
        "top" => perform("quorate top", words, FAILURE, top::show),
        other => {
            eprintln!("quorate: unknown command '{other}'; quorate --help lists all commands");
            ExitCode::from(USAGE)
        }
    }
}

/// Parses the arguments, and runs a command. `failure` is the exit status if it returns an error.
fn perform<T: Parser>(
    name: &str,
    words: &[OsString],
    failure: u8,
    show: impl AsyncFnOnce(T) -> anyhow::Result<u8>,
) -> ExitCode {
    let options = quorate_grammar::parse(name, words);
    let done = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(anyhow::Error::from)
        .and_then(|runtime| runtime.block_on(show(options)));
    match done {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("{name}: {error:#}");
            ExitCode::from(if error.is::<WrongArguments>() { USAGE } else { failure })
        }
    }
}
