//! Plays an outage of all processes, after which the primary has lost its data. All return in any order.

use quorate_sim::{Outcome, Trace};
use quorate_stdx::Rng;

use super::Planted;
use super::newcomers::deploy;
use super::server::{Keys, Server};
use super::swarm::heal;
use super::world::{MS, SECOND, World};

/// All servers are back within this time, which is less than the Sentinels wait for a replica.
const RETURN: u64 = 6 * SECOND;
/// Sentinels may come much later, so that the first ones can't elect a leader for a long time.
const SENTINELS_RETURN: u64 = 40 * SECOND;
/// A replica may load for longer than that wait.
const LOADING_MAX: u64 = 25 * SECOND;
/// Interval between two looks at the servers. A lease lasts longer.
const LOOK: u64 = 10 * MS;

/// Runs one seed. The empty primary must never be able to take a write, and a server with the keys must lead in the end.
pub(crate) fn lose_data(seed: u64, planted: Option<Planted>, traced: bool) -> Outcome {
    let mut dice = Rng::new(seed ^ 0x0B1A_4C00);
    let mut world = deploy(&mut dice, planted);
    world.trace = Trace::new(traced);
    let outcome = play(&mut world, &mut dice);
    (outcome, world.trace.take())
}

fn play(world: &mut World, dice: &mut Rng) -> Result<(), String> {
    let (sentinels, servers) = (world.sentinels.len(), world.servers.len());
    world.servers.iter_mut().for_each(|server| server.has_lease = true);
    (0..sentinels).for_each(|host| world.start(host, false));
    world.run_until(world.now + 3 * SECOND);
    (0..sentinels).for_each(|host| world.stop(host));
    (0..servers).for_each(|index| world.stop_server(index, false));
    // One of the replicas may have lost its data too.
    let also_empty = dice.below(2 * servers as u64) as usize;
    let of_servers = [20 * MS, SECOND, RETURN][dice.below(3) as usize];
    let of_sentinels = [of_servers, SENTINELS_RETURN][dice.below(2) as usize];
    let spread = |host| if host < sentinels { of_sentinels } else { of_servers };
    let mut returns = Vec::from_iter((0..sentinels + servers).map(|host| (world.now + dice.below(spread(host)), host)));
    if (1..servers).contains(&also_empty) {
        // While it is the only server that the Sentinels reach, they would rightly promote it.
        let others = (1..servers).filter(|index| *index != also_empty).map(|index| returns[sentinels + index].0);
        let earliest = others.min().unwrap_or(0) + SECOND;
        returns[sentinels + also_empty].0 = returns[sentinels + also_empty].0.max(earliest);
    }
    returns.sort_unstable();
    for (at, host) in returns {
        watch_until(world, at)?;
        let Some(index) = host.checked_sub(sentinels) else {
            world.start(host, true);
            continue;
        };
        let has_data = index != 0 && index != also_empty;
        world.start_server(index, has_data);
        let longest = [MS, SECOND, LOADING_MAX][dice.below(3) as usize];
        let loading = if has_data { dice.below(longest) } else { 0 };
        let server = &mut world.servers[index];
        (server.keys, server.loads_until) = (if has_data { Keys::Kept } else { Keys::Lost }, world.now + loading);
        server.confirmed.clear();
    }
    let loaded = world.servers.iter().map(|server| server.loads_until).max().unwrap_or(0);
    watch_until(world, loaded.max(world.now) + 3 * SECOND)?;
    heal(world)?;
    match world.servers.iter().find(|server| server.follows.is_none() && server.keys == Keys::Lost) {
        Some(server) => Err(format!("{} leads without the data", server.addr)),
        None => Ok(()),
    }
}

/// Runs the world, and fails as soon as a server without the data has the leases of a majority.
fn watch_until(world: &mut World, end: u64) -> Result<(), String> {
    while world.now < end {
        world.run_until(end.min(world.now + LOOK));
        let leases = |server: &Server| server.confirmed.values().filter(|until| **until > world.now).count();
        let may_write = |server: &&Server| server.follows.is_none() && leases(server) > world.sentinels.len() / 2;
        if let Some(server) = world.servers.iter().filter(may_write).find(|server| server.keys == Keys::Lost) {
            return Err(format!("{} may take writes without the data", server.addr));
        }
    }
    Ok(())
}
