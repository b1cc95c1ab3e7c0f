//! One server returns with an old disk, alone or after a power failure, and any server may be promoted then. `history.rs` checks
//! that no reply lacks an acknowledged key, and that no two leaders answer.

use quorate_sim::{MS, Outcome, SECOND, assert_all_pass, assert_caught};
use quorate_stdx::{Rng, seeds};
use quorate_syncset::Planted;

use super::shard::{Loss, Shard};
use super::{deploy, found, heal};
use crate::Bug;
use crate::directory::Settings;
use crate::world::World;

fn play(seed: u64, bug: Option<Bug>, is_traced: bool) -> Outcome {
    let is_split = false;
    let mut shard = deploy(seed, bug, is_traced, is_split);
    for host in shard.servers.clone() {
        // A write that only the old disk has had is outside of the promise.
        shard.directory(host).settings.policy.requires_second_copy = true;
    }
    let result = found(&mut shard, is_split).and_then(|()| suffer(&mut shard)).and_then(|()| heal(&mut shard));
    shard.world.end(result)
}

fn suffer(shard: &mut Shard) -> Result<(), String> {
    let victim = shard.any_server();
    let mut copies = vec![shard.copy_directory(victim)];
    for _ in 0..shard.draw(3) {
        if let Some((old, new)) = shard.pair() {
            // The old leader gets a tail that nobody acknowledges.
            shard.isolate(&[old]);
            shard.pass_some(100 * MS)?;
            shard.replace(old, new);
        }
        shard.pass_some(300 * MS)?;
        shard.at_server(victim, |server, _| server.rewrite_config());
        copies.push(shard.copy_directory(victim));
        heal(shard)?;
        // A replica that is still syncing would be a second failure.
        shard.watch(SECOND, |shard| shard.servers.iter().all(|host| shard.is_whole(*host)))?;
    }
    let early = shard.any_server();
    if shard.one_in(2) {
        shard.crash(early, Loss::Nothing);
    }
    shard.pass_some(500 * MS)?;
    let stopped = if shard.one_in(3) { vec![victim] } else { shard.hosts() };
    for host in stopped {
        shard.crash(host, Loss::Nothing);
    }
    let earlier = copies.swap_remove(shard.draw(copies.len()));
    shard.age_disk(victim, earlier);
    if shard.one_in(2) {
        // The worst two return first.
        shard.boot(early)?;
        shard.boot(victim)?;
        shard.promote(early);
        shard.follow(victim, early);
        shard.pass_some(200 * MS)?;
    }
    let hosts = shard.hosts();
    for host in shard.shuffled(hosts) {
        shard.boot(host)?;
        shard.pass_some(100 * MS)?;
    }
    if shard.one_in(2) {
        let any = shard.any_server();
        shard.promote(any);
        shard.follow(victim, any);
    }
    shard.pass_some(SECOND / 2)
}

#[test]
fn a_log_that_has_run_elsewhere_does_not_win_by_its_length() {
    assert_eq!(play(7_001_631, None, false).0, Ok(()));
    assert_eq!(play(25_000_041, None, false).0, Ok(()), "it is from before the last leader");
}

#[test]
fn a_shard_with_one_old_disk_loses_nothing() {
    assert_all_pass(seeds(50), |seed, is_traced| play(seed, None, is_traced));
}

#[test]
fn each_belief_in_one_disk_is_caught() {
    for bug in
        [Planted::BelievesOwnDisk, Planted::SkipsHearing, Planted::BelievesOtherDisk, Planted::BelievesForeignLog]
    {
        assert_caught(Bug::SyncSet(bug), 1000, "", |seed, bug| play(seed, bug, false).0);
    }
}

/// The first server has run alone, and returns with its disk from that time. It serves clients before the others reach it.
fn return_with_lone_disk(seed: u64, bug: Option<Bug>, is_traced: bool) -> Outcome {
    let world = World::new(Rng::new(seed), 0, bug, is_traced);
    let mut shard = Shard::new(world, 3, 0, Settings { backlog: 10_000, ..Settings::default() });
    let result = roll_back_to_lone_disk(&mut shard).and_then(|()| overrule_lone_disk(&mut shard));
    shard.world.end(result)
}

fn roll_back_to_lone_disk(shard: &mut Shard) -> Result<(), String> {
    shard.boot(0)?;
    shard.at_server(0, |server, _| server.force());
    shard.pass(SECOND)?;
    let lone_disk = shard.copy_directory(0);
    shard.boot(1)?;
    shard.boot(2)?;
    shard.pass(SECOND)?;
    // The old disk is a majority by itself, so nothing can keep it from answering clients.
    shard.quiet_until = u64::MAX;
    shard.pass(100 * MS)?;
    shard.crash(0, Loss::Nothing);
    *shard.directory(0) = lone_disk;
    shard.isolate(&[0]);
    if shard.one_in(2) {
        shard.replace(0, 1);
    }
    // Each start raises its term.
    for _ in 0..=shard.draw(5) {
        shard.restart(0, Loss::Nothing)?;
        shard.pass(2 * SECOND)?;
    }
    shard.pass_some(10 * SECOND)
}

fn overrule_lone_disk(shard: &mut Shard) -> Result<(), String> {
    shard.heal();
    shard.pass(2 * SECOND)?;
    if !shard.keys(1).covers(&shard.history().shown) || !shard.keys(2).covers(&shard.history().shown) {
        return Err("the replicas have given acknowledged writes up".to_owned());
    }
    if shard.leader() == Some(0) {
        return Err("the old disk still leads".to_owned());
    }
    let is_whole = |shard: &Shard| shard.leader().is_some() && shard.servers.iter().all(|host| shard.is_whole(*host));
    if shard.watch(10 * SECOND, is_whole)? { Ok(()) } else { Err("the shard doesn't recover".to_owned()) }
}

#[test]
fn a_disk_from_before_the_replicas_joined_does_not_overrule_them() {
    assert_all_pass(seeds(12), |seed, is_traced| return_with_lone_disk(seed, None, is_traced));
}

#[test]
fn each_belief_in_a_lone_disk_is_caught() {
    for (bug, property) in [
        (Bug::Node(quorate_node::Planted::FollowsOlderMembership), "acknowledged"),
        (Bug::SyncSet(Planted::LeadsWithOldMembership), "still leads"),
    ] {
        assert_caught(bug, 100, property, |seed, bug| return_with_lone_disk(seed, bug, false).0);
    }
}
