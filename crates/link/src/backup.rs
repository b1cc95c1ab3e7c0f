//! `quorate backup`: stores journals in an archive, and restores any of their instants.

mod breaks;
mod inspection;
mod listing;
mod objects;
mod ownership;
mod plan;
mod restore;
mod resumption;
mod retention;
mod series;
mod service;
mod upload;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{CommandFactory as _, Parser};
use quorate_access::{TARGET_HELP, Target, Variables};
use quorate_archive::Archive;
use quorate_stdx::UnixMs;

use crate::connection::ServerOptions;
use crate::deployment::Deployment;
use crate::player::catalog::KeptUsers;
use crate::timing::{SILENCE_LIMIT, retry};
use crate::units;

const EXAMPLES: &str = "Examples:
  quorate backup run shop s3://bucket/shop --keep 7d
  quorate backup list s3://bucket/shop
  quorate backup restore s3://bucket/shop new-shop --before-flush";

/// Back up a deployment continuously, and restore any point in time
#[derive(Parser)]
#[command(name = "quorate backup", after_help = EXAMPLES)]
enum Line {
    /// Record all writes until the process is stopped
    #[command(after_help = "Examples:\n  quorate backup run shop s3://bucket/shop --keep 7d")]
    Run(Run),
    /// Save one consistent restore point, and end
    #[command(after_help = "Examples:\n  quorate backup take shop backups")]
    Take {
        #[command(flatten)]
        source: Source,
        /// Directory for writes that wait for their upload (default: a temporary one).
        #[arg(long, value_name = "DIRECTORY")]
        dir: Option<PathBuf>,
    },
    /// Show the times that can be restored
    #[command(after_help = "Examples:\n  quorate backup list s3://bucket/shop")]
    List {
        /// A directory, or s3://BUCKET/PREFIX.
        location: String,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Read the whole backup, and name each damaged or missing object
    #[command(after_help = "Examples:\n  quorate backup check s3://bucket/shop")]
    Check {
        /// A directory, or s3://BUCKET/PREFIX.
        location: String,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Fill an empty deployment of any shape, or resume doing so
    #[command(after_help = "Examples:\n  quorate backup restore s3://bucket/shop new-shop --before-flush")]
    Restore(Restore),
    /// Tell the servers that a stopped backup is no longer expected
    #[command(after_help = "Examples:\n  quorate backup forget shop s3://bucket/shop")]
    Forget(Source),
}

#[derive(clap::Args)]
struct Source {
    #[arg(value_name = "TARGET", help = TARGET_HELP)]
    servers: Target,
    /// A directory, or s3://BUCKET/PREFIX.
    location: String,
    #[command(flatten)]
    access: ServerOptions,
}

#[derive(clap::Args)]
struct Run {
    /// Directory for writes that wait for their upload. With it, a restart needs no new copy (default: one for each location,
    /// named quorate-spool-*, in the current directory).
    #[arg(long, value_name = "DIRECTORY")]
    dir: Option<PathBuf>,
    /// Delete what no restore to a point within this time needs (default: delete nothing).
    #[arg(long, value_name = "DURATION", value_parser = quorate_grammar::duration)]
    keep: Option<Duration>,
    /// Time between two full copies. A restore replays the writes since the last one.
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = quorate_grammar::duration)]
    full_every: Duration,
    /// Longest time between two uploads.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = quorate_grammar::duration)]
    upload_every: Duration,
    /// Pause recording while this much waits for its upload.
    #[arg(long, value_name = "SIZE", default_value = "10gb", value_parser = units::spool_size)]
    max_journal: u64,
    /// Let --keep also delete the last restore point before a break, because the source may lose its data.
    #[arg(long)]
    source_is_cache: bool,
    #[command(flatten)]
    source: Source,
}

#[derive(clap::Args)]
struct Restore {
    /// A directory, or s3://BUCKET/PREFIX.
    location: String,
    #[arg(value_name = "TARGET", help = TARGET_HELP, required_unless_present = "dry_run")]
    servers: Option<Target>,
    /// Restore this point in time, such as 2026-12-30T14:05:00Z, and not the latest. A time without a zone is local.
    #[arg(long, value_name = "TIME", value_parser = units::time)]
    at: Option<UnixMs>,
    /// Restore the point before the last FLUSHALL or FLUSHDB; with --at, before the last one up to then.
    #[arg(long)]
    before_flush: bool,
    /// Check everything, print the restore point and what it holds, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Don't ask before restoring a point that has a warning, or before the target evicts keys.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    users: KeptUsers,
    #[command(flatten)]
    access: ServerOptions,
}

/// `run` registers under the plain name of its location.
const RUN_SUFFIX: &str = "";
/// Follows the name of a backup while `take` runs, which must not end a `run` to the same location.
const TAKE_SUFFIX: &str = "#take";

impl Run {
    fn dir(&self) -> PathBuf {
        let hash = xxhash_rust::xxh3::xxh3_64(self.source.location.trim_end_matches('/').as_bytes());
        self.dir.clone().unwrap_or_else(|| format!("quorate-spool-{hash:016x}").into())
    }
}

/// The servers know the backup by its location, in a form that fits into INFO.
fn registered_name(archive: &Archive) -> String {
    let mut name = String::new();
    for byte in archive.to_string().bytes() {
        if byte.is_ascii_graphic() && byte != b',' {
            name.push(char::from(byte));
        } else {
            name += &format!("%{byte:02X}");
        }
    }
    name
}

impl Source {
    fn open(&self, suffix: &str, address_file: Option<&std::path::Path>) -> Result<(Arc<Archive>, Arc<Deployment>)> {
        let archive = Archive::open(&self.location)?;
        let name = registered_name(&archive) + suffix;
        let login = self.access.login(&self.servers, Variables::TARGET)?;
        let servers =
            Deployment::watch(&self.servers.addresses, &login, self.access.master_name.as_deref(), &name, address_file);
        Ok((Arc::new(archive), servers))
    }
}

pub fn command() -> clap::Command {
    Line::command()
}

pub fn run(words: &[OsString]) -> ExitCode {
    crate::process::run("quorate backup", words, |line| match line {
        Line::Run(options) => service::run(&options),
        Line::Take { source, dir } => service::take(&source, dir),
        Line::List { location, json } => inspection::list(&Archive::open(&location)?, json),
        Line::Check { location, json } => inspection::check(&Archive::open(&location)?, json),
        Line::Restore(options) => restore::run(&options),
        Line::Forget(source) => forget(&source),
    })
}

fn forget(source: &Source) -> Result<()> {
    let address_file = None;
    let (archive, servers) = source.open(RUN_SUFFIX, address_file)?;
    servers.await_primaries()?;
    retry(SILENCE_LIMIT * 2, || {
        let is_running = servers.servers().iter().any(|server| server.has_recent_report_of(&servers.name));
        ensure!(!is_running, "the backup to {archive} is running. Stop it first");
        Ok(())
    })?;
    let knew_run = servers.forget(&servers.name)?;
    let knew_take = servers.forget(&(servers.name.clone() + TAKE_SUFFIX))?;
    ensure!(
        knew_run || knew_take,
        "the servers know no backup to {archive}. quorate status shows those that they expect"
    );
    println!("The servers no longer expect a backup to {archive}. Its files are unchanged.");
    Ok(())
}
