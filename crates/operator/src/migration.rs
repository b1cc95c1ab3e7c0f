//! `quorate migrate check`: examines a running Redis or Valkey deployment, and lists what would block its migration.
//!
//! It sends only commands that read. `examination` asks each server.
//! `link` adds the needs of `quorate link serve --from`. They have a verdict of their own, because a replica can migrate without them.

mod examination;
mod link;
mod target;

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::Result;
use clap::{CommandFactory as _, Parser, Subcommand};
use quorate_access::discovery::{self, Entry, Survey};
use quorate_access::{Login, LoginOptions, TARGET_HELP, Variables};
use quorate_topology::Address;
use serde::Serialize;
use serde_json::json;

pub use self::target::Readiness;
use crate::node::CONNECT_TIMEOUT;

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

    /// Runs a link's check of readiness on a running deployment, as if it had the data of the old one.
    ///
    /// # Errors
    /// The reason why the two can't be compared.
    fn check_deployment(&self, old: (&[Address], &Login), new: (&[Address], &Login)) -> Result<Readiness, String>;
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
    access: LoginOptions,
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
        #[arg(value_name = "TARGET", help = TARGET_HELP)]
        server: quorate_access::Target,
        /// Look at no more than about NUM keys of each database (default: all).
        #[arg(long, value_name = "NUM")]
        max_keys: Option<u64>,
        /// Let the exit status say whether quorate link serve --from will work with this login.
        #[arg(long)]
        link: bool,
        #[command(flatten)]
        new: target::Options,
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
    /// `keys`, `commands`, `directives`, `users`, `functions`, `modules` or `server`. For a link also `rights`, `slots`,
    /// `databases`, `settings`, `backlog` and `target`.
    topic: &'static str,
    text: String,
}

/// The command line, for the manual and the completions.
pub fn command() -> clap::Command {
    CommandLine::command()
}

/// Runs `quorate migrate` with the arguments behind these two words.
pub fn run(words: &[OsString], target: &dyn Target) -> ExitCode {
    let line: CommandLine = quorate_grammar::parse("quorate migrate", words);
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
    let Command::Check { server, max_keys, link, new } = line.command;
    let is_for_link = link || new.target.is_some();
    // Beside a new deployment, QUORATE_AUTH is for that one.
    let passwords: &[&str] = match new.target {
        Some(_) => &["QUORATE_FROM_AUTH", "REDISCLI_AUTH"],
        None => &["QUORATE_FROM_AUTH", "REDISCLI_AUTH", "QUORATE_AUTH"],
    };
    let login = line.access.login_with(&server, Variables { passwords, ..Variables::TARGET }, |_| ())?;
    let Entry { connection, login } = discovery::enter(&server, &login.with_limit(CONNECT_TIMEOUT))?;
    let Survey { mut servers, unreachable, .. } = Survey::take(connection, &login)?;
    let mut findings = Vec::new();
    for (address, error) in unreachable {
        findings.push(Finding {
            severity: Severity::Unchecked,
            server: address.to_string(),
            topic: "server",
            text: format!("{error:#}"),
        });
    }
    let names: Vec<String> = servers.iter().map(|server| server.node.address.to_string()).collect();
    let calls = Vec::from_iter(servers.iter_mut().map(|server| examination::count_calls(&mut server.node, target)));
    // This comes first, because a server may close an idle connection during the scan of another one.
    let mut of_link = link::examine(&mut servers, login.user.as_deref().unwrap_or("default"));
    for (mut server, calls) in servers.into_iter().zip(calls) {
        findings.extend(examination::examine(&mut server, target, max_keys.unwrap_or(u64::MAX), calls));
    }
    of_link.extend(new.examine((&server.addresses, &login), target));
    for list in [&mut findings, &mut of_link] {
        list.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    }
    // A link carries no directives.
    for finding in findings.iter_mut().filter(|finding| is_for_link && finding.topic == "directives") {
        finding.severity = Severity::Note;
    }
    let shared = findings.iter().filter(|finding| finding.topic != "directives");
    let worst_of_link = shared.chain(&of_link).map(|finding| finding.severity).max();
    let worst = if is_for_link { worst_of_link } else { findings.first().map(|finding| finding.severity) };
    if line.json {
        let is_ready = |worst| worst <= Some(Severity::Note);
        let link = json!({ "ready": is_ready(worst_of_link), "findings": of_link });
        println!("{:#}", json!({ "ready": is_ready(worst), "servers": names, "findings": findings, "link": link }));
        return Ok(worst);
    }
    println!(">>> Checked {}", names.join(", "));
    let all = findings.iter().map(|it| ("", it)).chain(of_link.iter().map(|it| ("LINK ", it)));
    for (way, Finding { severity, server, topic, text }) in all {
        let label = format!("{way}{severity:?}").to_uppercase();
        // Names come from the servers' clients, and must not control the terminal.
        println!("[{label}] {server} {topic}: {}", text.replace(char::is_control, " "));
    }
    match worst_of_link {
        None | Some(Severity::Note) => println!(">>> quorate link serve --from can follow this deployment."),
        Some(Severity::Unchecked) => println!(">>> The check for quorate link serve --from is incomplete."),
        Some(Severity::Blocker) => println!(">>> quorate link serve --from needs the blockers removed."),
    }
    match worst {
        None | Some(Severity::Note) => println!("[OK] Nothing blocks the migration."),
        Some(Severity::Unchecked) => println!("[WARNING] The check is incomplete."),
        Some(Severity::Blocker) => println!("[ERR] Remove the blockers before you migrate."),
    }
    Ok(worst)
}
