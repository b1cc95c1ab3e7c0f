//! Draws a deployment and its faults from a seed. Then all faults end, and the shard must serve its clients again.
//!
//! A seed begins in peace, until all servers are members. Then it plays one of the scenarios, and some random faults. No
//! fault takes the data of the last member that has everything: such a loss is outside of the promise.

use quorate_sim::{Outcome, Trace};
use quorate_stdx::Rng;

use super::host::Loss;
use super::net::Net;
use super::scenarios::{self, SCENARIOS};
use super::world::{MS, World};
use crate::planted::Planted;

/// The longest time until the shard serves its clients again, and the time between two promotions, if no server leads.
const BOUND: u64 = 5000 * MS;
const TIMEOUT: u64 = 600 * MS;
/// The same if disks stay slow. An election takes three writes, one after the other.
const SLOW_BOUND: u64 = 20_000 * MS;
const SLOW_TIMEOUT: u64 = 4000 * MS;

/// Plays one seed.
pub(crate) fn play(seed: u64, planted: Option<Planted>, is_traced: bool) -> Outcome {
    let mut dice = Rng::new(seed ^ 0x5C5E7);
    let scenario = dice.below(SCENARIOS.len() as u64 + 2) as usize;
    let is_split = scenario == SCENARIOS.len();
    let mut world = deploy(&mut dice, planted, is_split);
    world.trace = Trace::new(is_traced);
    found(&mut world, is_split);
    if world.violation.is_none() {
        match SCENARIOS.get(scenario) {
            Some(scenario) => scenario(&mut world, &mut dice),
            None if is_split => scenarios::split(&mut world, &mut dice),
            None => {}
        }
        for _ in 0..dice.below(4) {
            disturb(&mut world, &mut dice);
            world.run(dice.below(80 * MS));
        }
        heal(&mut world);
    }
    let outcome = world.violation.take().map_or(Ok(()), Err);
    (outcome, world.trace.take())
}

pub(super) fn deploy(dice: &mut Rng, planted: Option<Planted>, is_split: bool) -> World {
    let (servers, witnesses) = match is_split {
        true => (5, 0),
        false => [(2, 1), (2, 1), (2, 2), (3, 0), (3, 1), (4, 0), (2, 3), (3, 3)][dice.below(8) as usize],
    };
    let jitter = [200, MS, 5 * MS, 20 * MS][dice.below(4) as usize];
    let loss = [0, 0, 0, 40][dice.below(4) as usize];
    let net = Net::new(100 + dice.below(MS), jitter, loss);
    let mut world = World::new(Rng::new(dice.next_u64()), net, planted);
    world.are_acks_late = dice.below(2) == 0;
    world.min_replicas = usize::from(!is_split && dice.below(5) == 0);
    world.backlog = [10_000, 10][dice.below(2) as usize];
    world.is_directed = is_split || dice.below(2) == 0;
    world.pause = [8 * MS, 16 * MS][dice.below(2) as usize];
    // No two clocks may differ by more than DRIFT, so each may be wrong by half of that.
    let mut ppm = || dice.below(20_001) as i64 - 10_000;
    for (host, name) in "abcde".chars().take(servers).enumerate() {
        world.add(name, ppm(), (host > 0).then_some(0), true);
    }
    for name in "f01".chars().take(witnesses) {
        world.add(name, ppm(), None, false);
    }
    world.are_disks_slow = dice.below(4) == 0;
    world.disk = [0, 0, MS, 20 * MS][dice.below(4) as usize];
    world.hosts.iter_mut().for_each(|host| host.disk = world.disk);
    world
}

/// Starts all hosts, and waits until all servers are members. In a split, the last server starts later.
pub(super) fn found(world: &mut World, is_split: bool) {
    let all = world.hosts.len() - usize::from(is_split);
    (0..all).for_each(|host| world.restart(host));
    let has_joined = |world: &World, host: usize| {
        let answers = world.answers();
        let is_listed = answers.holding().is_some_and(|holding| holding.sync.contains(&world.hosts[host].id));
        is_listed && world.hosts[host].is_whole()
    };
    let servers = world.servers().end.min(all);
    for _ in 0..300 {
        world.run(10 * MS);
        let voters = world.answers().holding().map_or(0, |holding| holding.voters.len());
        if voters >= all.min(3) && (0..servers).all(|host| has_joined(world, host)) {
            return;
        }
        if world.violation.is_some() {
            return;
        }
    }
    world.fail("the servers never found a shard".into());
}

type Fault = fn(&mut World, &mut Rng, usize);

/// Random faults and orders. Each gets a random server.
const FAULTS: [Fault; 15] = [
    |world, _, host| world.net.paths.isolate(&[host]),
    |world, dice, host| {
        let other = dice.below(world.hosts.len() as u64) as usize;
        world.net.paths.block(host, other);
    },
    |world, dice, _| {
        let half: Vec<usize> = (0..world.hosts.len()).filter(|_| dice.below(2) == 0).collect();
        world.net.paths.isolate(&half);
    },
    |world, _, _| world.net.paths.heal(),
    |world, dice, host| world.freeze(host, dice.below(300 * MS)),
    |world, dice, _| {
        let host = dice.below(world.hosts.len() as u64) as usize;
        world.relocate(host);
    },
    |world, _, _| {
        let witness = world.servers().end;
        if witness < world.hosts.len() && world.may_lose_folder(witness) {
            world.crash(witness, Loss::Folder);
            world.restart(witness);
        }
    },
    |world, dice, _| {
        let host = dice.below(world.hosts.len() as u64) as usize;
        world.stall(host, dice.below(300 * MS));
    },
    |world, dice, _| {
        let host = dice.below(world.hosts.len() as u64) as usize;
        world.hosts[host].disk = dice.below(500 * MS);
    },
    |world, dice, _| {
        let host = dice.below(world.hosts.len() as u64) as usize;
        world.net.lags[host] = dice.below(150 * MS);
    },
    |world, dice, _| {
        let host = dice.below(world.hosts.len() as u64) as usize;
        world.crash(host, Loss::Nothing);
        world.run(dice.below(30 * MS));
        world.restart(host);
    },
    |world, _, host| {
        if world.may_lose(host) {
            world.crash(host, Loss::Tail);
        }
    },
    |world, _, host| {
        // An empty server must start as a replica.
        let source = (host + 1) % world.servers().end;
        if world.may_lose_folder(host) {
            world.follow(host, source);
            world.crash(host, Loss::Folder);
            world.restart(host);
        }
    },
    |world, _, host| {
        if world.hosts[host].saved.shard.is_some() {
            world.promote(host);
        }
    },
    |world, dice, host| {
        let source = dice.below(world.servers().end as u64) as usize;
        world.follow(host, source);
    },
];

fn disturb(world: &mut World, dice: &mut Rng) {
    let host = dice.below(world.servers().end as u64) as usize;
    FAULTS[dice.below(FAULTS.len() as u64) as usize](world, dice, host);
}

/// Ends all faults. A Sentinel, or an operator who reads INFO, promotes a server if none leads.
pub(super) fn heal(world: &mut World) {
    world.net.paths.heal();
    (world.net.jitter, world.net.loss, world.net.lags) = (500, 0, Default::default());
    let (bound, timeout) = if world.are_disks_slow { (SLOW_BOUND, SLOW_TIMEOUT) } else { (BOUND, TIMEOUT) };
    if !world.are_disks_slow {
        world.hosts.iter_mut().for_each(|host| host.disk = world.disk);
    }
    (world.reads_only, world.are_clients_quiet) = (None, false);
    (0..world.hosts.len()).for_each(|host| world.restart(host));
    world.history.count_from(world.now);
    let (end, mut next_order, mut orders) = (world.now + bound, world.now + 400 * MS, 0);
    while !world.history.is_served() && world.violation.is_none() {
        world.run(20 * MS);
        let leader = match world.leader() {
            Some(leader) => Some(leader),
            None if world.now >= next_order => {
                let heirs = heirs(world);
                let heir = heirs[orders % heirs.len()];
                world.promote(heir);
                (next_order, orders) = (world.now + timeout, orders + 1);
                Some(heir)
            }
            None => None,
        };
        if let Some(leader) = leader {
            world.servers().for_each(|host| world.follow(host, leader));
        }
        if world.now > end {
            world.fail("the shard never serves its clients again".into());
        }
    }
}

/// The servers in the order in which they should be promoted: members that have everything, then those with the most
/// data.
fn heirs(world: &World) -> Vec<usize> {
    let answers = world.answers();
    let is_member = |host: usize| answers.counting().all(|membership| membership.sync.contains(&world.hosts[host].id));
    let mut heirs: Vec<usize> = world.servers().collect();
    heirs.sort_by_key(|host| {
        let (is_member, is_complete) = (is_member(*host), world.hosts[*host].saved.is_complete);
        let length = world.hosts[*host].server().list.len();
        std::cmp::Reverse((is_member && is_complete, is_member, length))
    });
    heirs
}
