//! Plays drawn runbooks for a primary with two replicas, with Redis 8.8 and with Quorate at the same time. Quorate must serve each
//! acknowledged write that Redis serves, and must not be down or stale for longer. A replica with files must have destroyed nothing.
//!
//! `QUORATE_RUNBOOKS` sets their number, and `QUORATE_SEED` the first seed.

mod script;
mod site;

use std::time::{Duration, Instant};

use quorate_interop::harness::fault::Fault::{Kill, Pause};
use quorate_interop::{Make, assert_in_time, await_that, setting, side_by_side, skip_unless, tests};
use script::Step::*;
use script::Strategy::{self, Cluster, Replicas, Sentinels};
use script::{FAILURE_TIMEOUT, LOG, NO_FILES, Runbook, SNAPSHOTS, Step, TOLERANCE, wait};
use site::Site;

/// A measurement ends after this time.
const LIMIT: Duration = Duration::from_secs(40);
const RETRY: Duration = Duration::from_millis(250);
/// The strategies that replace a primary by themselves.
const BOTH: &[Strategy] = &[Sentinels, Cluster];

#[derive(Debug)]
struct Outcome {
    lost: Vec<String>,
    /// The time from the last step until a write succeeds.
    down: Duration,
    /// The time from the last step until all running servers have that write.
    stale: Duration,
}

fn play(runbook: &Runbook, make: Make) -> (Outcome, Site) {
    let mut site = Site::start(make, runbook);
    for step in &runbook.steps {
        site.perform(step);
    }
    let began = Instant::now();
    let down = time_until(began, || site.takes_last_write());
    let stale = time_until(began, || !site.serves_stale_data());
    (Outcome { lost: site.lost_keys(), down, stale }, site)
}

fn time_until(began: Instant, mut holds: impl FnMut() -> bool) -> Duration {
    while began.elapsed() < LIMIT && !holds() {
        let_pass(RETRY);
    }
    began.elapsed().min(LIMIT)
}

fn let_pass(time: Duration) {
    let began = Instant::now();
    await_that("the time has passed", || began.elapsed() >= time);
}

#[test]
fn a_stopped_primary_with_files_returns_as_the_primary() {
    for (strategy, persistence) in [(Sentinels, LOG), (Cluster, SNAPSHOTS)] {
        let steps = vec![Write, Stop(0), wait(1000), TryWrite, Stop(1), Stop(2), Start(0)];
        let (outcome, _site) = play(&Runbook::new(strategy, persistence, steps), Make::Ours);
        assert_eq!(outcome.lost.len(), 0, "{strategy:?}");
        assert_in_time!(outcome.down < FAILURE_TIMEOUT, "{strategy:?} waits for a timeout");
    }
}

/// Plays a runbook whose last step leaves nothing to wait for, under all strategies at once. Returns the lost keys.
#[track_caller]
fn require_no_timeout(strategies: &[Strategy], persistence: &'static str, steps: &[Step]) -> Vec<(Strategy, String)> {
    let runbooks = strategies.iter().map(|strategy| Runbook::new(*strategy, persistence, steps.to_vec()));
    let plays = side_by_side(runbooks, |runbook| play(&runbook, Make::Ours));
    let mut lost = Vec::new();
    for (strategy, (outcome, _site)) in strategies.iter().zip(&plays) {
        assert_in_time!(outcome.stale < Duration::from_secs(8), "{strategy:?}: {outcome:?}");
        lost.extend(outcome.lost.iter().map(|key| (*strategy, key.clone())));
    }
    lost
}

/// The same, and no key may be lost.
#[track_caller]
fn require_no_loss(strategies: &[Strategy], persistence: &'static str, steps: &[Step]) {
    assert_eq!(require_no_timeout(strategies, persistence, steps), []);
}

/// A FLUSHALL is undone with a dump.
fn restore_after(mishap: &[Step]) -> Vec<Step> {
    [&[Write, BackUp, Flush, Write, Stop(0)], mishap, &[Restore, ExpectBackup, Start(0)]].concat()
}

/// The primary runs in a wrong directory for this time, and then in its own.
fn repair_after(millis: u64) -> Vec<Step> {
    let mistake = [Write, FetchForeignDump, Stop(0), BackUpDirectory, EmptyDirectory, Restore, Start(0)];
    [&mistake[..], &[wait(millis), Stop(0), RestoreDirectory, Start(0)]].concat()
}

fn then_start(steps: &[Step], hosts: &[usize]) -> Vec<Step> {
    steps.iter().cloned().chain(hosts.iter().copied().map(Start)).collect()
}

tests! {
    a_restored_directory_stays => require_no_loss(BOTH, SNAPSHOTS,
        &[Write, BackUp, BackUpDirectory, Flush, Write, Stop(0), RestoreDirectory, ExpectBackup, Start(0)]);
    a_foreign_dump_in_a_new_directory_stays =>
        require_no_loss(BOTH, SNAPSHOTS, &[Write, FetchForeignDump, Stop(0), EmptyDirectory, Restore, ExpectBackup, Start(0)]);
    a_restored_dump_stays_after_one_that_failed_to_load =>
        require_no_loss(&[Sentinels], SNAPSHOTS, &restore_after(&[FailToLoad, wait(2000)]));
    a_restored_dump_takes_the_place_of_the_append_only_file => require_no_loss(BOTH, LOG, &restore_after(&[EmptyDirectory]));
    the_latest_backup_of_a_cache_is_a_restore_too => require_no_loss(&[Sentinels], NO_FILES, &restore_after(&[]));
    the_right_directory_wins_after_a_start_in_a_wrong_one =>
        require_no_loss(&[Replicas, Sentinels, Cluster], SNAPSHOTS, &repair_after(3000));
    sentinels_also_hear_a_stop_soon_after_a_start => require_no_loss(&[Sentinels], SNAPSHOTS, &repair_after(600));

    an_empty_primary_does_not_wait_for_absent_replicas =>
        require_no_timeout(BOTH, SNAPSHOTS, &[Write, wait(1000), Stop(1), Stop(2), Cause(Kill(0)), Start(0)]);
    a_replica_does_not_wait_for_an_absent_rival => require_no_loss(&[Cluster], SNAPSHOTS,
        &then_start(&[Write, wait(1000), Stop(4), Cause(Kill(0)), Stop(2), Stop(1), Cause(Kill(3))], &[2, 0, 3, 4]));
    a_former_primary_does_not_wait_for_a_successor_that_has_ended_without_files =>
        require_no_timeout(BOTH, NO_FILES, &[Write, Stop(2), wait(2000), Cause(Kill(0)), wait(2000), Cause(Kill(1)), Start(0)]);

    a_stopped_primary_without_files_returns_as_the_primary => require_no_timeout(&[Sentinels], NO_FILES,
        &then_start(&[Write, Stop(2), Stop(0), Stop(3), Stop(4), Stop(5), Stop(1)], &[3, 4, 5, 0]));
    a_stopped_primary_without_files_keeps_the_keys_while_the_others_run =>
        require_no_loss(BOTH, NO_FILES, &[Write, wait(1000), Stop(0), Start(0)]);

    sentinels_that_restart_after_their_vote_delay_no_write => require_no_timeout(&[Sentinels], LOG,
        &then_start(&[Write, Stop(2), Stop(1), Cause(Kill(0)), wait(2000), Stop(3), Stop(4), Stop(5)], &[1, 2, 3, 4, 5, 0]));
    sentinels_that_end_delay_no_write => require_no_timeout(&[Sentinels], SNAPSHOTS,
        &[Write, BackUp, Write, Cause(Kill(4)), Cause(Kill(5)), Cause(Kill(0)), Start(0)]);
    sentinels_that_fall_silent_after_the_end_of_a_replica_delay_no_write => require_no_timeout(&[Sentinels], SNAPSHOTS,
        &[Write, Stop(2), wait(2000), Cause(Pause(3)), Cause(Pause(4)), Cause(Pause(5)), wait(2000)]);
}

#[test]
fn status_tells_how_to_repeat_a_restore_that_a_crash_has_undone() {
    let steps = vec![Write, BackUp, Flush, Write, wait(1000), Cause(Kill(0)), Restore, Start(0)];
    for strategy in BOTH {
        let (_, site) = play(&Runbook::new(*strategy, SNAPSHOTS, steps.clone()), Make::Ours);
        await_that("status has the advice", || site.status().contains("SHUTDOWN"));
    }
}

#[test]
fn the_wait_for_a_replica_at_a_stop_counts_towards_the_timeout_of_sentinels() {
    let runbook = Runbook::new(Sentinels, SNAPSHOTS, vec![Write, Cause(Pause(2)), Write, Stop(0)]);
    let (outcome, _site) = play(&runbook, Make::Ours);
    assert_in_time!(outcome.down < FAILURE_TIMEOUT - Duration::from_secs(3), "{outcome:?}");
}

/// Returns our outcome and that of Redis. Our servers print their logs if the test fails while the site lives.
fn play_beside_redis(runbook: &Runbook) -> (Outcome, Outcome, Site) {
    let mut plays = side_by_side([Make::Ours, Make::Redis88], |make| play(runbook, make));
    let (theirs, _) = plays.remove(1);
    let (ours, site) = plays.remove(0);
    (ours, theirs, site)
}

#[test]
fn a_primary_that_crashes_and_returns_empty_or_with_an_old_snapshot_ends_better_than_with_redis() {
    skip_unless!(Make::Redis88.program().is_some());
    let steps = vec![Write, Save, Write, wait(1000), Cause(Kill(0)), Start(0)];
    let without_save = Vec::from_iter(steps.iter().filter(|step| **step != Save).cloned());
    for (strategy, steps) in [(Sentinels, steps), (Cluster, without_save)] {
        let (ours, theirs, _site) = play_beside_redis(&Runbook::new(strategy, SNAPSHOTS, steps));
        assert!(ours.lost.is_empty() && !theirs.lost.is_empty(), "{strategy:?}: {ours:?}, and at Redis {theirs:?}");
    }
}

#[test]
fn no_runbook_ends_worse_than_with_redis() {
    skip_unless!(Make::Redis88.program().is_some());
    // In the two runbooks from here on, Redis waits for no timeout.
    let first: u64 = setting("QUORATE_SEED", 7);
    for seed in first..first + setting("QUORATE_RUNBOOKS", 2) {
        let runbook = Runbook::draw(seed);
        println!("seed {seed}: {runbook:?}");
        let (ours, theirs, site) = play_beside_redis(&runbook);
        println!("  Quorate {ours:.1?}\n  Redis   {theirs:.1?}");
        assert!(ours.lost.iter().all(|key| theirs.lost.contains(key)), "seed {seed} loses other writes");
        let destroyed = site.destroyed_keys();
        assert!(destroyed.is_empty() || !runbook.has_files(), "seed {seed} destroys the keys {destroyed:?}");
        assert_in_time!(ours.down <= theirs.down + TOLERANCE, "seed {seed} is down for longer");
        assert_in_time!(ours.stale <= theirs.stale + TOLERANCE, "seed {seed} is stale for longer");
    }
}
