//! A primary stops, then its successor, and the first one returns alone. It must serve again, unless that would lose a write.

use quorate_cluster::Order;
use quorate_sim::SECOND;

use super::Year;
use crate::world::Stop;

impl Year {
    pub(super) fn lose_successor(&mut self) -> Result<(), String> {
        let members = self.members.clone();
        let successor = *members.iter().find(|host| self.machine(**host).is_replica()).expect("the cluster is whole");
        let first = self.server(successor).source().expect("the cluster is whole");
        self.world.quiet_until = u64::MAX;
        self.world.pass(2 * SECOND)?;
        if self.world.one_in(2) {
            self.order(successor, Order::Failover);
            self.world.pass(SECOND)?;
        }
        self.world.stop(first, Stop::Clean);
        self.await_none(SECOND, |year| year.machine(successor).is_replica().then_some("no successor"))?;
        let inherited = self.server(successor).keys().len();
        if self.world.one_in(2) {
            self.write_keys();
            self.world.pass(2 * SECOND)?;
        }
        let has_written = self.server(successor).keys().len() > inherited;
        let how = self.world.pick(&[Stop::Clean, Stop::Kill, Stop::Power]);
        self.world.stop(successor, how);
        if self.world.one_in(2) {
            for host in members.into_iter().filter(|host| ![first, successor].contains(host)) {
                self.world.stop(host, Stop::Clean);
                self.world.start(host);
            }
        }
        self.world.start(first);
        let node_timeout = self.settings.cluster.as_ref().expect("each member is a node").node_timeout;
        self.world.pass(3 * node_timeout.as_secs() * SECOND)?;
        if !has_written && self.machine(first).is_replica() {
            return Err("a former primary with all writes doesn't lead again".to_owned());
        }
        self.world.start(successor);
        Ok(())
    }
}
