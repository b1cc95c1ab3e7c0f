//! Plays each fault of a short `cargo xtask jepsen` once, if this machine allows network namespaces.

use std::time::Duration;

use quorate_interop::Make;
use quorate_interop::faults::are_possible;
use quorate_interop::jepsen::{Fault, Mistake, Plan, Run, Topology, run};

fn plan(topology: Topology, faults: Vec<Fault>) -> Plan {
    let (length, has_disks) = (Duration::from_secs(1), faults.contains(&Fault::PowerOffAll));
    Plan {
        topology,
        length,
        rate: 1000,
        faults,
        server: None,
        has_disks,
        spans: false,
        planted: None,
        keeps_folder: false,
    }
}

fn play(plan: &Plan, seed: u64) -> Option<Run> {
    if !are_possible() {
        return None;
    }
    let run = run(plan, seed).unwrap_or_else(|why| panic!("{why}"));
    println!("{run}\n{}", run.details());
    Some(run)
}

#[test]
fn durable_writes_stay_strictly_serializable_in_a_kill_a_partition_and_a_clock_jump() {
    if let Some(run) = play(&plan(Topology::Sentinel, vec![Fault::Kill, Fault::Partition, Fault::Clock]), 1) {
        assert!(run.is_good(), "{run}");
    }
}

#[test]
fn a_server_without_durable_writes_is_caught() {
    let Some(valkey) = Make::Valkey.program() else { return };
    // The primary comes back without data before the operator replaces it.
    if let Some(run) = play(&Plan { server: Some(valkey), ..plan(Topology::Replication, vec![Fault::Kill]) }, 1) {
        assert!(!run.report.is_clean() && !run.second_opinion.is_empty(), "{run}");
    }
}

#[test]
fn with_appendfsync_always_all_servers_may_lose_power_at_once() {
    if let Some(run) = play(&plan(Topology::Replication, vec![Fault::PowerOffAll]), 1) {
        assert!(run.is_good() && run.counts[0] > run.counts[2], "{run}");
    }
}

#[test]
fn transfers_over_shards_stay_strictly_serializable_and_those_without_watch_are_caught() {
    let plan = Plan { spans: true, length: Duration::from_secs(3), ..plan(Topology::Cluster, vec![Fault::Migration]) };
    let Some(run) = play(&plan, 1) else { return };
    assert!(run.is_good() && run.audits.transfers.iter().all(|count| *count > 0), "{run}");

    let planted = play(&Plan { planted: Some(Mistake::NoWatch), ..plan }, 2).unwrap();
    assert!(!planted.report.is_clean() && planted.audits.wrong > 0, "{planted}");
}
