//! Durable writes with drifting clocks, slow disks, lost votes and wrong orders. `history.rs` checks each reply.
//!
//! A seed begins in peace, until all servers are members. Then it plays one of the scenarios, and some random faults. No
//! fault takes the data of the last member that has everything: such a loss is outside of the promise.

mod cases;
mod old_disks;
mod reads;
mod restarts;
mod scenarios;
mod second_copy;
mod shard;
mod slow_hosts;

use std::time::Duration;

use quorate_sim::{Delay, Drift, MS, Outcome, assert_all_pass, assert_caught, assert_reached, assert_replays};
use quorate_stdx::{Rng, seeds};
use quorate_syncset::{Closed, Planted, Policy};

use crate::Bug;
use crate::directory::Settings;
use crate::env::Odds;
use crate::server::Server;
use crate::world::World;
use scenarios::{MAINTENANCE, SCENARIOS};
use shard::{Loss, Shard};

/// The longest time until the shard serves its clients again, and the time between two promotions if no server leads.
const RECOVERY: (u64, u64) = (5000 * MS, 600 * MS);
/// The same if disks stay slow. An election takes three writes, one after the other.
const SLOW_RECOVERY: (u64, u64) = (20_000 * MS, 4000 * MS);
/// The waits of two candidates for a member that is gone come on top.
const LONGEST_HEARING: u64 = 10_000 * MS;

fn play(seed: u64, bug: Option<Bug>, is_traced: bool) -> Outcome {
    play_with_fsyncs(seed, bug, is_traced, Duration::ZERO)
}

fn play_with_fsyncs(seed: u64, bug: Option<Bug>, is_traced: bool, fsync_time: Duration) -> Outcome {
    let scenario = seed as usize % (SCENARIOS.len() + 2);
    let is_split = scenario == SCENARIOS.len();
    let mut shard = deploy(seed, bug, is_traced, is_split);
    for host in shard.servers.clone() {
        shard.directory(host).settings.fsync_time = fsync_time;
    }
    let mut play = || {
        found(&mut shard, is_split)?;
        match (SCENARIOS.get(scenario), shard.pair()) {
            (Some(scenario), Some((old, new))) => scenario(&mut shard, old, new)?,
            _ if is_split => scenarios::split(&mut shard)?,
            _ => {}
        }
        for _ in 0..shard.draw(4) {
            disturb(&mut shard)?;
            shard.pass_some(80 * MS)?;
        }
        heal(&mut shard)
    };
    let result = play();
    shard.world.end(result)
}

fn play_maintenance(seed: u64, bug: Option<Bug>, is_traced: bool) -> Outcome {
    let mut shard = deploy(seed, bug, is_traced, false);
    let mut play = || {
        found(&mut shard, false)?;
        // The times that the steps allow assume a healthy network.
        shard.env.net.delay.jitter = shard.env.net.delay.jitter.min(5 * MS);
        shard.env.odds = Odds::default();
        shard.pass(500 * MS)?;
        let (old, new) = shard.pair().ok_or("no server leads")?;
        MAINTENANCE[seed as usize % MAINTENANCE.len()](&mut shard, old, new)?;
        heal(&mut shard)
    };
    let result = play();
    shard.world.end(result)
}

fn deploy(seed: u64, bug: Option<Bug>, is_traced: bool, is_split: bool) -> Shard {
    let mut world = World::new(Rng::new(seed), 0, bug, is_traced);
    let sizes = [(2, 1), (2, 1), (2, 2), (3, 0), (3, 1), (4, 0), (2, 3), (3, 3)];
    let (servers, witnesses) = if is_split { (5, 0) } else { world.pick(&sizes) };
    let settings = Settings {
        policy: Policy { min_replicas: usize::from(!is_split && world.one_in(5)), ..Policy::default() },
        backlog: world.pick(&[10_000, 10]),
        is_directed: is_split || world.one_in(2),
        ..Settings::default()
    };
    let mut shard = Shard::new(world, servers, witnesses, settings);
    shard.env.net.delay = Delay { least: 100 + shard.draw_time(MS), jitter: shard.pick(&[200, MS, 5 * MS, 20 * MS]) };
    shard.env.odds.lost_vote = shard.pick(&[0, 0, 0, 40]);
    shard.env.pace.catch_up = shard.pick(&[MS, 100 * MS]);
    shard.pause = shard.pick(&[8 * MS, 16 * MS]);
    shard.are_disks_slow = shard.one_in(4);
    shard.disk = shard.pick(&[0, 0, MS, 20 * MS]);
    shard.set_disks(shard.disk);
    for host in shard.hosts() {
        // No two clocks may differ by more than DRIFT, so each may be wrong by half of that.
        shard.env.hardware[host].drift = Drift(shard.draw(20_001) as i64 - 10_000);
    }
    shard
}

/// Starts all hosts, and waits until all servers are members. In a split, the last server starts later.
fn found(shard: &mut Shard, is_split: bool) -> Result<(), String> {
    let hosts = 0..shard.hosts().len() - usize::from(is_split);
    for host in hosts.clone() {
        shard.boot(host)?;
    }
    for _ in 0..300 {
        shard.pass(10 * MS)?;
        let Some(holding) = shard.holding().filter(|holding| holding.voters.len() >= hosts.len().min(3)) else {
            continue;
        };
        let has_joined = |host: &usize| holding.sync.contains(&shard.id(*host)) && shard.is_whole(*host);
        if shard.servers.iter().take(hosts.len()).all(has_joined) {
            shard.back_up();
            return Ok(());
        }
    }
    Err("the servers never found a shard".to_owned())
}

/// One random fault or order.
fn disturb(shard: &mut Shard) -> Result<(), String> {
    let server = shard.any_server();
    let other = shard.any_server();
    let host = shard.any_host();
    let time = shard.draw_time(300 * MS);
    match shard.draw(15) {
        0 => shard.isolate(&[server]),
        1 => shard.block(server, host),
        2 => {
            let half = Vec::from_iter(shard.hosts().into_iter().filter(|_| shard.one_in(2)));
            shard.isolate(&half);
        }
        3 => shard.heal(),
        4 => shard.freeze(server, time),
        5 => shard.stall(host, time),
        6 => shard.env.hardware[host].disk = time * 5 / 3,
        7 => shard.env.net.lags[host] = time / 2,
        8 => _ = shard.relocate(host)?,
        9 => {
            shard.crash(host, Loss::Nothing);
            shard.pass(time / 10)?;
            shard.boot(host)?;
        }
        10 if shard.may_lose(server) => shard.crash(server, Loss::Tail),
        11 if shard.is_up(server) && shard.may_lose_directory(server) => {
            // An empty server must start as a replica.
            shard.follow(server, shard.hosts_but(&[server])[0]);
            shard.restart(server, Loss::Directory)?;
        }
        12 => {
            if let Some(&witness) = shard.witnesses.first().filter(|witness| shard.may_lose_directory(**witness)) {
                shard.restart(witness, Loss::Directory)?;
            }
        }
        13 if shard.saved(server).shard.is_some() => shard.promote(server),
        14 => shard.follow(server, other),
        _ => {}
    }
    Ok(())
}

/// Ends all faults. A Sentinel, or an operator who reads INFO, promotes a server if none leads.
fn heal(shard: &mut Shard) -> Result<(), String> {
    shard.heal();
    shard.env.net.delay.jitter = 500;
    shard.env.odds = Odds::default();
    shard.env.net.lags.fill(0);
    let (bound, timeout) = if shard.are_disks_slow { SLOW_RECOVERY } else { RECOVERY };
    if !shard.are_disks_slow {
        shard.set_disks(shard.disk);
    }
    shard.reads_only = None;
    shard.quiet_until = 0;
    for host in shard.hosts() {
        shard.boot(host)?;
    }
    shard.count_anew();
    let end = shard.env.now + bound;
    let mut next_order = shard.env.now + 400 * MS;
    let mut orders = 0;
    let mut hearing = 0;
    while !shard.history().is_served() {
        shard.pass(20 * MS)?;
        // The operator doesn't interrupt a candidate which says that it waits for silent members.
        let is_hearing = |host: &usize| shard.server(*host).and_then(Server::closed) == Some(Closed::AwaitsMembers);
        if hearing < LONGEST_HEARING && shard.servers.iter().any(is_hearing) {
            hearing += 20 * MS;
            next_order += 20 * MS;
        }
        let mut leader = shard.leader();
        if leader.is_none() && shard.env.now >= next_order {
            let heir = shard.heirs()[orders % shard.servers.len()];
            shard.promote(heir);
            leader = Some(heir);
            next_order = shard.env.now + timeout;
            orders += 1;
        }
        if let Some(leader) = leader {
            for host in shard.servers.clone() {
                shard.follow(host, leader);
            }
        }
        if shard.env.now > end + hearing {
            return Err("the shard never serves its clients again".to_owned());
        }
    }
    Ok(())
}

#[test]
fn durable_writes_are_strictly_serializable_under_faults() {
    assert_all_pass(seeds(250), |seed, is_traced| play(seed, None, is_traced));
}

#[test]
fn a_shard_shrinks_and_spreads_out_without_force() {
    assert_all_pass(seeds(30), |seed, is_traced| play_maintenance(seed, None, is_traced));
}

#[test]
fn each_planted_bug_is_caught() {
    use Planted::*;
    let bugs = [
        ForgetsMember,
        RemovesEarly,
        JoinsUncounted,
        LeadsUnlisted,
        AcceptsOldTerms,
        VotesTwice,
        SkipsPromises,
        CountsFromArrival,
        ForgetsPromises,
        LeadsIncomplete,
        FoundsAlone,
        ChangesVotersEarly,
        CountsUnsaved,
        HurriesElections,
    ];
    for bug in bugs.map(Bug::SyncSet).into_iter().chain([Bug::ReplacesFreely]) {
        assert_caught(bug, 1000, "", |seed, bug| play(seed, bug, false).0);
    }
    for bug in [ForgetsLongPromises, NeedsLeaseToRetire] {
        assert_caught(Bug::SyncSet(bug), 120, "", |seed, bug| play_maintenance(seed, bug, false).0);
    }
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    assert_replays((0..20).chain([1_000_000]), 20, |seed| play(seed, None, true).1);
}

#[test]
fn the_seeds_reach_every_corner_that_has_a_name() {
    let corners = [
        "Founded",
        "Elected",
        "Joined",
        "Removed",
        "Deposed",
        "Resign",
        "Closed(NeedsReplica)",
        "Closed(AwaitsPromises)",
        "Closed(NoMajority)",
        "Closed(Incomplete)",
        "loses: Tail",
        "loses: Directory",
        "loses: Certainty",
        "Replaced",
    ];
    assert_reached(0..300, &corners, |seed| play(seed, None, true).1);
}

#[test]
fn writes_that_wait_for_their_group_survive_the_same_faults() {
    let fsync_time = |seed| Duration::from_millis(1 + Rng::new(seed).below(20));
    assert_all_pass(seeds(20), |seed, is_traced| play_with_fsyncs(seed, None, is_traced, fsync_time(seed)));
}
