//! `cargo xtask faults`: plays real network faults and prints the results.

use std::fmt::Debug;
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Args, Parser};
use quorate_interop::faults::{are_possible, cluster, growth_table, sentinel};
use quorate_interop::jobs::in_parallel;

/// Test Sentinel or Cluster under real network faults. Each node gets a temporary network namespace.
#[derive(Parser)]
#[command(name = "cargo xtask faults")]
enum Options {
    /// Test a primary, two replicas and three Sentinels.
    Sentinel {
        /// Faults to play (default: all).
        #[arg(value_parser = PossibleValuesParser::new(sentinel::CASES.map(|case| case.name)))]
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
        #[arg(value_parser = PossibleValuesParser::new(cluster::CASES.map(|case| case.name)))]
        faults: Vec<String>,
        /// `cluster-node-timeout` in milliseconds (default: 15000 for faults that are seen at once, 1000 for silent
        /// ones).
        #[arg(long)]
        node_timeout: Option<u64>,
        #[command(flatten)]
        common: Common,
    },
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
fn play<C: Sync, R: Debug + Send>(
    cases: &[(&'static str, C)],
    runs: usize,
    jobs: usize,
    run: impl Fn(&C) -> Result<R, String> + Sync,
) -> (Vec<R>, bool) {
    let all = cases.iter().flat_map(|case| (1..=runs).map(move |number| (case, number))).collect();
    let rows = in_parallel(jobs, all, |((name, case), number)| {
        let row = run(case);
        match &row {
            Ok(row) => eprintln!("{name}, run {number}: {row:?}"),
            Err(why) => eprintln!("{name}, run {number}: FAILED {why}"),
        }
        row.ok()
    });
    let is_whole = rows.iter().all(Option::is_some);
    (rows.into_iter().flatten().collect(), is_whole)
}

/// The cases that the command line names, or all. Prints the meaning of each.
fn choose<C: Copy>(
    cases: &[C],
    chosen: &[String],
    describe: impl Fn(&C) -> (&'static str, &'static str),
) -> Vec<(&'static str, C)> {
    let is_chosen = |case: &&C| chosen.is_empty() || chosen.iter().any(|name| name == describe(case).0);
    let introduce = |case: &C| {
        let (name, what) = describe(case);
        eprintln!("{name}: {what}");
        (name, *case)
    };
    cases.iter().filter(is_chosen).map(introduce).collect()
}

/// The name of a run's fault, its outage, and whether it has neither lost a write nor had two primaries.
type Outcome = (&'static str, Duration, bool);

/// Plays the cases and their baseline, and prints the tables. `run` also gets whether writes are durable. Returns whether
/// all runs have passed.
fn measure<C: Sync, R: Debug + Send>(
    cases: &[(&'static str, C)],
    common: &Common,
    run: impl Fn(&C, bool) -> Result<R, String> + Sync,
    outcome: fn(&R) -> Outcome,
    table: fn(&[R]) -> String,
) -> bool {
    let (rows, is_whole) = play(cases, common.runs, common.jobs, |case| run(case, common.durable));
    let (baseline, has_baseline) = play(cases, common.baseline, common.jobs, |case| run(case, false));
    let outages = |rows: &[R]| rows.iter().map(outcome).map(|(name, outage, _)| (name, outage)).collect::<Vec<_>>();
    println!("faults that are undone later last {} s\n", common.seconds);
    print!("{}{}", table(&rows), growth_table(&outages(&baseline), &outages(&rows)));
    is_whole && has_baseline && (!common.durable || rows.iter().map(outcome).all(|(.., is_safe)| is_safe))
}

fn play_sentinel(faults: &[String], down_after: u64, common: &Common) -> bool {
    println!("down-after-milliseconds {down_after}");
    let (down_after, length) = (Duration::from_millis(down_after), Duration::from_secs(common.seconds));
    measure(
        &choose(&sentinel::CASES, faults, |case| (case.name, case.what)),
        common,
        |case, is_durable| sentinel::run(case, &sentinel::Plan { down_after, length, is_durable }),
        |row| (row.name, row.outage, row.lost == (0, 0) && row.overlap.is_zero()),
        sentinel::table,
    )
}

fn play_cluster(faults: &[String], node_timeout: Option<u64>, common: &Common) -> bool {
    println!("three primaries with a replica each");
    let (node_timeout, length) = (node_timeout.map(Duration::from_millis), Duration::from_secs(common.seconds));
    measure(
        &choose(&cluster::CASES, faults, |case| (case.name, case.what)),
        common,
        |case, is_durable| cluster::run(case, &cluster::Plan { node_timeout, length, is_durable }),
        |row| (row.name, row.outage, row.lost == (0, 0) && row.overlap.is_zero()),
        cluster::table,
    )
}

fn main() -> ExitCode {
    let options = Options::parse();
    if !are_possible() {
        return ExitCode::SUCCESS;
    }
    let is_good = match options {
        Options::Sentinel { faults, down_after, common } => play_sentinel(&faults, down_after, &common),
        Options::Cluster { faults, node_timeout, common } => play_cluster(&faults, node_timeout, &common),
    };
    if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
