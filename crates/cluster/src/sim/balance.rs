//! Plays the balance with complete machines: two nodes join a cluster of three pairs and become the fourth one, then one of them leaves.
//! `balance/sim.rs` plays thousands of other cases with simpler nodes.

use std::time::Duration;

use quorate_stdx::Rng;

use super::swarm::Swarm;
use super::world::World;
use crate::{BalanceSettings, Cluster, Config, Order, Steering};

/// The hosts of the new nodes.
const NEW: [usize; 2] = [6, 7];

pub(crate) fn grow_and_shrink(seed: u64) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    let balance = Some(BalanceSettings::default());
    let config = Config { node_timeout: Duration::from_secs(1), balance, ..Config::default() };
    let world = World::new(8, config, rng.next_u64());
    let mut swarm =
        Swarm { length: Duration::ZERO, world, primaries: 3, replicas: 1, rng, has_faults: false, is_lopsided: false };
    swarm.form()?;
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
