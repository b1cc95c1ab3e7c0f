//! All processes stop during a handover, and return with intact files. No operator, Sentinel or cluster helps them.

use std::time::Duration;

use quorate_replication::Order;
use quorate_sim::{Delay, MS, Outcome, SECOND, assert_all_pass};
use quorate_stdx::{Rng, seeds};

use super::found;
use super::shard::Shard;
use crate::directory::Settings;
use crate::env::primary_at;
use crate::world::{Stop, World};

/// A candidate that has lacked writes for this time gives up. No recovery may depend on that.
const RECOVERY: u64 = 10 * SECOND;

fn play(seed: u64, is_traced: bool) -> Outcome {
    let mut world = World::new(Rng::new(seed), 0, None, is_traced);
    let (servers, witnesses) = world.pick(&[(2, 0), (2, 1), (3, 0), (3, 2)]);
    let mut shard = Shard::new(world, servers, witnesses, Settings { backlog: 10_000, ..Settings::default() });
    shard.env.net.delay = Delay { least: 200, jitter: shard.pick(&[200, MS]) };
    for host in shard.hosts() {
        shard.env.hardware[host].disk = shard.pick(&[0, MS, 5 * MS]);
    }
    let is_split = false;
    let result =
        found(&mut shard, is_split).and_then(|()| interrupt_handover(&mut shard)).and_then(|()| recover(&mut shard));
    shard.world.end(result)
}

fn interrupt_handover(shard: &mut Shard) -> Result<(), String> {
    let (_, new) = shard.pair().ok_or("no server leads")?;
    shard.quiet_until = u64::MAX;
    shard.pass(100 * MS)?;
    let order = Order::Failover { target: Some(primary_at(new)), force: false, timeout: Some(Duration::from_secs(5)) };
    shard.at_server(0, |server, env| server.command(env, order));
    if !shard.watch(SECOND, |shard| shard.server(new).is_some_and(|server| server.state().leads()))? {
        return Err("the replica doesn't take over".to_owned());
    }
    let gap = shard.pick(&[MS, 5 * MS, 20 * MS]);
    shard.pass_some(gap)?;
    let hosts = shard.hosts();
    for host in shard.shuffled(hosts) {
        if shard.one_in(4) {
            shard.at_server(host, |server, _| server.rewrite_config());
        }
        shard.stop(host, Stop::Kill);
        shard.pass_some(gap)?;
    }
    Ok(())
}

fn recover(shard: &mut Shard) -> Result<(), String> {
    let hosts = shard.hosts();
    for host in shard.shuffled(hosts) {
        shard.boot(host)?;
        shard.pass_some(200 * MS)?;
    }
    let is_whole = |shard: &Shard| {
        let Some(leader) = shard.leader() else { return false };
        shard.servers.iter().all(|host| shard.lists(leader, *host) && shard.is_whole(*host))
    };
    if shard.watch(RECOVERY, is_whole)? { Ok(()) } else { Err("the shard doesn't recover".to_owned()) }
}

#[test]
fn a_shard_that_stops_during_a_handover_recovers_by_itself() {
    assert_all_pass(seeds(100), play);
}
