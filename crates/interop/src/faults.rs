//! `cargo xtask faults`: measures what clients see of single faults. docs/internals/faults.md is the manual.
//!
//! `suite.rs` plays the faults in `cases.rs` with [`crate::writers`], and `table.rs` prints the results.
//! `pauses.rs` does the same for a deployment with a profile, and `load.rs` takes its processor time.

mod cases;
mod load;
mod pauses;
mod suite;
mod table;

use std::time::Duration;

use clap::builder::PossibleValuesParser;

pub use self::cases::{CLUSTER_CASES, Case, SENTINEL_CASES};
pub use self::load::Load;
pub use self::pauses::{Failure, Pause, Trial};
pub use self::suite::{Row, WriteCounts};
use self::table::table;
use crate::harness::are_possible;
use crate::harness::runs::{Score, Verdict, play_all, seconds};

/// Test Sentinel or Cluster under real network faults. Each node gets a temporary network namespace.
#[derive(clap::Subcommand)]
pub enum Options {
    /// Test a primary, two replicas and three Sentinels.
    Sentinel {
        /// Faults to play (default: all).
        #[arg(value_parser = PossibleValuesParser::new(SENTINEL_CASES.map(|case| case.name)))]
        faults: Vec<String>,
        /// `down-after-milliseconds` of the Sentinels.
        #[arg(long, default_value_t = 1000)]
        down_after: u64,
        #[command(flatten)]
        suite: Suite,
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
        suite: Suite,
    },
    /// Measure the pause of writes in a deployment with `profile store`.
    Profile(Trial),
}

#[derive(clap::Args)]
pub struct Suite {
    /// Number of runs of each fault.
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Duration of a fault that is undone later, in seconds.
    #[arg(long = "seconds", value_name = "SECONDS", value_parser = seconds, default_value = "5")]
    length: Duration,
    /// Use `sync-replication yes`, and fail if a write is lost or two servers lead at once.
    #[arg(long)]
    durable: bool,
    /// Number of runs at the same time. Too many of them starve each other.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
}

impl Options {
    pub fn run(self) -> Score {
        match self {
            _ if !are_possible() => Score::default(),
            Options::Sentinel { faults, down_after, suite } => {
                println!("down-after-milliseconds {down_after}");
                suite.run(&SENTINEL_CASES, &faults, Some(down_after))
            }
            Options::Cluster { faults, node_timeout, suite } => {
                println!("three primaries with a replica each");
                suite.run(&CLUSTER_CASES, &faults, node_timeout)
            }
            Options::Profile(trial) => trial.run(),
        }
    }
}

impl Suite {
    /// Plays the chosen cases, or all, and prints the table. `timeout` replaces those of the cases.
    fn run(&self, cases: &[Case], chosen: &[String], timeout: Option<u64>) -> Score {
        let mut runs = Vec::new();
        for case in cases.iter().filter(|case| chosen.is_empty() || chosen.iter().any(|name| name == case.name)) {
            println!("{}: {}", case.name, case.what);
            let case = Case { timeout: timeout.map_or(case.timeout, Duration::from_millis), ..*case };
            runs.extend((1..=self.runs).map(|number| (format!("{}, run {number}", case.name), case)));
        }
        let (rows, score) = play_all(self.jobs, runs, |case| {
            let row = case.play(self.length, self.durable)?;
            let is_good = !self.durable || row.lost.total() == 0 && row.overlap.is_zero();
            Ok(Verdict { is_good, text: format!("{row:?}"), result: row })
        });
        println!("faults that are undone later last {} s\n", self.length.as_secs());
        println!("{}", table(&rows, cases[0].is_for_cluster()));
        score
    }
}
