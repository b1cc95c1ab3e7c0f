//! One host of a store returns with an old disk, alone or after a power failure. No key may be lost, and no operator helps.

use quorate_cluster::Order;
use quorate_sim::{MS, SECOND};

use super::Year;
use crate::world::Stop;

impl Year {
    /// The barred replica has the longest log. The primary's disk lacks writes that were not acknowledged, or even some that were.
    pub(super) fn return_with_barred(&mut self) -> Result<(), String> {
        let members = self.world.shuffled(self.members.clone());
        let primary = members.iter().find_map(|host| self.server(*host).source()).expect("the cluster is whole");
        let replicas =
            Vec::from_iter(members.iter().copied().filter(|host| self.server(*host).source() == Some(primary)));
        let barred = replicas[0];
        self.world.stop(replicas[1], Stop::Power);
        self.write_keys();
        self.world.pass(10 * MS)?;
        for host in &members {
            self.world.stop(*host, Stop::Power);
        }
        let count = 1 + self.world.draw(24);
        self.world.cut_log(primary, count);
        self.world.directory(barred).settings.cluster.as_mut().expect("each member is a node").no_failover = true;
        for host in self.world.shuffled(members) {
            self.world.start(host);
            self.world.pass_some(1500 * MS)?;
        }
        self.await_whole()?;
        if self.machine(barred).is_replica() { Ok(()) } else { Err("the barred replica leads".to_owned()) }
    }

    /// A replica outside of the sync set has the longest log after a power failure. It returns with only one member.
    pub(super) fn return_with_outsider(&mut self) -> Result<(), String> {
        let members = self.world.shuffled(self.members.clone());
        let primary = members.iter().find_map(|host| self.server(*host).source()).expect("the cluster is whole");
        let replicas = Vec::from_iter(members.iter().copied().filter(|host| *host != primary));
        let outsider = replicas[0];
        let member = replicas[1];
        // Each removal keeps it out for longer.
        for _ in 0..3 {
            self.await_whole()?;
            self.world.freeze(outsider, 400 * MS);
            self.write_keys();
            self.world.pass(450 * MS)?;
        }
        self.world.stop(member, Stop::Power);
        self.write_keys();
        self.world.pass(10 * MS)?;
        for host in [primary, outsider] {
            self.world.stop(host, Stop::Power);
        }
        let [present, absent] = if self.world.one_in(2) { [member, primary] } else { [primary, member] };
        if present == primary {
            self.world.cut_log(primary, 1);
        }
        self.world.start(present);
        self.world.start(outsider);
        self.world.pass(25 * SECOND)?;
        let leads = |host| self.server(host).sync_set().is_some_and(|(_, view)| view.closed.is_none());
        if !leads(present) && !leads(outsider) {
            return Err("two hosts have returned, and neither leads".to_owned());
        }
        self.world.start(absent);
        Ok(())
    }

    pub(super) fn return_with_old_disk(&mut self, victim: usize) -> Result<(), String> {
        let members = self.members.clone();
        let mut copies = vec![self.world.copy_directory(victim)];
        for _ in 0..self.world.draw(3) {
            let successor = self.world.pick(&members);
            self.write_keys();
            self.order(successor, Order::Failover);
            self.world.pass_some(100 * MS)?;
            copies.push(self.world.copy_directory(victim));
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
