//! The hosts of two sites form a cluster each, by themselves, while hosts crash and the network fails. Then a host
//! loses its disk. In the end all hosts get new addresses, many of them those of the other site.

use std::time::Duration;

use super::checks::ensure;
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
    pub(super) shift: usize,
    /// The names that hosts resolve still have the addresses of all sites.
    is_stale: bool,
    /// Each host also answers at an address in a second network.
    has_second_network: bool,
}

impl Sites {
    /// The site of a host.
    pub(super) fn of(&self, host: usize) -> usize {
        if self.are_two { host / SITE } else { 0 }
    }
}

impl World {
    pub(super) fn find_seeds(&mut self, host: usize) {
        let first = self.sites.of(host) * SITE;
        let hosts = if self.sites.is_stale { self.all() } else { first..first + SITE };
        let seed = |address| Seed { word: 0, name: Some("nodes".to_owned()), address };
        let mut seeds = Vec::new();
        for address in hosts.map(|host| self.address(host)) {
            if self.sites.has_second_network {
                let ip = address.ip.as_ref().map(|ip| ip.replace("10.0.0.", "10.0.1.").into());
                seeds.push(seed(Address { ip, ..address }));
            }
            seeds.push(seed(address));
        }
        self.hand(host, Input::Seeds(seeds));
    }

    pub(super) fn play_joining_in_two_networks(&mut self) -> Result<(), String> {
        self.sites.has_second_network = true;
        self.play_joining()
    }

    pub(super) fn play_joining(&mut self) -> Result<(), String> {
        let begun = self.now;
        self.sites.are_two = true;
        self.config.seeds = 1;
        self.lay_out(0, 0, 2 * SITE);
        for host in 0..2 * SITE {
            self.members.insert(host);
            let at = begun + self.dice.micros(0..STARTS.as_micros() as u64);
            self.fault_at(at, Fault::Start { host, keeps_data: false });
        }
        if !self.disturb_proposers() {
            self.time_until("an undisturbed formation", LOOK, STARTS + FORMATION, World::has_two_clusters)?;
        }
        self.await_sites()?;
        self.lose_disk()?;
        self.move_all()
    }

    /// Draws a fault for the time in which the hosts find each other. Returns whether there is one.
    fn disturb_proposers(&mut self) -> bool {
        let begun = self.now;
        match self.dice.index(4) {
            0 => return false,
            1 => {
                let half = (0..2 * SITE).filter(|host| host % SITE < SITE / 2).collect();
                self.fault_at(begun, Fault::Partition(half));
                self.fault_at(begun + CUT_OFF, Fault::Heal);
            }
            2 => {
                let some = self.dice.third_of(self.all());
                let at = begun + self.dice.millis(0..3000);
                self.fault_at(at, Fault::Partition(some));
                self.fault_at(at + CUT_OFF, Fault::Heal);
            }
            _ => {
                for _ in 0..3 {
                    let host = self.dice.index(2 * SITE);
                    let at = begun + self.dice.millis(0..3000);
                    self.fault_at(at, Fault::Crash(host));
                    let back = at + self.dice.millis(0..2000);
                    self.fault_at(back, Fault::Start { host, keeps_data: false });
                }
            }
        }
        true
    }

    /// A replica comes back without its disk, as a new node.
    fn lose_disk(&mut self) -> Result<(), String> {
        let host = *self.hosts_where(Cluster::is_replica).first().ok_or("no node is a replica")?;
        self.end(host);
        self.fault_now(Fault::Start { host, keeps_data: false });
        self.pass(LOOK)?;
        self.await_sites()?;
        let machine = self.node(host);
        ensure(machine.is_replica() || machine.shard_primary().slots.is_empty(), || {
            "the new node has taken slots".to_owned()
        })
    }

    /// All hosts stop, and start again with the addresses of others.
    fn move_all(&mut self) -> Result<(), String> {
        for host in 0..2 * SITE {
            self.fault_now(Fault::PowerOff(host));
        }
        self.pass(LOOK)?;
        self.sites.shift = SITE + 1;
        self.sites.is_stale = true;
        for host in 0..2 * SITE {
            let at = self.now + self.dice.millis(0..1000);
            self.fault_at(at, Fault::Start { host, keeps_data: true });
        }
        self.pass(Duration::from_secs(1))?;
        self.await_sites()
    }

    /// Waits until each site is a cluster, and checks that the two know nothing of each other.
    fn await_sites(&mut self) -> Result<(), String> {
        // Sites that have merged never become two clusters. Their acquaintance is then the cause of the timeout.
        let formed = self.await_lasting("two clusters", World::has_two_clusters);
        let knows = |host, other| self.is(host, |host| self.is(other, |other| host.knows(other.id())));
        for (one, other) in (0..SITE).flat_map(|one| (SITE..2 * SITE).map(move |other| (one, other))) {
            if knows(one, other) || knows(other, one) {
                return Err(format!("hosts {one} and {other} of two clusters know each other (the wait: {formed:?})"));
            }
        }
        formed
    }

    fn has_two_clusters(&self) -> bool {
        let [one, other] = [0, SITE].map(|first| self.cluster_at(first));
        one.is_some() && other.is_some() && one != other
    }

    /// The cluster that the site with this first host has formed; `None` if it isn't complete.
    fn cluster_at(&self, first: usize) -> Option<ClusterId> {
        let machines = (first..first + SITE).map(|host| self.machines[host].as_ref()).collect::<Option<Vec<_>>>()?;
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
