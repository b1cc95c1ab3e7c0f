//! Plays each fault of a short `cargo xtask jepsen` once, if this machine allows network namespaces.

use clap::Parser as _;
use quorate_interop::Make;
use quorate_interop::harness::are_possible;
use quorate_interop::jepsen::{Options, Run};

/// Plays a run with the options in `line`, and in `more` those that may have spaces.
fn play(line: &str, more: &[&str], seed: u64) -> Option<Run> {
    let options = Options::parse_from(["jepsen"].into_iter().chain(line.split(' ')).chain(more.iter().copied()));
    let run = are_possible().then(|| options.play(seed))?.unwrap_or_else(|why| panic!("{why}"));
    println!("{run}");
    Some(run)
}

#[test]
fn durable_writes_stay_strictly_serializable_in_a_kill_a_partition_and_a_clock_jump() {
    let Some(run) = play("--topology sentinel --seconds 1 --faults kill,partition,clock", &[], 1) else { return };
    assert!(run.is_good(), "{run}");
}

#[test]
fn a_server_without_durable_writes_is_caught() {
    let Some(valkey) = Make::Valkey.program() else { return };
    // The primary comes back without data before the operator replaces it.
    let line = "--topology replication --seconds 1 --faults kill --server";
    let Some(run) = play(line, &[valkey.to_str().unwrap()], 1) else { return };
    assert!(!run.report.is_clean() && !run.second_opinion.is_empty(), "{run}");
}

#[test]
fn with_appendfsync_always_all_servers_may_lose_power_at_once() {
    let Some(run) = play("--topology replication --seconds 1 --faults power-off-all --disks", &[], 1) else { return };
    assert!(run.is_good() && run.counts[0] > run.counts[2], "{run}");
}

#[test]
fn transfers_over_shards_stay_strictly_serializable_and_those_without_watch_are_caught() {
    let line = "--topology cluster --seconds 3 --faults migration --plain";
    let Some(run) = play(line, &[], 1) else { return };
    assert!(run.is_good() && run.audits.transfers.iter().all(|count| *count > 0), "{run}");
    assert!(!run.faults[0].contains("migration of 0 slots"), "{:?}", run.faults);

    let planted = play(line, &["--plant", "no-watch"], 2).unwrap();
    assert!(!planted.report.is_clean() && planted.audits.wrong > 0, "{planted}");
}
