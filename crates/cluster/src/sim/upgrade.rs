//! A cluster of the first release, which knows no ID of a cluster, is upgraded node by node.

use std::collections::BTreeSet;
use std::time::Duration;

use super::swarm::Swarm;
use super::world::{Fault, World};
use crate::bus::packet::Packet;

/// Duration of a partition during the upgrade.
const CUT_OFF: Duration = Duration::from_secs(5);

impl World {
    /// Removes what the first release neither sends nor understands.
    pub(super) fn simplify(&self, from: usize, to: usize, packet: &mut Packet) {
        if let Some(header) = &mut packet.header
            && [from, to].iter().any(|host| self.old.contains(host))
        {
            header.identity = None;
        }
    }

    /// Gives a host that is down the new release.
    fn upgrade(&mut self, host: usize) {
        self.old.remove(&host);
        if let Some(conf) = &mut self.disks[host] {
            conf.cluster = None;
        }
    }
}

impl Swarm {
    pub(super) fn play_upgrade(&mut self) -> Result<(), String> {
        let mut left: Vec<usize> = (0..self.hosts()).collect();
        self.world.old = left.iter().copied().collect();
        self.form()?;
        while !left.is_empty() {
            let host = left.swap_remove(self.rng.below(left.len() as u64) as usize);
            self.world.fault_at(self.world.now, Fault::Crash(host));
            self.pass(Duration::from_millis(1))?;
            self.world.upgrade(host);
            let back = self.world.now + Duration::from_millis(self.rng.below(3000));
            self.world.fault_at(back, Fault::Start { host, keeps_data: true });
            if self.rng.below(3) == 0 {
                let some: BTreeSet<usize> = (0..self.hosts()).filter(|_| self.rng.below(3) == 0).collect();
                self.world.fault_at(back, Fault::Partition(some));
                self.world.fault_at(back + CUT_OFF, Fault::Heal);
            }
            self.await_lasting("all to agree", Swarm::agrees)?;
        }
        self.await_all("an ID that all nodes know", Swarm::has_one_id)
    }

    fn has_one_id(&self) -> bool {
        let id = |host: usize| self.world.machine(host).and_then(|machine| machine.membership.cluster);
        id(0).is_some() && (1..self.hosts()).all(|host| id(host) == id(0))
    }
}
