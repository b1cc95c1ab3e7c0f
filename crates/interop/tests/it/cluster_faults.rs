//! Plays the most costly faults of a cluster once each, if this machine allows network namespaces.
//! `cargo xtask faults cluster` plays all of them and prints the results.

use std::time::Duration;

use quorate_interop::deadline::MISSED_DEADLINE;
use quorate_interop::faults::{CLUSTER_CASES, Failure, Plan, Row, Trial, are_possible, measure_pause, run, table};

/// How long a primary that is cut off may take writes: `max-unreplicated-age`, and a margin for busy machines. This is
/// less than the node timeout of 1 s.
const TAKEN_MAX: Duration = Duration::from_millis(500);
/// How long a silent replica may stop writes, beyond the delays of the machine itself. Its link stays open for 60 s.
const PAUSE_MAX: Duration = Duration::from_secs(1);

fn play(name: &str) -> Option<Row> {
    play_in(name, false)
}

fn play_in(name: &str, is_durable: bool) -> Option<Row> {
    if !are_possible() {
        return None;
    }
    let case = CLUSTER_CASES.iter().find(|case| case.name == name).expect("the fault exists");
    let plan = Plan { timeout: None, length: Duration::from_secs(4), is_durable };
    let row = run(case, &plan).unwrap_or_else(|why| panic!("{why}\nin the case {name}"));
    print!("{}", table(std::slice::from_ref(&row), true));
    assert_eq!(row.lost.0, 0, "clients that follow redirections must lose no write");
    Some(row)
}

#[test]
fn a_primary_that_is_cut_off_with_clients_stops_and_is_replaced() {
    if let Some(row) = play("partition") {
        assert!(row.lost_for < TAKEN_MAX, "{row:?}");
    }
}

#[test]
fn a_primary_that_is_back_at_once_with_nothing_makes_nobody_empty() {
    if let Some(row) = play("restart-empty") {
        assert_eq!(row.lost, (0, 0), "{row:?}");
    }
}

#[test]
fn a_replica_that_is_cut_off_changes_nothing() {
    if let Some(row) = play("partition-replica") {
        assert_eq!((row.lost, row.replaced), ((0, 0), None));
        assert!(row.outage < row.apart + PAUSE_MAX, "{row:?}");
    }
}

#[test]
fn a_durable_primary_that_is_cut_off_loses_nothing_although_its_clock_jumps_back() {
    if let Some(row) = play_in("clock-jump", true) {
        assert_eq!((row.lost, row.overlap), ((0, 0), Duration::ZERO), "{row:?}");
    }
}

#[test]
fn with_a_profile_a_silent_primary_is_replaced_before_the_node_timeout() {
    if !are_possible() {
        return;
    }
    let none = Duration::ZERO;
    let trial = Trial { has_three_shards: false, round_trip: none, idleness: none, load_for: none };
    let pause = measure_pause(Failure::Partition, &trial).unwrap_or_else(|why| panic!("{why}"));
    assert!(pause.lost == 0 && pause.failovers > 0, "{pause:?}");
    assert!(pause.longest < Duration::from_secs(2), "{MISSED_DEADLINE}{pause:?}");
}

#[test]
fn replicas_that_vote_replace_two_of_three_primaries() {
    if let Some(row) = play_in("partition-two", true) {
        assert_eq!((row.lost, row.overlap), ((0, 0), Duration::ZERO), "{row:?}");
    }
}
