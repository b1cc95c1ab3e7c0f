//! `cargo xtask jepsen`: tests durable writes while servers fail, and prints a line for each run.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Parser, ValueEnum as _};
use quorate_interop::faults::are_possible;
use quorate_interop::jepsen::{Fault, Mistake, Plan, Topology, run};
use quorate_interop::jobs::in_parallel;

/// Append to lists and read them while servers fail, and check that the history is strictly serializable. Each server
/// gets a temporary network namespace, which needs root.
#[derive(Parser)]
#[command(name = "cargo xtask jepsen")]
struct Options {
    /// Servers and Sentinels to test.
    #[arg(long, value_parser = topologies(), default_value = "sentinel")]
    topology: Topology,
    /// Duration of the faults in each run, in seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Most transactions per second, of all clients together.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    rate: u64,
    /// Number of runs.
    #[arg(long, default_value_t = 1)]
    runs: u64,
    /// Number of runs at the same time.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Seed of the first run. Each other run has the next one.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Faults to play: kill, pause, partition, failover, clock, power-off, migration in a cluster, and power-off-all
    /// with --disks (default: all).
    #[arg(long, value_name = "FAULT,...", value_delimiter = ',', value_parser = Fault::named)]
    faults: Vec<Fault>,
    /// Use `appendfsync always`, and keep fsynced data in a power-off. Otherwise a power-off deletes the server's data.
    #[arg(long)]
    disks: bool,
    /// Program of another server, such as valkey-server. It is tested without durable writes.
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// Use the plain ports of a cluster, with transactions and transfers over all shards.
    #[arg(long)]
    plain: bool,
    /// Let the clients of --plain make this mistake, to see that the run fails.
    #[arg(long, value_name = "MISTAKE")]
    plant: Option<Mistake>,
    /// Keep the folder with configuration files and logs.
    #[arg(long)]
    keep: bool,
}

/// The other topologies are those of the operator days.
fn topologies() -> impl TypedValueParser<Value = Topology> {
    let all = [
        Topology::Replication,
        Topology::Sentinel,
        Topology::RedisSentinel,
        Topology::TwoNodes,
        Topology::Cluster,
        Topology::Store,
        Topology::StoreShards,
    ];
    PossibleValuesParser::new(all.iter().filter_map(Topology::to_possible_value))
        .try_map(|name| Topology::from_str(&name, false))
}

fn main() -> ExitCode {
    let Options { topology, seconds, rate, runs, jobs, seed, mut faults, disks, server, plain, plant, keep } =
        Options::parse();
    if !are_possible() {
        return ExitCode::FAILURE;
    }
    if faults.is_empty() {
        faults = Fault::ALL.into_iter().filter(|fault| disks || *fault != Fault::PowerOffAll).collect();
        faults.retain(|fault| topology == Topology::Cluster || *fault != Fault::Migration);
    }
    let length = Duration::from_secs(seconds);
    let plan = Plan {
        topology,
        length,
        rate,
        faults,
        server,
        has_disks: disks,
        spans: plain,
        planted: plant,
        keeps_folder: keep,
    };
    let are_good = in_parallel(jobs, (seed..seed.saturating_add(runs)).collect(), |seed| play(&plan, seed));
    if are_good.contains(&false) { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Plays one run and prints its result in one piece. Returns whether it has passed.
fn play(plan: &Plan, seed: u64) -> bool {
    let head = format!("{}, seed {seed}", plan.topology.name());
    match run(plan, seed) {
        Ok(run) => {
            let details = if run.is_good() { String::new() } else { run.details() };
            let folder = run.folder.as_ref().map(|at| format!("configuration files and logs: {}\n", at.display()));
            print!("{head}: {run}\n{details}{}", folder.unwrap_or_default());
            run.is_good()
        }
        Err(why) => {
            println!("{head}: FAILED {why}");
            false
        }
    }
}
