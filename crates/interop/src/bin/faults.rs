//! `cargo xtask faults`: plays real network faults and prints the results.

use std::process::ExitCode;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Args, Parser, ValueEnum as _};
use quorate_interop::faults::{
    CLUSTER_CASES, Case, Failure, Plan, Row, SENTINEL_CASES, Trial, are_possible, growth_table, measure_pause,
    pause_table, run, table,
};
use quorate_interop::jobs::in_parallel;

/// Test Sentinel or Cluster under real network faults. Each node gets a temporary network namespace.
#[derive(Parser)]
#[command(name = "cargo xtask faults")]
enum Options {
    /// Test a primary, two replicas and three Sentinels.
    Sentinel {
        /// Faults to play (default: all).
        #[arg(value_parser = PossibleValuesParser::new(SENTINEL_CASES.map(|case| case.name)))]
        faults: Vec<String>,
        /// `down-after-milliseconds` of the Sentinels.
        #[arg(long, default_value_t = 1000)]
        down_after: u64,
        #[command(flatten)]
        common: Common,
    },
    /// Test a cluster of three primaries with a replica each.
    Cluster {
        /// Faults to play (default: all).
        #[arg(value_parser = PossibleValuesParser::new(CLUSTER_CASES.map(|case| case.name)))]
        faults: Vec<String>,
        /// `cluster-node-timeout` in milliseconds (default: 15000 for faults that are seen at once, 1000 for silent
        /// ones).
        #[arg(long)]
        node_timeout: Option<u64>,
        #[command(flatten)]
        common: Common,
    },
    /// Measure the pause of writes in a deployment with `profile store`.
    Profile(Profile),
}

#[derive(Args)]
struct Profile {
    /// Failures to play.
    #[arg(default_values = ["power-off", "freeze", "partition", "mute", "deaf", "silent-replica", "hung-disk"])]
    failures: Vec<Failure>,
    /// Use nine nodes in three shards, and not three nodes in one.
    #[arg(long)]
    three_shards: bool,
    /// Round trip between two hosts, in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 0)]
    round_trip: u64,
    /// Let no client write for this time before the failure.
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    idle: u64,
    /// Duration of busy and cpu-limit, in seconds.
    #[arg(long, default_value_t = 1200)]
    seconds: u64,
    /// Number of runs of each failure.
    #[arg(long, default_value_t = 10)]
    runs: usize,
    /// Number of runs at the same time. Too many of them starve each other.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
}

/// Plays the failures, and prints the table. Returns whether all runs have ended without a lost write.
fn measure_pauses(options: &Profile) -> bool {
    let trial = Trial {
        has_three_shards: options.three_shards,
        round_trip: Duration::from_millis(options.round_trip),
        idleness: Duration::from_secs(options.idle),
        load_for: Duration::from_secs(options.seconds),
    };
    let play = |failure: &Failure| {
        let name = failure.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned());
        let runs = in_parallel(options.jobs, (1..=options.runs).collect(), |number| {
            let pause = measure_pause(*failure, &trial);
            eprintln!(
                "{name}, run {number}: {}",
                pause.as_ref().map_or_else(|why| format!("FAILED {why}"), |pause| format!("{pause:?}"))
            );
            pause.ok()
        });
        (name, Vec::from_iter(runs.into_iter().flatten()))
    };
    let failures = Vec::from_iter(options.failures.iter().map(play));
    print!("{}", pause_table(&failures));
    failures.iter().all(|(_, runs)| runs.len() == options.runs && runs.iter().all(|run| run.lost == 0))
}

#[derive(Args)]
struct Common {
    /// Number of runs of each fault.
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Duration of a fault that is undone later, in seconds.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Use `sync-replication yes`, and fail if a write is lost or two servers lead at once.
    #[arg(long)]
    durable: bool,
    /// Also play each fault this often without durable writes, and compare the outages.
    #[arg(long, value_name = "RUNS", default_value_t = 0, requires = "durable")]
    baseline: usize,
    /// Number of runs at the same time. Too many of them starve each other.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
}

/// Plays each case. Returns the rows, and whether all runs succeeded.
fn play(cases: &[&Case], runs: usize, jobs: usize, plan: &Plan) -> (Vec<Row>, bool) {
    let all = cases.iter().flat_map(|case| (1..=runs).map(move |number| (case, number))).collect();
    let rows = in_parallel(jobs, all, |(case, number)| {
        let row = run(case, plan);
        match &row {
            Ok(row) => eprintln!("{}, run {number}: {row:?}", case.name),
            Err(why) => eprintln!("{}, run {number}: FAILED {why}", case.name),
        }
        row.ok()
    });
    let is_whole = rows.iter().all(Option::is_some);
    (rows.into_iter().flatten().collect(), is_whole)
}

/// Plays the chosen cases, or all, and their baseline, and prints the tables. Returns whether all runs have passed.
fn measure(cases: &[Case], chosen: &[String], timeout: Option<u64>, common: &Common) -> bool {
    let is_cluster = cases[0].is_for_cluster();
    let is_chosen = |case: &&Case| chosen.is_empty() || chosen.iter().any(|name| name == case.name);
    let cases: Vec<&Case> = cases.iter().filter(is_chosen).collect();
    cases.iter().for_each(|case| eprintln!("{}: {}", case.name, case.what));
    let (timeout, length) = (timeout.map(Duration::from_millis), Duration::from_secs(common.seconds));
    let plan = Plan { timeout, length, is_durable: common.durable };
    let (rows, is_whole) = play(&cases, common.runs, common.jobs, &plan);
    let (baseline, has_baseline) = play(&cases, common.baseline, common.jobs, &Plan { is_durable: false, ..plan });
    let outages = |rows: &[Row]| rows.iter().map(|row| (row.name, row.outage)).collect::<Vec<_>>();
    println!("faults that are undone later last {} s\n", common.seconds);
    print!("{}{}", table(&rows, is_cluster), growth_table(&outages(&baseline), &outages(&rows)));
    let is_safe = |row: &Row| row.lost == (0, 0) && row.overlap.is_zero();
    is_whole && has_baseline && (!common.durable || rows.iter().all(is_safe))
}

fn main() -> ExitCode {
    let options = Options::parse();
    if !are_possible() {
        return ExitCode::SUCCESS;
    }
    let is_good = match options {
        Options::Sentinel { faults, down_after, common } => {
            println!("down-after-milliseconds {down_after}");
            measure(&SENTINEL_CASES, &faults, Some(down_after), &common)
        }
        Options::Cluster { faults, node_timeout, common } => {
            println!("three primaries with a replica each");
            measure(&CLUSTER_CASES, &faults, node_timeout, &common)
        }
        Options::Profile(options) => measure_pauses(&options),
    };
    if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
