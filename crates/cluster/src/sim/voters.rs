//! Clusters whose replicas vote.

use std::collections::BTreeSet;
use std::time::Duration;

use super::swarm::Swarm;
use super::world::{Fault, World};
use crate::config::Planted;
use crate::{Config, Input, VotePolicy};

/// The usual faults of a seed.
pub(super) fn run_with_voters(seed: u64, is_traced: bool) -> (Result<(), String>, String) {
    let mut swarm = Swarm::new(seed, None);
    let config = Config { vote_policy: VotePolicy::Always, ..swarm.world.config().clone() };
    swarm.world = World::new(swarm.world.processes.len(), config, seed);
    swarm.world.trace = is_traced.then(String::new);
    (swarm.play(), swarm.world.trace.take().unwrap_or_default())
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
