//! Plays drawn runbooks for a primary with two replicas, with Redis 8.8 and with Quorate at the same time. Quorate must serve each
//! acknowledged write that Redis serves, and must not be down or stale for longer. A replica with files must have destroyed nothing.
//!
//! `QUORATE_RUNBOOKS` sets their number, and `QUORATE_SEED` the first seed.

mod script;
mod site;

use std::time::{Duration, Instant};

use quorate_interop::{Make, assert_in_time, await_that, setting, side_by_side, skip_unless};
use script::Step::*;
use script::Strategy::{self, Cluster, Replicas, Sentinels};
use script::{FAILURE_TIMEOUT, LOG, NO_FILES, Runbook, SNAPSHOTS, Step, TOLERANCE};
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
        site.perform(*step);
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

fn pause(millis: u64) -> Step {
    Pause(Duration::from_millis(millis))
}

#[test]
fn a_stopped_primary_with_files_returns_as_the_primary() {
    for (strategy, persistence) in [(Sentinels, LOG), (Cluster, SNAPSHOTS)] {
        let steps = vec![Write, Stop(0), pause(1000), TryWrite, Stop(1), Stop(2), Start(0)];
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

#[test]
fn a_restored_directory_and_a_foreign_dump_in_a_new_one_stay() {
    let steps = [Write, BackUp, BackUpDirectory, Flush, Write, Stop(0), RestoreDirectory, ExpectBackup, Start(0)];
    require_no_loss(BOTH, SNAPSHOTS, &steps);
    let steps = [Write, FetchForeignDump, Stop(0), EmptyDirectory, Restore, ExpectBackup, Start(0)];
    require_no_loss(BOTH, SNAPSHOTS, &steps);
}

#[test]
fn a_restored_dump_stays() {
    let restore_after = |mishap: &[Step]| {
        [&[Write, BackUp, Flush, Write, Stop(0)], mishap, &[Restore, ExpectBackup, Start(0)]].concat()
    };
    require_no_loss(&[Sentinels], SNAPSHOTS, &restore_after(&[FailToLoad, pause(2000)]));
    // The dump takes the place of the append-only file.
    require_no_loss(BOTH, LOG, &restore_after(&[EmptyDirectory]));
    // The latest backup of a cache is a restore, too.
    require_no_loss(&[Sentinels], NO_FILES, &restore_after(&[]));
}

#[test]
fn the_right_directory_wins_after_a_start_in_a_wrong_one() {
    let mistake = [Write, FetchForeignDump, Stop(0), BackUpDirectory, EmptyDirectory, Restore, Start(0)];
    let repair_after = |millis| [&mistake[..], &[pause(millis), Stop(0), RestoreDirectory, Start(0)]].concat();
    require_no_loss(&[Replicas, Sentinels, Cluster], SNAPSHOTS, &repair_after(3000));
    // Sentinels also hear a stop soon after a start.
    require_no_loss(&[Sentinels], SNAPSHOTS, &repair_after(600));
}

#[test]
fn status_tells_how_to_repeat_a_restore_that_a_crash_has_undone() {
    let steps = vec![Write, BackUp, Flush, Write, pause(1000), Kill(0), Restore, Start(0)];
    for strategy in BOTH {
        let (_, site) = play(&Runbook::new(*strategy, SNAPSHOTS, steps.clone()), Make::Ours);
        await_that("status has the advice", || site.status().contains("SHUTDOWN"));
    }
}

#[test]
fn no_server_waits_for_an_absent_one() {
    // An empty primary does not wait for its replicas.
    require_no_timeout(BOTH, SNAPSHOTS, &[Write, pause(1000), Stop(1), Stop(2), Kill(0), Start(0)]);
    // Its replica does not wait for a rival.
    let stops = [Write, pause(1000), Stop(4), Kill(0), Stop(2), Stop(1), Kill(3)];
    require_no_loss(&[Cluster], SNAPSHOTS, &[&stops[..], &[2, 0, 3, 4].map(Start)].concat());
    // A former primary does not wait for a successor that has ended without files.
    require_no_timeout(BOTH, NO_FILES, &[Write, Stop(2), pause(2000), Kill(0), pause(2000), Kill(1), Start(0)]);
}

#[test]
fn a_stopped_primary_without_files_returns_as_the_primary() {
    let steps = [&[Write][..], &[2, 0, 3, 4, 5, 1].map(Stop), &[3, 4, 5, 0].map(Start)].concat();
    require_no_timeout(&[Sentinels], NO_FILES, &steps);
    // While the others run, it also keeps the keys.
    require_no_loss(BOTH, NO_FILES, &[Write, pause(1000), Stop(0), Start(0)]);
}

#[test]
fn sentinels_that_restart_end_or_fall_silent_delay_no_write() {
    // These have voted before their restart.
    let stops = [Write, Stop(2), Stop(1), Kill(0), pause(2000), Stop(3), Stop(4), Stop(5)];
    require_no_timeout(&[Sentinels], LOG, &[&stops[..], &[1, 2, 3, 4, 5, 0].map(Start)].concat());
    require_no_timeout(&[Sentinels], SNAPSHOTS, &[Write, BackUp, Write, Kill(4), Kill(5), Kill(0), Start(0)]);
    // A replica that had ended before their silence must not stop the writes.
    let steps = [Write, Stop(2), pause(2000), Freeze(3), Freeze(4), Freeze(5), pause(2000)];
    require_no_timeout(&[Sentinels], SNAPSHOTS, &steps);
}

#[test]
fn the_wait_for_a_replica_at_a_stop_counts_towards_the_timeout_of_sentinels() {
    let runbook = Runbook::new(Sentinels, SNAPSHOTS, vec![Write, Freeze(2), Write, Stop(0)]);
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
    let steps = vec![Write, Save, Write, pause(1000), Kill(0), Start(0)];
    let without_save = Vec::from_iter(steps.iter().copied().filter(|step| *step != Save));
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
