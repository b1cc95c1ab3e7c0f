//! The first year of a cluster that forms and balances itself. It grows and shrinks by one node, loses disks, and loses power. No
//! operator does more than start, stop and retire nodes. After each event, the cluster must become whole again: with every key,
//! work for each node, and no dead node in any table.

use std::time::Duration;

use quorate_sim::{Outcome, Trace};
use quorate_stdx::Rng;

use super::swarm::Swarm;
use super::world::{Fault, World};
use crate::config::Planted;
use crate::{BalanceSettings, Cluster, Config, Order, SLOTS, Steering, TransferId, VotePolicy};

const HOSTS: usize = 10;
/// `cluster-join` names the first hosts.
pub(super) const SEEDS: usize = 2;
const NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for the cluster to become whole after an event.
const RECOVERY: Duration = Duration::from_secs(200);
/// Events of a year.
const EVENTS: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Incident {
    Grow,
    Shrink,
    /// A node returns at its address without its folder.
    LoseDisk,
    /// A new node at another address replaces one that has died.
    Replace,
    /// The same, but then the dead one returns.
    Return,
    /// All seeds lose their folders at once.
    LoseSeeds,
    LosePower,
}

struct Year {
    swarm: Swarm,
    /// The keys that clients have written.
    written: Vec<(u16, u32)>,
    /// Number of keys before the last event.
    older: u32,
}

impl World {
    /// The keys of an import arrive at its target.
    pub(super) fn import_keys(&mut self, host: usize, id: TransferId) {
        let import = self.process(host).machine.imports[&id].clone();
        let is_source = |source: &usize| self.machine(*source).is_some_and(|machine| machine.id() == import.from);
        let Some(source) = (0..self.processes.len()).find(is_source) else { return };
        let moved: Vec<_> = self.keys[source].iter().copied().filter(|(slot, _)| import.slots.has(*slot)).collect();
        self.change_keys(host, |keys| keys.extend(moved.iter().copied()));
    }
}

/// Returns the outcome and the trace.
pub(super) fn run(seed: u64, is_traced: bool, planted: Option<Planted>) -> Outcome {
    let mut rng = Rng::new(seed);
    let config = Config {
        node_timeout: NODE_TIMEOUT,
        seeds: 1,
        shards: 1,
        vote_policy: VotePolicy::Always,
        balance: Some(BalanceSettings { replicas: Some(1), ..BalanceSettings::default() }),
        planted,
        ..Config::default()
    };
    let mut world = World::new(HOSTS, config, rng.next_u64());
    world.saved_offsets = Some(vec![0; HOSTS]);
    world.trace = Trace::new(is_traced);
    let swarm =
        Swarm { length: Duration::ZERO, world, primaries: 1, replicas: 1, rng, has_faults: true, is_lopsided: false };
    let mut year = Year { swarm, written: Vec::new(), older: 0 };
    (year.play(), year.swarm.world.trace.take())
}

impl Year {
    fn play(&mut self) -> Result<(), String> {
        use Incident::{Grow, LoseDisk, LosePower, LoseSeeds, Replace, Return, Shrink};
        (0..3).for_each(|host| self.start_new(host));
        self.await_whole()?;
        for number in 0..EVENTS {
            self.write_keys();
            let incidents = [Grow, Grow, Grow, Shrink, LoseDisk, Replace, Return, LoseSeeds, LosePower, LosePower];
            let incident = incidents[self.draw(incidents.len())];
            let outcome = self.suffer(incident).and_then(|()| self.await_whole()).and_then(|()| self.check_keys());
            outcome.map_err(|why| format!("event {number}, {incident:?}: {why}"))?;
        }
        Ok(())
    }

    fn draw(&mut self, count: usize) -> usize {
        self.swarm.rng.below(count as u64) as usize
    }

    fn members(&self) -> Vec<usize> {
        self.swarm.world.members.iter().copied().collect()
    }

    fn machine(&self, host: usize) -> &Cluster {
        self.swarm.world.machine(host).expect("all members run between two events")
    }

    fn start_new(&mut self, host: usize) {
        let world = &mut self.swarm.world;
        world.end(host);
        world.members.insert(host);
        world.start(host, false);
    }

    // ---- events -----------------------------------------------------------------------------------------

    /// Does nothing if the cluster is too small or too large for the incident.
    fn suffer(&mut self, incident: Incident) -> Result<(), String> {
        let members = self.members();
        let (any, other) = (self.draw(members.len()), SEEDS + self.draw(members.len() - SEEDS));
        let (any, other, free) = (members[any], members[other], (0..HOSTS).find(|host| !members.contains(host)));
        match (incident, free) {
            (Incident::Grow, Some(free)) => self.start_new(free),
            (Incident::Shrink, _) if members.len() > (2 * self.machine(0).shard_count().min(3)).max(3) => {
                return self.shrink(other);
            }
            (Incident::LoseDisk, _) => self.start_new(any),
            (Incident::Replace | Incident::Return, Some(free)) => {
                self.swarm.world.fault_at(self.swarm.world.now, Fault::PowerOff(other));
                self.swarm.pass(Duration::from_millis(10))?;
                self.swarm.world.members.remove(&other);
                self.start_new(free);
                if incident == Incident::Return {
                    self.await_whole()?;
                    self.swarm.world.members.insert(other);
                    self.swarm.world.start(other, true);
                }
            }
            (Incident::LoseSeeds, _) if members.len() > 4 && self.machine(0).lead().id != self.machine(1).lead().id => {
                (0..SEEDS).for_each(|host| self.swarm.world.end(host));
                (0..SEEDS).for_each(|host| self.start_new(host));
            }
            (Incident::LosePower, _) => return self.lose_power(any),
            _ => {}
        }
        Ok(())
    }

    fn shrink(&mut self, host: usize) -> Result<(), String> {
        self.swarm.world.order(host, Order::Steer(Steering::Leave(true)));
        self.await_that("the node to be released", |year| year.machine(host).balance.is_released())?;
        self.swarm.world.end(host);
        self.swarm.world.members.remove(&host);
        Ok(())
    }

    /// All hosts stop at once. `victim` returns with old data, without data, or without its folder.
    fn lose_power(&mut self, victim: usize) -> Result<(), String> {
        self.swarm.pass(Duration::from_secs(1))?;
        let shard = self.machine(victim).lead().id;
        let siblings: Vec<usize> =
            self.members().into_iter().filter(|host| self.machine(*host).lead().id == shard).collect();
        for host in self.members() {
            self.swarm.world.fault_at(self.swarm.world.now, Fault::PowerOff(host));
        }
        self.swarm.pass(Duration::from_millis(10))?;
        let (damage, older) = (self.draw(3), self.older);
        match damage {
            0 => {
                let world = &mut self.swarm.world;
                world.keys[victim].retain(|(_, number)| *number < older);
                let offset = &mut world.saved_offsets.as_mut().expect("a year saves them")[victim];
                *offset = (*offset / 2).max(1);
            }
            1 => {}
            _ => self.swarm.world.end(victim),
        }
        let spread = if self.draw(2) == 0 { 100 } else { 900 };
        for host in self.members() {
            // Only an empty primary waits for its replicas without a limit.
            let is_late = damage == 1 && host != victim && siblings.contains(&host) && self.is_primary(victim);
            let delay = self.draw(if is_late { 20_000 } else { spread });
            let at = self.swarm.world.now + Duration::from_millis(delay as u64);
            self.swarm.world.fault_at(at, Fault::Start { host, keeps_data: host != victim || damage == 0 });
        }
        Ok(())
    }

    /// Whether the nodes.conf of a host names it as a primary.
    fn is_primary(&self, host: usize) -> bool {
        let mut saved = self.swarm.world.disks[host].iter().flat_map(|conf| &conf.nodes);
        saved.any(|node| node.flags.any(crate::NodeFlags::MYSELF) && node.primary.is_none())
    }

    // ---- checks -----------------------------------------------------------------------------------------

    fn owner(&self, slot: u16) -> usize {
        let owns = |host: &usize| self.machine(*host).myself().slots.has(slot);
        self.members().into_iter().find(owns).expect("the cluster is whole")
    }

    fn write_keys(&mut self) {
        self.older = self.written.len() as u32;
        for number in self.older..self.older + 32 {
            let key = (self.draw(usize::from(SLOTS)) as u16, number);
            self.swarm.world.change_keys(self.owner(key.0), |keys| _ = keys.insert(key));
            self.written.push(key);
        }
    }

    fn check_keys(&self) -> Result<(), String> {
        let lost = self.written.iter().filter(|key| !self.swarm.world.keys[self.owner(key.0)].contains(key)).count();
        if lost == 0 { Ok(()) } else { Err(format!("{lost} of {} keys are lost", self.written.len())) }
    }

    /// The first thing that keeps the cluster from being whole.
    fn defect(&self) -> Option<&'static str> {
        if !self.swarm.agrees() {
            return Some("nodes that disagree");
        }
        let machines: Vec<&Cluster> = self.members().into_iter().map(|host| self.machine(host)).collect();
        let any = |is_so: &dyn Fn(&Cluster) -> bool| machines.iter().any(|machine| is_so(machine));
        let has_work = |machine: &Cluster| {
            let has_copy = machine.status.is_linked && machine.lead().leads_shard();
            has_copy || (machine.myself().leads_shard() && machine.replicas(machine.me).next().is_some())
        };
        let is_at_rest = |machine: &Cluster| matches!(machine.balance_view(false).state, "balanced" | "coordinated");
        let defects = [
            (any(&|machine| !has_work(machine)), "a node without work or a shard without a copy"),
            (any(&|machine| machine.lines().len() != machines.len()), "a dead node in a table"),
            (any(&|machine| machine.voters() != machines.len()), "a wrong number of voters"),
            (any(&|machine| !is_at_rest(machine)), "a balance that doesn't rest"),
        ];
        defects.into_iter().find_map(|(is_so, defect)| is_so.then_some(defect))
    }

    fn await_whole(&mut self) -> Result<(), String> {
        self.swarm.pass(Duration::from_secs(1))?;
        let outcome = self.await_that("a whole cluster", |year| year.defect().is_none());
        outcome.map_err(|why| format!("{}: {why}", self.defect().unwrap_or_default()))
    }

    /// Waits until a condition has held for 3 s, in which the balance would have begun its next change.
    fn await_that(&mut self, what: &str, is_so: impl Fn(&Year) -> bool) -> Result<(), String> {
        let (begun, mut since) = (self.swarm.world.now, self.swarm.world.now);
        while self.swarm.world.now.since(since) < Duration::from_secs(3) {
            self.swarm.pass(Duration::from_millis(250))?;
            if !is_so(self) {
                since = self.swarm.world.now;
            }
            if since.since(begun) > RECOVERY {
                return Err(format!("still waiting for {what}\n{}", self.swarm.picture()));
            }
        }
        Ok(())
    }
}
