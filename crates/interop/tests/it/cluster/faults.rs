//! Plays the most costly faults of a cluster once each, if this machine allows network namespaces.
//! `cargo xtask faults cluster` plays all of them and prints the results.

use std::time::Duration;

use clap::Parser as _;
use quorate_interop::deadline::MISSED_DEADLINE;
use quorate_interop::faults::{CLUSTER_CASES, Case, Failure, Row, Trial, are_possible};

/// How long a primary that is cut off may take writes: `max-unreplicated-age`, and a margin for busy machines. This is
/// less than the node timeout of 1 s.
const TAKEN_MAX: Duration = Duration::from_millis(500);
/// How long a silent replica may stop writes, beyond the delays of the machine itself. Its link stays open for 60 s.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Plays a case for so many seconds. Clients that follow redirections, or ask the Sentinels, must lose no write.
pub(crate) fn play_case(cases: &[Case], seconds: u64, name: &str, is_durable: bool) -> Option<Row> {
    let case = cases.iter().find(|case| case.name == name).expect("the fault exists");
    let row = are_possible().then(|| case.play(Duration::from_secs(seconds), is_durable))?;
    let row = row.unwrap_or_else(|why| panic!("{why}\nin the case {name}"));
    println!("{row:?}");
    assert_eq!(row.lost.roaming, 0, "clients that look for the primary must lose no write");
    Some(row)
}

/// Checks the result of a case, if this machine can play it.
fn play(name: &str, is_durable: bool, is_good: impl Fn(&Row) -> bool) {
    let Some(row) = play_case(&CLUSTER_CASES, 4, name, is_durable) else { return };
    assert!(is_good(&row), "{row:?}");
}

#[test]
fn a_primary_that_is_cut_off_with_clients_stops_and_is_replaced() {
    play("partition", false, |row| row.lost_for < TAKEN_MAX);
}

#[test]
fn a_primary_that_is_back_at_once_with_nothing_makes_nobody_empty() {
    play("restart-empty", false, |row| row.lost.total() == 0);
}

#[test]
fn a_replica_that_is_cut_off_changes_nothing() {
    let is_calm = |row: &Row| row.replaced.is_none() && row.outage < row.apart + PAUSE_MAX;
    play("partition-replica", false, |row| row.lost.total() == 0 && is_calm(row));
}

#[test]
fn a_durable_primary_that_is_cut_off_loses_nothing_although_its_clock_jumps_back() {
    play("clock-jump", true, |row| row.lost.total() == 0 && row.overlap.is_zero());
}

#[test]
fn with_a_profile_a_silent_primary_is_replaced_before_the_node_timeout() {
    if !are_possible() {
        return;
    }
    let pause = Trial::parse_from(["profile"]).play(Failure::Partition).unwrap_or_else(|why| panic!("{why}"));
    assert!(pause.lost == 0 && pause.failovers > 0, "{pause:?}");
    assert!(pause.longest < Duration::from_secs(2), "{MISSED_DEADLINE}{pause:?}");
}

#[test]
fn replicas_that_vote_replace_two_of_three_primaries() {
    play("partition-two", true, |row| row.lost.total() == 0 && row.overlap.is_zero());
}
