//! A year in an hour: a cluster of real processes under load grows and shrinks by single nodes, replaces disks and addresses, and
//! loses power. It gets no command except to start, stop and retire nodes. After each event it must be whole and even, have every
//! promised key, and know no dead node.
//!
//! `QUORATE_YEAR_EVENTS=200` plays a whole year, `QUORATE_SEED` chooses its events, and `QUORATE_YEAR_DURABLE=1` switches durable
//! writes on. The first event is always a fourth node, which makes the second shard.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_client::{Client, Reply};
use quorate_interop::joined::Joined;
use quorate_interop::{await_that, pause};
use quorate_stdx::Rng;

/// The hosts that `cluster-join` names. They keep their addresses.
const SEEDS: usize = 2;
const MOST_NODES: usize = 12;
/// Keys that are written before each event.
const KEYS: usize = 100;

#[derive(Debug, Clone, Copy)]
enum Event {
    Grow,
    Shrink,
    LoseDisk,
    NewAddress,
    /// A new node at a new address replaces a dead one.
    Replace,
    LosePower,
}

fn number(variable: &str, otherwise: u64) -> u64 {
    std::env::var(variable).map_or(otherwise, |text| text.parse().expect("the variable is a number"))
}

fn draw(rng: &mut Rng) -> Event {
    match rng.below(40) {
        0..9 => Event::Grow,
        9..17 => Event::Shrink,
        17..26 => Event::LoseDisk,
        26..32 => Event::NewAddress,
        32..38 => Event::Replace,
        _ => Event::LosePower,
    }
}

/// Does nothing if the cluster is too small or too large for the event.
fn suffer(cluster: &mut Joined, event: Event, rng: &mut Rng) {
    let hosts = cluster.hosts();
    let any = hosts[rng.below(hosts.len() as u64) as usize];
    let other = hosts[SEEDS + rng.below((hosts.len() - SEEDS) as u64) as usize];
    // The balance keeps three shards, once it has them.
    let fewest = (2 * cluster.roles().0.len().min(3)).max(3);
    match event {
        Event::Grow if hosts.len() < MOST_NODES => cluster.start((0..).find(|host| !hosts.contains(host)).unwrap()),
        Event::Shrink if hosts.len() > fewest => {
            let (is_ok, said) = cluster.run(other, "cluster leave @ --timeout 120");
            assert!(is_ok, "{said}");
            cluster.kill(&[other]);
            cluster.lose_folder(other);
        }
        Event::Grow | Event::Shrink => {}
        Event::LoseDisk | Event::NewAddress | Event::Replace => {
            let host = if matches!(event, Event::LoseDisk) { any } else { other };
            cluster.kill(&[host]);
            if !matches!(event, Event::NewAddress) {
                cluster.lose_folder(host);
            }
            if !matches!(event, Event::LoseDisk) {
                cluster.lose_address(host);
            }
            cluster.start(host);
        }
        Event::LosePower => {
            cluster.kill(&hosts);
            std::fs::remove_dir_all(cluster.folder(any).join("appendonlydir")).unwrap();
            hosts.into_iter().for_each(|host| cluster.start(host));
        }
    }
}

fn await_rest(cluster: &Joined) {
    cluster.await_whole();
    let is_balanced = |host: usize| cluster.field(host, "cluster_balance_state") == "balanced";
    let has_all_shards = || cluster.roles().0.len() == cluster.running.len() / 2;
    await_that("the balance rests", || has_all_shards() && cluster.hosts().into_iter().any(is_balanced));
    cluster.await_whole();
    cluster.await_all_voting();
}

/// Writes keys until `stop` is set. Returns those that were acknowledged.
fn load(seed: SocketAddr, stop: &AtomicBool) -> Vec<usize> {
    let write =
        |to: SocketAddr, key: &str| Client::connect(to, Duration::from_secs(5)).ok()?.call(&["SET", key, "v"]).ok();
    let is_acknowledged = |number: &usize| {
        (0..5).for_each(|_| pause());
        let key = format!("key:{number}");
        let reply = match write(seed, &key) {
            Some(Reply::Error(text)) if text.starts_with(b"MOVED") => {
                let owner = String::from_utf8_lossy(&text).rsplit(' ').next().and_then(|owner| owner.parse().ok());
                owner.and_then(|owner| write(owner, &key))
            }
            reply => reply,
        };
        reply == Some(Reply::Simple(b"OK".to_vec()))
    };
    (1_000_000..3_000_000).take_while(|_| !stop.load(Ordering::Relaxed)).filter(is_acknowledged).collect()
}

/// Stops the load also if the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_cluster_runs_itself_for_a_year() {
    let (events, is_durable) = (number("QUORATE_YEAR_EVENTS", 1) as usize, number("QUORATE_YEAR_DURABLE", 0) > 0);
    let mut rng = Rng::new(number("QUORATE_SEED", 1));
    let options = format!(
        "--cluster-shards 1 --cluster-replicas 1 --cluster-balance yes --cluster-vote always --appendonly yes \
         --appendfsync always --cluster-secret one-long-secret-for-all --sync-replication {}",
        if is_durable { "yes" } else { "no" }
    );
    let mut cluster = Joined::new(SEEDS, &options);
    (0..3).for_each(|host| cluster.start(host));
    await_rest(&cluster);
    let (seed, stop) = (cluster.running[&0].address(), AtomicBool::new(false));
    let acknowledged = std::thread::scope(|scope| {
        let (load, stop) = (scope.spawn(|| load(seed, &stop)), Stop(&stop));
        for number in 0..events {
            let (event, written) = (if number == 0 { Event::Grow } else { draw(&mut rng) }, (number + 1) * KEYS);
            cluster.write(written - KEYS..written);
            println!("event {number} of {} nodes: {event:?}", cluster.running.len());
            suffer(&mut cluster, event, &mut rng);
            await_rest(&cluster);
            assert_eq!(cluster.count(0..written), written, "keys that all copies had are lost");
        }
        drop(stop);
        load.join().unwrap()
    });
    assert!(!acknowledged.is_empty());
    if is_durable {
        let lost: Vec<&usize> = acknowledged.iter().filter(|key| cluster.count(**key..**key + 1) == 0).collect();
        assert!(lost.is_empty(), "acknowledged keys are lost: {lost:?}");
    }
}
