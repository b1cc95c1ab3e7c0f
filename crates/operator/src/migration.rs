//! `quorate migrate check`: examines a running Redis or Valkey deployment, and lists what would block its migration.
//!
//! It sends only commands that read. `discovery` finds the servers, and `examination` asks each of them.

mod discovery;
mod examination;

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::Result;
use clap::{CommandFactory as _, Parser, Subcommand};
use serde::Serialize;

use crate::node::{AccessOptions, address};

/// The abilities of the server to which the deployment would migrate.
pub trait Target {
    /// Whether it has a command, or a subcommand in the form `command|subcommand`.
    fn has_command(&self, name: &str) -> bool;

    /// Checks a directive with its value, as CONFIG GET shows them. Returns a remark if the value has no effect there.
    ///
    /// # Errors
    /// The reason why it would not start with this directive.
    fn check_directive(&self, name: &str, value: &[u8]) -> Result<Option<String>, String>;

    /// Checks a line of ACL LIST.
    ///
    /// # Errors
    /// The reason why it refuses the user.
    fn check_user(&self, line: &[u8]) -> Result<(), String>;

    /// Checks the source of a function library.
    ///
    /// # Errors
    /// The reason why it can't load the library.
    fn check_library(&self, source: &[u8]) -> Result<(), String>;
}

#[derive(Parser)]
#[command(
    name = "quorate migrate",
    about = "Prepare a migration from Redis or Valkey",
    after_help = "Examples:\n  quorate migrate check 10.0.0.1:6379"
)]
struct CommandLine {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    access: AccessOptions,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand)]
enum Command {
    /// List what would block the migration of a running deployment, without changing it.
    #[command(
        after_help = "The exit status is 0 if nothing blocks the migration, 1 if something does, and 2 if a part \
        could not be checked.\n\nExamples:\n  quorate migrate check 10.0.0.1:6379\n  \
        quorate migrate check 10.0.0.1:26379 --max-keys 100000 --json"
    )]
    Check {
        /// Any server, Sentinel or cluster node of the deployment.
        #[arg(value_name = "HOST:PORT")]
        server: String,
        /// Look at no more than about NUM keys of each database (default: all).
        #[arg(long, value_name = "NUM")]
        max_keys: Option<u64>,
    },
}

/// The consequence of a finding, from the least to the most severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Severity {
    /// The migration works, but something behaves differently afterwards.
    Note,
    /// A server did not answer a question.
    Unchecked,
    Blocker,
}

#[derive(Debug, Serialize)]
struct Finding {
    severity: Severity,
    server: String,
    /// `keys`, `commands`, `directives`, `users`, `functions`, `modules` or `server`.
    topic: &'static str,
    text: String,
}

/// The command line, for the manual and the completions.
pub fn command() -> clap::Command {
    CommandLine::command()
}

/// Runs `quorate migrate` with the arguments behind these two words.
pub fn run(words: &[OsString], target: &dyn Target) -> ExitCode {
    let line = CommandLine::parse_from(std::iter::once("quorate migrate".into()).chain(words.iter().cloned()));
    match check(line, target) {
        Ok(None | Some(Severity::Note)) => ExitCode::SUCCESS,
        Ok(Some(Severity::Blocker)) => ExitCode::FAILURE,
        Ok(Some(Severity::Unchecked)) => ExitCode::from(2),
        Err(error) => {
            eprintln!("quorate migrate: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Prints the findings, and returns the worst severity.
fn check(line: CommandLine, target: &dyn Target) -> Result<Option<Severity>> {
    let Command::Check { server, max_keys } = line.command;
    let (servers, mut findings) = discovery::find(address(&server)?, &line.access.credentials()?)?;
    let names: Vec<String> = servers.iter().map(|server| server.node.address.to_string()).collect();
    for mut server in servers {
        findings.extend(examination::examine(&mut server, target, max_keys.unwrap_or(u64::MAX)));
    }
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    let worst = findings.first().map(|finding| finding.severity);
    if line.json {
        let is_ready = worst <= Some(Severity::Note);
        println!("{:#}", serde_json::json!({ "ready": is_ready, "servers": names, "findings": findings }));
        return Ok(worst);
    }
    println!(">>> Checked {}", names.join(", "));
    for Finding { severity, server, topic, text } in &findings {
        let label = format!("{severity:?}").to_uppercase();
        // Names come from the servers' clients, and must not control the terminal.
        println!("[{label}] {server} {topic}: {}", text.replace(char::is_control, " "));
    }
    match worst {
        None | Some(Severity::Note) => println!("[OK] Nothing blocks the migration."),
        Some(Severity::Unchecked) => println!("[WARNING] The check is incomplete."),
        Some(Severity::Blocker) => println!("[ERR] Remove the blockers before you migrate."),
    }
    Ok(worst)
}
