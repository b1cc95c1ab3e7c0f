//! Plays the most costly faults of a cluster and under Sentinels once each, if this machine allows network namespaces.
//! `cargo xtask faults` plays all of them and prints the results.

use std::time::Duration;

use clap::Parser as _;
use quorate_interop::deadline::MISSED_DEADLINE;
use quorate_interop::faults::{CLUSTER_CASES, Case, Failure, Row, SENTINEL_CASES, Trial};
use quorate_interop::harness::are_possible;
use quorate_interop::{skip_unless, tests};

/// How long a silent replica may stop writes, beyond the delays of the machine itself. Its link stays open for 60 s.
const PAUSE_MAX: Duration = Duration::from_secs(1);

struct Suite {
    cases: &'static [Case],
    /// The duration of a fault.
    seconds: u64,
    /// How long a primary that is cut off may take writes. It has a margin for busy machines.
    loss_max: Duration,
}

/// `max-unreplicated-age` limits the loss. It is less than the node timeout of 1 s.
const CLUSTER: &Suite = &Suite { cases: &CLUSTER_CASES, seconds: 4, loss_max: Duration::from_millis(500) };
/// One term of the leader lease limits the loss.
const SENTINELS: &Suite = &Suite { cases: &SENTINEL_CASES, seconds: 3, loss_max: Duration::from_millis(600) };

/// Plays a case, and checks its result. Clients that follow redirections, or ask the Sentinels, must lose no write.
fn play(suite: &Suite, name: &str, is_durable: bool, is_good: impl Fn(&Row) -> bool) {
    skip_unless!(are_possible());
    let case = suite.cases.iter().find(|case| case.name == name).expect("the fault exists");
    let row = case.play(Duration::from_secs(suite.seconds), is_durable);
    let row = row.unwrap_or_else(|why| panic!("{why}\nin the case {name}"));
    println!("{row:?}");
    assert_eq!(row.lost.roaming, 0, "clients that look for the primary must lose no write");
    assert!(is_good(&row), "{row:?}");
}

fn takes_little(suite: &Suite, name: &str) {
    play(suite, name, false, |row| row.lost_for < suite.loss_max);
}

fn loses_nothing(suite: &Suite, name: &str) {
    play(suite, name, false, |row| row.lost.total() == 0);
}

/// With durable writes, no two servers may lead at once either.
fn stays_durable(suite: &Suite, name: &str) {
    play(suite, name, true, |row| row.lost.total() == 0 && row.overlap.is_zero());
}

tests! {
    a_node_that_is_cut_off_with_clients_stops_and_is_replaced => takes_little(CLUSTER, "partition");
    a_node_that_is_back_at_once_with_nothing_makes_nobody_empty => loses_nothing(CLUSTER, "restart-empty");
    a_durable_node_that_is_cut_off_loses_nothing_although_its_clock_jumps_back => stays_durable(CLUSTER, "clock-jump");
    replicas_that_vote_replace_two_of_three_primaries => stays_durable(CLUSTER, "partition-two");

    a_primary_that_is_cut_off_with_clients_takes_little_more => takes_little(SENTINELS, "partition");
    new_sentinels_guard_the_primary_within_seconds => takes_little(SENTINELS, "early");
    a_frozen_primary_takes_nothing_when_it_wakes_up => takes_little(SENTINELS, "freeze");
    a_primary_that_is_back_at_once_with_nothing_takes_nothing => loses_nothing(SENTINELS, "restart-empty");
    a_durable_primary_that_is_cut_off_loses_nothing_although_its_clock_jumps_back =>
        stays_durable(SENTINELS, "clock-jump");
    one_sentinel_that_is_cut_off_changes_nothing =>
        play(SENTINELS, "partition-sentinel", false, |row| row.lost.total() == 0 && row.replaced.is_none());
}

#[test]
fn a_replica_that_is_cut_off_changes_nothing() {
    let is_calm = |row: &Row| row.replaced.is_none() && row.outage < row.apart + PAUSE_MAX;
    play(CLUSTER, "partition-replica", false, |row| row.lost.total() == 0 && is_calm(row));
}

#[test]
fn with_a_profile_a_silent_primary_is_replaced_before_the_node_timeout() {
    skip_unless!(are_possible());
    let pause = Trial::parse_from(["profile"]).play(Failure::Partition).unwrap_or_else(|why| panic!("{why}"));
    assert!(pause.lost == 0 && pause.failovers > 0, "{pause:?}");
    assert!(pause.longest < Duration::from_secs(2), "{MISSED_DEADLINE}{pause:?}");
}
