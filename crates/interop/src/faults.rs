//! Tests deployments under real network faults. Each node has a host of its own, which is a network namespace. No
//! process is notified of a fault.
//!
//! `lan.rs` connects and disconnects the hosts, `hosts.rs` runs one process on each host, `hardware.rs` disturbs its
//! clock and its disk, and `disk.rs` gives it a disk that can lose power. `deployment.rs` starts the servers and
//! Sentinels of a topology, `health.rs` tells whether they work together, and `fault.rs` lists all that can happen to
//! them. `journal.rs` records all that as shell commands. The Jepsen test and the operator days use these, too.
//!
//! `suite.rs` measures the faults in `cases.rs` with the clients of `written.rs`, and `table.rs` prints the results.
//! `pauses.rs` does the same for a deployment with a profile, and `load.rs` takes its processor time.

mod cases;
pub(crate) mod deployment;
mod disk;
pub(crate) mod fault;
mod hardware;
pub(crate) mod health;
mod hosts;
pub(crate) mod journal;
mod lan;
mod latency;
mod load;
mod pauses;
mod suite;
mod table;
mod written;

pub use cases::{CLUSTER_CASES, Case, SENTINEL_CASES};
pub use deployment::Topology;
pub use disk::Disk;
pub use hardware::SlowDisk;
pub use lan::Lan;
pub(crate) use lan::run as run_program;
pub use pauses::{Failure, Pause, Trial, measure_pause};
pub use suite::{Plan, Row, run};
pub use table::{growth_table, pause_table, table};

/// Whether this process can create hosts; if not, prints the reason.
pub fn are_possible() -> bool {
    match Lan::create(2) {
        Ok(_) => true,
        Err(why) => {
            println!("SKIPPED network faults: {why}");
            false
        }
    }
}
