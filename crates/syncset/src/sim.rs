//! Simulates whole deployments in one thread: servers with their data, witnesses, clients, and a network. A seed
//! determines all events and faults.
//!
//! - `host.rs`: a model of a server's data, and the faults that take them.
//! - `net.rs`: paths that can be blocked, and links that can break.
//! - `world.rs`: the queue of events, and the drivers of the machines.
//! - `checks.rs`: what clients see must be strictly serializable.
//! - `scenarios.rs`: schedules that strike at the worst moment.
//! - `maintenance.rs`: restarts and the steps of operators.
//! - `swarm.rs`: draws a deployment, a scenario and random faults, ends them, and requires that the shard serves again.

mod checks;
mod host;
mod maintenance;
mod net;
mod scenarios;
mod swarm;
mod world;

mod tests {
    use quorate_sim::{assert_all_pass, assert_caught};
    use quorate_stdx::{Machine, Rng};

    use super::host::Loss;
    use super::maintenance;
    use super::net::Net;
    use super::swarm::play;
    use super::world::{MS, World};
    use crate::planted::Planted;
    use crate::{Closed, Input, Rule};

    /// The bug that `SIM_BUG` names.
    fn named_bug() -> Option<Planted> {
        let bug = std::env::var("SIM_BUG").ok()?;
        Planted::UNDER_FAULTS.into_iter().chain(Planted::IN_MAINTENANCE).find(|planted| format!("{planted:?}") == bug)
    }

    #[test]
    fn nothing_breaks() {
        assert_all_pass(quorate_stdx::seeds(10_000), |seed, is_traced| play(seed, named_bug(), is_traced));
    }

    #[test]
    fn maintenance_loses_nothing_and_needs_no_force() {
        assert_all_pass(quorate_stdx::seeds(420), |seed, is_traced| maintenance::play(seed, named_bug(), is_traced));
    }

    #[test]
    fn each_planted_bug_is_caught() {
        for bug in Planted::UNDER_FAULTS {
            assert_caught(bug, 3000, "", |seed, bug| play(seed, bug, false).0);
        }
    }

    #[test]
    fn each_planted_bug_of_maintenance_is_caught() {
        for bug in Planted::IN_MAINTENANCE {
            assert_caught(bug, 420, "", |seed, bug| maintenance::play(seed, bug, false).0);
        }
    }

    #[test]
    fn the_same_seed_gives_the_same_trace() {
        quorate_sim::assert_replays((0..20).chain([1_000_000]), 50, |seed| play(seed, None, true).1);
    }

    /// The simulation can't test events that no seed causes.
    #[test]
    fn the_seeds_reach_every_corner_that_has_a_name() {
        let corners = [
            "Founded",
            "Elected",
            "Joined",
            "Removed",
            "Deposed",
            "Resign",
            "Closed NeedsReplica",
            "Closed AwaitsPromises",
            "Closed NoMajority",
            "Closed Incomplete",
            "drops its data",
            "loses: Tail",
            "loses: Folder",
            "loses: Certainty",
        ];
        quorate_sim::assert_reached(0..500, &corners, |seed| play(seed, None, true).1);
    }

    /// Two servers and their witnesses, after the shard was founded.
    fn small_world(witnesses: &str) -> World {
        let mut world = World::new(Rng::new(7), Net::new(200, 200, 0), None);
        world.add('a', 0, None, true);
        world.add('b', 0, Some(0), true);
        witnesses.chars().for_each(|name| world.add(name, 0, None, false));
        (0..world.hosts.len()).for_each(|host| world.restart(host));
        world.run(500 * MS);
        world
    }

    /// The names of the voters, as the leader knows them.
    fn voters(world: &World) -> String {
        let stored = world.stored(0).expect("the leader has stored its membership");
        stored.voters.values().map(|addr| addr.host.as_str()).collect()
    }

    #[test]
    fn a_witness_that_stays_silent_is_replaced() {
        let mut world = small_world("ef");
        let before = voters(&world);
        assert!(before == "abe" || before == "abf", "{before}");
        let (first, second) = if before.ends_with('e') { (2, "abf") } else { (3, "abe") };
        world.crash(first, Loss::Nothing);
        world.run(900 * MS);
        assert_eq!(voters(&world), before, "it has 1 s to return");
        world.run(500 * MS);
        assert_eq!((voters(&world).as_str(), world.violation), (second, None));
    }

    #[test]
    fn five_voters_survive_the_loss_of_the_leader_together_with_any_witness() {
        for witness in 2..5 {
            let mut world = small_world("def");
            assert_eq!(voters(&world), "abdef");
            world.crash(0, Loss::Nothing);
            world.crash(witness, Loss::Nothing);
            world.promote(1);
            assert!(world.watch(500 * MS, |world| world.leader() == Some(1)), "without host {witness}");
            assert_eq!(world.violation, None);
        }
    }

    #[test]
    fn five_voters_become_three_if_witnesses_stay_away() {
        let mut world = small_world("def");
        world.crash(3, Loss::Nothing);
        world.crash(4, Loss::Nothing);
        world.run(11_000 * MS);
        assert_eq!((voters(&world).as_str(), world.violation), ("abd", None));
    }

    #[test]
    fn a_leader_whose_intact_files_were_replaced_by_older_ones_does_not_lead() {
        let mut world = small_world("");
        world.crash(0, Loss::Nothing);
        world.hosts[0].server_mut().list.truncate(3);
        world.restart(0);
        assert!(!world.watch(3000 * MS, |world| world.leader().is_some()));
        assert_eq!(world.violation, None);
    }

    #[test]
    fn a_primary_without_a_record_leads_if_its_only_partner_returns_without_its_folder() {
        let mut world = small_world("f");
        world.crash(0, Loss::Certainty);
        world.crash(1, Loss::Folder);
        world.restart(0);
        assert!(!world.watch(3000 * MS, |world| world.leader().is_some()), "the partner may have more");
        world.restart(1);
        assert!(world.watch(3000 * MS, |world| world.leader() == Some(0) && world.lists(0, 1)));
        assert_eq!(world.violation, None);
    }

    #[test]
    fn a_member_that_stands_still_again_and_again_stays() {
        let mut world = small_world("f");
        for pause in 0..20 {
            world.freeze(1, 100 * MS);
            // The first pause is a surprise.
            assert!(!world.watch(130 * MS, |world| !world.lists(0, 1) && pause > 2), "removed in pause {pause}");
        }
    }

    #[test]
    fn a_member_that_is_cut_off_leaves_within_150_ms() {
        let mut world = small_world("f");
        world.net.paths.isolate(&[1]);
        assert!(world.watch(150 * MS, |world| !world.lists(0, 1)), "writes still wait for it");
    }

    #[test]
    fn a_member_that_ends_with_all_writes_does_not_keep_them_from_being_committed() {
        let mut world = World::new(Rng::new(7), Net::new(200, 200, 0), None);
        "abc".chars().for_each(|name| world.add(name, 0, (name != 'a').then_some(0), true));
        "ef".chars().for_each(|name| world.add(name, 0, None, false));
        (0..5).for_each(|host| world.restart(host));
        world.run(1000 * MS);
        world.freeze(1, 10_000 * MS);
        let is_committed = |world: &World| world.hosts[0].server().committed == world.hosts[0].server().list.len();
        assert!(world.watch(50 * MS, |world| !is_committed(world)));
        world.are_clients_quiet = true;
        world.run(25 * MS);
        world.crash(2, Loss::Nothing);
        assert!(world.watch(1000 * MS, is_committed), "the writes wait until another one comes");
    }

    #[test]
    fn a_server_that_was_promoted_in_vain_follows_the_leader_again() {
        let mut world = World::new(Rng::new(7), Net::new(200, 200, 0), None);
        world.is_directed = false;
        "abc".chars().for_each(|name| world.add(name, 0, (name != 'a').then_some(0), true));
        (0..3).for_each(|host| world.restart(host));
        world.run(500 * MS);
        world.net.paths.isolate(&[1]);
        world.run(500 * MS);
        world.promote(1);
        world.run(500 * MS);
        world.net.paths.heal();
        assert!(world.watch(12_000 * MS, |world| world.lists(0, 1)), "it stays a primary that refuses everything");
        assert_eq!(world.violation, None);
    }

    /// Whether a replica leads after its promotion, if it stands still at this moment of its election.
    fn does_a_slow_replica_take_over(moment: u64, hands_over: bool) -> bool {
        let mut world = small_world("f");
        (world.is_directed, world.are_clients_quiet) = (false, true);
        world.hosts[0].server_mut().hands_over = hands_over;
        world.run(100 * MS);
        world.promote(1);
        world.run(moment);
        world.freeze(1, 600 * MS);
        world.run(3000 * MS);
        assert_eq!(world.violation, None);
        world.leader() == Some(1)
    }

    #[test]
    fn a_leader_that_hands_over_does_not_stand_against_its_successor() {
        let moments = || (0..40).map(|step| step * MS / 10);
        assert!(moments().any(|moment| !does_a_slow_replica_take_over(moment, false)), "no moment is critical");
        assert!(moments().all(|moment| does_a_slow_replica_take_over(moment, true)));
    }

    #[test]
    fn a_new_leader_is_not_deposed_by_a_predecessor_that_has_stood_in_vain() {
        let is_deposed = |world: &World| world.hosts[1].server().rule == Rule::Closed(Closed::Deposed);
        let mut disturbed = 0;
        for moment in 0..120 {
            let mut world = small_world("f");
            (world.is_directed, world.are_clients_quiet) = (false, true);
            world.crash(0, Loss::Nothing);
            world.promote(1);
            world.run(moment * MS);
            // Only the predecessor's own voter learns its term.
            world.net.paths.block(1, 0);
            world.restart(0);
            world.run(MS / 2);
            world.net.paths.isolate(&[0]);
            world.run(150 * MS);
            world.follow(0, 1);
            world.net.paths.heal();
            // Without the witness, the older membership is the newest one that a majority of the answers shows.
            world.freeze(2, 400 * MS);
            assert!(!world.watch(1000 * MS, is_deposed), "the predecessor returns after {moment} ms");
            assert_eq!((world.leader(), &world.violation), (Some(1), &None));
            disturbed += usize::from(world.stored(1).is_some_and(|membership| membership.term > 2));
        }
        assert!(disturbed > 0, "no moment is critical");
    }

    #[test]
    fn a_leader_that_hears_nothing_keeps_the_member_that_must_replace_it() {
        for moment in 0..40 {
            let mut world = small_world("f");
            world.is_directed = false;
            world.run(moment * MS);
            world.net.paths.block(1, 0);
            world.net.paths.block(2, 0);
            world.run(500 * MS);
            assert!(world.lists(1, 1), "deaf after {moment} ms");
        }
    }

    #[test]
    fn a_silent_voter_stays_while_a_member_returns_as_a_new_server() {
        for seed in [191_476, 388_039] {
            play(seed, None, false).0.expect("the shard keeps a majority");
        }
    }

    #[test]
    fn a_witness_with_a_new_address_is_found() {
        let mut world = small_world("f");
        world.relocate(2);
        let moved = format!("ab{}", world.hosts[2].addr.host);
        assert!(world.watch(12_000 * MS, |world| voters(world) == moved), "{} {moved}", voters(&world));
    }

    #[test]
    fn a_leader_that_has_lost_one_voter_finds_the_other_at_its_new_address() {
        for (lost, moved) in [(1, 2), (2, 1)] {
            let mut world = small_world("f");
            world.is_directed = false;
            world.crash(lost, Loss::Nothing);
            world.relocate(moved);
            world.run(3000 * MS);
            assert_eq!((world.leader(), world.violation), (Some(0), None), "host {moved} has moved");
        }
    }

    #[test]
    fn a_witness_that_has_lost_its_votes_is_replaced_by_itself() {
        let mut world = small_world("e");
        world.crash(2, Loss::Folder);
        world.restart(2);
        let id = world.hosts[2].id;
        let votes = |world: &World| world.stored(0).is_some_and(|stored| stored.voters.contains_key(&id));
        assert!(world.watch(12_000 * MS, votes), "the leader never asks it");
        assert_eq!((voters(&world).as_str(), world.violation), ("abe", None));
    }

    #[test]
    fn a_server_that_has_lost_the_majority_leads_after_it_is_forced() {
        let mut world = small_world("");
        world.crash(1, Loss::Folder);
        world.run(1000 * MS);
        assert_eq!(world.leader(), None);
        let now = world.now;
        world.force(0);
        assert!(world.watch(1200 * MS, |world| world.leader() == Some(0)), "it still waits for a majority");
        assert!(world.now >= now + 900 * MS, "it must try to be elected first");
        world.restart(1);
        assert!(world.watch(500 * MS, |world| world.lists(0, 1)), "the replica never joins the new shard");
        assert_eq!(world.violation, None);
    }

    /// The leader has added a voter, and failed before the other member heard of it.
    #[test]
    fn a_candidate_finds_a_voter_that_it_has_never_heard_of() {
        let mut world = World::new(Rng::new(7), Net::new(200, 200, 0), None);
        world.add('a', 0, None, true);
        world.add('b', 0, Some(0), true);
        world.add('f', 0, None, false);
        (0..2).for_each(|host| world.restart(host));
        assert!(world.watch(500 * MS, |world| world.leader() == Some(0) && world.hosts[1].is_whole()));
        world.net.paths.block(0, 1);
        world.restart(2);
        assert!(world.watch(200 * MS, |world| voters(world) == "abf" && world.hosts[2].saved.votes.len() == 1));
        world.crash(0, Loss::Nothing);
        assert_eq!(world.stored(1).unwrap().voters.len(), 2);
        world.promote(1);
        assert!(world.watch(500 * MS, |world| world.leader() == Some(1)), "the witness would vote");
        assert_eq!(world.violation, None);
    }

    /// It loses its folder again and again. Each time it is another voter, and the earlier ones never answer.
    #[test]
    fn a_server_that_returns_without_its_folder_replaces_its_former_self() {
        let mut world = World::new(Rng::new(7), Net::new(200, 200, 0), None);
        "abc".chars().for_each(|name| world.add(name, 0, (name != 'a').then_some(0), true));
        (0..3).for_each(|host| world.restart(host));
        world.run(500 * MS);
        assert_eq!(voters(&world), "abc");
        for pause in (0..100).step_by(7) {
            world.crash(1, Loss::Folder);
            world.restart(1);
            world.run(pause * MS);
            assert!(world.stored(0).is_some_and(|stored| stored.voters.len() <= 3));
        }
        assert!(world.watch(1000 * MS, |world| world.lists(0, 1)), "the server never joins again");
        assert_eq!((voters(&world).as_str(), world.violation), ("abc", None));
    }

    /// The founder has stored its first membership, and the replica has not.
    #[test]
    fn a_founder_takes_another_replica_if_the_first_one_vanishes() {
        let mut world = World::new(Rng::new(7), Net::new(200, 200, 0), None);
        world.add('a', 0, None, true);
        world.add('b', 0, Some(0), true);
        (0..2).for_each(|host| world.restart(host));
        assert!(world.watch(500 * MS, |world| world.stored(0).is_some()));
        world.crash(1, Loss::Folder);
        world.restart(1);
        assert!(world.watch(500 * MS, |world| world.leader() == Some(0)), "it waits for the first replica");
        assert!(world.lists(0, 1));
    }

    /// A wake-up that comes early must change nothing, so that drivers may round their timers.
    #[test]
    fn an_early_timeout_changes_nothing() {
        let mut world = small_world("f");
        let now = world.clock(0);
        let machine = &mut world.hosts[0].server_mut().machine;
        let planned = machine.poll_timeout();
        assert!(planned.is_some_and(|(at, _)| at > now.mono));
        machine.handle(now, Input::Timeout);
        assert_eq!((machine.poll_output(), machine.poll_timeout()), (None, planned));
    }
}
