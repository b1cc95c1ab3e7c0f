//! One host of a store returns with an old disk, alone or after a power failure. No key may be lost, and no operator helps.

use quorate_cluster::Order;
use quorate_sim::{MS, SECOND};

use super::Year;
use crate::world::Stop;

impl Year {
    pub(super) fn return_with_old_disk(&mut self, victim: usize) -> Result<(), String> {
        let members = self.members.clone();
        let mut copies = vec![self.world.copy_folder(victim)];
        for _ in 0..self.world.draw(3) {
            let successor = self.world.pick(&members);
            self.write_keys();
            self.order(successor, Order::Failover);
            self.world.pass_some(100 * MS)?;
            copies.push(self.world.copy_folder(victim));
            self.await_whole()?;
        }
        if self.world.one_in(3) {
            let early = self.world.pick(&members);
            self.world.stop(early, Stop::Kill);
            self.world.pass_some(SECOND)?;
        }
        self.write_keys();
        self.world.pass_some(500 * MS)?;
        let how = self.world.pick(&[Stop::Clean, Stop::Kill, Stop::Power]);
        let stopped = if self.world.one_in(3) { vec![victim] } else { members.clone() };
        for host in stopped {
            self.world.stop(host, how);
        }
        let earlier = copies.swap_remove(self.world.draw(copies.len()));
        self.world.age_disk(victim, earlier);
        for host in self.world.shuffled(members) {
            self.world.start(host);
            self.world.pass_some(150 * MS)?;
        }
        Ok(())
    }
}
