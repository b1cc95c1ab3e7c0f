//! `cargo xtask faults`: plays real network faults and prints the results.

use std::process::ExitCode;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Args, Parser};
use quorate_interop::faults::{are_possible, cluster, sentinel};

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
}

/// Plays the chosen cases. Returns the rows, and whether all runs succeeded.
fn play<C, R: std::fmt::Debug>(
    cases: &[C],
    chosen: &[String],
    runs: usize,
    describe: impl Fn(&C) -> (&'static str, &'static str),
    run: impl Fn(&C) -> Result<R, String>,
) -> (Vec<R>, bool) {
    let (mut rows, mut is_whole) = (Vec::new(), true);
    for case in cases {
        let (name, what) = describe(case);
        if !chosen.is_empty() && !chosen.iter().any(|one| one == name) {
            continue;
        }
        eprintln!("{name}: {what}");
        for number in 1..=runs {
            match run(case) {
                Ok(row) => {
                    eprintln!("  run {number}: {row:?}");
                    rows.push(row);
                }
                Err(why) => {
                    is_whole = false;
                    eprintln!("  run {number}: FAILED {why}");
                }
            }
        }
    }
    (rows, is_whole)
}

fn main() -> ExitCode {
    let options = Options::parse();
    if !are_possible() {
        return ExitCode::SUCCESS;
    }
    let is_whole = match options {
        Options::Sentinel { faults, down_after, common } => {
            let length = Duration::from_secs(common.seconds);
            let plan =
                sentinel::Plan { down_after: Duration::from_millis(down_after), length, is_durable: common.durable };
            let describe = |case: &sentinel::Case| (case.name, case.what);
            let run = |case: &sentinel::Case| sentinel::run(case, &plan);
            let (rows, is_whole) = play(&sentinel::CASES, &faults, common.runs, describe, run);
            println!("down-after-milliseconds {down_after}; faults that are undone later last {} s\n", common.seconds);
            print!("{}", sentinel::table(&rows));
            is_whole && (!common.durable || rows.iter().all(|row| row.lost == (0, 0) && row.overlap.is_zero()))
        }
        Options::Cluster { faults, node_timeout, common } => {
            let length = Duration::from_secs(common.seconds);
            let plan = cluster::Plan {
                node_timeout: node_timeout.map(Duration::from_millis),
                length,
                is_durable: common.durable,
            };
            let describe = |case: &cluster::Case| (case.name, case.what);
            let run = |case: &cluster::Case| cluster::run(case, &plan);
            let (rows, is_whole) = play(&cluster::CASES, &faults, common.runs, describe, run);
            println!("three primaries with a replica each; faults that are undone later last {} s\n", common.seconds);
            print!("{}", cluster::table(&rows));
            is_whole && (!common.durable || rows.iter().all(|row| row.lost == (0, 0) && row.overlap.is_zero()))
        }
    };
    if is_whole { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
