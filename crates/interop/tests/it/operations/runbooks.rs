//! Plays drawn runbooks for a primary with two replicas, with Redis 8.8 and with Quorate at the same time. Quorate must serve each
//! acknowledged write that Redis serves, and must not be down or stale for longer. A replica with files must have destroyed nothing.
//!
//! `QUORATE_RUNBOOKS` sets their number, and `QUORATE_SEED` the first seed.

mod script;
mod site;

use std::time::{Duration, Instant};

use quorate_interop::{Make, await_that, setting};
use script::Step::*;
use script::{Runbook, Step, Strategy, TOLERANCE};
use site::Site;

/// A measurement ends after this time.
const LIMIT: Duration = Duration::from_secs(40);
const RETRY: Duration = Duration::from_millis(250);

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
        let asked = Instant::now();
        await_that("the client tries again", || asked.elapsed() >= RETRY);
    }
    began.elapsed().min(LIMIT)
}

#[test]
fn a_stopped_primary_with_files_returns_as_the_primary() {
    for (strategy, persistence) in [(Strategy::Sentinels, "appendonly yes"), (Strategy::Cluster, "save 3600 1")] {
        let steps = vec![Write, Stop(0), Pause(Duration::from_secs(1)), TryWrite, Stop(1), Stop(2), Start(0)];
        let runbook = Runbook::new(strategy, persistence, steps);
        let (outcome, _site) = play(&runbook, Make::Ours);
        assert_eq!(outcome.lost.len(), 0, "{strategy:?}");
        quorate_interop::assert_in_time!(outcome.down < script::FAILURE_TIMEOUT, "{strategy:?} waits for a timeout");
    }
}

/// Plays a runbook whose last step leaves nothing to wait for.
fn require_no_timeout(strategy: Strategy, persistence: &'static str, steps: &[Step]) -> Outcome {
    let (outcome, _site) = play(&Runbook::new(strategy, persistence, steps.to_vec()), Make::Ours);
    quorate_interop::assert_in_time!(outcome.stale < Duration::from_secs(8), "{strategy:?}: {outcome:?}");
    outcome
}

/// The same under each strategy, and no key may be lost.
fn require_no_loss(strategies: &[Strategy], persistence: &'static str, steps: &[Step]) {
    for strategy in strategies {
        assert_eq!(require_no_timeout(*strategy, persistence, steps).lost, [""; 0], "{strategy:?}");
    }
}

#[test]
fn a_restored_directory_stays() {
    let steps = [Write, BackUp, BackUpDirectory, Flush, Write, Stop(0), RestoreDirectory, ExpectBackup, Start(0)];
    require_no_loss(&[Strategy::Sentinels, Strategy::Cluster], "save 3600 1", &steps);
}

#[test]
fn a_foreign_dump_in_a_new_directory_stays() {
    let steps = [Write, FetchForeignDump, Stop(0), EmptyDirectory, Restore, ExpectBackup, Start(0)];
    require_no_loss(&[Strategy::Sentinels, Strategy::Cluster], "save 3600 1", &steps);
}

#[test]
fn the_right_directory_wins_after_a_start_in_a_wrong_one() {
    let mistake = [Write, FetchForeignDump, Stop(0), BackUpDirectory, EmptyDirectory, Restore, Start(0)];
    let repair = [Pause(Duration::from_secs(3)), Stop(0), RestoreDirectory, Start(0)];
    require_no_loss(
        &[Strategy::Replicas, Strategy::Sentinels, Strategy::Cluster],
        "save 3600 1",
        &[&mistake[..], &repair].concat(),
    );
}

#[test]
fn a_restore_stays_after_a_start_that_has_failed_to_load() {
    let steps = [Write, BackUp, Flush, Write, Stop(0), FailToLoad, Pause(Duration::from_secs(2))];
    let steps = [&steps[..], &[Restore, ExpectBackup, Start(0)]].concat();
    require_no_loss(&[Strategy::Sentinels], "save 3600 1", &steps);
}

#[test]
fn sentinels_hear_a_stop_soon_after_a_start() {
    let mistake = [Write, FetchForeignDump, Stop(0), BackUpDirectory, EmptyDirectory, Restore, Start(0)];
    let repair = [Pause(Duration::from_millis(600)), Stop(0), RestoreDirectory, Start(0)];
    require_no_loss(&[Strategy::Sentinels], "save 3600 1", &[&mistake[..], &repair].concat());
}

#[test]
fn sentinels_that_have_voted_before_their_restart_delay_no_write() {
    let stops = [Write, Stop(2), Stop(1), Kill(0), Pause(Duration::from_secs(2)), Stop(3), Stop(4), Stop(5)];
    let starts = [Start(1), Start(2), Start(3), Start(4), Start(5), Start(0)];
    require_no_timeout(Strategy::Sentinels, "appendonly yes", &[&stops[..], &starts].concat());
}

#[test]
fn a_dump_in_the_place_of_the_append_only_file_stays() {
    let steps = [Write, BackUp, Flush, Write, Stop(0), EmptyDirectory, Restore, ExpectBackup, Start(0)];
    require_no_loss(&[Strategy::Sentinels, Strategy::Cluster], "appendonly yes", &steps);
}

#[test]
fn status_tells_how_to_repeat_a_restore_that_a_crash_has_undone() {
    let steps = vec![Write, BackUp, Flush, Write, Pause(Duration::from_secs(1)), Kill(0), Restore, Start(0)];
    for strategy in [Strategy::Sentinels, Strategy::Cluster] {
        let (_, site) = play(&Runbook::new(strategy, "save 3600 1", steps.clone()), Make::Ours);
        await_that("status has the advice", || site.status().contains("SHUTDOWN"));
    }
}

#[test]
fn the_latest_backup_of_a_cache_is_a_restore_too() {
    let steps = [Write, BackUp, Flush, Write, Stop(0), Restore, ExpectBackup, Start(0)];
    require_no_loss(&[Strategy::Sentinels], "save \"\"", &steps);
}

#[test]
fn an_empty_primary_does_not_wait_for_absent_replicas() {
    let steps = [Write, Pause(Duration::from_secs(1)), Stop(1), Stop(2), Kill(0), Start(0)];
    for strategy in [Strategy::Sentinels, Strategy::Cluster] {
        require_no_timeout(strategy, "save 3600 1", &steps);
    }
}

#[test]
fn the_replica_of_an_empty_primary_does_not_wait_for_an_absent_rival() {
    let steps = [Write, Pause(Duration::from_secs(1)), Stop(4), Kill(0), Stop(2), Stop(1), Kill(3)];
    let starts = [Start(2), Start(0), Start(3), Start(4)];
    require_no_loss(&[Strategy::Cluster], "save 3600 1", &[&steps[..], &starts].concat());
}

#[test]
fn a_former_primary_does_not_wait_for_a_successor_that_has_ended_without_files() {
    let pause = Pause(Duration::from_secs(2));
    for strategy in [Strategy::Sentinels, Strategy::Cluster] {
        require_no_timeout(strategy, "save \"\"", &[Write, Stop(2), pause, Kill(0), pause, Kill(1), Start(0)]);
    }
}

#[test]
fn a_stopped_primary_without_files_returns_as_the_primary() {
    let stops = [Write, Stop(2), Stop(0), Stop(3), Stop(4), Stop(5), Stop(1)];
    let starts = [Start(3), Start(4), Start(5), Start(0)];
    require_no_timeout(Strategy::Sentinels, "save \"\"", &[&stops[..], &starts].concat());
}

#[test]
fn a_restart_of_a_primary_without_files_keeps_the_keys() {
    let pause = Pause(Duration::from_secs(1));
    require_no_loss(&[Strategy::Sentinels, Strategy::Cluster], "save \"\"", &[Write, pause, Stop(0), Start(0)]);
}

#[test]
fn a_restarted_primary_does_not_wait_for_sentinels_that_have_ended() {
    let steps = [Write, BackUp, Write, Kill(4), Kill(5), Kill(0), Start(0)];
    require_no_timeout(Strategy::Sentinels, "save 3600 1", &steps);
}

#[test]
fn silent_sentinels_stop_no_write_because_of_a_replica_that_had_ended() {
    let pause = Pause(Duration::from_secs(2));
    let steps = [Write, Stop(2), pause, Freeze(3), Freeze(4), Freeze(5), pause];
    require_no_timeout(Strategy::Sentinels, "save 3600 1", &steps);
}

#[test]
fn the_wait_for_a_replica_at_a_stop_counts_towards_the_timeout_of_sentinels() {
    let steps = [Write, Freeze(2), Write, Stop(0)];
    let (outcome, _site) = play(&Runbook::new(Strategy::Sentinels, "save 3600 1", steps.to_vec()), Make::Ours);
    quorate_interop::assert_in_time!(outcome.down < script::FAILURE_TIMEOUT - Duration::from_secs(3), "{outcome:?}");
}

/// Returns our outcome and that of Redis. Our servers print their logs if the test fails while the site lives.
fn play_beside_redis(runbook: &Runbook) -> (Outcome, Outcome, Site) {
    std::thread::scope(|scope| {
        let theirs = scope.spawn(|| {
            let (outcome, _) = play(runbook, Make::Redis88);
            outcome
        });
        let (ours, site) = play(runbook, Make::Ours);
        (ours, theirs.join().unwrap(), site)
    })
}

#[test]
fn a_primary_that_crashes_and_returns_empty_or_with_an_old_snapshot_ends_better_than_with_redis() {
    if Make::Redis88.program().is_none() {
        return;
    }
    let steps = vec![Write, Save, Write, Pause(Duration::from_secs(1)), Kill(0), Start(0)];
    let without_save = Vec::from_iter(steps.iter().copied().filter(|step| *step != Save));
    for (strategy, steps) in [(Strategy::Sentinels, steps), (Strategy::Cluster, without_save)] {
        let (ours, theirs, _site) = play_beside_redis(&Runbook::new(strategy, "save 3600 1", steps));
        assert!(ours.lost.is_empty() && !theirs.lost.is_empty(), "{strategy:?}: {ours:?}, and at Redis {theirs:?}");
    }
}

#[test]
fn no_runbook_ends_worse_than_with_redis() {
    if Make::Redis88.program().is_none() {
        return;
    }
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
        quorate_interop::assert_in_time!(ours.down <= theirs.down + TOLERANCE, "seed {seed} is down for longer");
        quorate_interop::assert_in_time!(ours.stale <= theirs.stale + TOLERANCE, "seed {seed} is stale for longer");
    }
}
