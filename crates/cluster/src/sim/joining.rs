//! The hosts of two sites form a cluster each, by themselves, while hosts crash and the network fails. Then a host
//! loses its disk. In the end all hosts get new addresses, many of them those of the other site.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::swarm::Swarm;
use super::world::{Fault, World};
use crate::{Address, Cluster, ClusterId, Input, Seed};

/// Number of hosts of a site.
const SITE: usize = 6;
/// The hosts start at random times within this one.
const STARTS: Duration = Duration::from_millis(1500);
/// If nothing disturbs them, they form a cluster within this time after the last start.
const FORMATION: Duration = Duration::from_secs(5);
/// A partition may last this long. That is enough for a quorum that waits for missing nodes.
const CUT_OFF: Duration = Duration::from_secs(10);
/// Interval between two checks.
const LOOK: Duration = Duration::from_millis(50);

/// Hosts that belong together.
#[derive(Default)]
pub(super) struct Sites {
    /// In other simulations, all hosts belong together.
    are_two: bool,
    /// The address of each host is the original one of the host with a number that is greater by this one.
    shift: usize,
    /// The names that hosts resolve still have the addresses of all sites.
    is_stale: bool,
    /// The cluster that each site has founded.
    founded: BTreeMap<usize, ClusterId>,
}

impl Sites {
    /// The site of a host.
    pub(super) fn of(&self, host: usize) -> usize {
        if self.are_two { host / SITE } else { 0 }
    }

    pub(super) fn note_founded(&mut self, host: usize, cluster: ClusterId) -> Result<(), String> {
        let site = self.of(host);
        let first = *self.founded.entry(site).or_insert(cluster);
        match first == cluster {
            true => Ok(()),
            false => Err(format!("site {site} has founded two clusters: {first} and {cluster}")),
        }
    }
}

impl World {
    /// The number in the address of a host.
    pub(super) fn number_of(&self, host: usize) -> usize {
        (host + self.sites.shift) % self.processes.len()
    }

    /// The host that has an address now.
    pub(super) fn host_at(&self, ip: &str) -> usize {
        let hosts = self.processes.len();
        (World::host_of(ip) + hosts - self.sites.shift) % hosts
    }

    pub(super) fn find_seeds(&mut self, host: usize) {
        let first = self.sites.of(host) * SITE;
        let hosts = if self.sites.is_stale { 0..self.processes.len() } else { first..first + SITE };
        let address = |host: usize| -> Address { World::address_for_meet(self.number_of(host)) };
        let seeds = hosts.map(|host| Seed { word: 0, address: address(host) }).collect();
        self.hand(host, Input::Seeds(seeds));
    }
}

impl Swarm {
    pub(super) fn play_joining(&mut self) -> Result<(), String> {
        let begun = self.world.now;
        self.world.sites.are_two = true;
        for host in 0..2 * SITE {
            self.world.members.insert(host);
            let at = begun + Duration::from_micros(self.rng.below(STARTS.as_micros() as u64));
            self.world.fault_at(at, Fault::Start { host, keeps_data: false });
        }
        let is_disturbed = self.disturb_proposers();
        while !is_disturbed && !self.has_two_clusters() {
            self.pass(LOOK)?;
            if self.world.now.since(begun) > STARTS + FORMATION {
                return Err("the clusters are still not there".to_owned());
            }
        }
        self.await_sites()?;
        self.lose_disk()?;
        self.move_all()
    }

    /// Draws a fault for the time in which the hosts find each other. Returns whether there is one.
    fn disturb_proposers(&mut self) -> bool {
        let begun = self.world.now;
        match self.rng.below(4) {
            0 => return false,
            1 => {
                let half = (0..2 * SITE).filter(|host| host % SITE < SITE / 2).collect();
                self.world.fault_at(begun, Fault::Partition(half));
                self.world.fault_at(begun + CUT_OFF, Fault::Heal);
            }
            2 => {
                let some: BTreeSet<usize> = (0..2 * SITE).filter(|_| self.rng.below(3) == 0).collect();
                let at = begun + Duration::from_millis(self.rng.below(3000));
                self.world.fault_at(at, Fault::Partition(some));
                self.world.fault_at(at + CUT_OFF, Fault::Heal);
            }
            _ => {
                for _ in 0..3 {
                    let host = self.rng.below(2 * SITE as u64) as usize;
                    let at = begun + Duration::from_millis(self.rng.below(3000));
                    self.world.fault_at(at, Fault::Crash(host));
                    let back = at + Duration::from_millis(self.rng.below(2000));
                    self.world.fault_at(back, Fault::Start { host, keeps_data: false });
                }
            }
        }
        true
    }

    /// A replica comes back without its disk, as a new node.
    fn lose_disk(&mut self) -> Result<(), String> {
        let follows = |host: &usize| self.world.machine(*host).is_some_and(Cluster::is_replica);
        let host = (0..2 * SITE).find(follows).ok_or("no node is a replica")?;
        self.world.end(host);
        self.world.fault_at(self.world.now, Fault::Start { host, keeps_data: false });
        self.pass(LOOK)?;
        self.await_sites()?;
        let machine = self.world.machine(host).ok_or("the new node has ended")?;
        match machine.is_replica() || machine.lead().slots.is_empty() {
            true => Ok(()),
            false => Err("the new node has taken slots".to_owned()),
        }
    }

    /// All hosts stop, and start again with the addresses of others.
    fn move_all(&mut self) -> Result<(), String> {
        for host in 0..2 * SITE {
            self.world.fault_at(self.world.now, Fault::PowerOff(host));
        }
        self.pass(LOOK)?;
        (self.world.sites.shift, self.world.sites.is_stale) = (SITE + 1, true);
        for host in 0..2 * SITE {
            let at = self.world.now + Duration::from_millis(self.rng.below(1000));
            self.world.fault_at(at, Fault::Start { host, keeps_data: true });
        }
        self.pass(Duration::from_secs(1))?;
        self.await_sites()
    }

    /// Waits until each site is a cluster, and checks that the two know nothing of each other.
    fn await_sites(&mut self) -> Result<(), String> {
        self.await_lasting("two clusters", Swarm::has_two_clusters)?;
        for (one, other) in (0..SITE).flat_map(|one| (SITE..2 * SITE).map(move |other| (one, other))) {
            let knows = |host: usize, other: usize| {
                self.world.machine(host).is_some_and(|machine| machine.knows(self.world.id(other)))
            };
            if knows(one, other) || knows(other, one) {
                return Err(format!("hosts {one} and {other} of two clusters know each other"));
            }
        }
        Ok(())
    }

    fn has_two_clusters(&self) -> bool {
        let [one, other] = [0, SITE].map(|first| self.cluster_at(first));
        one.is_some() && other.is_some() && one != other
    }

    /// The cluster that the site with this first host has formed; `None` if it isn't complete.
    fn cluster_at(&self, first: usize) -> Option<ClusterId> {
        let machines = (first..first + SITE).map(|host| self.world.machine(host)).collect::<Option<Vec<_>>>()?;
        let cluster = machines[0].membership.cluster?;
        let is_whole = |machine: &&Cluster| {
            let knows_all = machines.iter().all(|other| machine.knows(other.id()));
            let serves_all =
                machine.is_ok() && machine.nodes.own_all() && machine.shard_count() == machine.config.shards;
            knows_all && serves_all && machine.membership.cluster == Some(cluster)
        };
        machines.iter().all(is_whole).then_some(cluster)
    }
}
