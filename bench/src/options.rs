//! The command lines of `bench` and `profile`.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use anyhow::Context;
use clap::Parser;

use super::peers;
use super::server::Kind;
use crate::workspace;

/// Compare Quorate with Valkey, Redis, kevy, and the floor: a server that only reads requests and sends fixed replies
#[derive(Parser)]
#[command(name = "cargo xtask bench", no_binary_name = true)]
pub(super) struct Options {
    /// Measure only these servers
    #[arg(long, value_delimiter = ',', value_enum)]
    only: Vec<Kind>,
    /// Run only these cases; --list shows them
    #[arg(long = "case", value_delimiter = ',')]
    pub(super) cases: Vec<String>,
    /// List the cases and exit
    #[arg(long)]
    pub(super) list: bool,
    /// Measure 3 rounds of 0.5 s with 200000 keys, for a rough first impression
    #[arg(long)]
    quick: bool,
    /// Number of measurements of each server; the report shows their median (default: 5)
    #[arg(long)]
    rounds: Option<usize>,
    /// Duration of each measurement, in seconds (default: 2)
    #[arg(long)]
    seconds: Option<f64>,
    /// Number of keys in each server (default: 1000000)
    #[arg(long)]
    keys: Option<u64>,
    /// Also count instructions, with the CPU's counter; without one, callgrind counts only those of user code
    #[arg(long)]
    pub(super) instructions: bool,
    /// Also write the figures to this JSON file
    #[arg(long)]
    pub(super) json: Option<PathBuf>,
    #[command(flatten)]
    pub(super) binaries: Binaries,
}

/// Show the functions in which a server spends its time in a throughput case
#[derive(Parser)]
#[command(name = "cargo xtask profile", no_binary_name = true)]
pub(super) struct ProfileOptions {
    /// Throughput case from `cargo xtask bench --list`
    pub(super) case: String,
    /// Server to record
    #[arg(long, value_enum, default_value = "quorate")]
    pub(super) on: Kind,
    /// Duration of the recording, in seconds
    #[arg(long, default_value = "5")]
    pub(super) seconds: f64,
    /// Number of keys in the server
    #[arg(long, default_value = "1000000")]
    pub(super) keys: u64,
    /// Count instructions with callgrind, even if perf works
    #[arg(long)]
    pub(super) callgrind: bool,
    /// Number of symbols to print
    #[arg(long, default_value = "40")]
    pub(super) top: usize,
    /// List the functions that execute atomic instructions, with their number per request
    #[arg(long)]
    pub(super) atomics: bool,
    /// Keep perf's recording in this file, for `perf annotate`
    #[arg(long, value_name = "FILE")]
    pub(super) keep: Option<PathBuf>,
    #[command(flatten)]
    pub(super) binaries: Binaries,
}

// The programs to run, and their cores.
#[derive(clap::Args)]
pub(super) struct Binaries {
    /// Path of Quorate (default: a new build with the profile dist)
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// Path of Redis, or of another server with its directives (default: Redis 8.8, or else redis-server)
    #[arg(long, value_name = "PATH")]
    redis: Option<PathBuf>,
    /// Path of Valkey (default: Valkey 9.1)
    #[arg(long, value_name = "PATH")]
    valkey: Option<PathBuf>,
    /// Path of kevy (default: version 3.17.3, which the first run builds)
    #[arg(long, value_name = "PATH")]
    kevy: Option<PathBuf>,
    /// Number of Quorate's network threads (default: the server's own choice)
    #[arg(long, value_name = "N")]
    pub(super) threads: Option<u32>,
    /// Append-only file of the servers, and when they sync it to disk
    #[arg(long, value_enum, default_value = "no")]
    pub(super) append: Append,
    /// CPU cores for the servers and for the load generator, as in 0,1 (default: the first two)
    #[arg(long, value_name = "SERVER,LOAD")]
    pub(super) cores: Option<CorePair>,
}

impl Binaries {
    /// The program of a kind of server. Quorate and kevy are built if they have to be.
    pub(super) fn program(&self, kind: Kind) -> anyhow::Result<PathBuf> {
        let named = match kind {
            Kind::Floor => None,
            Kind::Valkey => self.valkey.as_deref(),
            Kind::Redis => self.redis.as_deref(),
            Kind::Kevy => self.kevy.as_deref(),
            Kind::Quorate => self.server.as_deref(),
        };
        match (named, kind) {
            // The servers start in other directories.
            (Some(path), _) if path.exists() => Ok(std::path::absolute(path)?),
            // The system looks for it on PATH.
            (Some(name), _) => Ok(name.to_owned()),
            (None, Kind::Floor) => Ok(std::env::current_exe()?),
            (None, Kind::Valkey) => peers::valkey(),
            (None, Kind::Redis) => peers::redis(),
            (None, Kind::Kevy) => peers::kevy(),
            (None, Kind::Quorate) => workspace::tuned_server(),
        }
    }
}

/// The directives `appendonly` and `appendfsync`. The servers do not rewrite the file during the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Append {
    /// No append-only file
    No,
    /// Sync to disk every second
    Everysec,
    /// Sync to disk before each reply
    Always,
}

impl Append {
    /// The servers' directives.
    pub(super) const fn arguments(self) -> &'static [&'static str] {
        match self {
            Append::No => &["--appendonly", "no"],
            Append::Everysec => {
                &["--appendonly", "yes", "--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0"]
            }
            Append::Always => &["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"],
        }
    }
}

/// Two core numbers, as in `0,1`.
#[derive(Clone, Copy, Debug)]
pub(super) struct CorePair(pub(super) usize, pub(super) usize);

impl FromStr for CorePair {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<CorePair> {
        let (server, load) = text.split_once(',').context("name two cores, as in 0,1")?;
        Ok(CorePair(server.parse()?, load.parse()?))
    }
}

/// How much to measure.
pub(super) struct Effort {
    pub(super) rounds: usize,
    pub(super) warmup: Duration,
    pub(super) window: Duration,
    pub(super) keys: u64,
}

impl Options {
    pub(super) fn effort(&self) -> anyhow::Result<Effort> {
        let (rounds, seconds, keys) = if self.quick { (3, 0.5, 200_000) } else { (5, 2.0, 1_000_000) };
        let window = Duration::try_from_secs_f64(self.seconds.unwrap_or(seconds)).context("invalid --seconds")?;
        let keys = self.keys.unwrap_or(keys);
        anyhow::ensure!((1000..=100_000_000).contains(&keys), "--keys must be from 1000 to 100000000");
        let rounds = self.rounds.unwrap_or(rounds).max(1);
        Ok(Effort { rounds, warmup: window.min(Duration::from_secs(2)) / 5, window, keys })
    }

    /// The servers to measure, in the order of the rounds.
    pub(super) fn kinds(&self) -> Vec<Kind> {
        Kind::ALL.into_iter().filter(|kind| self.only.is_empty() || self.only.contains(kind)).collect()
    }
}
