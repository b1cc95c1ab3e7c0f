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
//! - `voters.rs`: replicas that vote;
//! - `checks.rs`: the invariants;
//! - `dice.rs`: random choices;
//! - `large.rs`: measurements of a large cluster;
//! - `swarm.rs`: draws a cluster and its faults from a seed, ends the faults and demands that the nodes agree.

mod balance;
mod checks;
mod dice;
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
    use std::collections::BTreeSet;
    use std::ops::Range;
    use std::time::Duration;

    use quorate_sim::{Outcome, Trace, play_all};
    use quorate_stdx::{print_trace, seeds};

    use super::reshards::RESHARDS;
    use super::world::{Fault, World};
    use crate::config::{Config, Planted};

    type Scenario = fn(&mut World) -> Result<(), String>;

    fn play(scenario: Scenario, seed: u64, is_traced: bool) -> Outcome {
        let mut world = World::drawn(seed, None);
        world.trace = Trace::new(is_traced);
        (scenario(&mut world), world.trace.take())
    }

    fn assert_all_pass(seeds: Range<u64>, scenario: Scenario) {
        quorate_sim::assert_all_pass(seeds, |seed, is_traced| play(scenario, seed, is_traced));
    }

    /// Proves that a checker works: with the bug in place, the first seed that fails must name `property`.
    fn assert_caught(bug: Planted, tries: u64, property: &str, scenario: Scenario) {
        quorate_sim::assert_caught(bug, tries, property, |seed, bug| scenario(&mut World::drawn(seed, bug)));
    }

    /// Like `assert_caught`, but earlier seeds may fail in other ways.
    fn assert_ever_caught(bug: Planted, tries: u64, property: &str, scenario: Scenario) {
        let is_caught = |seed| scenario(&mut World::drawn(seed, Some(bug))).is_err_and(|why| why.contains(property));
        assert!((0..tries).any(is_caught), "{bug:?} is not caught");
    }

    #[test]
    fn nothing_breaks_under_faults_and_all_agree_when_they_end() {
        assert_all_pass(seeds(15), World::play_faults);
    }

    /// A node hears of a new epoch from a third one, and still knows the slots of the earlier epoch.
    #[test]
    fn old_slots_are_not_passed_on_with_a_new_epoch() {
        assert_eq!([621, 1829].map(|seed| play(World::play_faults, seed, false).0), [Ok(()), Ok(())]);
    }

    #[test]
    fn nothing_breaks_when_replicas_vote() {
        assert_all_pass(seeds(4), super::voters::play_faults);
    }

    #[test]
    fn nothing_breaks_while_slots_move_no_write_is_lost_and_none_doubled() {
        print_trace(|seed| play(World::play_transfers, seed, true).1);
        let endings = play_all(seeds(30), |seed| {
            let mut world = World::drawn(seed, None);
            world.play_transfers().map(|()| world.endings)
        });
        let has_both = BTreeSet::from_iter(endings.iter().flatten()).len() == 2;
        assert!(endings.len() < 30 || has_both, "no migration succeeds, or none fails");
    }

    #[test]
    fn nothing_breaks_when_a_failover_comes_between_two_steps_of_a_move_key_by_key() {
        assert_all_pass(seeds(RESHARDS), World::play_reshard);
    }

    #[test]
    fn a_new_primary_that_deletes_keys_which_have_moved_is_caught() {
        assert_caught(Planted::DeletesStrays, RESHARDS, "key (0, ", World::play_reshard);
    }

    #[test]
    fn nothing_breaks_when_a_primary_fails_before_the_replicas_of_another_shard_have_synced() {
        // Each seed takes long: the simulated cluster runs for as long as a full sync.
        assert_all_pass(seeds(6), World::play_merger);
    }

    #[test]
    fn a_replica_that_compares_the_offset_of_another_history_is_caught() {
        assert_caught(Planted::ComparesHistories, 100, "key (", World::play_merger);
    }

    #[test]
    fn a_primary_that_is_cut_off_loses_little_and_one_that_is_not_accepts_every_write() {
        assert_all_pass(seeds(4), World::play_isolation);
    }

    #[test]
    fn a_replica_takes_over_although_it_was_cut_off_when_its_primary_died() {
        assert_all_pass(seeds(5), World::play_missed_failure);
    }

    #[test]
    fn nodes_that_tell_of_a_failure_only_once_are_caught() {
        assert_caught(Planted::TellsFailuresOnce, 50, "a replica to take over", World::play_missed_failure);
    }

    #[test]
    fn the_last_copy_of_a_shard_stays_in_it_and_takes_over() {
        assert_all_pass(seeds(5), World::play_last_copy);
    }

    #[test]
    fn a_replica_that_moves_with_the_last_copy_is_caught() {
        assert_caught(Planted::MovesLastCopy, 50, "the last copy to lead", World::play_last_copy);
    }

    #[test]
    fn a_failure_that_only_an_old_file_records_deposes_nobody() {
        assert_all_pass(seeds(5), World::play_old_failure);
    }

    #[test]
    fn a_primary_with_a_bad_disk_is_replaced_only_by_a_replica_with_a_good_one() {
        assert_all_pass(seeds(5), World::play_bad_disks);
    }

    #[test]
    fn a_primary_that_writes_on_while_it_is_cut_off_is_caught() {
        assert_caught(Planted::IgnoresSilence, 500, "were lost", World::play_isolation);
    }

    #[test]
    fn a_primary_that_writes_at_once_after_a_standstill_is_caught() {
        assert_caught(Planted::IgnoresStandstill, 500, "were lost", World::play_isolation);
    }

    #[test]
    fn nodes_with_the_same_configuration_form_one_cluster_and_stay_apart_from_others() {
        assert_all_pass(seeds(4), World::play_joining);
    }

    #[test]
    fn nodes_with_two_addresses_each_form_one_cluster() {
        assert_all_pass(seeds(4), World::play_joining_in_two_networks);
    }

    #[test]
    fn the_halves_of_a_partition_that_found_a_cluster_each_are_caught() {
        assert_ever_caught(Planted::FoundsWithHalf, 100, "has founded two clusters", World::play_joining);
    }

    #[test]
    fn a_node_that_accepts_a_stranger_at_a_known_address_is_caught() {
        assert_ever_caught(Planted::TrustsStrangers, 100, "of two clusters know each other", World::play_joining);
    }

    #[test]
    fn a_cluster_gets_an_id_while_its_nodes_are_upgraded_one_by_one() {
        // Each seed takes long.
        assert_all_pass(seeds(4), World::play_upgrade);
    }

    #[test]
    fn the_same_seed_gives_the_same_trace() {
        quorate_sim::assert_replays([1, 500], 100, |seed| play(World::play_faults, seed, true).1);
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
        quorate_sim::assert_reached(0..100, &corners, |seed| play(World::play_faults, seed, true).1);
    }

    const MS: Duration = Duration::from_millis(1);

    fn three_shards(seed: u64, replicas: usize, config: Config) -> World {
        let mut world = World::new(seed, config);
        world.form_of(3, replicas).unwrap();
        world
    }

    /// Time from `fault` of the first host, a primary, until one of its replicas leads in its place.
    fn time_to_recover(mut world: World, fault: Fault) -> Duration {
        let dead = Some(world.id(0));
        world.fault_at(world.now + MS, fault);
        world.time_until("a new owner", MS, 30_000 * MS, |world| world.node(1).owner(0) != dead).unwrap() - MS
    }

    #[test]
    fn a_process_that_dies_is_replaced_long_before_the_node_timeout() {
        for seed in 0..10 {
            let took = time_to_recover(three_shards(seed, 1, Config::default()), Fault::Crash(0));
            assert!(took < Duration::from_millis(300), "seed {seed}: {took:?}");
        }
    }

    /// The two replicas must agree which one asks.
    #[test]
    fn a_machine_that_falls_silent_is_replaced_within_twice_the_node_timeout() {
        for seed in 0..20 {
            let config = Config { node_timeout: Duration::from_secs(1), ..Config::default() };
            let took = time_to_recover(three_shards(seed, 2, config), Fault::PowerOff(0));
            assert!(took < Duration::from_secs(2), "seed {seed}: {took:?}");
        }
    }

    /// The target dies right after the grant. Clients can't write to these slots until their owner is settled.
    #[test]
    fn slots_that_were_granted_to_a_node_which_dies_are_somebodys_as_soon_as_its_replica_leads() {
        for seed in 0..10 {
            let mut world = three_shards(seed, 1, Config::default());
            let step = MS / 10;
            let limit = Duration::from_secs(60);
            world.fault_now(Fault::Migrate { host: 0, to: 1, share: 0 });
            world.time_until("the grant", step, limit, |world| world.node(0).is_in_doubt()).unwrap();
            world.fault_now(Fault::Crash(1));
            let took = world.time_until("an owner", step, limit, |world| !world.node(0).is_in_doubt()).unwrap();
            assert!(took < Duration::from_millis(300), "seed {seed}: {took:?}");
        }
    }

    #[test]
    fn a_node_looks_around_rarely_while_nothing_happens_and_often_when_something_does() {
        let mut world = three_shards(1, 1, Config::default());
        world.pass(Duration::from_secs(5)).unwrap();
        let mut wakes = BTreeSet::new();
        for _ in 0..6000 {
            wakes.insert(world.node(1).next_tick);
            world.pass(10 * MS).unwrap();
        }
        assert!(wakes.len() < 200, "{} times a minute", wakes.len());
        world.fault_now(Fault::Crash(0));
        world.pass(10 * MS).unwrap();
        let next = world.node(1).next_tick.since(world.now);
        assert!(next <= crate::timers::TICK, "{next:?}");
    }

    #[test]
    fn a_second_vote_in_an_epoch_is_caught() {
        assert_caught(Planted::VotesTwice, 4000, "voted", World::play_faults);
    }

    #[test]
    fn a_candidate_without_a_majority_is_caught() {
        assert_caught(Planted::WinsWithOneVote, 4000, "votes", World::play_faults);
    }

    #[test]
    fn a_claim_with_an_old_epoch_is_caught() {
        assert_caught(Planted::BelievesOldClaims, 4000, "older epoch", World::play_faults);
    }

    #[test]
    fn new_nodes_get_work_and_one_that_leaves_is_released() {
        play_all(seeds(5), super::balance::grow_and_shrink);
    }

    #[test]
    fn no_node_remembers_those_that_were_replaced() {
        play_all(seeds(10), super::balance::replace_all);
    }

    #[test]
    fn a_write_to_slots_that_are_being_handed_over_is_caught() {
        assert_ever_caught(Planted::HoldsNothing, 4000, "that were acknowledged", World::play_transfers);
    }

    #[test]
    fn a_grant_that_a_crash_made_forgotten_is_caught() {
        assert_ever_caught(Planted::ForgetsGrants, 4000, "that were acknowledged", World::play_transfers);
    }

    #[test]
    fn a_claim_that_nobody_had_heard_of_before_a_crash_is_caught() {
        assert_ever_caught(Planted::ForgetsClaims, 4000, "that were acknowledged", World::play_transfers);
    }

    #[test]
    fn a_write_to_slots_that_may_have_been_taken_is_caught() {
        assert_ever_caught(Planted::WritesInDoubt, 4000, "that were acknowledged", World::play_transfers);
    }
}
