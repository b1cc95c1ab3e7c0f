//! Draws a deployment and its faults from a seed. At first anything may fail. Then everything is repaired, and every client must
//! get a lock.
//!
//! Half of the seeds respect the assumptions of the algorithm: clock drift stays below the bound, and servers without their data
//! are in quarantine. There two simultaneous holders are a violation. The other half breaks the assumptions, and only fencing
//! protects the data.

use std::time::Duration;

use quorate_sim::{Drift, MS, Mix, Trace};
use quorate_stdx::Rng;

use super::Planted;
use super::node::{Node, Resource};
use super::world::{Server, Wish, World};
use crate::Terms;

/// Runs one seed. Returns the world at the end, or at the first violation.
pub(crate) fn run(seed: u64, planted: Option<Planted>, is_traced: bool) -> World {
    let mut dice = Rng::new(seed ^ 0x10C4);
    let mut world = deploy(&mut dice, planted);
    world.trace = Trace::new(is_traced);
    let mut mix = Mix(ACTIONS.iter().map(|(most, _)| dice.below(most + 1) * dice.below(2)).collect());
    mix.0[0] += 1;
    let steps = 10 + dice.below(30);
    for _ in 0..steps {
        let pause = [2 * MS, 20 * MS, 200 * MS][dice.below(3) as usize];
        world.run_until(world.now + 1 + dice.below(pause));
        ACTIONS[mix.pick(&mut dice)].1(&mut world, &mut dice);
        if world.violation.is_some() {
            return world;
        }
    }
    heal(&mut world, &mut dice, planted);
    world
}

/// The longest TTL in a simulation, in milliseconds. A quarantine must last longer.
const LONGEST: u64 = 400;

fn deploy(dice: &mut Rng, planted: Option<Planted>) -> World {
    let is_within = dice.below(2) == 0;
    let count = [3, 5, 5, 4, 1][dice.below(5) as usize];
    let bound = if is_within { 4000 } else { [4000, 50_000, 300_000][dice.below(3) as usize] };
    let mut drift = || dice.below(2 * bound + 1) as i64 - bound as i64;
    let drifts: Vec<Drift> = (0..count + 4).map(|_| Drift(drift())).collect();
    let is_monotonic = is_within || dice.below(2) == 0;
    let server = |n: usize| Server {
        node: Node::new(planted),
        is_up: true,
        hung_until: 0,
        drift: drifts[n],
        jump: 0,
        is_monotonic,
    };
    let delay = (50 + dice.below(400), [0, 500, 5 * MS, 60 * MS][dice.below(4) as usize]);
    let servers = (0..count).map(server).collect();
    let mut world = World::new(Rng::new(dice.next_u64()), servers, delay, is_within);
    let clients = 2 + dice.below(3) as usize;
    for drift in drifts.into_iter().skip(count).take(clients) {
        let wishes = (0..2 + dice.below(5)).map(|_| wish(dice, count, planted)).collect();
        world.add_client(drift, wishes);
    }
    for client in 0..clients {
        world.begin(client, dice.below(30 * MS));
    }
    world
}

fn wish(dice: &mut Rng, nodes: usize, planted: Option<Planted>) -> Wish {
    let ttl = [20, 60, 150, LONGEST][dice.below(4) as usize];
    let mut terms = Terms::new(nodes, Duration::from_millis(ttl), 0);
    terms.node_timeout = Duration::from_millis([2, ttl / 10, ttl / 2][dice.below(3) as usize].max(1));
    terms.retry.delay = Duration::from_millis([5, 50, 200][dice.below(3) as usize]);
    terms.retry.jitter = terms.retry.delay / 2;
    terms.wait = Duration::from_millis([0, 50, 500, 2000][dice.below(4) as usize]);
    terms.is_fenced = dice.below(4) != 0;
    terms.is_fair = dice.below(4) == 0;
    terms.planted = planted;
    if dice.below(3) == 0 {
        terms.extend_for = Some(Duration::from_millis(ttl * (1 + dice.below(4))));
    }
    let resources: Vec<Resource> = [vec![0], vec![0], vec![1], vec![0, 1]][dice.below(4) as usize].clone();
    let work = [0, ttl * MS / 4, ttl * MS, 3 * ttl * MS][dice.below(4) as usize];
    Wish { resources, terms, work, extensions: dice.below(4) as u32, is_demanded: false }
}

type Action = fn(&mut World, &mut Rng);

fn server_of(world: &World, dice: &mut Rng) -> usize {
    dice.below(world.servers.len() as u64) as usize
}

fn client_of(world: &World, dice: &mut Rng) -> usize {
    dice.below(world.clients.len() as u64) as usize
}

/// The possible actions, each with its greatest weight.
const ACTIONS: [(u64, Action); 8] = [
    (20, |_, _| {}),
    (10, |world, dice| world.cut(client_of(world, dice), server_of(world, dice))),
    (6, |world, dice| world.crash_server(server_of(world, dice))),
    (12, |world, dice| world.restart_server(server_of(world, dice), dice.below(2) == 0, quarantine(world, dice))),
    (8, |world, dice| {
        let node = server_of(world, dice);
        world.servers[node].hung_until = world.now + dice.below(600 * MS);
    }),
    (10, |world, dice| world.pause(client_of(world, dice), dice.below(900 * MS))),
    (4, |world, dice| world.crash_client(client_of(world, dice))),
    (4, |world, dice| {
        let node = server_of(world, dice);
        let most = [10 * MS, 1000 * MS, 3_600_000 * MS][dice.below(3) as usize];
        world.servers[node].jump += dice.below(2 * most + 1) as i64 - most as i64;
    }),
];

/// Longer than any lock, even by the fastest clock that is assumed. In runs that break the assumptions it may be zero.
fn quarantine(world: &World, dice: &mut Rng) -> Duration {
    match world.is_within || dice.below(2) == 0 {
        true => Duration::from_millis(LONGEST + LONGEST / 50),
        false => Duration::ZERO,
    }
}

/// Repairs everything. Current locks must end, no lock may remain, and every new request must be granted.
fn heal(world: &mut World, dice: &mut Rng, planted: Option<Planted>) {
    world.delay.1 = world.delay.1.min(300);
    for node in 0..world.servers.len() {
        world.restart_server(node, true, quarantine(world, dice));
        world.servers[node].hung_until = 0;
    }
    world.set_clocks();
    for client in 0..world.clients.len() {
        for wish in &mut world.clients[client].wishes {
            wish.terms.wait = Duration::from_secs(30);
        }
        world.begin(client, 0);
    }
    settle(world, "what was under way");
    world.run_until(world.now + 2 * LONGEST * MS);
    world.check_nothing_is_left();
    for client in 0..world.clients.len() {
        let mut wish = wish(dice, world.servers.len(), planted);
        wish.terms.ttl = Duration::from_millis(LONGEST);
        wish.terms.node_timeout = Duration::from_millis(40);
        wish.terms.extend_for = None;
        wish.terms.wait = Duration::from_secs(30);
        wish.work = MS;
        wish.extensions = 0;
        wish.is_demanded = true;
        world.clients[client].wishes.push(wish);
        world.begin(client, 0);
    }
    settle(world, "a lock with nothing in its way");
}

fn settle(world: &mut World, what: &str) {
    let deadline = world.now + 120_000 * MS;
    while !world.is_quiet() && world.violation.is_none() {
        world.run_until(world.now + 100 * MS);
        if world.now > deadline {
            world.violation.get_or_insert(format!("{what} never ends"));
        }
    }
}
