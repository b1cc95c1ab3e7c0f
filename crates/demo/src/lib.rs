//! `quorate demo`: shows on real processes how Quorate behaves under failures.
//!
//! The demonstration is an ordinary client. It starts servers as `quorate up` does, and uses only documented commands
//! (REPLICAOF, INFO, WAIT, SET, MGET, SENTINEL). So it shows the same as an operator would see, for any server that speaks the
//! protocol (`--binary redis-server`).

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

use std::process::ExitCode;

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
    /// Length of the writes before the primary dies, and again afterwards, in seconds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
}

/// Let eight clients share a lock on five servers, of which some crash or hang; count violations of the lock.
#[derive(clap::Args)]
struct RedlockOptions {
    #[command(flatten)]
    setup: Setup,
    /// Length of each part of the demonstration, in seconds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
}

/// The command line of `quorate demo`.
pub fn command() -> clap::Command {
    <Demo as clap::CommandFactory>::command()
}

/// Runs `quorate demo` with the arguments that follow it. Succeeds if no acknowledged write was lost and no lock was held twice.
pub fn run(words: &[String]) -> ExitCode {
    let demo = Demo::parse_from(["quorate demo"].into_iter().chain(words.iter().map(String::as_str)));
    let which = demo.which.unwrap_or(Which::Cluster(Options { keep: false, setup: Setup::default(), seconds: 3 }));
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
