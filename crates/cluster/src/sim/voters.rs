//! Clusters whose replicas vote.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_stdx::Rng;

use super::dice::Dice;
use super::world::{Fault, World};
use crate::config::Planted;
use crate::{Config, Input, Order, VotePolicy};

/// The usual faults of a seed.
pub(super) fn play_faults(world: &mut World) -> Result<(), String> {
    world.config.vote_policy = VotePolicy::Always;
    world.rng = Dice(Rng::new(world.seed));
    world.play_faults()
}

/// Three primaries with a replica each, and a spare host, at a node timeout of 1 s.
fn formed(seed: u64, vote_policy: VotePolicy, planted: Option<Planted>) -> World {
    let config = Config { node_timeout: Duration::from_secs(1), vote_policy, planted, ..Config::default() };
    let mut world = World::new(seed, config);
    world.lay_out(3, 1, 1);
    world.rng = Dice(Rng::new(seed));
    world.form().unwrap();
    world
}

fn serves(world: &World, host: usize) -> bool {
    world.is(host, |machine| machine.is_ok() && machine.myself().leads_shard())
}

#[test]
fn two_of_three_primaries_are_replaced_within_two_timeouts_only_if_replicas_vote() {
    for (seed, vote_policy) in (0..100).map(|seed| (seed, VotePolicy::Always)).chain([(0, VotePolicy::Primary)]) {
        let mut world = formed(seed, vote_policy, None);
        let fault = [Fault::PowerOff, Fault::Crash][seed as usize % 2];
        world.pass(Duration::from_millis(seed * 7)).unwrap();
        for host in 0..2 {
            world.fault_now(fault(host));
        }
        world.pass(Duration::from_secs(2)).unwrap();
        assert_eq!((2..5).all(|host| serves(&world, host)), vote_policy == VotePolicy::Always, "seed {seed}");
    }
}

#[test]
fn replicas_that_take_votes_in_a_minority_are_caught() {
    for planted in [None, Some(Planted::TakesVoteInMinority)] {
        let mut world = formed(1, VotePolicy::Primary, planted);
        let minority = BTreeSet::from([0, 3, 4, 5]);
        world.fault_now(Fault::Partition(minority.clone()));
        world.pass(Duration::from_secs(2)).unwrap();
        for host in minority {
            let config = Config { vote_policy: VotePolicy::Always, ..world.node(host).config.clone() };
            world.hand(host, Input::Configure(Box::new(config)));
        }
        world.pass(Duration::from_secs(5)).unwrap();
        assert_eq!(serves(&world, 4), planted.is_some(), "host 1 leads this shard on the other side");
    }
}

#[test]
fn a_node_that_restarts_alone_still_counts_all_voters() {
    let mut world = formed(1, VotePolicy::Always, None);
    for host in 0..6 {
        world.fault_now(Fault::Crash(host));
    }
    world.pass(Duration::from_millis(10)).unwrap();
    world.start(3, true);
    let machine = world.node(3);
    assert_eq!(machine.voter_count(), 6);
    let file = machine.to_conf().to_text(false);
    assert_eq!(crate::NodesConf::parse(file.as_bytes()).unwrap().unwrap().voters.len(), 6);
}

/// The replica of the first primary dies, and a new node joins at the spare host.
fn lose_replica_and_join(world: &mut World) {
    world.fault_now(Fault::PowerOff(3));
    world.pass(Duration::from_secs(3)).unwrap();
    world.join(6);
}

fn all_count(world: &World, voters: usize) -> bool {
    world.running().all(|machine| machine.voter_count() == voters)
}

#[test]
fn a_new_node_counts_a_dead_voter_that_its_shard_still_misses() {
    let mut world = formed(1, VotePolicy::Always, None);
    lose_replica_and_join(&mut world);
    world.pass(Duration::from_secs(20)).unwrap();
    assert!(all_count(&world, 6));
}

#[test]
fn a_node_that_was_down_during_a_retirement_drops_that_voter_too() {
    let mut world = formed(1, VotePolicy::Always, None);
    let dead = world.id(3);
    world.fault_now(Fault::Crash(4));
    lose_replica_and_join(&mut world);
    world.pass(Duration::from_secs(3)).unwrap();
    world.order(6, Order::Replicate { primary: world.id(0), is_empty: true });
    world.await_all("the retirement", |world| !world.node(0).knows(dead)).unwrap();
    // The news of the retirement is no longer spread.
    world.pass(Duration::from_secs(30)).unwrap();
    world.start(4, true);
    world.await_lasting("six voters", |world| all_count(world, 6) && !world.node(4).knows(dead)).unwrap();
}

/// The primaries miss a replica that its shard doesn't need, and whose address is gone.
#[test]
fn half_of_the_voters_retire_none() {
    let mut world = formed(1, VotePolicy::Always, None);
    world.fault_now(Fault::Partition(BTreeSet::from([0, 1, 2])));
    world.pass(Duration::from_secs(2)).unwrap();
    let absent = world.id(3);
    for machine in &mut world.machines[..3] {
        let machine = machine.as_mut().unwrap();
        machine.config.seeds = 1;
        machine.config.replicas = 0;
        machine.joining = crate::membership::joining::Joining::dismissed();
        machine.forget_address(absent);
    }
    world.pass(Duration::from_secs(10)).unwrap();
    assert!(all_count(&world, 6));
    assert!(world.node(0).is_due(&world.node(0).nodes[absent]));
}

/// In a cluster of this size, gossip tells of new answers so often that a node may never be due for a ping.
#[test]
fn a_failure_ends_within_the_node_timeout_if_the_node_answers() {
    let node_timeout = Duration::from_secs(5);
    for seed in 0..3 {
        let mut world = World::new(seed, Config { node_timeout, vote_policy: VotePolicy::Always, ..Config::default() });
        world.lay_out(6, 1, 0);
        world.form().unwrap();
        world.pass(node_timeout).unwrap();
        let reporter = world.id(0);
        let replica = world.id(11);
        for machine in world.machines.iter_mut().flatten() {
            machine.on_fail(reporter, replica);
        }
        world.pass(node_timeout).unwrap();
        let mistaken = world.hosts_where(|machine| machine.nodes[replica].is_failed());
        assert!(mistaken.is_empty(), "seed {seed}: the hosts {mistaken:?} still see a failure");
    }
}
