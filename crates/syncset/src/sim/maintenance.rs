//! Restarts and the steps of operators. After most of them, the shard must serve again without a further order.
//!
//! In all of them, `old` leads at the beginning, and `new` is another server.

use quorate_sim::{Outcome, Trace};
use quorate_stdx::Rng;

use super::host::Loss;
use super::net::Net;
use super::scenarios::{calm, pair, replace};
use super::swarm::{deploy, found, heal};
use super::world::{MS, World};
use crate::Addr;
use crate::planted::Planted;

type Step = fn(&mut World, &mut Rng, usize, usize);

const STEPS: [Step; 14] = [
    start_beside_a_former_primary,
    restart_with_other_settings,
    promote_a_plain_replica,
    return_with_less,
    reset_a_replica,
    move_a_replica,
    restart_the_primary,
    restart_after_a_handover,
    move_all,
    restore_a_backup,
    replace_the_only_replica,
    shrink_to_one,
    spread_out,
    restart_distant_voters,
];

/// Plays one seed. Returns the first violated property, and the trace if one is wanted.
pub(crate) fn play(seed: u64, planted: Option<Planted>, is_traced: bool) -> Outcome {
    let mut dice = Rng::new(seed ^ 0x57E9);
    let mut world = deploy(&mut dice, planted, false);
    world.trace = Trace::new(is_traced);
    found(&mut world, false);
    // The steps begin in peace, and the times that they allow assume a healthy network.
    (world.net.jitter, world.net.loss) = (world.net.jitter.min(5 * MS), 0);
    world.run(500 * MS);
    if let Some((old, new)) = pair(&world, &mut dice) {
        STEPS[seed as usize % STEPS.len()](&mut world, &mut dice, old, new);
    }
    if world.violation.is_none() {
        heal(&mut world);
    }
    (world.violation.take().map_or(Ok(()), Err), world.trace.take())
}

fn expect(world: &mut World, what: &str, holds: impl Fn(&World) -> bool) {
    if !world.watch(4000 * MS, holds) {
        world.fail(format!("not so after 4 s: {what}"));
    }
}

/// Expects that a server leads with all servers as members.
fn expect_whole(world: &mut World) {
    let is_whole = |world: &World, leader| world.servers().all(|host| world.lists(leader, host));
    expect(world, "all servers are members", |world| world.leader().is_some_and(|leader| is_whole(world, leader)));
}

/// Stops all hosts while no client writes.
fn stop_all(world: &mut World, loss: Loss) {
    world.are_clients_quiet = true;
    world.run(100 * MS);
    (0..world.hosts.len()).for_each(|host| world.crash(host, loss));
    world.are_clients_quiet = false;
}

fn start_all(world: &mut World, dice: &mut Rng) {
    for host in 0..world.hosts.len() {
        world.run(dice.below(30 * MS));
        world.restart(host);
    }
}

/// Gives the servers the roles of their first configuration.
fn configure(world: &mut World, primary: usize) {
    for host in world.servers() {
        world.hosts[host].server_mut().follows = (host != primary).then_some(primary);
    }
}

/// Cuts a server off from the other servers, but not from the witnesses.
fn cut_off(world: &mut World, host: usize) {
    world.servers().for_each(|other| world.net.paths.cut(host, other));
}

/// After a failover, the power fails. The leader starts as a replica of its predecessor, before all other voters.
fn start_beside_a_former_primary(world: &mut World, _: &mut Rng, old: usize, new: usize) {
    world.crash(old, Loss::Nothing);
    replace(world, old, new);
    world.run(600 * MS);
    stop_all(world, Loss::Nothing);
    configure(world, old);
    world.servers().for_each(|host| world.restart(host));
    world.run(300 * MS);
}

/// The leader starts with files that lack writes, and only witnesses answer it.
fn restart_with_other_settings(world: &mut World, _: &mut Rng, old: usize, _: usize) {
    if world.may_lose(old) {
        world.crash(old, Loss::Tail);
        cut_off(world, old);
        world.restart(old);
        world.run(600 * MS);
    }
}

/// A replica without `sync-replication` lacks writes and is promoted. All members are told to follow it.
fn promote_a_plain_replica(world: &mut World, _: &mut Rng, old: usize, new: usize) {
    if !world.may_lose(new) {
        return;
    }
    world.crash(new, Loss::Tail);
    let server = world.hosts[new].server_mut();
    (server.is_plain, server.follows) = (true, None);
    world.restart(new);
    world.follow(old, new);
    replace(world, old, new);
    world.run(500 * MS);
    world.crash(new, Loss::Certainty);
    world.hosts[new].server_mut().is_plain = false;
}

/// The leader goes on alone, and returns with less than the removed members have. These may be away for a while.
fn return_with_less(world: &mut World, dice: &mut Rng, old: usize, _: usize) {
    cut_off(world, old);
    if !world.watch(1000 * MS, |world| world.answers().counting().all(|membership| membership.sync.len() == 1)) {
        return;
    }
    world.run(100 * MS);
    world.crash(old, Loss::Tail);
    let length = |world: &World, host: usize| world.hosts[host].server().list.len();
    let richest = world.servers().filter(|host| *host != old).max_by_key(|host| length(world, *host));
    let richest = richest.expect("there are two servers");
    let left = length(world, richest);
    world.hosts[old].server_mut().list.truncate(left / 2);
    world.history.keep(left);
    world.restart(old);
    world.run(dice.below(2) * 3000 * MS);
    world.net.paths.heal();
    world.run(2500 * MS);
    replace(world, richest, richest);
    expect(world, "the server with the most data leads", |world| world.leader() == Some(richest));
}

/// `quorate cluster del-node`: a replica becomes an empty primary.
fn reset_a_replica(world: &mut World, _: &mut Rng, old: usize, new: usize) {
    world.leave(new, true);
    world.run(1000 * MS);
    let is_kept = world.min_replicas + 1 == world.servers().end;
    expect(world, "the primary goes on", |world| world.leader() == Some(old) && (is_kept || !world.lists(old, new)));
}

/// A replica moves to another shard. The checks know only one list, so this happens in a world without clients.
fn move_a_replica(outer: &mut World, dice: &mut Rng, _: usize, _: usize) {
    let mut world = World::new(Rng::new(dice.next_u64()), Net::new(200, 200, 0), outer.planted);
    (world.are_clients_quiet, world.trace) = (true, std::mem::take(&mut outer.trace));
    for (name, follows) in [('a', None), ('b', Some(0)), ('c', None), ('d', Some(2))] {
        world.add(name, 0, follows, true);
    }
    (0..4).for_each(|host| world.restart(host));
    world.run(500 * MS);
    world.follow(1, 2);
    world.leave(1, false);
    expect(&mut world, "the replica has changed shards", |world| world.lists(2, 1) && !world.lists(0, 1));
    outer.trace = world.trace;
    outer.violation = outer.violation.take().or(world.violation);
}

/// The primary has all data after its restart, but no record says so.
fn restart_the_primary(world: &mut World, _: &mut Rng, old: usize, _: usize) {
    calm(world, old);
    world.run(100 * MS);
    world.crash(old, Loss::Certainty);
    world.restart(old);
    world.reads_only = None;
    expect(world, "the primary leads again", |world| world.leader() == Some(old));
}

/// The last leader starts as a replica of the first one, which follows it in turn.
fn restart_after_a_handover(world: &mut World, dice: &mut Rng, old: usize, new: usize) {
    world.is_directed = false;
    replace(world, old, new);
    expect_whole(world);
    world.run(500 * MS);
    stop_all(world, [Loss::Nothing, Loss::Certainty][dice.below(2) as usize]);
    configure(world, old);
    start_all(world, dice);
    expect(world, "a server leads", |world| world.leader().is_some());
}

/// All servers start at new addresses.
fn move_all(world: &mut World, dice: &mut Rng, _: usize, _: usize) {
    stop_all(world, [Loss::Nothing, Loss::Certainty][dice.below(2) as usize]);
    for host in world.servers() {
        world.hosts[host].addr = Addr { port: 2, ..world.hosts[host].addr.clone() };
    }
    start_all(world, dice);
    expect_whole(world);
}

/// The primary starts with a backup in a new folder. The replicas have no data, but still their votes.
fn restore_a_backup(world: &mut World, dice: &mut Rng, old: usize, _: usize) {
    let backup = world.history.shown().to_vec();
    world.run(100 * MS);
    world.crash(old, Loss::Folder);
    stop_all(world, Loss::Tail);
    // The replicas know that their files are gone.
    world.planted.take_if(|planted| *planted == Planted::TrustsSettings);
    world.history.keep(backup.len());
    world.servers().for_each(|host| world.hosts[host].server_mut().list.clear());
    world.hosts[old].server_mut().list = backup;
    start_all(world, dice);
    expect_whole(world);
}

/// Retires all voters but `kept`. They are stopped before or after that.
fn retire_others(world: &mut World, dice: &mut Rng, leader: usize, kept: &[usize]) {
    for host in (0..world.hosts.len()).rev().filter(|host| !kept.contains(host)) {
        if dice.below(2) == 0 {
            world.crash(host, Loss::Nothing);
            world.run(300 * MS);
        }
        world.retire(leader, host);
        let id = world.hosts[host].id;
        let votes = move |world: &World| world.stored(leader).is_some_and(|stored| stored.voters.contains_key(&id));
        expect(world, "the voter is retired", |world| !votes(world));
        world.run(200 * MS);
        world.crash(host, Loss::Nothing);
        world.run(1200 * MS);
        // A witness that was not needed before may have taken a free place.
        world.retire(leader, host);
    }
}

/// Two servers have no witness, and the replica returns without its folder.
fn replace_the_only_replica(world: &mut World, dice: &mut Rng, old: usize, new: usize) {
    retire_others(world, dice, old, &[old, new]);
    world.crash(new, Loss::Folder);
    world.hosts[new].addr.port += dice.below(2) as u16;
    world.restart(new);
    expect(world, "the replica is a member", |world| world.leader() == Some(old) && world.lists(old, new));
}

fn shrink_to_one(world: &mut World, dice: &mut Rng, old: usize, _: usize) {
    if world.min_replicas == 0 {
        retire_others(world, dice, old, &[old]);
        world.history.count_from(world.now);
        expect(world, "the last server serves alone", |world| world.history.is_served());
    }
}

/// Moves some or all hosts apart, to a round trip of 30, 150 or 300 ms.
fn make_distant(world: &mut World, dice: &mut Rng, hosts: &[usize]) {
    let lag = [15, 75, 150][dice.below(3) as usize] * MS;
    hosts.iter().for_each(|host| world.net.lags[*host] = lag);
    world.run(3000 * MS);
    expect_whole(world);
}

/// Distant servers stay members, and writes go on without a pause.
fn spread_out(world: &mut World, dice: &mut Rng, old: usize, new: usize) {
    let distant = [old, new][dice.below(2) as usize];
    make_distant(world, dice, &[distant]);
    world.run(1000 * MS);
    world.history.count_from(world.now);
    let is_troubled =
        |world: &World| world.leader() != Some(old) || !world.servers().all(|host| world.lists(old, host));
    if world.watch(2000 * MS, is_troubled) || world.history.longest_pause(world.now) > 250 * MS {
        world.fail("the distance interrupts writes or costs a member".into());
    }
}

/// The voters of a distant leader restart and elect another one, while their long promises still count.
fn restart_distant_voters(world: &mut World, dice: &mut Rng, old: usize, new: usize) {
    make_distant(world, dice, &[old]);
    calm(world, old);
    world.run(400 * MS);
    world.net.paths.isolate(&[old]);
    for host in (0..world.hosts.len()).filter(|host| *host != old) {
        world.crash(host, Loss::Nothing);
        world.restart(host);
    }
    replace(world, old, new);
    world.run(800 * MS);
}
