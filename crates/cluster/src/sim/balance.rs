//! Plays the balancer with complete machines, in a cluster of three pairs: it grows and shrinks, or all its nodes are replaced.
//! `balance/sim.rs` plays thousands of other cases with simpler nodes.

use std::time::Duration;

use super::checks::ensure;
use super::world::{Fault, World};
use crate::{BalanceSettings, Cluster, Config, Input, Order, SlotOrder, Steering, VotePolicy};

/// The hosts of the new nodes.
const NEW: [usize; 2] = [6, 7];

fn three_pairs(seed: u64, settings: BalanceSettings) -> Result<World, String> {
    let config = Config { node_timeout: Duration::from_secs(1), balance: Some(settings), ..Config::default() };
    let mut world = World::new(seed, config);
    world.lay_out(3, 1, NEW.len());
    world.form()?;
    Ok(world)
}

/// Two nodes join and become the fourth pair. Then one of them leaves.
pub(super) fn grow_and_shrink(seed: u64) -> Result<(), String> {
    let mut world = three_pairs(seed, BalanceSettings::default())?;
    let view = |world: &World, host: usize| world.node(host).balance_view(false);
    world.await_all("a coordinator", |world| view(world, 0).coordinator.is_some())?;
    for host in NEW {
        world.join(host);
    }
    let has_work = |machine: &Cluster| machine.is_replica() || !machine.myself().slots.is_empty();
    world.await_all("the new nodes to have work", |world| {
        NEW.iter().all(|host| world.is(*host, has_work)) && world.is(0, |machine| machine.shard_count() == 4)
    })?;
    world.order(NEW[0], Order::Steer(Steering::Leave(true)));
    world.await_all("a node to be released", |world| view(world, NEW[0]).departure == "ready")?;
    ensure(world.node(NEW[0]).myself().slots.is_empty(), || "a node with slots may stop".into())?;
    world.await_all("all to agree", World::agrees)
}

/// Each node leaves, and a new one takes its address, like pods without volumes in a rolling restart.
pub(super) fn replace_all(seed: u64) -> Result<(), String> {
    let settings = BalanceSettings { replicas: Some(1), ..BalanceSettings::default() };
    let mut world = three_pairs(seed, settings)?;
    for host in 0..6 {
        let id = world.id(host);
        world.order(host, Order::Steer(Steering::Leave(true)));
        let hook = world.dice.millis(100..3100);
        world.pass(hook)?;
        if let Some(&replica) = world.hosts_where(|node| node.myself().primary() == Some(id)).first() {
            world.order(replica, Order::Failover);
            world.await_all("a handover", |world| world.is(host, Cluster::is_replica) && world.agrees())?;
        }
        world.end(host);
        world.members.remove(&host);
        world.join(host);
        let has_copy = |machine: &Cluster| machine.is_replica() && machine.has_history() && machine.status.is_linked;
        world.await_all("the new node to have a copy", |world| world.is(host, has_copy) && world.agrees())?;
    }
    let knows_six = |machine: &Cluster| machine.nodes.len() == 6;
    world.await_all("all to forget the former nodes", |world| (0..6).all(|host| world.is(host, knows_six)))
}

/// One shard with three voters in the zones `a`, `b` and `c`. A fourth node has joined in the zone `a`, on host 3.
fn four_nodes_in_three_zones() -> Result<World, String> {
    let config = Config {
        node_timeout: Duration::from_secs(1),
        vote_policy: VotePolicy::Always,
        balance: Some(BalanceSettings { replicas: Some(2), ..BalanceSettings::default() }),
        ..Config::default()
    };
    let mut world = World::new(1, config);
    world.lay_out(1, 2, 1);
    world.form()?;
    world.join(3);
    for (host, zone) in ["a", "b", "c", "a"].into_iter().enumerate() {
        let mut config = world.node(host).config.clone();
        config.announce.zone = zone.into();
        world.hand(host, Input::Configure(Box::new(config)));
    }
    world.pass(Duration::from_secs(30))?;
    Ok(world)
}

#[test]
fn a_shard_in_three_zones_still_survives_each_of_them_after_a_fourth_node_has_joined() -> Result<(), String> {
    let mut world = four_nodes_in_three_zones()?;
    let lacks = world.node(0).balance_view(true).lacks;
    world.fault_now(Fault::PowerOff(0));
    world.fault_now(Fault::PowerOff(3));
    let serves = |machine: &Cluster| machine.is_ok() && machine.myself().leads_shard();
    world.await_all("a failover", |world| world.is(1, serves) || world.is(2, serves))?;
    ensure(lacks.iter().any(|lack| lack.contains("is a spare")), || format!("the balancer gives no reason: {lacks:?}"))
}

#[test]
fn a_spare_node_replaces_a_lost_replica() -> Result<(), String> {
    let mut world = four_nodes_in_three_zones()?;
    ensure(!world.node(3).is_replica(), || "the fourth node is no spare".into())?;
    world.fault_now(Fault::PowerOff(1));
    world.await_all("a new replica", |world| world.is(3, Cluster::is_replica))
}

#[test]
fn a_cluster_grows_around_a_migration_that_an_operator_has_left_unfinished() -> Result<(), String> {
    let mut world = three_pairs(1, BalanceSettings::default())?;
    let slot = world.node(0).myself().slots.iter().last().expect("it is a primary");
    let source = world.id(0);
    let target = world.id(1);
    world.order(1, Order::SetSlot { slot, order: SlotOrder::Importing(source), is_empty: true });
    world.order(0, Order::SetSlot { slot, order: SlotOrder::Migrating(target), is_empty: false });
    for host in NEW {
        world.join(host);
    }
    world.pass(Duration::from_secs(30))?;
    ensure(world.node(0).shard_count() == 3, || "the balancer doesn't wait for the operator".into())?;
    let has_given = |world: &World| (0..3).all(|host| world.node(host).myself().slots.len() < 4800);
    world.time_until("even shards", Duration::from_secs(1), Duration::from_secs(120), has_given)?;
    let node = world.node(0);
    ensure(node.myself().slots.has(slot) && node.migrating.contains_key(&slot), || "the open slot has moved".into())
}

/// The time from the second move to a new shard until the balancer rests, between hosts with a round trip of 300 ms.
fn time_to_fill_distant_shard(slot_copy_time: Duration) -> Result<Duration, String> {
    let balance = Some(BalanceSettings::default());
    let mut world = World::new(1, Config { node_timeout: Duration::from_secs(5), balance, ..Config::default() });
    world.lay_out(1, 1, 2);
    world.form()?;
    world.distance = Duration::from_millis(150);
    world.slot_copy_time = Some(slot_copy_time);
    world.join(2);
    world.pass(Duration::from_millis(10))?;
    world.join(3);
    // After the first move there are two primaries. The new one backs no coordinator for 4 s, and the coordinator then waits for 4 s.
    world.await_all("the second move", |world| world.node(0).transfers().len() >= 2)?;
    let rests = |world: &World| world.running().any(|machine| machine.balance_view(false).state == "balanced");
    let is_even = |world: &World| world.node(0).myself().slots.len() < 9100;
    let step = Duration::from_millis(100);
    world.time_until("even shards", step, Duration::from_secs(600), |world| is_even(world) && rests(world))
}

#[test]
fn the_time_for_a_new_shard_follows_its_data_and_not_the_distance() -> Result<(), String> {
    let without_data = time_to_fill_distant_shard(Duration::ZERO)?;
    // Half of the slots take 25 s. The balancer rests for as long, so that the clients have the nodes for themselves.
    let with_data = time_to_fill_distant_shard(Duration::from_millis(3))?;
    println!("{without_data:.1?} without data, {with_data:.1?} with data");
    ensure(without_data < Duration::from_secs(10), || format!("{without_data:?} without data"))?;
    ensure((35..80).contains(&with_data.as_secs()), || format!("{with_data:?} with data"))
}
