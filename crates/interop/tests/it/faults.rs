//! Plays the most costly faults of a cluster and under Sentinels once each, if this machine allows network namespaces.
//! `cargo xtask faults` plays all of them and prints the results.

use std::time::Duration;

use clap::Parser as _;
use quorate_interop::deadline::MISSED_DEADLINE;
use quorate_interop::faults::{CLUSTER_CASES, Failure, Row, SENTINEL_CASES, Trial};
use quorate_interop::harness::are_possible;
use quorate_interop::{skip_unless, tests};

use self::Suite::{Cluster, Sentinels};

/// How long a silent replica may stop writes, beyond the delays of the machine itself. Its link stays open for 60 s.
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
enum Suite {
    Cluster,
    Sentinels,
}

/// Plays a case, and checks its result. Clients that follow redirections, or ask the Sentinels, must lose no write.
fn play(suite: Suite, name: &str, is_durable: bool, is_good: impl Fn(&Row) -> bool) {
    skip_unless!(are_possible());
    let (cases, seconds) = match suite {
        Cluster => (&CLUSTER_CASES[..], 4),
        Sentinels => (&SENTINEL_CASES[..], 3),
    };
    let case = cases.iter().find(|case| case.name == name).expect("the fault exists");
    let row = case.play(Duration::from_secs(seconds), is_durable);
    let row = row.unwrap_or_else(|why| panic!("{why}\nin the case {name}"));
    println!("{row:?}");
    assert_eq!(row.lost.roaming, 0, "clients that look for the primary must lose no write");
    assert!(is_good(&row), "{row:?}");
}

/// A primary that is cut off may take writes for `max-unreplicated-age`, which is less than the node timeout of 1 s. Under Sentinels,
/// it may for one term of its leader lease. Both limits have a margin for busy machines.
fn takes_little(suite: Suite, name: &str) {
    let millis = match suite {
        Cluster => 500,
        Sentinels => 600,
    };
    play(suite, name, false, |row| row.lost_for < Duration::from_millis(millis));
}

fn loses_nothing(suite: Suite, name: &str) {
    play(suite, name, false, |row| row.lost.total() == 0);
}

/// With durable writes, no two servers may lead at once either.
fn stays_durable(suite: Suite, name: &str) {
    play(suite, name, true, |row| row.lost.total() == 0 && row.overlap.is_zero());
}

tests! {
    a_node_that_is_cut_off_with_clients_stops_and_is_replaced => takes_little(Cluster, "partition");
    a_node_that_is_back_at_once_with_nothing_makes_nobody_empty => loses_nothing(Cluster, "restart-empty");
    a_durable_node_that_is_cut_off_loses_nothing_although_its_clock_jumps_back => stays_durable(Cluster, "clock-jump");
    replicas_that_vote_replace_two_of_three_primaries => stays_durable(Cluster, "partition-two");

    a_primary_that_is_cut_off_with_clients_takes_little_more => takes_little(Sentinels, "partition");
    new_sentinels_guard_the_primary_within_seconds => takes_little(Sentinels, "early");
    a_frozen_primary_takes_nothing_when_it_wakes_up => takes_little(Sentinels, "freeze");
    a_primary_that_is_back_at_once_with_nothing_takes_nothing => loses_nothing(Sentinels, "restart-empty");
    a_durable_primary_that_is_cut_off_loses_nothing_although_its_clock_jumps_back =>
        stays_durable(Sentinels, "clock-jump");
}

#[test]
fn a_replica_that_is_cut_off_changes_nothing() {
    let is_calm = |row: &Row| row.replaced.is_none() && row.outage < row.apart + PAUSE_MAX;
    play(Cluster, "partition-replica", false, |row| row.lost.total() == 0 && is_calm(row));
}

#[test]
fn one_sentinel_that_is_cut_off_changes_nothing() {
    play(Sentinels, "partition-sentinel", false, |row| row.lost.total() == 0 && row.replaced.is_none());
}

#[test]
fn with_a_profile_a_silent_primary_is_replaced_before_the_node_timeout() {
    skip_unless!(are_possible());
    let pause = Trial::parse_from(["profile"]).play(Failure::Partition).unwrap_or_else(|why| panic!("{why}"));
    assert!(pause.lost == 0 && pause.failovers > 0, "{pause:?}");
    assert!(pause.longest < Duration::from_secs(2), "{MISSED_DEADLINE}{pause:?}");
}
