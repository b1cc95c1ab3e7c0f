//! Schedules that strike at the worst moment. Each one is dangerous for one rule of the protocol, and random faults
//! alone would rarely produce it.
//!
//! In all of them, `old` leads and `new` is promoted.

use quorate_stdx::Rng;

use super::host::Loss;
use super::world::{MS, World};
use crate::Rule;

pub(crate) type Scenario = fn(&mut World, &mut Rng);

pub(crate) const SCENARIOS: [Scenario; 13] =
    [usurp, freeze, lag, remove, rejoin, outsider, amnesia, duel, strand, rebirth, blackout, forget, crawl];

/// The leader, and another server.
pub(super) fn pair(world: &World, dice: &mut Rng) -> Option<(usize, usize)> {
    let old = world.leader()?;
    let others: Vec<usize> = world.servers().filter(|host| *host != old && world.hosts[*host].is_up).collect();
    let new = *others.get(dice.below(others.len() as u64) as usize)?;
    Some((old, new))
}

/// Promotes a server, and lets all others follow it except the old leader, which hears nothing.
pub(super) fn replace(world: &mut World, old: usize, new: usize) {
    world.promote(new);
    for host in world.servers().filter(|host| *host != old) {
        world.follow(host, new);
    }
}

/// Stops appends at the leader, and waits until everything is committed. Then nothing delays its reads.
pub(super) fn calm(world: &mut World, old: usize) {
    world.reads_only = Some(old);
    world.run(15 * MS);
}

/// The leader loses some of the voters and is replaced, while promises to it still count.
fn usurp(world: &mut World, dice: &mut Rng) {
    let Some((old, new)) = pair(world, dice) else { return };
    calm(world, old);
    match dice.below(3) {
        0 => world.net.paths.isolate(&[old]),
        1 => world.net.paths.cut(old, new),
        _ => {}
    }
    world.run(dice.below(10 * MS));
    replace(world, old, new);
    world.run(200 * MS);
}

/// The leader is frozen, and replies wait in its sockets. When it wakes up, nobody can tell it that it was replaced.
fn freeze(world: &mut World, dice: &mut Rng) {
    let Some((old, new)) = pair(world, dice) else { return };
    calm(world, old);
    world.run(dice.below(20 * MS));
    let time = (150 + dice.below(150)) * MS;
    world.freeze(old, time);
    world.net.paths.cut(old, new);
    replace(world, old, new);
    world.run(time - 5 * MS);
    world.net.paths.isolate(&[old]);
    world.run(100 * MS);
}

/// The link to a member fails for a short time. Then the leader fails, too, and this member replaces it.
fn lag(world: &mut World, dice: &mut Rng) {
    let Some((old, new)) = pair(world, dice) else { return };
    world.net.paths.cut(old, new);
    world.run((30 + dice.below(60)) * MS);
    world.net.paths.isolate(&[old]);
    replace(world, old, new);
    world.run(250 * MS);
}

/// The leader proposes to remove a silent member, but the proposal reaches no voter.
fn remove(world: &mut World, dice: &mut Rng) {
    let Some((old, new)) = pair(world, dice) else { return };
    world.net.paths.cut(old, new);
    if !world.watch(400 * MS, |world| !world.lists(old, new)) {
        return;
    }
    world.net.paths.isolate(&[old]);
    world.run(dice.below(90 * MS));
    replace(world, old, new);
    world.run(250 * MS);
}

/// A removed member comes back. Its new membership holds, but the leader doesn't hear that, and the member gets no more
/// data.
fn rejoin(world: &mut World, dice: &mut Rng) {
    let Some((old, new)) = pair(world, dice) else { return };
    world.net.paths.cut(old, new);
    if !world.watch(400 * MS, |world| !world.lists(old, new)) {
        return;
    }
    world.run(30 * MS);
    world.net.paths.join(old, new);
    if !world.watch(400 * MS, |world| world.lists(old, new)) {
        return;
    }
    if let Some(link) = world.hosts[new].server().upstream {
        world.net.break_link(link);
    }
    for host in (0..world.hosts.len()).filter(|host| *host != old) {
        world.net.paths.block(host, old);
    }
    world.run((5 + dice.below(40)) * MS);
    world.net.paths.isolate(&[old]);
    world.run(dice.below(50 * MS));
    replace(world, old, new);
    world.run(250 * MS);
}

/// A server that was removed is promoted, and the members are told to follow it.
fn outsider(world: &mut World, dice: &mut Rng) {
    let Some((old, new)) = pair(world, dice) else { return };
    world.net.paths.cut(old, new);
    if !world.watch(400 * MS, |world| !world.lists(old, new)) {
        return;
    }
    world.run((50 + dice.below(50)) * MS);
    if dice.below(3) > 0 && world.may_lose(old) {
        world.crash(old, Loss::Tail);
    }
    world.net.paths.isolate(&[old]);
    replace(world, old, new);
    world.run(250 * MS);
}

/// A member loses its last writes in a restart, and is promoted at once.
fn amnesia(world: &mut World, dice: &mut Rng) {
    let Some((old, new)) = pair(world, dice) else { return };
    if !world.may_lose(new) {
        return;
    }
    world.crash(new, Loss::Tail);
    world.restart(new);
    world.net.paths.isolate(&[old]);
    replace(world, old, new);
    world.run(250 * MS);
}

/// Two servers are promoted at once.
fn duel(world: &mut World, dice: &mut Rng) {
    let Some((old, new)) = pair(world, dice) else { return };
    let third = world.servers().find(|host| *host != old && *host != new);
    world.promote(new);
    world.promote(third.unwrap_or(old));
    world.run(450 * MS);
}

/// The other voters restart while the leader still answers. The new one has heard no request of it for a while.
fn strand(world: &mut World, dice: &mut Rng) {
    let Some((old, new)) = pair(world, dice) else { return };
    calm(world, old);
    world.net.paths.cut(old, new);
    world.run((105 + dice.below(20)) * MS);
    world.net.paths.isolate(&[old]);
    for host in (0..world.hosts.len()).filter(|host| *host != old && *host != new) {
        world.crash(host, Loss::Nothing);
        world.restart(host);
    }
    replace(world, old, new);
    world.run(200 * MS);
}

/// The leader loses its folder, and starts as a primary again.
fn rebirth(world: &mut World, dice: &mut Rng) {
    let Some((old, new)) = pair(world, dice) else { return };
    if !world.may_lose_folder(old) {
        return;
    }
    world.crash(old, Loss::Folder);
    world.restart(old);
    world.run((50 + dice.below(100)) * MS);
    replace(world, old, new);
    world.run(150 * MS);
}

/// All servers lose power while no client writes. None of them knows that it has everything.
fn blackout(world: &mut World, dice: &mut Rng) {
    world.are_clients_quiet = true;
    world.run(100 * MS);
    for host in 0..world.hosts.len() {
        world.crash(host, Loss::Certainty);
    }
    for host in 0..world.hosts.len() {
        world.run(dice.below(10 * MS));
        world.restart(host);
    }
    world.are_clients_quiet = false;
    world.run(300 * MS);
}

/// The leader removes a member and fails before its slow disk has the new membership. Only voters that are cut off know
/// it, and the removed member is promoted.
fn forget(world: &mut World, dice: &mut Rng) {
    let Some((old, new)) = pair(world, dice) else { return };
    world.hosts[old].disk = 500 * MS;
    world.net.paths.cut(old, new);
    let has_removed = |world: &World| match &world.hosts[old].server().rule {
        Rule::Open { replicas, .. } => !replicas.contains(&world.hosts[new].id),
        Rule::Closed(_) => false,
    };
    if world.watch(800 * MS, has_removed) {
        world.run((10 + dice.below(40)) * MS);
    }
    world.crash(old, Loss::Nothing);
    world.hosts[old].disk = world.disk;
    world.restart(old);
    world.net.paths.heal();
    world.net.paths.isolate(&[old, new]);
    world.promote(new);
    world.follow(old, new);
    world.run(300 * MS);
}

/// The leader fails, and all disks are slow from now on.
fn crawl(world: &mut World, dice: &mut Rng) {
    let Some((old, new)) = pair(world, dice) else { return };
    world.are_disks_slow = true;
    world.hosts.iter_mut().for_each(|host| host.disk = 300 * MS);
    world.crash(old, Loss::Nothing);
    replace(world, old, new);
    world.run(1000 * MS);
}

/// Two leaders change the voters, and neither change is known to a majority of the voters before. The last server must
/// not have started yet.
pub(crate) fn split(world: &mut World, _: &mut Rng) {
    let (old, new, missed, late) = (0, 1, 3, 4);
    world.restart(late);
    if !world.watch(1000 * MS, |world| world.stored(old).is_some_and(|stored| stored.voters.len() == 5)) {
        return;
    }
    // The old leader has added a voter. Nobody else hears of that.
    world.net.paths.isolate(&[old, late]);
    for host in [new, 2, missed] {
        match host == new {
            true => world.promote(new),
            false => world.follow(host, new),
        }
    }
    let id = world.hosts[new].id;
    if !world.watch(500 * MS, |world| world.stored(new).is_some_and(|stored| stored.leader == id)) {
        return;
    }
    // One of the voters that have elected the new leader hears nothing of its memberships.
    world.net.paths.heal();
    world.net.paths.isolate(&[new, 2]);
    world.run(300 * MS);
    world.promote(old);
    for host in [missed, late] {
        world.follow(host, old);
    }
    world.run(500 * MS);
}
