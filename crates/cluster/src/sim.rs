//! Simulates a whole cluster in one thread: the machines, an unreliable network, crashes that lose all unwritten state, and
//! checkers.
//!
//! - `world.rs`: the queue of events, the network and the drivers of all nodes;
//! - `membership.rs`: nodes that join and leave;
//! - `transfers.rs`: slot migrations, with a count of all writes;
//! - `keys.rs`: single keys and their replication;
//! - `reshards.rs`: keys that move one by one, with a failover at every step;
//! - `isolation.rs`: writes to a primary that is cut off;
//! - `joining.rs`: clusters that form by themselves;
//! - `upgrade.rs`: a cluster of the first release that is upgraded node by node;
//! - `balance.rs`: nodes that get their work from a coordinator;
//! - `vote_policy.rs`: replicas that vote;
//! - `year.rs`: a cluster that grows, shrinks, and loses disks and power, without an operator;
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
mod transfers;
mod upgrade;
mod voters;
mod world;
mod year;

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::atomic::{AtomicU64, Ordering};

    use quorate_stdx::print_trace;

    use super::reshards::{STEPS, TROUBLES, Trouble};
    use super::swarm::{
        run, run_isolation, run_joining, run_merger, run_reshard, run_traced, run_transfers, run_upgrade,
        time_to_recover,
    };
    use super::voters::run_with_voters;
    use super::world::Fault;
    use crate::config::Planted;

    /// The seeds that a test run tries. `cargo xtask sim cluster::` tries more.
    fn seeds() -> Range<u64> {
        quorate_stdx::seeds(60)
    }

    /// The outcome of each seed, in the order of the seeds. Each processor takes the next seed when it is done with one, because
    /// some seeds take far longer than others.
    fn play<T: Send>(seeds: Range<u64>, play: impl Fn(u64) -> T + Sync) -> Vec<(u64, T)> {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let next = AtomicU64::new(seeds.start);
        let take = || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|seed| seeds.contains(seed));
        let mut outcomes: Vec<(u64, T)> = std::thread::scope(|scope| {
            let part = |_| scope.spawn(|| std::iter::from_fn(take).map(|seed| (seed, play(seed))).collect::<Vec<_>>());
            let parts: Vec<_> = (0..processors).map(part).collect();
            parts.into_iter().flat_map(|part| part.join().expect("a seed has panicked")).collect()
        });
        outcomes.sort_by_key(|(seed, _)| *seed);
        outcomes
    }

    #[test]
    fn nothing_breaks_under_faults_and_all_agree_when_they_end() {
        print_trace(|seed| run_traced(seed, None).1);
        for (seed, outcome) in play(seeds(), |seed| run(seed, None)) {
            if let Err(violation) = outcome {
                panic!("seed {seed}: {violation}\nreplay: SIM_SEED={seed} SIM_SEEDS=1, trace: SIM_TRACE={seed}");
            }
        }
    }

    /// A node hears of a new epoch from a third one, and still knows the slots of the earlier epoch.
    #[test]
    fn old_slots_are_not_passed_on_with_a_new_epoch() {
        assert_eq!([621, 1829].map(|seed| run(seed, None)), [Ok(()), Ok(())]);
    }

    #[test]
    fn nothing_breaks_when_replicas_vote() {
        print_trace(|seed| run_with_voters(seed, true).1);
        for (seed, outcome) in play(quorate_stdx::seeds(15), |seed| run_with_voters(seed, false).0) {
            outcome.unwrap_or_else(|violation| panic!("seed {seed}: {violation}\ntrace: SIM_TRACE={seed}"));
        }
    }

    #[test]
    fn nothing_breaks_while_slots_move_no_write_is_lost_and_none_doubled() {
        let (mut successes, mut failures) = (0, 0);
        print_trace(|seed| run_transfers(seed, true, None).trace);
        let seeds = quorate_stdx::seeds(30);
        let is_sample = seeds.end - seeds.start < 30;
        for (seed, outcome) in play(seeds, |seed| run_transfers(seed, false, None)) {
            if let Err(violation) = outcome.result {
                panic!("seed {seed}: {violation}\nreplay: SIM_SEED={seed} SIM_SEEDS=1, trace: SIM_TRACE={seed}");
            }
            successes += outcome.endings.0;
            failures += outcome.endings.1;
        }
        assert!(
            is_sample || successes > 0 && failures > 0,
            "{successes} successes, {failures} failures: it tests too little"
        );
    }

    /// The case that a seed plays: the number of steps of a move, and the trouble after them.
    fn reshard_of(seed: u64) -> (usize, Trouble) {
        (seed as usize / TROUBLES.len() % STEPS, TROUBLES[seed as usize % TROUBLES.len()])
    }

    /// This many seeds in a row play every trouble after every step of a move. The next ones have other delays.
    const RESHARDS: u64 = (STEPS * TROUBLES.len()) as u64;

    fn play_reshards(seeds: Range<u64>, planted: Option<Planted>) -> Result<(), String> {
        let outcomes = play(seeds, |seed| {
            let (steps, trouble) = reshard_of(seed);
            run_reshard(seed, (steps, trouble), false, planted)
                .0
                .map_err(|why| format!("{trouble:?} behind {steps} steps: {why}"))
        });
        outcomes.into_iter().try_for_each(|(seed, outcome)| outcome.map_err(|why| format!("seed {seed}: {why}")))
    }

    #[test]
    fn nothing_breaks_when_a_failover_comes_between_two_steps_of_a_move_key_by_key() {
        print_trace(|seed| run_reshard(seed, reshard_of(seed), true, None).1);
        play_reshards(quorate_stdx::seeds(RESHARDS), None).unwrap_or_else(|violation| panic!("{violation}"));
    }

    #[test]
    fn a_new_primary_that_deletes_keys_which_have_moved_is_caught() {
        let violation = play_reshards(0..RESHARDS, Some(Planted::DeletesStrays)).expect_err("keys are deleted");
        assert!(violation.contains("key (0, "), "it was caught as something else: {violation}");
    }

    #[test]
    fn nothing_breaks_when_a_primary_fails_before_the_replicas_of_another_shard_have_synced() {
        // Each seed takes long: the simulated cluster runs for as long as a full sync.
        for (seed, outcome) in play(quorate_stdx::seeds(6), |seed| run_merger(seed, None)) {
            outcome.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        }
    }

    #[test]
    fn a_replica_that_compares_the_offset_of_another_history_is_caught() {
        let caught = (0..100).find_map(|seed| run_merger(seed, Some(Planted::ComparesHistories)).err());
        let violation = caught.expect("a shard's data are lost");
        assert!(violation.contains("key ("), "it was caught as something else: {violation}");
    }

    #[test]
    fn a_primary_that_is_cut_off_loses_little_and_one_that_is_not_accepts_every_write() {
        for (seed, outcome) in play(seeds(), |seed| run_isolation(seed, None)) {
            outcome.unwrap_or_else(|violation| panic!("seed {seed}: {violation}\nreplay: SIM_SEED={seed} SIM_SEEDS=1"));
        }
    }

    /// Proves that the loss of writes is noticed.
    fn is_caught_in_isolation(bug: Planted) {
        let caught = (0..500).find_map(|seed| run_isolation(seed, Some(bug)).err());
        let violation = caught.unwrap_or_else(|| panic!("{bug:?} was not caught"));
        assert!(violation.contains("were lost"), "{bug:?} was caught as something else: {violation}");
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
        for (seed, outcome) in play(seeds(), |seed| run_joining(seed, None)) {
            outcome.unwrap_or_else(|violation| panic!("seed {seed}: {violation}\nreplay: SIM_SEED={seed} SIM_SEEDS=1"));
        }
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
        for (seed, outcome) in play(quorate_stdx::seeds(15), run_upgrade) {
            outcome.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        }
    }

    #[test]
    fn the_same_seed_gives_the_same_trace() {
        for seed in [1, 500] {
            let (first, second) = (run_traced(seed, None).1, run_traced(seed, None).1);
            assert!(first.lines().count() > 100, "seed {seed} does too little to be a test");
            assert!(first == second, "seed {seed} gives two traces");
        }
    }

    /// Seeds can't test a case that they never reach.
    #[test]
    fn the_seeds_reach_every_corner_that_has_a_name() {
        let traces: String = (0..100).map(|seed| run_traced(seed, None).1).collect();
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
        let missed: Vec<_> = corners.iter().filter(|corner| !traces.contains(**corner)).collect();
        assert!(missed.is_empty(), "never seen: {missed:?}");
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
        assert!(next <= crate::cluster::TICK, "{next:?}");
    }

    /// Proves that a checker works: with the bug in place, some seed must fail with a text that contains `property`.
    fn is_caught(bug: Planted, property: &str) {
        let tried = 4000;
        let caught = (0..tried).find_map(|seed| run(seed, Some(bug)).err().map(|violation| (seed, violation)));
        let Some((seed, violation)) = caught else { panic!("{bug:?} was not caught by {tried} seeds") };
        assert!(violation.contains(property), "{bug:?}, seed {seed}, was caught as something else: {violation}");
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
    fn nothing_breaks_in_a_year_without_an_operator() {
        print_trace(|seed| super::year::run(seed, true, None).1);
        for (seed, outcome) in play(quorate_stdx::seeds(4), |seed| super::year::run(seed, false, None).0) {
            outcome.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        }
    }

    fn is_caught_in_a_year(bug: Planted, text: &str) {
        let caught = (0..40).find_map(|seed| super::year::run(seed, false, Some(bug)).0.err());
        let violation = caught.unwrap_or_else(|| panic!("{bug:?} was not caught"));
        assert!(violation.contains(text), "{bug:?} was caught as something else: {violation}");
    }

    #[test]
    fn a_primary_that_leads_with_less_after_a_power_failure_is_caught() {
        is_caught_in_a_year(Planted::LeadsAfterRestart, "LosePower");
    }

    #[test]
    fn a_spare_replica_that_refuses_its_new_primary_is_caught() {
        is_caught_in_a_year(Planted::MovesWithoutConsent, "a node without work");
    }

    #[test]
    fn dead_nodes_that_keep_their_votes_are_caught() {
        is_caught_in_a_year(Planted::KeepsDeadVoters, "a dead node in a table");
    }

    #[test]
    fn seeds_that_found_a_second_cluster_are_caught() {
        is_caught_in_a_year(Planted::IgnoresSeeds, "has founded two clusters");
    }

    #[test]
    fn new_nodes_get_work_and_one_that_leaves_is_released() {
        for seed in quorate_stdx::seeds(5) {
            super::balance::grow_and_shrink(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        }
    }

    #[test]
    fn no_node_remembers_those_that_were_replaced() {
        for seed in quorate_stdx::seeds(50) {
            super::balance::replace_all(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        }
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
