//! A year in an hour: a cluster of real processes under load grows and shrinks by single nodes, replaces disks and addresses, and
//! loses power. It gets no command except to start, stop and retire nodes. After each event it must be whole, have every
//! promised key, and know no dead node. In the end it must also be even and healthy.
//!
//! `QUORATE_YEAR_EVENTS=200` plays a whole year, `QUORATE_SEED` chooses its events, and `QUORATE_YEAR_DURABLE=1` switches durable
//! writes on. The first event is always a fourth node, which makes the second shard.

use std::time::Duration;

use quorate_interop::harness::fault::Fault;
use quorate_interop::writers::{Pace, Plan, Writers};
use quorate_interop::{Hosts, await_that, setting};
use quorate_stdx::Rng;

/// The hosts that `cluster-join` names. They keep their addresses.
const SEEDS: usize = 2;
const FEWEST_NODES: usize = 3;
const MOST_NODES: usize = 12;
/// Events from one power failure to the next.
const OUTAGE_DISTANCE: usize = 40;
/// Keys that are written before each event.
const KEYS: usize = 20;

#[derive(Debug)]
enum Event {
    Grow,
    Shrink(usize),
    Strike(Fault),
    /// All hosts lose power, and this one also loses its data.
    LosePower(usize),
}

/// Draws the events so that the cluster swings between its smallest and its largest size, and loses power at regular distances.
struct Calendar {
    rng: Rng,
    is_growing: bool,
}

impl Calendar {
    fn draw(&mut self, number: usize, hosts: &[usize]) -> Event {
        let nodes = hosts.len();
        self.is_growing = nodes == FEWEST_NODES || (self.is_growing && nodes < MOST_NODES);
        let kind = self.rng.below(20);
        let any = hosts[self.rng.below(nodes as u64) as usize];
        let other = hosts[SEEDS + self.rng.below((nodes - SEEDS) as u64) as usize];
        let turns_back = kind == 0 && (FEWEST_NODES + 1..MOST_NODES).contains(&nodes);
        match kind {
            _ if number == 0 => Event::Grow,
            _ if number % OUTAGE_DISTANCE == OUTAGE_DISTANCE / 2 => Event::LosePower(any),
            0..7 if self.is_growing != turns_back => Event::Grow,
            0..7 => Event::Shrink(other),
            7..12 => Event::Strike(Fault::LostDirectory(any)),
            12..16 => Event::Strike(Fault::NewAddress(other)),
            _ => Event::Strike(Fault::Replacement(other)),
        }
    }
}

fn suffer(cluster: &mut Hosts, event: Event) {
    let hosts = cluster.hosts();
    match event {
        Event::Grow => cluster.start((0..).find(|host| !hosts.contains(host)).unwrap()),
        Event::Shrink(host) => {
            cluster[host].tool("cluster leave @ --timeout 120").must();
            cluster.cause(&Fault::LostDirectory(host));
        }
        Event::Strike(fault) => cluster.strike(&fault),
        Event::LosePower(host) => {
            cluster.kill_all();
            cluster.lose_data(host);
            cluster.start_all(hosts);
        }
    }
}

fn await_rest(cluster: &Hosts) {
    cluster.await_agreement();
    let is_balanced = |host: usize| cluster[host].cluster_info("cluster_balance_state") == "balanced";
    let has_all_shards = || cluster.owners_and_others().0.len() == cluster.hosts().len() / 2;
    await_that("the balancer rests", || has_all_shards() && cluster.hosts().into_iter().any(is_balanced));
    cluster.await_agreement();
}

/// The numbers of slots of the primaries.
fn shares(cluster: &Hosts) -> Vec<usize> {
    cluster.running().map(|node| node.own_slots().len()).filter(|slots| *slots > 0).collect()
}

#[test]
fn a_cluster_runs_itself_for_a_year() {
    let events = setting("QUORATE_YEAR_EVENTS", 1) as usize;
    let is_durable = setting("QUORATE_YEAR_DURABLE", 0) > 0;
    let mut calendar = Calendar { rng: Rng::new(setting("QUORATE_SEED", 1)), is_growing: true };
    let options = format!(
        "--cluster-shards 1 --cluster-replicas 1 --cluster-balance yes --cluster-vote always --appendonly yes \
         --appendfsync always --cluster-secret one-long-secret-for-all --sync-replication {}",
        if is_durable { "yes" } else { "no" }
    );
    let mut cluster = Hosts::with_seeds(SEEDS, &options);
    cluster.start_all(0..FEWEST_NODES);
    await_rest(&cluster);
    let plan = Plan::steady(&cluster[..1], 100, Duration::from_secs(5));
    let mut load = Writers::start([Plan { pace: Pace::Pause(Duration::from_millis(10)), insists: true, ..plan }]);
    for number in 0..events {
        let event = calendar.draw(number, &cluster.hosts());
        let written = (number + 1) * KEYS;
        cluster.write(written - KEYS..written);
        println!("event {number} of {} nodes: {event:?}", cluster.hosts().len());
        suffer(&mut cluster, event);
        await_rest(&cluster);
        cluster.require_keys(0..written);
    }
    load.finish();
    assert!(load.acknowledged() > 0);
    let is_even =
        |shares: Vec<usize>| shares.iter().all(|share| share.abs_diff(16384 / shares.len()) <= 1639 / shares.len());
    await_that("the shards differ by at most a tenth from their mean", || is_even(shares(&cluster)));
    await_that("`quorate status` finds the cluster healthy", || cluster[0].tool("status @").is_ok());
    println!("slots {:?}; {} writes of the load", shares(&cluster), load.acknowledged());
    if is_durable {
        load.require_at(&cluster[0]);
    }
}
