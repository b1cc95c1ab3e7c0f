//! The nemesis: causes faults, one after the other, and undoes each.
//!
//! The promise of durable writes needs one member of the sync set that keeps its data. So servers lose their memory
//! only while the deployment is whole, and one at a time. Other faults may come together with a partition.

use std::time::{Duration, Instant};

use quorate_stdx::Rng;
use rustix::process::Signal;

use super::deployment::{Deployment, NAME, SENTINEL_PORT, SERVER_PORT, Topology};
use super::workload::name_of;
use crate::cluster::slot;
use crate::faults::text;

/// The longest time that a fault lasts.
const LONGEST: Duration = Duration::from_secs(5);
/// A clock jumps by at most 2 to this power, in seconds: three days.
const JUMP_BITS: u64 = 18;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// kill -9 of a process. It starts again later.
    Kill,
    /// SIGSTOP of a process, and SIGCONT later.
    Pause,
    /// Lost packets between hosts.
    Partition,
    /// A server's host disappears with its memory, and comes back later.
    PowerOff,
    /// All servers lose power at once. They need disks.
    PowerOffAll,
    /// A planned failover, or another primary although the present one works.
    Failover,
    /// The wall clock of a host jumps. It stays wrong during the next faults.
    Clock,
    /// The slots of the lists move to other shards of a cluster.
    Migration,
}

impl Fault {
    pub const ALL: [Fault; 8] = [
        Fault::Kill,
        Fault::Pause,
        Fault::Partition,
        Fault::PowerOff,
        Fault::PowerOffAll,
        Fault::Failover,
        Fault::Clock,
        Fault::Migration,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Fault::Kill => "kill",
            Fault::Pause => "pause",
            Fault::Partition => "partition",
            Fault::PowerOff => "power-off",
            Fault::PowerOffAll => "power-off-all",
            Fault::Failover => "failover",
            Fault::Clock => "clock",
            Fault::Migration => "migration",
        }
    }

    /// Finds a fault by its name.
    ///
    /// # Errors
    /// The reason if there is none of this name.
    pub fn named(name: &str) -> Result<Fault, String> {
        let found = Fault::ALL.into_iter().find(|fault| fault.name() == name);
        found.ok_or_else(|| format!("choose from {}", Fault::ALL.map(Fault::name).join(", ")))
    }
}

/// The part of a fault that has to be undone.
#[derive(Default)]
struct Damage {
    /// Directions in which packets are lost.
    cut: Vec<(usize, usize)>,
    killed: Vec<usize>,
    stopped: Option<usize>,
}

/// Causes faults for this time, and at least each one once. `played` gets a line about each, with the seconds since the
/// start.
///
/// # Errors
/// The reason if a fault can't be caused, or the deployment does not recover within 60 s.
pub(super) fn play(
    deployment: &mut Deployment,
    faults: &[Fault],
    length: Duration,
    rng: &mut Rng,
    played: &mut Vec<String>,
) -> Result<(), String> {
    if faults.is_empty() {
        std::thread::sleep(length);
        return Ok(());
    }
    let begun = Instant::now();
    let longest = (length / 6).clamp(Duration::from_millis(1500), LONGEST);
    let mut next: Vec<Fault> = Vec::new();
    while begun.elapsed() < length || played.len() < faults.len() {
        // Clients need some time to write what the fault may lose.
        std::thread::sleep(longest.mul_f64((25 + rng.below(75)) as f64 / 200.0));
        if next.is_empty() {
            next = faults.to_vec();
        }
        let fault = next.swap_remove(rng.below(next.len() as u64) as usize);
        // The first fault hits a primary, so that even a short run has a failover.
        let target = if played.is_empty() || rng.below(2) == 0 { deployment.primaries() } else { vec![] };
        let mut damage = Damage::default();
        let seconds = begun.elapsed().as_secs_f64();
        let mut what = damage.cause(fault, deployment, &target, rng)?;
        let may_join = matches!(fault, Fault::Pause | Fault::Failover | Fault::Clock | Fault::Migration);
        if may_join && faults.contains(&Fault::Partition) && rng.below(3) == 0 {
            what += &format!(", and {}", damage.cause(Fault::Partition, deployment, &target, rng)?);
        }
        let lasts = longest.mul_f64((25 + rng.below(75)) as f64 / 100.0);
        played.push(format!("{seconds:.1} s: {what}, for {:.1} s", lasts.as_secs_f64()));
        std::thread::sleep(lasts);
        damage.undo(deployment)?;
        deployment.await_whole()?;
    }
    Ok(())
}

impl Damage {
    /// Causes a fault at one of the hosts in `target`, or anywhere if there is none. Returns its description.
    fn cause(
        &mut self,
        fault: Fault,
        deployment: &mut Deployment,
        target: &[usize],
        rng: &mut Rng,
    ) -> Result<String, String> {
        let everywhere: Vec<usize> = (0..deployment.client_host()).collect();
        let servers: Vec<usize> = deployment.servers().collect();
        let mut pick = |hosts: &[usize]| {
            let hosts = if target.is_empty() { hosts } else { target };
            hosts[rng.below(hosts.len() as u64) as usize]
        };
        Ok(match fault {
            Fault::Kill => {
                let host = pick(&everywhere);
                deployment.hosts.kill(host);
                self.killed.push(host);
                format!("kill of host {host}")
            }
            Fault::Pause => {
                let host = pick(&everywhere);
                deployment.hosts.signal(host, Signal::STOP)?;
                self.stopped = Some(host);
                format!("pause of host {host}")
            }
            Fault::Partition => {
                let host = pick(&everywhere);
                let (what, cut) = partition(host, deployment.client_host(), rng);
                deployment.hosts.lan.cut(&cut)?;
                self.cut = cut;
                what
            }
            Fault::PowerOff => {
                let host = pick(&servers);
                self.switch_off(&[host], deployment)?;
                format!("power-off of host {host}")
            }
            Fault::PowerOffAll => {
                self.switch_off(&servers, deployment)?;
                "power-off of all servers".to_owned()
            }
            Fault::Failover => fail_over(deployment, rng),
            Fault::Migration => migrate(deployment, rng),
            Fault::Clock => {
                // A Sentinel of Redis does nothing for 30 s after a jump, and for as long as its timers are in the future.
                let host = pick(if deployment.has_our_sentinels() { &everywhere } else { &servers });
                let seconds = [1, -1][rng.below(2) as usize] << rng.below(JUMP_BITS + 1);
                match servers.contains(&host) {
                    true => deployment.hosts.jump(host, SERVER_PORT, seconds)?,
                    false => deployment.hosts.hardware.set_clock(host, seconds)?,
                }
                format!("clock of host {host} at {seconds:+} s")
            }
        })
    }

    fn switch_off(&mut self, hosts: &[usize], deployment: &mut Deployment) -> Result<(), String> {
        // The cables go one by one. Meanwhile a primary could go on without its replica, and have the only copy.
        hosts.iter().try_for_each(|host| deployment.hosts.signal(*host, Signal::STOP).map(drop))?;
        // They are cut before the kill, so that no peer sees how the connections close.
        self.cut = hosts.iter().flat_map(|host| around(*host, deployment.client_host())).collect();
        self.cut.sort_unstable();
        self.cut.dedup();
        deployment.hosts.lan.cut(&self.cut)?;
        for host in hosts {
            deployment.hosts.kill(*host);
            self.killed.push(*host);
        }
        hosts.iter().try_for_each(|host| deployment.lose_power(*host))
    }

    fn undo(self, deployment: &mut Deployment) -> Result<(), String> {
        deployment.hosts.lan.mend(&self.cut)?;
        for host in self.killed {
            deployment.start_process(host)?;
        }
        if let Some(host) = self.stopped {
            deployment.hosts.signal(host, Signal::CONT)?;
        }
        Ok(())
    }
}

/// Both directions of every cable of a host. The cable to the clients comes first, so that no client gets the
/// acknowledgement of a write that the replicas can't receive any more.
fn around(host: usize, last: usize) -> Vec<(usize, usize)> {
    (0..=last).rev().filter(|other| *other != host).flat_map(|other| [(host, other), (other, host)]).collect()
}

/// Draws the shape of a partition. Returns its description, and the directions in which packets are lost. In the first
/// shape, the host loses its clients on other hosts, too.
fn partition(host: usize, clients: usize, rng: &mut Rng) -> (String, Vec<(usize, usize)>) {
    // The others in random order, after the host.
    let mut order: Vec<usize> = (0..clients).collect();
    order.swap(0, host);
    for place in 2..clients {
        order.swap(place, 1 + rng.below(place as u64) as usize);
    }
    let pairs = |is_cut: &dyn Fn(usize, usize) -> bool| -> Vec<(usize, usize)> {
        let all = (0..clients).flat_map(|from| (0..clients).map(move |to| (from, to)));
        all.filter(|(from, to)| from != to && is_cut(*from, *to)).map(|(from, to)| (order[from], order[to])).collect()
    };
    let half = clients / 2;
    match rng.below(5) {
        0 => (format!("partition: host {host} is cut off"), around(host, clients)),
        1 => (
            format!("partition: {:?} and {:?}", &order[..half], &order[half..]),
            pairs(&|from, to| (from < half) != (to < half)),
        ),
        2 => (format!("partition: packets from host {host} are lost"), pairs(&|from, _| from == 0)),
        3 => (format!("partition: packets to host {host} are lost"), pairs(&|_, to| to == 0)),
        // Each host hears a majority, and no two hosts hear the same one.
        _ => (
            format!("partition: a ring of majorities, {order:?}"),
            pairs(&|from, to| (from + clients - to) % clients > half),
        ),
    }
}

/// Moves the slot of each hash tag to a random primary. All nodes but its owner refuse the order.
fn migrate(deployment: &Deployment, rng: &mut Rng) -> String {
    let ask = |host: usize, words: &[&str]| deployment.hosts.ask(host, SERVER_PORT, words).and_then(text);
    let (primaries, mut moves) = (deployment.primaries(), 0);
    for key in 0..3 {
        let slot = slot(name_of(key).as_bytes()).to_string();
        let target = primaries.get(rng.below(3) as usize).and_then(|host| ask(*host, &["CLUSTER", "MYID"]));
        let order = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &slot, &slot, "NODE", &target.unwrap_or_default()];
        moves += usize::from(primaries.iter().any(|host| ask(*host, &order).is_some()));
    }
    format!("migration of {moves} slots")
}

/// Asks for another primary. A refusal does not matter.
fn fail_over(deployment: &Deployment, rng: &mut Rng) -> String {
    if let Some(operator) = &deployment.operator {
        operator.replace_primary();
        return "promotion of another server".to_owned();
    }
    if deployment.topology != Topology::Cluster {
        let sentinel = deployment.sentinels().start;
        let _ = deployment.hosts.ask(sentinel, SENTINEL_PORT, &["SENTINEL", "FAILOVER", NAME]);
        return "SENTINEL FAILOVER".to_owned();
    }
    let primaries = deployment.primaries();
    let replicas: Vec<usize> = deployment.servers().filter(|host| !primaries.contains(host)).collect();
    let Some(host) = replicas.get(rng.below(replicas.len() as u64) as usize) else {
        return "no failover, for lack of a replica".to_owned();
    };
    let words = [&["CLUSTER", "FAILOVER"][..], &["CLUSTER", "FAILOVER", "FORCE"], &["CLUSTER", "FAILOVER", "TAKEOVER"]];
    let words = words[rng.below(3) as usize];
    let _ = deployment.hosts.ask(*host, SERVER_PORT, words);
    format!("{} at host {host}", words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_known_by_their_names() {
        for fault in Fault::ALL {
            assert_eq!(Fault::named(fault.name()), Ok(fault));
        }
        assert!(Fault::named("flood").unwrap_err().contains("power-off"));
    }

    #[test]
    fn partitions_cut_other_hosts_off_in_all_shapes() {
        let mut shapes = std::collections::BTreeSet::new();
        for seed in 0..100 {
            let mut rng = Rng::new(seed);
            let (clients, host) = (3 + rng.below(4) as usize, rng.below(3) as usize);
            let (what, cut) = partition(host, clients, &mut rng);
            assert!(!cut.is_empty() && cut.iter().all(|(from, to)| from != to), "{what}: {cut:?}");
            let hears = |to: usize| (0..clients).filter(|from| !cut.contains(&(*from, to))).count();
            if what.contains("ring") {
                assert!((0..clients).all(|host| hears(host) == clients / 2 + 1), "{what}: {cut:?}");
            } else if what.contains("to host") || what.contains("is cut off") {
                assert_eq!(hears(host), 1, "{what}: {cut:?}");
            }
            let words = what.split(|c: char| !c.is_alphabetic()).filter(|word| !word.is_empty());
            shapes.insert(words.collect::<Vec<_>>().join(" "));
        }
        assert_eq!(shapes.len(), 5, "{shapes:?}");
    }
}
