//! Plays the balance with complete machines, in a cluster of three pairs: it grows and shrinks, or all its nodes are replaced.
//! `balance/sim.rs` plays thousands of other cases with simpler nodes.

use std::time::Duration;

use quorate_stdx::Rng;

use super::swarm::Swarm;
use super::world::World;
use crate::{BalanceSettings, Cluster, Config, Order, Steering};

/// The hosts of the new nodes.
const NEW: [usize; 2] = [6, 7];

fn three_pairs(seed: u64, settings: BalanceSettings) -> Result<Swarm, String> {
    let mut rng = Rng::new(seed);
    let config = Config { node_timeout: Duration::from_secs(1), balance: Some(settings), ..Config::default() };
    let world = World::new(8, config, rng.next_u64());
    let mut swarm =
        Swarm { length: Duration::ZERO, world, primaries: 3, replicas: 1, rng, has_faults: false, is_lopsided: false };
    swarm.form()?;
    Ok(swarm)
}

/// Two nodes join and become the fourth pair. Then one of them leaves.
pub(crate) fn grow_and_shrink(seed: u64) -> Result<(), String> {
    let mut swarm = three_pairs(seed, BalanceSettings::default())?;
    let view = |swarm: &Swarm, host: usize| swarm.world.machine(host).expect("nothing crashes").balance_view(false);
    swarm.await_all("a coordinator", |swarm| view(swarm, 0).coordinator.is_some())?;
    NEW.into_iter().for_each(|host| swarm.world.join(host));
    let has_work = |machine: &Cluster| machine.is_replica() || !machine.myself().slots.is_empty();
    swarm.await_all("the new nodes to have work", |swarm| {
        let is_at_work = |host: &usize| swarm.world.machine(*host).is_some_and(has_work);
        NEW.iter().all(is_at_work) && swarm.world.machine(0).is_some_and(|machine| machine.shard_count() == 4)
    })?;
    swarm.world.order(NEW[0], Order::Steer(Steering::Leave(true)));
    swarm.await_all("a node to be released", |swarm| view(swarm, NEW[0]).departure == "ready")?;
    let leaving = swarm.world.machine(NEW[0]).expect("nothing crashes");
    if !leaving.myself().slots.is_empty() {
        return Err("a node with slots may stop".into());
    }
    swarm.await_all("all to agree", Swarm::agrees)
}

/// Each node leaves, and a new one takes its address, like pods without volumes in a rolling restart.
pub(crate) fn replace_all(seed: u64) -> Result<(), String> {
    let settings = BalanceSettings { replicas: Some(1), ..BalanceSettings::default() };
    let mut swarm = three_pairs(seed, settings)?;
    let is =
        |swarm: &Swarm, host: usize, is_so: &dyn Fn(&Cluster) -> bool| swarm.world.machine(host).is_some_and(is_so);
    for host in 0..6 {
        let id = swarm.world.id(host);
        swarm.world.order(host, Order::Steer(Steering::Leave(true)));
        let hook = Duration::from_millis(100 + swarm.rng.below(3000));
        swarm.pass(hook)?;
        let follows = |other: &usize| is(&swarm, *other, &|machine| machine.myself().primary() == Some(id));
        if let Some(replica) = (0..6).find(follows) {
            swarm.world.order(replica, Order::Failover);
            swarm.await_all("a handover", |swarm| is(swarm, host, &Cluster::is_replica) && swarm.agrees())?;
        }
        swarm.world.end(host);
        swarm.world.members.remove(&host);
        swarm.world.join(host);
        let has_copy = |machine: &Cluster| machine.is_replica() && machine.has_history() && machine.status.is_linked;
        swarm.await_all("the new node to have a copy", |swarm| is(swarm, host, &has_copy) && swarm.agrees())?;
    }
    let knows_six = |machine: &Cluster| machine.nodes.len() == 6;
    swarm.await_all("all to forget the former nodes", |swarm| (0..6).all(|host| is(swarm, host, &knows_six)))
}
