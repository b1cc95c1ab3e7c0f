//! A primary that can't serve is replaced, whatever its replicas have missed, but only by one that can.

use std::time::Duration;

use super::swarm::Swarm;
use super::world::Fault;
use crate::{DiskHealth, Order};

impl Swarm {
    /// The replicas of the first host.
    fn successors(&self) -> Vec<usize> {
        (1..=self.replicas).map(|row| row * self.primaries).collect()
    }

    /// Whether all running nodes work, and give the slots of the first host to one of `hosts`.
    fn is_led_by(&self, hosts: &[usize]) -> bool {
        let machines = || (0..self.hosts()).filter_map(|host| self.world.machine(host));
        let leads = |host: &usize| machines().all(|it| it.is_ok() && it.owner(0) == Some(self.world.id(*host)));
        hosts.iter().any(leads)
    }

    /// The disk of a primary stops writes, and so may those of its replicas.
    pub(super) fn play_bad_disks(&mut self) -> Result<(), String> {
        self.form()?;
        let successors = self.successors();
        self.await_all("the replicas to sync", |swarm| swarm.world.in_sync(0).len() == successors.len())?;
        let timeout = self.world.config().node_timeout;
        self.pass(timeout * 2)?;
        let (bad, good): (Vec<usize>, Vec<usize>) = successors.iter().partition(|_| self.rng.below(2) == 0);
        for host in [0].into_iter().chain(bad) {
            self.world.process(host).disk = DiskHealth::StopsWrites;
        }
        self.pass(timeout / 2)?;
        if !self.is_led_by(&[0]) {
            return Err("a primary is replaced before the node timeout".to_owned());
        }
        self.pass(timeout * 2)?;
        let leaders = if good.is_empty() { vec![0] } else { good };
        self.await_lasting("a primary with a good disk, or else the old one", |swarm| swarm.is_led_by(&leaders))
    }

    /// All hosts lose power. The first primary and the replicas of the second one stay away, and one successor loses its data.
    pub(super) fn play_last_copy(&mut self) -> Result<(), String> {
        self.form()?;
        let mut successors = self.successors();
        self.await_all("the replicas to sync", |swarm| swarm.world.in_sync(0).len() == successors.len())?;
        self.pass(self.world.config().node_timeout)?;
        let (keeper, now) = (successors.swap_remove(self.rng.below(2) as usize), self.world.now);
        for host in 0..self.hosts() {
            self.world.fault_at(now, Fault::PowerOff(host));
            let stays_away = host == 0 || (host != 1 && host % self.primaries == 1);
            let start = Fault::Start { host, keeps_data: !successors.contains(&host) };
            if !stays_away {
                self.world.fault_at(now + Duration::from_millis(1 + self.rng.below(1000)), start);
            }
        }
        self.pass(Duration::from_secs(1))?;
        self.await_lasting("the last copy to lead its shard", |swarm| swarm.is_led_by(&[keeper]))
    }

    /// The replica dies, and then its primary. The replica returns first, and an operator promotes it.
    pub(super) fn play_old_failure(&mut self) -> Result<(), String> {
        self.form()?;
        let (successor, timeout) = (self.successors()[0], self.world.config().node_timeout);
        self.world.fault_at(self.world.now, Fault::Crash(successor));
        self.pass(timeout * 2)?;
        self.world.order(0, Order::SaveConfig);
        self.world.fault_at(self.world.now + timeout, Fault::Crash(0));
        self.pass(timeout * 2)?;
        self.world.start(successor, true);
        self.pass(timeout)?;
        self.world.order(successor, Order::FailoverTakeover);
        self.await_lasting("the successor to lead", |swarm| swarm.is_led_by(&[successor]))?;
        self.world.start(0, true);
        self.pass(timeout * 4)?;
        if self.is_led_by(&[successor]) { Ok(()) } else { Err("a primary that answers is replaced".to_owned()) }
    }

    /// The replicas are cut off when their primary dies. They return before their data are too old.
    pub(super) fn play_missed_failure(&mut self) -> Result<(), String> {
        self.form()?;
        let (successors, timeout) = (self.successors(), self.world.config().node_timeout.as_millis() as u64);
        self.world.fault_at(self.world.now, Fault::Partition(successors.iter().copied().collect()));
        let death = self.world.now + Duration::from_millis(self.rng.below(2 * timeout));
        self.world.fault_at(death, if self.rng.below(2) == 0 { Fault::Crash(0) } else { Fault::PowerOff(0) });
        let healing = death + Duration::from_millis(self.rng.below(5 * timeout));
        self.world.fault_at(healing, Fault::Heal);
        self.world.run_until(healing)?;
        self.await_lasting("a replica to take over", |swarm| swarm.is_led_by(&successors))
    }
}
