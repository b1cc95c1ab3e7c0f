//! Draws a deployment and its faults from a seed. First anything may fail. Then all faults end, and all nodes must
//! agree.

use std::time::Duration;

use quorate_sim::{Delay, Mix, Outcome, Trace};
use quorate_stdx::Rng;

use crate::address::Addr;
use crate::saved::{Saved, SavedPrimary};
use crate::settings::{Periods, Watch};

use super::Planted;
use super::checks;
use super::server::Server;
use super::world::{Host, MS, NAME, SECOND, World};

/// Maximum time until all nodes agree after the end of all faults.
const TIMEOUT: u64 = 240 * SECOND;

/// Runs one seed. See [`super::Play`].
pub(crate) fn play(seed: u64, planted: Option<Planted>, traced: bool) -> Outcome {
    let mut dice = Rng::new(seed ^ 0x0005_EA71);
    let mut world = deploy(&mut dice, planted);
    world.trace = Trace::new(traced);
    // With a lower quorum, Sentinels that have not met could elect two leaders.
    let quorum = world.sentinels[0].origin.primaries[NAME].watch.quorum as usize;
    let is_safe = quorum > world.sentinels.len() / 2;
    let is_new = is_safe && dice.below(5) == 0;
    (0..world.sentinels.len()).for_each(|host| world.start(host, !is_new));
    let mix = Mix::draw(&mut dice, &ACTIONS.map(|(most, _)| most), 10);
    // If the quorum exceeds the majority, one lost disk could prevent all elections. Then no disk is lost.
    let mut losses = u64::from(quorum > world.sentinels.len() / 2 + 1);
    // Let the Sentinels discover each other. In a new deployment, the first fault may come earlier.
    let until = world.now + if is_new { dice.below(3 * SECOND) } else { 4 * SECOND };
    world.run_until(until);
    // A newcomer is only safe if another Sentinel knows all of them.
    losses += u64::from(is_new);
    let steps = 8 + dice.below(25);
    for _ in 0..steps {
        let pause = [5 * MS, 50 * MS, SECOND, 4 * SECOND][dice.below(4) as usize];
        let until = world.now + 1 + dice.below(pause);
        world.run_until(until);
        if world.checks.violation.is_some() {
            break;
        }
        ACTIONS[mix.pick(&mut dice)].1(&mut world, &mut dice, &mut losses);
    }
    let outcome = match world.checks.violation.clone() {
        Some(violation) => Err(violation),
        None => heal(&mut world),
    };
    (outcome, world.trace.take())
}

fn deploy(dice: &mut Rng, planted: Option<Planted>) -> World {
    let mut world = World::new(dice.next_u64(), Periods::default(), planted);
    let (least, jitter) = [(100, 300), (500, 3 * MS), (MS, 40 * MS)][dice.below(3) as usize];
    world.delay = Delay { least, jitter };
    world.disk = (0..=[MS, 10 * MS, 150 * MS][dice.below(3) as usize], [0, 0, 0, 20][dice.below(4) as usize]);
    let sentinels = [3, 3, 3, 5][dice.below(4) as usize];
    let servers = 2 + dice.below(3) as usize;
    let addr = |kind: u8, index: usize| Addr::new(format!("10.0.{kind}.{}", index + 1), 6379);
    let primary = addr(1, 0);
    let mut watch = Watch::new(sentinels as u32 / 2 + 1, &Periods::default());
    if dice.below(5) == 0 {
        watch.quorum = 1 + dice.below(sentinels as u64) as u32;
    }
    watch.down_after = Duration::from_millis([1000, 2000, 5000][dice.below(3) as usize]);
    watch.failover_timeout = Duration::from_secs([5, 10, 60][dice.below(3) as usize]);
    watch.parallel_syncs = 1 + dice.below(2) as u32;
    watch.crash_evidence = dice.below(4) != 0;
    let mut origin = Saved::default();
    origin.primaries.insert(NAME.to_owned(), SavedPrimary::new(primary.clone(), watch));
    for index in 0..sentinels {
        world.add_sentinel(addr(0, index), origin.clone());
    }
    for index in 0..servers {
        let priority = [100, 100, 100, 50, 0][dice.below(5) as usize];
        let priority = if index == 1 && priority == 0 { 100 } else { priority };
        let follows = (index > 0).then(|| primary.clone());
        world.servers.push(Server::new(addr(1, index), follows, priority, dice));
    }
    // Renewals of leases every few milliseconds are most of the work, so only some seeds have them.
    let has_lease = dice.below(10) == 0;
    world.servers.iter_mut().for_each(|server| server.has_lease = has_lease);
    world
}

type Action = fn(&mut World, &mut Rng, &mut u64);

/// The actions, each with the maximum weight with which it is drawn.
const ACTIONS: [(u64, Action); 15] = [
    (40, |world, _, _| {
        // The primary crashes, which is the main case.
        if let Some(index) = leading(world) {
            world.stop_server(index, false);
        }
    }),
    (10, |world, _, _| {
        if let Some(index) = leading(world) {
            world.stop_server(index, true);
        }
    }),
    (10, |world, dice, _| {
        let index = any_server(world, dice);
        world.stop_server(index, dice.below(3) == 0);
    }),
    (30, |world, dice, _| {
        let with_data = dice.below(3) != 0;
        (0..world.servers.len()).for_each(|index| world.start_server(index, with_data));
    }),
    (15, |world, dice, _| {
        // A quick restart by a supervisor.
        if let Some(index) = leading(world) {
            let with_data = dice.below(2) == 0;
            world.stop_server(index, false);
            let until = world.now + dice.below(400 * MS);
            world.run_until(until);
            world.start_server(index, with_data);
        }
    }),
    (20, |world, dice, _| {
        let host = any_sentinel(world, dice);
        world.stop(host);
    }),
    (15, |world, dice, _| {
        let index = any_server(world, dice);
        if world.servers[index].is_up && world.servers[index].follows.is_some() {
            world.bring_foreign_data(index, dice.below(20 * SECOND));
        }
    }),
    (25, |world, _, _| (0..world.sentinels.len()).for_each(|host| world.start(host, true))),
    (20, |world, dice, _| {
        // Sentinels crash while they save their votes.
        if let Some(index) = leading(world) {
            world.stop_server(index, false);
        }
        for _ in 0..12 {
            let until = world.now + dice.below(25 * MS);
            world.run_until(until);
            for host in 0..world.sentinels.len() {
                if world.sentinels[host].is_writing && dice.below(2) == 0 {
                    world.stop(host);
                    world.start(host, true);
                }
            }
        }
    }),
    (4, |world, dice, losses| {
        // A lost disk costs a voter, because the other Sentinels still count the old id. So at most one disk is lost.
        let host = any_sentinel(world, dice);
        if *losses == 0 {
            *losses += 1;
            world.stop(host);
            world.start(host, false);
        }
    }),
    (12, |world, dice, _| {
        let (a, b) = (any_host(world, dice), any_host(world, dice));
        world.paths.block(a, b);
        if a != b && dice.below(3) != 0 {
            world.paths.block(b, a);
        }
    }),
    (8, |world, dice, _| {
        // A random group of hosts is isolated from the others.
        let hosts = world.sentinels.len() + world.servers.len();
        let inside: Vec<Host> = (0..hosts).filter(|_| dice.below(2) == 0).collect();
        world.paths.isolate(&inside);
    }),
    (15, |world, _, _| world.paths.heal()),
    (10, |world, dice, _| {
        let (host, until) = (any_host(world, dice), world.now + dice.below(8 * SECOND));
        world.tell(|| format!("host {host} stands still"));
        match world.sentinels.get_mut(host) {
            Some(node) => node.frozen_until = until,
            None => {
                let index = host - world.sentinels.len();
                world.servers[index].frozen_until = until;
            }
        }
    }),
    (6, |world, dice, _| {
        let (a, b) = (any_host(world, dice), any_host(world, dice));
        world.reset_conns(a, b);
        let host = any_sentinel(world, dice);
        world.sentinels[host].skew = dice.below(20_000) as i64 - 10_000;
    }),
];

fn leading(world: &World) -> Option<usize> {
    world.servers.iter().position(|server| server.is_up && server.follows.is_none())
}

fn any_server(world: &World, dice: &mut Rng) -> usize {
    dice.below(world.servers.len() as u64) as usize
}

fn any_sentinel(world: &World, dice: &mut Rng) -> Host {
    dice.below(world.sentinels.len() as u64) as usize
}

fn any_host(world: &World, dice: &mut Rng) -> Host {
    dice.below((world.sentinels.len() + world.servers.len()) as u64) as usize
}

/// Ends all faults. Then all nodes must agree, and the agreement must last.
pub(crate) fn heal(world: &mut World) -> Result<(), String> {
    world.tell(|| "all heals".to_owned());
    world.paths.heal();
    world.disk.1 = 0;
    world.delay = Delay { least: 200, jitter: 500 };
    (0..world.servers.len()).for_each(|index| world.start_server(index, true));
    (0..world.sentinels.len()).for_each(|host| world.start(host, true));
    let deadline = world.now + TIMEOUT;
    let mut agreed = 0;
    let mut last = Ok(());
    while world.now < deadline {
        let until = world.now + 500 * MS;
        world.run_until(until);
        if let Some(violation) = world.checks.violation.take() {
            return Err(violation);
        }
        last = checks::agreement(world);
        agreed = if last.is_ok() { agreed + 1 } else { 0 };
        // The agreement must last for a few seconds.
        if agreed == 8 {
            return Ok(());
        }
    }
    last.map_err(|why| format!("they do not agree after {} s: {why}", TIMEOUT / SECOND))
}
