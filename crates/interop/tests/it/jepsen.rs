//! Plays each fault of a short `cargo xtask jepsen` once, if this machine allows network namespaces.

use std::path::PathBuf;
use std::time::Duration;

use quorate_interop::faults::are_possible;
use quorate_interop::jepsen::{Fault, Plan, Run, Topology, run};
use quorate_interop::peers::{Newer, newer_server};

fn play(topology: Topology, faults: Vec<Fault>, server: Option<PathBuf>) -> Option<Run> {
    if !are_possible() {
        return None;
    }
    let has_disks = faults.contains(&Fault::PowerOffAll);
    let plan = Plan {
        topology,
        length: Duration::from_secs(1),
        rate: 1000,
        faults,
        server,
        has_disks,
        spans: false,
        keeps_folder: false,
    };
    let run = run(&plan, 1).unwrap_or_else(|why| panic!("{why}"));
    println!("{run}\n{}", run.details());
    Some(run)
}

#[test]
fn durable_writes_stay_strictly_serializable_in_a_kill_a_partition_and_a_clock_jump() {
    if let Some(run) = play(Topology::Sentinel, vec![Fault::Kill, Fault::Partition, Fault::Clock], None) {
        assert!(run.is_good(), "{run}");
    }
}

#[test]
fn a_server_without_durable_writes_is_caught() {
    let Some(valkey) = newer_server(Newer::Valkey9) else { return };
    // The primary comes back without data before the operator replaces it.
    if let Some(run) = play(Topology::Replication, vec![Fault::Kill], Some(valkey)) {
        assert!(!run.report.is_clean() && !run.second_opinion.is_empty(), "{run}");
    }
}

#[test]
fn with_appendfsync_always_all_servers_may_lose_power_at_once() {
    if let Some(run) = play(Topology::Replication, vec![Fault::PowerOffAll], None) {
        assert!(run.is_good() && run.counts[0] > run.counts[2], "{run}");
    }
}
