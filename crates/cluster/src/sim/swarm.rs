//! Draws a cluster and its faults from a seed.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use quorate_stdx::Mono;

use super::checks::ensure;
use super::world::{Fault, World};
use crate::config::Planted;
use crate::{Cluster, Config, NodeId, Order, SLOTS, Slots};

/// Time limit for a cluster to agree after the last fault.
const CALM: Duration = Duration::from_secs(60);
/// How long the nodes must keep agreeing.
const LASTING: Duration = Duration::from_secs(2);
/// Hosts without a node at the start.
const SPARES: usize = 1;
/// Average number of packets a second between two hosts. More mean that each packet causes others.
const BUSIEST: u64 = 20;
/// Most hosts whose views a violation shows.
const PICTURED: usize = 20;
/// Interval between two checks.
const LOOK: Duration = Duration::from_millis(100);

impl World {
    /// Draws the node timeout and the hosts. A scenario may change both before it starts the nodes.
    pub(super) fn drawn(seed: u64, planted: Option<Planted>) -> World {
        let mut world = World::new(seed, Config { planted, ..Config::default() });
        world.config.node_timeout = Duration::from_millis([500, 1000, 2000][world.dice.index(3)]);
        // Most clusters are small and short-lived: many different ones find more than a few long ones.
        let (primaries, replicas) = if world.is_long() { world.draw_size(3..6) } else { (3, 1) };
        world.lay_out(primaries, replicas, SPARES);
        world
    }

    /// Every fiftieth seed has a larger cluster and more faults; with SIM_LONG=1, every seed has.
    fn is_long(&self) -> bool {
        self.seed.is_multiple_of(50) || std::env::var_os("SIM_LONG").is_some()
    }

    /// The number of primaries, and of the replicas of each.
    pub(super) fn draw_size(&mut self, primaries: Range<usize>) -> (usize, usize) {
        (primaries.start + self.dice.index(primaries.len()), 1 + self.dice.index(2))
    }

    /// Forms a cluster of this size, without spare hosts.
    pub(super) fn form_of(&mut self, primaries: usize, replicas: usize) -> Result<(), String> {
        self.lay_out(primaries, replicas, 0);
        self.form()
    }

    /// Forms the cluster like redis-cli: assigns slots and epochs, lets all nodes meet the first one, and then assigns the
    /// replicas.
    pub(super) fn form(&mut self) -> Result<(), String> {
        for host in 0..self.hosts() {
            self.start(host, false);
        }
        self.pass(Duration::from_millis(10))?;
        for host in 0..self.primaries {
            self.order(host, Order::AddSlots(self.first_slots(host)));
        }
        for host in 0..self.hosts() {
            self.order(host, Order::SetConfigEpoch(host as i64 + 1));
        }
        for host in 1..self.hosts() {
            self.order(host, Order::Meet { address: self.address(0) });
        }
        self.await_all("all nodes to know each other", |world| {
            world.running().all(|node| world.running().all(|other| node.knows(other.id())))
        })?;
        for host in self.primaries..self.hosts() {
            let primary = self.id(host % self.primaries);
            self.order(host, Order::Replicate { primary, is_empty: true });
        }
        self.await_all("a cluster that works", |world| world.running().all(Cluster::is_ok))?;
        // Before that, no primary accepts a write.
        self.pass(Duration::from_secs(1))
    }

    fn first_slots(&self, host: usize) -> Slots {
        let (slots, sharers) = match self.is_lopsided {
            true if host + 1 == self.primaries => return Slots::of_range(SLOTS - 1, SLOTS - 1),
            true => (usize::from(SLOTS) - 1, self.primaries - 1),
            false => (usize::from(SLOTS), self.primaries),
        };
        let share = slots / sharers;
        let end = if host + 1 == sharers { slots } else { (host + 1) * share };
        Slots::of_range((host * share) as u16, end as u16 - 1)
    }

    /// Looks after each `step` whether the condition holds. Returns the time that it took, which is at most `limit`.
    pub(super) fn time_until(
        &mut self,
        what: &str,
        step: Duration,
        limit: Duration,
        mut is_so: impl FnMut(&World) -> bool,
    ) -> Result<Duration, String> {
        let begun = self.now;
        while !is_so(self) {
            self.pass(step)?;
            ensure(self.now.since(begun) <= limit, || format!("still waiting for {what}\n{}", self.picture()))?;
        }
        Ok(self.now.since(begun))
    }

    pub(super) fn await_all(&mut self, what: &str, is_so: impl Fn(&World) -> bool) -> Result<(), String> {
        self.time_until(what, LOOK, CALM, is_so).map(drop)
    }

    /// Like [`World::await_all`], but the condition must last.
    pub(super) fn await_lasting(&mut self, what: &str, is_so: impl Fn(&World) -> bool) -> Result<(), String> {
        let mut since = self.now;
        let has_lasted = |world: &World| {
            since = if is_so(world) { since } else { world.now };
            world.now.since(since) >= LASTING
        };
        self.time_until(what, LOOK, CALM, has_lasted).map(drop)
    }

    pub(super) fn await_agreement(&mut self) -> Result<(), String> {
        self.await_lasting("all to agree", World::agrees)
    }

    /// Starts all members that are down, with their data.
    pub(super) fn start_all(&mut self) {
        for host in self.all() {
            self.fault_now(Fault::Start { host, keeps_data: true });
        }
    }

    pub(super) fn play_faults(&mut self) -> Result<(), String> {
        self.form()?;
        self.dooms = true;
        let length = Duration::from_secs(if self.is_long() { 30 } else { 5 });
        let end = self.now + length;
        self.draw_faults(end);
        self.pass(length)?;
        self.dooms = false;
        self.fault_at(end, Fault::Heal);
        for host in self.all() {
            self.fault_at(end, Fault::Start { host, keeps_data: true });
            self.fault_at(end, Fault::Hang { host, hangs: false });
        }
        // An operator repeats the commands that have failed.
        for later in [0, 5, 10] {
            self.fault_at(end + Duration::from_secs(later), Fault::SettleMembership);
        }
        self.await_agreement()?;
        let sent = self.sent;
        let seconds = self.now.0 / 1_000_000;
        let hosts = self.all().len() as u64;
        ensure(sent <= BUSIEST * seconds * hosts * hosts, || format!("{sent} packets in {seconds} seconds are a storm"))
    }

    /// Slots move between primaries without replicas while clients write. The processes die and come back with their data. No
    /// acknowledged write may be lost or doubled.
    pub(super) fn play_transfers(&mut self) -> Result<(), String> {
        // In the worst case, a source waits as long as an election.
        let (hosts, seconds) = if self.is_long() { (3 + self.dice.index(3), 30) } else { (3, 10) };
        self.config.full_coverage = false;
        self.form_of(hosts, 0)?;
        let end = self.now + Duration::from_secs(seconds);
        let mut at = self.now;
        self.dooms = true;
        loop {
            at = at + self.dice.millis(100..2100);
            if at >= end {
                break;
            }
            let (host, to) = self.draw_migration(at);
            if self.dice.one_in(2) {
                let dies = if self.dice.one_in(2) { host } else { to };
                let dies_at = (at + self.dice.millis(0..3000)).min(end);
                let fault = if self.dice.one_in(3) { Fault::PowerOff(dies) } else { Fault::Crash(dies) };
                self.fault_at(dies_at, fault);
                let back = dies_at + self.dice.millis(20..8020);
                self.fault_at(back, Fault::Start { host: dies, keeps_data: true });
            }
        }
        self.pass(end.since(self.now))?;
        self.dooms = false;
        self.start_all();
        self.await_lasting("all to agree", |world| {
            world.agrees() && world.running().all(|node| node.exports.is_empty())
        })?;
        self.check_writes()
    }

    /// Returns the source and the target.
    fn draw_migration(&mut self, at: Mono) -> (usize, usize) {
        let hosts = self.all().len();
        let host = self.dice.index(hosts);
        let to = (host + 1 + self.dice.index(hosts - 1)) % hosts;
        let share = self.dice.index(4);
        self.fault_at(at, Fault::Migrate { host, to, share });
        (host, to)
    }

    fn draw_faults(&mut self, end: Mono) {
        let mut at = self.now;
        let spare = self.hosts();
        loop {
            at = at + self.dice.millis(200..200 + end.since(self.now).as_millis() as u64 / 5);
            let host = self.dice.index(self.all().len());
            let back = at + self.dice.millis(20..8020);
            if at >= end {
                return;
            }
            let (fault, sequel) = match self.dice.index(18) {
                0..4 => (Fault::Crash(host), Some(Fault::Start { host, keeps_data: !self.dice.one_in(3) })),
                4..6 => (Fault::PowerOff(host), Some(Fault::Start { host, keeps_data: !self.dice.one_in(3) })),
                6..8 => (Fault::Partition(self.dice.third_of(self.all())), Some(Fault::Heal)),
                8..10 => (Fault::Failover(host), None),
                10..12 => (Fault::Hang { host, hangs: true }, Some(Fault::Hang { host, hangs: false })),
                12..14 => (Fault::Join(spare), Some(Fault::Adopt(spare))),
                14 => (Fault::Leave(host), Some(Fault::Join(host))),
                _ => {
                    self.draw_migration(at);
                    continue;
                }
            };
            self.fault_at(at, fault);
            if let Some(sequel) = sequel {
                self.fault_at(back, sequel);
            }
        }
    }

    /// Whether the running nodes agree on one owner for every slot. Each owner must be a working primary.
    pub(super) fn survivors_agree(&self) -> bool {
        let Some(first) = self.running().next() else { return false };
        let same = self.running().all(|node| node.is_ok() && owned(node).eq(owned(first)));
        let all_served = owned(first).map(|(_, slots)| slots.len()).sum::<usize>() == usize::from(SLOTS);
        let leads = |id: NodeId| self.running().any(|node| node.id() == id && node.myself().is_primary());
        same && all_served && owned(first).all(|(owner, _)| leads(owner))
    }

    /// Whether all members run and agree. Each owner must have an epoch of its own.
    pub(super) fn agrees(&self) -> bool {
        let Some(first) = self.running().next() else { return false };
        let epochs: BTreeSet<_> = owned(first).map(|(owner, _)| first.nodes[owner].config_epoch).collect();
        let all_run = self.members.iter().all(|host| self.machines[*host].is_some());
        all_run && self.survivors_agree() && epochs.len() == owned(first).count()
    }

    fn picture(&self) -> String {
        let mut picture = String::new();
        for host in self.all().take(PICTURED) {
            let Some(machine) = &self.machines[host] else {
                picture += &format!("{host} is down\n");
                continue;
            };
            picture += &format!("{host}, ok {}, {:?}:\n", machine.is_ok(), machine.election);
            for node in machine.lines() {
                picture += &format!("    {}\n", node.to_line());
            }
            picture += &format!("    exports {:?}\n    imports {:?}\n", machine.exports, machine.imports);
        }
        picture
    }
}

/// The nodes with slots, as a machine sees them.
fn owned(machine: &Cluster) -> impl Iterator<Item = (NodeId, &Slots)> {
    machine.nodes.iter().filter(|node| !node.slots.is_empty()).map(|node| (node.id, &node.slots))
}
