//! Simulates a whole deployment in one thread. The Sentinels are real. Servers and clients are models, and the network
//! and the disks have faults. The crate `world` has Sentinels over our own servers. This simulation adds servers that behave
//! like Redis, disks that are slow, fail or get lost in an election, and the checks of each vote and of each leader's choice.
//!
//! - `server.rs` models a server: its role, its replication offset and its replies to Sentinels.
//! - `world.rs` has the event queue, the network, and the drivers of the machines with their slow disks.
//! - `checks.rs` checks the properties that must always hold, with one function for each.
//! - `swarm.rs` draws a deployment and its faults from a seed. At the end it removes all faults, and all nodes must
//!   agree.
//! - `newcomers.rs` plays early faults and lost disks. There, new Sentinels must take part soon, but never vote twice.
//! - `outage.rs` stops all processes, and the primary returns without its data.
//!
//! Requests, replies, hellos and INFO cross the network as the texts of `wire.rs`, `hello.rs` and `info.rs`.

mod checks;
mod newcomers;
mod outage;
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
    /// A Sentinel does not wait for the replicas of an empty primary.
    AwaitsNoVerdict,
}

/// Plays one seed, with a planted bug if there is one, and with a trace on request.
pub(crate) type Play = fn(u64, Option<Planted>, bool) -> quorate_sim::Outcome;

mod tests {
    use quorate_sim::assert_all_pass;

    use super::newcomers::{fail_early, fail_with_slow_disks, lose_disk};
    use super::outage::lose_data;
    use super::swarm::play;
    use super::{Planted, Play};

    #[test]
    fn nothing_breaks_under_faults_and_all_agree_when_they_end() {
        assert_all_pass(quorate_stdx::seeds(500), |seed, is_traced| play(seed, None, is_traced));
    }

    #[test]
    fn a_failover_right_after_the_start_takes_no_longer_than_a_later_one() {
        assert_all_pass(quorate_stdx::seeds(200), |seed, is_traced| fail_early(seed, None, is_traced));
    }

    #[test]
    fn slow_disks_split_an_election_only_once() {
        assert_all_pass(quorate_stdx::seeds(50), fail_with_slow_disks);
    }

    #[test]
    fn a_sentinel_can_lose_its_disk_at_any_step_of_an_election() {
        assert_all_pass(quorate_stdx::seeds(400), |seed, is_traced| lose_disk(seed, None, is_traced));
    }

    #[test]
    fn a_primary_that_returns_empty_from_an_outage_of_all_never_takes_a_write() {
        assert_all_pass(quorate_stdx::seeds(100), |seed, is_traced| lose_data(seed, None, is_traced));
    }

    #[test]
    fn the_same_seed_gives_the_same_trace() {
        quorate_sim::assert_replays((0..20).chain([500, 1_000_000]), 10, |seed| play(seed, None, true).1);
    }

    /// The simulation can't test events that no seed causes.
    #[test]
    fn the_seeds_reach_every_corner_that_has_a_name() {
        let corners = [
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
        ];
        quorate_sim::assert_reached(0..150, &corners, |seed| play(seed, None, true).1);
    }

    #[test]
    fn every_planted_bug_is_caught() {
        let bugs: [(Planted, Play); 6] = [
            (Planted::VotesBeforePersist, play),
            (Planted::VotesTwice, play),
            (Planted::MajorityOfLive, play),
            (Planted::IgnoresLineage, play),
            (Planted::VotesUnheard, lose_disk),
            (Planted::AwaitsNoVerdict, lose_data),
        ];
        for (planted, play) in bugs {
            quorate_sim::assert_caught(planted, 2000, "", |seed, bug| play(seed, bug, false).0);
        }
    }
}
