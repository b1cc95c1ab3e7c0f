//! Clusters whose replicas vote.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_sim::{Outcome, Trace};

use super::swarm::Swarm;
use super::world::{Fault, World};
use crate::config::Planted;
use crate::{Config, Input, Order, VotePolicy};

/// The usual faults of a seed.
pub(super) fn run_with_voters(seed: u64, is_traced: bool) -> Outcome {
    let mut swarm = Swarm::new(seed, None);
    let config = Config { vote_policy: VotePolicy::Always, ..swarm.world.config().clone() };
    swarm.world = World::new(swarm.world.processes.len(), config, seed);
    swarm.world.trace = Trace::new(is_traced);
    (swarm.play(), swarm.world.trace.take())
}

/// Three primaries with a replica each, at a node timeout of 1 s.
fn formed(seed: u64, vote_policy: VotePolicy, planted: Option<Planted>) -> Swarm {
    let mut swarm = Swarm::new(seed, None);
    (swarm.primaries, swarm.replicas) = (3, 1);
    let config = Config { node_timeout: Duration::from_secs(1), vote_policy, planted, ..Config::default() };
    swarm.world = World::new(6, config, seed);
    swarm.form().unwrap();
    swarm
}

fn serves(swarm: &Swarm, host: usize) -> bool {
    swarm.world.machine(host).is_some_and(|machine| machine.is_ok() && machine.myself().leads_shard())
}

#[test]
fn two_of_three_primaries_are_replaced_within_two_timeouts_only_if_replicas_vote() {
    for (seed, vote_policy) in (0..100).map(|seed| (seed, VotePolicy::Always)).chain([(0, VotePolicy::Primary)]) {
        let mut swarm = formed(seed, vote_policy, None);
        let fault = [Fault::PowerOff, Fault::Crash][seed as usize % 2];
        swarm.pass(Duration::from_millis(seed * 7)).unwrap();
        (0..2).for_each(|host| swarm.world.fault_at(swarm.world.now, fault(host)));
        swarm.pass(Duration::from_secs(2)).unwrap();
        assert_eq!((2..5).all(|host| serves(&swarm, host)), vote_policy == VotePolicy::Always, "seed {seed}");
    }
}

#[test]
fn replicas_that_take_votes_in_a_minority_are_caught() {
    for planted in [None, Some(Planted::TakesVoteInMinority)] {
        let mut swarm = formed(1, VotePolicy::Primary, planted);
        let minority = BTreeSet::from([0, 3, 4, 5]);
        swarm.world.fault_at(swarm.world.now, Fault::Partition(minority.clone()));
        swarm.pass(Duration::from_secs(2)).unwrap();
        for host in minority {
            let config =
                Config { vote_policy: VotePolicy::Always, ..swarm.world.machine(host).unwrap().config.clone() };
            swarm.world.hand(host, Input::Configure(Box::new(config)));
        }
        swarm.pass(Duration::from_secs(5)).unwrap();
        assert_eq!(serves(&swarm, 4), planted.is_some(), "host 1 leads this shard on the other side");
    }
}

#[test]
fn a_node_that_restarts_alone_still_counts_all_voters() {
    let mut swarm = formed(1, VotePolicy::Always, None);
    (0..6).for_each(|host| swarm.world.fault_at(swarm.world.now, Fault::Crash(host)));
    swarm.pass(Duration::from_millis(10)).unwrap();
    swarm.world.start(3, true);
    let machine = swarm.world.machine(3).unwrap();
    assert_eq!(machine.voters(), 6);
    let file = machine.to_conf().to_text(false);
    assert_eq!(crate::NodesConf::parse(file.as_bytes()).unwrap().unwrap().voters.len(), 6);
}

/// Replaces a dead replica by a new node at the last host.
fn replace(swarm: &mut Swarm, dead: usize) {
    swarm.world.members.remove(&dead);
    swarm.world.fault_at(swarm.world.now, Fault::PowerOff(dead));
    swarm.pass(Duration::from_secs(3)).unwrap();
    swarm.world.join(6);
    swarm.pass(Duration::from_secs(3)).unwrap();
    swarm.world.order(6, Order::Replicate { primary: swarm.world.id(dead % 3), is_empty: true });
}

fn with_a_spare_host(seed: u64) -> Swarm {
    let mut swarm = Swarm::new(seed, None);
    (swarm.primaries, swarm.replicas) = (3, 1);
    let config = Config { node_timeout: Duration::from_secs(1), vote_policy: VotePolicy::Always, ..Config::default() };
    swarm.world = World::new(7, config, seed);
    swarm.form().unwrap();
    swarm
}

fn all_count(swarm: &Swarm, voters: usize) -> bool {
    swarm.world.members.iter().filter_map(|host| swarm.world.machine(*host)).all(|machine| machine.voters() == voters)
}

#[test]
fn a_new_node_counts_a_dead_voter_that_its_shard_still_misses() {
    let mut swarm = with_a_spare_host(1);
    swarm.world.fault_at(swarm.world.now, Fault::PowerOff(3));
    swarm.pass(Duration::from_secs(3)).unwrap();
    swarm.world.join(6);
    swarm.pass(Duration::from_secs(20)).unwrap();
    assert!(all_count(&swarm, 6));
}

#[test]
fn a_node_that_was_down_during_a_retirement_drops_that_voter_too() {
    let mut swarm = with_a_spare_host(1);
    let dead = swarm.world.id(3);
    swarm.world.fault_at(swarm.world.now, Fault::Crash(4));
    replace(&mut swarm, 3);
    swarm.await_all("the retirement", |swarm| !swarm.world.machine(0).unwrap().knows(dead)).unwrap();
    // The news of the retirement is no longer spread.
    swarm.pass(Duration::from_secs(30)).unwrap();
    swarm.world.start(4, true);
    swarm
        .await_lasting("six voters", |swarm| all_count(swarm, 6) && !swarm.world.machine(4).unwrap().knows(dead))
        .unwrap();
}

/// The primaries miss a replica that its shard doesn't need, and whose address is gone.
#[test]
fn half_of_the_voters_retire_none() {
    let mut swarm = with_a_spare_host(1);
    swarm.world.fault_at(swarm.world.now, Fault::Partition(BTreeSet::from([0, 1, 2])));
    swarm.pass(Duration::from_secs(2)).unwrap();
    let absent = swarm.world.id(3);
    for host in 0..3 {
        let machine = &mut swarm.world.process(host).machine;
        (machine.config.seeds, machine.config.replicas) = (1, 0);
        machine.joining = crate::membership::joining::Joining::dismissed();
        machine.forget_address(absent);
    }
    swarm.pass(Duration::from_secs(10)).unwrap();
    assert!(all_count(&swarm, 6));
    assert!(swarm.world.machine(0).unwrap().is_due(&swarm.world.machine(0).unwrap().nodes[absent]));
}
