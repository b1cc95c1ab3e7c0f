//! `quorate demo`: shows on real processes how Quorate behaves under failures.
//!
//! The demonstration is an ordinary client. It starts servers as `quorate up` does, and uses only documented commands
//! (REPLICAOF, INFO, WAIT, SET, MGET, SENTINEL). So it shows the same as an operator would see, for any server that speaks the
//! protocol (`--binary redis-server`).

#![forbid(unsafe_code)]

mod cluster;
mod interrupt;
mod lane;
mod local;
mod node;
mod redlock;
mod replication;
mod screen;
mod sentinel;
mod writer;

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;

use crate::local::Setup;

#[derive(Parser)]
#[command(
    name = "quorate demo",
    about = "Show on real server processes how Quorate handles failures",
    after_help = "Examples:\n  \
                  quorate demo                         a cluster loses a primary, and gets two more nodes\n  \
                  quorate demo sentinel                a primary dies under load, and a replica takes its place\n  \
                  quorate demo redlock --seconds 10    eight clients share a lock, while its servers fail\n  \
                  quorate demo replication --keep      leave the servers running afterwards"
)]
struct Demo {
    /// Demonstration to run (default: cluster).
    #[command(subcommand)]
    which: Option<Which>,
}

#[derive(clap::Subcommand)]
enum Which {
    /// Kill a primary of a cluster under load, then add two nodes; show how long writes to each range of slots paused.
    #[command(after_help = "Examples:\n  \
        quorate demo cluster --dashboard 7379              watch it at http://127.0.0.1:7379\n  \
        quorate demo cluster --binary redis-server         the same with another server")]
    Cluster(Options),
    #[command(after_help = "Examples:\n  \
        quorate demo replication --dashboard 7379          watch it at http://127.0.0.1:7379\n  \
        quorate demo replication --binary redis-server     the same with another server")]
    Replication(Options),
    /// Stop the replicas of a primary with durable writes, then kill it; show that no acknowledged write is lost.
    #[command(after_help = "Examples:\n  \
        quorate demo durable --dashboard 7379              watch it at http://127.0.0.1:7379\n  \
        quorate demo durable --keep                        leave the servers running")]
    Durable(Options),
    /// Kill a primary under load, and show how three Sentinels replace it.
    #[command(after_help = "Examples:\n  \
        quorate demo sentinel --dashboard 7379             watch it at http://127.0.0.1:7379\n  \
        quorate demo sentinel --seconds 30 --keep          run longer, and leave the servers running")]
    Sentinel(Options),
    #[command(after_help = "Examples:\n  \
        quorate demo redlock --dashboard 7379              watch it at http://127.0.0.1:7379\n  \
        quorate demo redlock --binary valkey-server        the same with other servers")]
    Redlock(RedlockOptions),
}

/// Kill a primary under load, promote its best replica, and count the acknowledged writes that were lost.
#[derive(clap::Args)]
struct Options {
    /// Leave the servers running, and print how to connect.
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    setup: Setup,
    /// Length of the writes before the primary dies, and again afterwards. A bare number means seconds.
    #[arg(long, value_name = "DURATION", default_value = "3", value_parser = quorate_grammar::step_limit)]
    seconds: Duration,
}

/// Let eight clients share a lock on five servers, of which some crash or hang; count violations of the lock.
#[derive(clap::Args)]
struct RedlockOptions {
    #[command(flatten)]
    setup: Setup,
    /// Length of each part of the demonstration. A bare number means seconds.
    #[arg(long, value_name = "DURATION", default_value = "3", value_parser = quorate_grammar::step_limit)]
    seconds: Duration,
}

/// The command line of `quorate demo`.
pub fn command() -> clap::Command {
    <Demo as clap::CommandFactory>::command()
}

/// Runs `quorate demo` with the arguments that follow it. Succeeds if no acknowledged write was lost and no lock was held twice.
pub fn run(words: &[OsString]) -> ExitCode {
    let demo: Demo = quorate_grammar::parse("quorate demo", words);
    let which = demo.which.unwrap_or(Which::Cluster(Options {
        keep: false,
        setup: Setup::default(),
        seconds: Duration::from_secs(3),
    }));
    let shown = interrupt::listen().and_then(|()| match which {
        Which::Cluster(options) => cluster::show(&options),
        Which::Replication(options) => replication::show(&options, false),
        Which::Durable(options) => replication::show(&options, true),
        Which::Sentinel(options) => sentinel::show(&options),
        Which::Redlock(options) => redlock::show(&options),
    });
    match shown {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("quorate demo: {error:#}");
            ExitCode::FAILURE
        }
    }
}
