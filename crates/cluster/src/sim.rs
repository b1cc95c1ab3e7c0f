//! Simulates a whole cluster in one thread: the machines, an unreliable network, crashes that lose all unwritten state, and
//! checkers. The crate `world` plays whole nodes. This simulation reaches what that can't: a death between two outputs of the
//! machine, moves key by key, nodes of the first release, two clusters, and a thousand nodes.
//!
//! - `world.rs`: the queue of events, the network and the drivers of all nodes;
//! - `membership.rs`: nodes that join and leave;
//! - `transfers.rs`: slot migrations, with a count of all writes;
//! - `keys.rs`: single keys and their replication;
//! - `reshards.rs`: keys that move one by one, with a failover at every step;
//! - `isolation.rs`: writes to a primary that is cut off;
//! - `takeover.rs`: primaries that must be replaced;
//! - `joining.rs`: clusters that form by themselves;
//! - `upgrade.rs`: a cluster of the first release that is upgraded node by node;
//! - `balance.rs`: nodes that get their work from a coordinator;
//! - `vote_policy.rs`: replicas that vote;
//! - `checks.rs`: the invariants;
//! - `large.rs`: measurements of a large cluster;
//! - `swarm.rs`: draws a cluster and its faults from a seed, ends the faults and demands that the nodes agree.

mod balance;
mod checks;
mod isolation;
mod joining;
mod keys;
mod large;
mod membership;
mod reshards;
mod swarm;
mod takeover;
mod transfers;
mod upgrade;
mod voters;
mod world;

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use quorate_sim::{assert_all_pass, assert_caught, play_all};
    use quorate_stdx::print_trace;

    use super::reshards::{STEPS, TROUBLES, Trouble};
    use super::swarm::{
        run, run_bad_disks, run_isolation, run_joining, run_last_copy, run_merger, run_missed_failure, run_old_failure,
        run_reshard, run_traced, run_transfers, run_upgrade, time_to_recover,
    };
    use super::voters::run_with_voters;
    use super::world::Fault;
    use crate::config::Planted;

    /// The seeds that a test run tries. `cargo xtask sim cluster::` tries more.
    fn seeds() -> Range<u64> {
        quorate_stdx::seeds(60)
    }

    #[test]
    fn nothing_breaks_under_faults_and_all_agree_when_they_end() {
        print_trace(|seed| run_traced(seed, None).1);
        play_all(seeds(), |seed| run(seed, None));
    }

    /// A node hears of a new epoch from a third one, and still knows the slots of the earlier epoch.
    #[test]
    fn old_slots_are_not_passed_on_with_a_new_epoch() {
        assert_eq!([621, 1829].map(|seed| run(seed, None)), [Ok(()), Ok(())]);
    }

    #[test]
    fn nothing_breaks_when_replicas_vote() {
        assert_all_pass(quorate_stdx::seeds(15), run_with_voters);
    }

    #[test]
    fn nothing_breaks_while_slots_move_no_write_is_lost_and_none_doubled() {
        print_trace(|seed| run_transfers(seed, true, None).trace);
        let endings = play_all(quorate_stdx::seeds(30), |seed| {
            let transfers = run_transfers(seed, false, None);
            transfers.result.map(|()| transfers.endings)
        });
        let has_both = endings.iter().any(|ended| ended.0 > 0) && endings.iter().any(|ended| ended.1 > 0);
        assert!(endings.len() < 30 || has_both, "no migration succeeds, or none fails");
    }

    /// The case that a seed plays: the number of steps of a move, and the trouble after them.
    fn reshard_of(seed: u64) -> (usize, Trouble) {
        (seed as usize / TROUBLES.len() % STEPS, TROUBLES[seed as usize % TROUBLES.len()])
    }

    /// This many seeds in a row play every trouble after every step of a move. The next ones have other delays.
    const RESHARDS: u64 = (STEPS * TROUBLES.len()) as u64;

    #[test]
    fn nothing_breaks_when_a_failover_comes_between_two_steps_of_a_move_key_by_key() {
        assert_all_pass(quorate_stdx::seeds(RESHARDS), |seed, is_traced| {
            run_reshard(seed, reshard_of(seed), is_traced, None)
        });
    }

    #[test]
    fn a_new_primary_that_deletes_keys_which_have_moved_is_caught() {
        assert_caught(Planted::DeletesStrays, RESHARDS, "key (0, ", |seed, bug| {
            run_reshard(seed, reshard_of(seed), false, bug).0
        });
    }

    #[test]
    fn nothing_breaks_when_a_primary_fails_before_the_replicas_of_another_shard_have_synced() {
        // Each seed takes long: the simulated cluster runs for as long as a full sync.
        play_all(quorate_stdx::seeds(6), |seed| run_merger(seed, None));
    }

    #[test]
    fn a_replica_that_compares_the_offset_of_another_history_is_caught() {
        assert_caught(Planted::ComparesHistories, 100, "key (", run_merger);
    }

    #[test]
    fn a_primary_that_is_cut_off_loses_little_and_one_that_is_not_accepts_every_write() {
        play_all(seeds(), |seed| run_isolation(seed, None));
    }

    #[test]
    fn a_replica_takes_over_although_it_was_cut_off_when_its_primary_died() {
        play_all(quorate_stdx::seeds(20), |seed| run_missed_failure(seed, None));
    }

    #[test]
    fn nodes_that_tell_of_a_failure_only_once_are_caught() {
        assert_caught(Planted::TellsFailuresOnce, 50, "a replica to take over", run_missed_failure);
    }

    #[test]
    fn the_last_copy_of_a_shard_stays_in_it_and_takes_over() {
        play_all(quorate_stdx::seeds(20), |seed| run_last_copy(seed, None));
    }

    #[test]
    fn a_replica_that_moves_with_the_last_copy_is_caught() {
        assert_caught(Planted::MovesLastCopy, 50, "the last copy to lead", run_last_copy);
    }

    #[test]
    fn a_failure_that_only_an_old_file_records_deposes_nobody() {
        play_all(quorate_stdx::seeds(20), run_old_failure);
    }

    #[test]
    fn a_primary_with_a_bad_disk_is_replaced_only_by_a_replica_with_a_good_one() {
        play_all(quorate_stdx::seeds(20), run_bad_disks);
    }

    /// Proves that the loss of writes is noticed.
    fn is_caught_in_isolation(bug: Planted) {
        assert_caught(bug, 500, "were lost", run_isolation);
    }

    #[test]
    fn a_primary_that_writes_on_while_it_is_cut_off_is_caught() {
        is_caught_in_isolation(Planted::IgnoresSilence);
    }

    #[test]
    fn a_primary_that_writes_at_once_after_a_standstill_is_caught() {
        is_caught_in_isolation(Planted::IgnoresStandstill);
    }

    #[test]
    fn nodes_with_the_same_configuration_form_one_cluster_and_stay_apart_from_others() {
        play_all(seeds(), |seed| run_joining(seed, None));
    }

    /// Whether a seed of clusters that form by themselves fails with this text.
    fn is_caught_at_joining(bug: Planted, text: &str) -> bool {
        (0..100).any(|seed| run_joining(seed, Some(bug)).is_err_and(|violation| violation.contains(text)))
    }

    #[test]
    fn the_halves_of_a_partition_that_found_a_cluster_each_are_caught() {
        assert!(is_caught_at_joining(Planted::FoundsWithHalf, "has founded two clusters"));
    }

    #[test]
    fn a_node_that_accepts_a_stranger_at_a_known_address_is_caught() {
        assert!(is_caught_at_joining(Planted::TrustsStrangers, "two clusters"));
    }

    #[test]
    fn a_cluster_gets_an_id_while_its_nodes_are_upgraded_one_by_one() {
        // Each seed takes long.
        play_all(quorate_stdx::seeds(15), run_upgrade);
    }

    #[test]
    fn the_same_seed_gives_the_same_trace() {
        quorate_sim::assert_replays([1, 500], 100, |seed| run_traced(seed, None).1);
    }

    /// Seeds can't test a case that they never reach.
    #[test]
    fn the_seeds_reach_every_corner_that_has_a_name() {
        let corners = [
            "ElectionWon",
            "VoteGranted",
            "VoteDenied",
            "ProcessGone",
            "Suspected",
            "FailedSays",
            "ClearedReplica",
            "Reconfigured",
            "StateChanged { is_ok: false",
            "ElectionExpired",
            "ManualCanStart",
            "DataPlaneHangs",
            "CameBackEmpty",
            "Update",
            "Join",
            "Leave",
            "HandshakeDone",
            "Forgotten",
        ];
        quorate_sim::assert_reached(0..100, &corners, |seed| run_traced(seed, None).1);
    }

    #[test]
    fn a_process_that_dies_is_replaced_long_before_the_node_timeout() {
        for seed in 0..10 {
            let took = time_to_recover(seed, crate::Config::default().node_timeout, 1, Fault::Crash(0));
            assert!(took < std::time::Duration::from_millis(300), "seed {seed}: {took:?}");
        }
    }

    /// The two replicas must agree which one asks.
    #[test]
    fn a_machine_that_falls_silent_is_replaced_within_twice_the_node_timeout() {
        for seed in 0..20 {
            let took = time_to_recover(seed, std::time::Duration::from_secs(1), 2, Fault::PowerOff(0));
            assert!(took < std::time::Duration::from_secs(2), "seed {seed}: {took:?}");
        }
    }

    #[test]
    fn slots_that_were_granted_to_a_node_which_dies_are_somebodys_as_soon_as_its_replica_leads() {
        for seed in 0..10 {
            let took = super::swarm::time_to_settle_a_grant(seed);
            assert!(took < std::time::Duration::from_millis(300), "seed {seed}: {took:?}");
        }
    }

    #[test]
    fn a_node_looks_around_rarely_while_nothing_happens_and_often_when_something_does() {
        let (wakes, next) = super::swarm::wakes_of_a_calm_node(1);
        assert!(wakes < 200, "{wakes} times a minute");
        assert!(next <= crate::timers::TICK, "{next:?}");
    }

    /// Proves that a checker works: with the bug in place, some seed must fail with a text that contains `property`.
    fn is_caught(bug: Planted, property: &str) {
        assert_caught(bug, 4000, property, run);
    }

    #[test]
    fn a_second_vote_in_an_epoch_is_caught() {
        is_caught(Planted::VotesTwice, "voted");
    }

    #[test]
    fn a_candidate_without_a_majority_is_caught() {
        is_caught(Planted::WinsWithOneVote, "votes");
    }

    #[test]
    fn a_claim_with_an_old_epoch_is_caught() {
        is_caught(Planted::BelievesOldClaims, "older epoch");
    }

    #[test]
    fn new_nodes_get_work_and_one_that_leaves_is_released() {
        play_all(quorate_stdx::seeds(5), super::balance::grow_and_shrink);
    }

    #[test]
    fn no_node_remembers_those_that_were_replaced() {
        play_all(quorate_stdx::seeds(50), super::balance::replace_all);
    }

    /// Prints measurements of a large cluster, and draws them into the file SIM_SVG: `cargo xtask cluster large`.
    #[test]
    fn a_large_cluster_agrees_on_a_failure_and_settles_after_a_cut() {
        let nodes = std::env::var("SIM_NODES").ok().and_then(|nodes| nodes.parse().ok()).unwrap_or(20);
        let report = super::large::report(nodes, 1).expect("it settles");
        println!("{}", report.text);
        assert!(report.svg.contains("<polyline") && report.svg.ends_with("</svg>\n"));
        if let Some(path) = std::env::var_os("SIM_SVG") {
            std::fs::write(&path, &report.svg).expect("the plot's place can be written to");
            println!("drawn: {}", path.display());
        }
        let timeout = crate::Config::default().node_timeout;
        assert!(report.crash < std::time::Duration::from_secs(1), "{:?}", report.crash);
        assert!(report.silence < timeout * 3 / 2, "{:?}", report.silence);
        // In a cluster of a thousand nodes, the replicas of 167 primaries take turns.
        assert!(report.replaced < timeout * 5 / 2, "{:?}", report.replaced);
        assert!(report.settled < timeout * 3, "{:?}", report.settled);
    }

    /// Like `is_caught`, for slot migrations.
    fn is_caught_when_slots_move(bug: Planted) {
        let is_loss = |violation: &String| violation.contains("that were acknowledged");
        let is_caught = |seed| run_transfers(seed, false, Some(bug)).result.err().is_some_and(|why| is_loss(&why));
        assert!((0..4000).any(is_caught), "{bug:?} was not caught");
    }

    #[test]
    fn a_write_to_slots_that_are_being_handed_over_is_caught() {
        is_caught_when_slots_move(Planted::HoldsNothing);
    }

    #[test]
    fn a_grant_that_a_crash_made_forgotten_is_caught() {
        is_caught_when_slots_move(Planted::ForgetsGrants);
    }

    #[test]
    fn a_claim_that_nobody_had_heard_of_before_a_crash_is_caught() {
        is_caught_when_slots_move(Planted::ForgetsClaims);
    }

    #[test]
    fn a_write_to_slots_that_may_have_been_taken_is_caught() {
        is_caught_when_slots_move(Planted::WritesInDoubt);
    }
}
