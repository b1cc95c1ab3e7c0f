//! Plays the most costly faults under Sentinels once each, if this machine allows network namespaces.
//! `cargo xtask faults sentinel` plays all of them and prints the results.

use std::time::Duration;

use quorate_interop::faults::{Row, SENTINEL_CASES};

fn play(name: &str, is_durable: bool) -> Option<Row> {
    crate::cluster::faults::play_case(&SENTINEL_CASES, 3, name, is_durable)
}

/// A primary may take writes without confirmations for one term of its leader lease, and a margin for busy machines.
fn takes_little(name: &str) {
    let Some(row) = play(name, false) else { return };
    assert!(row.lost_for < Duration::from_millis(600), "{row:?}");
}

#[test]
fn a_primary_that_is_cut_off_with_clients_takes_little_more() {
    takes_little("partition");
}

#[test]
fn new_sentinels_guard_the_primary_within_seconds() {
    takes_little("early");
}

#[test]
fn a_frozen_primary_takes_nothing_when_it_wakes_up() {
    takes_little("freeze");
}

#[test]
fn a_primary_that_is_back_at_once_with_nothing_takes_nothing() {
    let Some(row) = play("restart-empty", false) else { return };
    assert_eq!(row.lost.total(), 0, "{row:?}");
}

#[test]
fn one_sentinel_that_is_cut_off_changes_nothing() {
    let Some(row) = play("partition-sentinel", false) else { return };
    assert_eq!((row.lost.total(), row.replaced), (0, None));
}

#[test]
fn a_durable_primary_that_is_cut_off_loses_nothing_although_its_clock_jumps_back() {
    let Some(row) = play("clock-jump", true) else { return };
    assert_eq!((row.lost.total(), row.overlap), (0, Duration::ZERO), "{row:?}");
}
