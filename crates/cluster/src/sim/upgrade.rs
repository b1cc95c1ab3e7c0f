//! A cluster of the first release, which knows no ID of a cluster, is upgraded node by node.

use std::time::Duration;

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

    pub(super) fn play_upgrade(&mut self) -> Result<(), String> {
        self.lay_out(3, 1, 0);
        let mut left: Vec<usize> = (0..self.hosts()).collect();
        self.old = left.iter().copied().collect();
        self.form()?;
        while !left.is_empty() {
            let host = left.swap_remove(self.dice.index(left.len()));
            self.fault_now(Fault::Crash(host));
            self.pass(Duration::from_millis(1))?;
            self.upgrade(host);
            let back = self.now + self.dice.millis(0..3000);
            self.fault_at(back, Fault::Start { host, keeps_data: true });
            if self.dice.one_in(3) {
                let some = self.dice.third_of(self.all());
                self.fault_at(back, Fault::Partition(some));
                self.fault_at(back + CUT_OFF, Fault::Heal);
            }
            self.await_agreement()?;
        }
        self.await_all("an ID that all nodes know", World::has_one_id)
    }

    fn has_one_id(&self) -> bool {
        let id = |host: usize| self.machines[host].as_ref().and_then(|machine| machine.membership.cluster);
        id(0).is_some() && (1..self.hosts()).all(|host| id(host) == id(0))
    }
}
