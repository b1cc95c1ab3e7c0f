//! Simulates a whole deployment in one thread. The Sentinels are real. Servers and clients are models, and the network
//! and the disks have faults.
//!
//! - `server.rs` models a server: its role, its replication offset and its replies to Sentinels.
//! - `world.rs` has the event queue, the network, and the drivers of the machines with their slow disks.
//! - `checks.rs` checks the properties that must always hold, with one function for each.
//! - `swarm.rs` draws a deployment and its faults from a seed. At the end it removes all faults, and all nodes must
//!   agree.
//! - `newcomers.rs` plays early faults and lost disks. There, new Sentinels must take part soon, but never vote twice.
//!
//! Requests, replies, hellos and INFO cross the network as the texts of `wire.rs`, `hello.rs` and `info.rs`.

mod checks;
mod newcomers;
mod server;
mod swarm;
mod world;

/// Planted bugs that the checks must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Planted {
    /// A Sentinel reports a vote before it is durable.
    VotesBeforePersist,
    /// A Sentinel votes twice in the same epoch.
    VotesTwice,
    /// A majority of the reachable Sentinels is enough.
    MajorityOfLive,
    /// A replica with other data than the primary can be chosen like any other.
    IgnoresLineage,
    /// A new Sentinel votes at once, without the reports of the others.
    VotesUnheard,
}

/// Plays one seed with a planted bug, if there is one. Returns the first violation, and on request a trace with a line
/// for each event and action.
pub(crate) type Play = fn(u64, Option<Planted>, bool) -> (Result<(), String>, String);

mod tests {
    use std::ops::Range;

    use super::newcomers::{fail_early, lose_disk};
    use super::swarm::play;
    use super::{Planted, Play};

    /// Plays all seeds. All processor cores share the work.
    fn play_all(play: Play, all: &Range<u64>) {
        quorate_stdx::print_trace(|seed| play(seed, None, true).1);
        let threads = std::thread::available_parallelism().map_or(1, |count| count.get());
        let failures: Vec<String> = std::thread::scope(|scope| {
            let work = |thread: usize| {
                let mut seeds = all.clone().skip(thread).step_by(threads);
                move || seeds.find_map(|seed| play(seed, None, false).0.err().map(|why| format!("seed {seed}: {why}")))
            };
            let workers: Vec<_> = (0..threads).map(|thread| scope.spawn(work(thread))).collect();
            workers.into_iter().filter_map(|worker| worker.join().expect("a seed does not panic")).collect()
        });
        if let Some(failure) = failures.into_iter().next() {
            panic!("{failure}\ntrace: cargo xtask sim NAME --trace SEED");
        }
    }

    #[test]
    fn nothing_breaks_under_faults_and_all_agree_when_they_end() {
        play_all(play, &quorate_stdx::seeds(500));
    }

    #[test]
    fn a_failover_right_after_the_start_takes_no_longer_than_a_later_one() {
        play_all(fail_early, &quorate_stdx::seeds(200));
    }

    #[test]
    fn a_sentinel_can_lose_its_disk_at_any_step_of_an_election() {
        play_all(lose_disk, &quorate_stdx::seeds(400));
    }

    #[test]
    fn the_same_seed_gives_the_same_trace() {
        let mut lines = 0;
        for seed in (0..20).chain([500, 1_000_000]) {
            let (first, second) = (play(seed, None, true).1, play(seed, None, true).1);
            lines += first.lines().count();
            assert!(first == second, "seed {seed} gives two traces");
        }
        assert!(lines > 2000, "{lines} lines are too few to be a test");
    }

    /// The simulation can't test events that no seed causes.
    #[test]
    fn the_seeds_reach_every_corner_that_has_a_name() {
        let traces: String = (0..150).map(|seed| play(seed, None, true).1).collect();
        for corner in [
            "+sdown",
            "-sdown",
            "+odown",
            "-odown",
            "+new-epoch",
            "+vote-for-leader",
            "+elected-leader",
            "-failover-abort-not-elected",
            "-failover-abort-no-good-slave",
            "-failover-abort-slave-timeout",
            "+promoted-slave",
            "+slave-reconf-sent",
            "+slave-reconf-done",
            "+failover-end ",
            "+switch-master",
            "+config-update-from",
            "+convert-to-slave",
            "+fix-slave-config",
            "+role-change",
            "-role-change",
            "+reboot",
            "+tilt",
            "-tilt",
            "+sentinel ",
            "-config-save-error",
            "is refused by",
            "restarts with its disk",
            "restarts without its disk",
            "is told to follow with other data",
        ] {
            assert!(traces.contains(corner), "no seed reaches {corner}");
        }
    }

    #[test]
    fn every_planted_bug_is_caught() {
        let bugs: [(Planted, Play); 5] = [
            (Planted::VotesBeforePersist, play),
            (Planted::VotesTwice, play),
            (Planted::MajorityOfLive, play),
            (Planted::IgnoresLineage, play),
            (Planted::VotesUnheard, lose_disk),
        ];
        for (planted, play) in bugs {
            let caught = (0..2000).find_map(|seed| play(seed, Some(planted), false).0.err().map(|why| (seed, why)));
            let (seed, why) = caught.unwrap_or_else(|| panic!("{planted:?} is never caught"));
            println!("{planted:?}: seed {seed}: {why}");
            assert!(play(seed, None, false).0.is_ok(), "seed {seed} fails without the bug too");
        }
    }
}
