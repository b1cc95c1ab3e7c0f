//! Plays the faults that meet new Sentinels: a fault right after the start of a deployment, and the loss of a
//! Sentinel's disk in the middle of an election.

use std::time::Duration;

use quorate_sim::{Outcome, Trace};
use quorate_stdx::Rng;

use crate::address::Addr;
use crate::machine::Sentinel;
use crate::saved::{Saved, SavedPrimary};
use crate::settings::{Periods, Watch};

use super::Planted;
use super::server::Server;
use super::swarm::heal;
use super::world::{Host, MS, NAME, SECOND, World};

/// Number of events at the beginning of an election after each of which a disk is lost, in one of as many runs.
const STEPS: u64 = 200;
/// The time in which the Sentinels of a new deployment meet.
const MET: u64 = 200 * MS;
/// Maximum time until a silent primary is found down. The phase of the PINGs is random.
const SILENCE_MAX: u64 = 1400 * MS;
/// Maximum time from this until all Sentinels name another primary.
const ELECTION_MAX: u64 = 100 * MS;
/// Additional time if another Sentinel has not reported to a new one.
const REPORTS_MAX: u64 = 1300 * MS;

/// Draws a deployment on a fast network, in which all Sentinels and replicas can take part in a failover.
pub(super) fn deploy(dice: &mut Rng, planted: Option<Planted>) -> World {
    let mut world = World::new(dice.next_u64(), Periods::default(), planted);
    let sentinels = [3, 3, 5][dice.below(3) as usize];
    let addr = |kind: u8, index: u32| Addr::new(format!("10.0.{kind}.{}", index + 1), 6379);
    let mut watch = Watch::new(sentinels / 2 + 1, &Periods::default());
    watch.down_after = Duration::from_secs(1);
    let mut origin = Saved::default();
    origin.primaries.insert(NAME.to_owned(), SavedPrimary::new(addr(1, 0), watch));
    (0..sentinels).for_each(|index| world.add_sentinel(addr(0, index), origin.clone()));
    for index in 0..3 {
        let follows = (index > 0).then(|| addr(1, 0));
        world.servers.push(Server::new(addr(1, index), follows, 100, dice));
    }
    world
}

/// Stops the first primary in one of three ways. Returns the maximum time until the Sentinels notice it.
fn strike(world: &mut World, dice: &mut Rng) -> u64 {
    let host = world.sentinels.len();
    match dice.below(3) {
        0 => {
            world.stop_server(0, false);
            return 5 * MS;
        }
        1 => world.stop_server(0, true),
        _ => isolate(world, host),
    }
    SILENCE_MAX
}

fn isolate(world: &mut World, host: Host) {
    let hosts = world.sentinels.len() + world.servers.len();
    for other in (0..hosts).filter(|other| *other != host) {
        world.paths.cut(host, other);
    }
}

/// Plays a fault in the first moments of a deployment, or later. A failover must always be fast.
pub(crate) fn fail_early(seed: u64, planted: Option<Planted>, traced: bool) -> Outcome {
    let mut dice = Rng::new(seed ^ 0x0EA5_11E5);
    let mut world = deploy(&mut dice, planted);
    world.trace = Trace::new(traced);
    let has_lease = dice.below(4) == 0;
    world.servers.iter_mut().for_each(|server| server.has_lease = has_lease);
    let outcome = fail_in(&mut world, &mut dice).and_then(|()| heal(&mut world));
    (outcome, world.trace.take())
}

fn fail_in(world: &mut World, dice: &mut Rng) -> Result<(), String> {
    let hosts = world.sentinels.len();
    // In some seeds, two Sentinels never reach each other. Then one of them is missing to the other, if it is new.
    let is_cut = dice.below(4) == 0;
    if is_cut {
        world.paths.cut(0, 1);
    }
    let is_spread = dice.below(3) == 0;
    for host in 0..hosts {
        world.start(host, false);
        if is_spread && dice.below(2) == 0 {
            let until = world.now + dice.below(5 * SECOND);
            world.run_until(until);
        }
    }
    let wait = match dice.below(4) {
        0 => dice.below(20 * MS),
        1 => 11 * SECOND + dice.below(SECOND),
        _ => MET + dice.below(3 * SECOND),
    };
    let until = world.now + wait;
    world.run_until(until);
    let are_complete = wait >= MET && !is_cut;
    if are_complete && world.servers[0].has_lease {
        is_guarded(world)?;
    }
    let have_met = have_met(world);
    if are_complete && !have_met {
        return Err(format!("the Sentinels have not met after {} ms", wait / MS));
    }
    if dice.below(2) == 0 {
        // It runs on the host of the primary. The others are a majority that can reach each other.
        let host = if is_cut { 0 } else { dice.below(hosts as u64) as Host };
        world.stop(host);
    }
    let limit = strike(world, dice) + ELECTION_MAX + if are_complete { 0 } else { REPORTS_MAX };
    if wait < MET && !have_met {
        return Ok(());
    }
    let time = await_successor(world)?;
    if time > limit {
        return Err(format!("a failover takes {} ms, and not at most {} ms", time / MS, limit / MS));
    }
    Ok(())
}

/// Plays the crash of a primary just after the disks of all Sentinels have become slow.
pub(crate) fn fail_with_slow_disks(seed: u64, traced: bool) -> Outcome {
    let mut dice = Rng::new(seed ^ 0x510D_15C5);
    let mut world = deploy(&mut dice, None);
    world.trace = Trace::new(traced);
    (0..world.sentinels.len()).for_each(|host| world.start(host, true));
    world.run_until(world.now + 4 * SECOND);
    let write = 100 * MS + dice.below(300 * MS);
    world.disk = (write..=write, 0);
    world.stop_server(0, false);
    // All may stand before they are asked. After that split, they must wait for each other.
    let outcome = await_successor(&mut world).and_then(|_| match world.candidacies <= world.sentinels.len() + 1 {
        true => Ok(()),
        false => Err(format!("a failover needs {} candidacies if a write takes {} ms", world.candidacies, write / MS)),
    });
    (outcome, world.trace.take())
}

/// Whether each Sentinel knows all others and the replicas. Before that, a failover may be impossible.
fn have_met(world: &World) -> bool {
    let others = world.sentinels.len() - 1;
    let knows_all = |machine: &Sentinel| {
        machine.peers(NAME).is_some_and(|peers| peers.len() == others)
            && machine.replicas(NAME).is_some_and(|replicas| !replicas.is_empty())
    };
    world.sentinels.iter().filter_map(|node| node.machine.as_ref()).all(knows_all)
}

/// Checks that the primary would notice the silence of a majority.
fn is_guarded(world: &World) -> Result<(), String> {
    let renewed = world.servers[0].confirmed.values().filter(|until| **until > world.now).count();
    if renewed > world.sentinels.len() / 2 {
        return Ok(());
    }
    Err(format!("only {renewed} Sentinels renew the lease {} ms after the start", (world.now - SECOND) / MS))
}

fn await_successor(world: &mut World) -> Result<u64, String> {
    let (struck, old) = (world.now, world.servers[0].addr.clone());
    while world.now < struck + 12 * SECOND {
        let until = world.now + 10 * MS;
        world.run_until(until);
        if let Some(violation) = world.checks.violation.take() {
            return Err(violation);
        }
        let names_another = |machine: &Sentinel| matches!(machine.address_of(NAME), Ok(Some(addr)) if addr != old);
        if world.sentinels.iter().filter_map(|node| node.machine.as_ref()).all(names_another) {
            return Ok(world.now - struck);
        }
    }
    Err("the primary is not replaced".to_owned())
}

/// Replaces a Sentinel by one without its disk during an election. Successive seeds do so at successive events.
pub(crate) fn lose_disk(seed: u64, planted: Option<Planted>, traced: bool) -> Outcome {
    let mut dice = Rng::new(seed ^ 0x0D15_C105);
    let mut world = deploy(&mut dice, planted);
    world.trace = Trace::new(traced);
    let has_lease = dice.below(8) == 0;
    world.servers.iter_mut().for_each(|server| server.has_lease = has_lease);
    let hosts = 0..world.sentinels.len();
    hosts.clone().for_each(|host| world.start(host, true));
    let until = world.now + 2 * SECOND;
    world.run_until(until);
    // The Sentinel with the greatest id is never the first candidate, so it often votes for another one.
    let last = hosts.clone().max_by_key(|host| world.sentinels[*host].id).unwrap_or(0);
    let lost = if dice.below(2) == 0 { last } else { dice.below(hosts.len() as u64) as Host };
    let others: Vec<Host> = hosts.filter(|host| *host != lost).collect();
    if dice.below(4) != 0 {
        split(&mut world, &others);
    }
    strike(&mut world, &mut dice);
    await_election(&mut world);
    if dice.below(4) != 0 {
        // The replicas answer late. So the leader can't end the election of another candidate by a promotion.
        let until = world.now + 400 * MS;
        world.servers.iter_mut().skip(1).for_each(|server| server.frozen_until = until);
    }
    (0..seed % STEPS).for_each(|_| world.step());
    replace(&mut world, lost);
    match dice.below(4) {
        // The new Sentinel can't hear one of the others, so it has to wait.
        0 => isolate(&mut world, others[0]),
        // Another one is replaced when the first one takes part again.
        1 => {
            let until = world.now + 12 * SECOND;
            world.run_until(until);
            replace(&mut world, others[0]);
        }
        _ => {}
    }
    let until = world.now + dice.below(15 * SECOND);
    world.run_until(until);
    (heal(&mut world), world.trace.take())
}

fn replace(world: &mut World, host: Host) {
    world.stop(host);
    world.start(host, false);
}

/// Cuts the links between two halves of these Sentinels, and waits until they notice it. Then each half has a candidate
/// for the next election.
fn split(world: &mut World, hosts: &[Host]) {
    for (index, one) in hosts.iter().enumerate() {
        for other in hosts.iter().skip(index + 1).step_by(2) {
            world.paths.cut(*one, *other);
        }
    }
    let until = world.now + 3 * SECOND;
    world.run_until(until);
}

/// Runs until the first candidate has begun an epoch.
fn await_election(world: &mut World) {
    let limit = world.now + 10 * SECOND;
    while world.now < limit && world.checks.violation.is_none() {
        let mut machines = world.sentinels.iter().filter_map(|node| node.machine.as_ref());
        if machines.any(|machine| machine.epoch() > 0) {
            return;
        }
        world.step();
    }
}
