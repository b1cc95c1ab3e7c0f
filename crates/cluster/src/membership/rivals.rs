//! An ID stays at its address while our link to it answers. Packets of another process with that ID (a *rival*) are ignored.
//!
//! Each packet names its process by a random number. So a node may still announce a new address, or connect from another network card.
//! Redis, Valkey and earlier releases send no such number, and their IDs move at once.

use quorate_stdx::Addr;

use crate::NodeId;
use crate::bus::packet::{Header, Heartbeat};
use crate::cluster::Cluster;
use crate::config::Planted;
use crate::id::LinkId;
use crate::interface::Output;

impl Cluster {
    /// The data port of another node, and whether our link to it answers.
    pub fn place_of(&self, id: NodeId) -> Option<(Addr, bool)> {
        let address = &self.nodes[self.known(id)?].address;
        Some((Addr::new(address.ip.as_deref()?, address.port), self.answering_run(id).is_some()))
    }

    /// The process that answers on our link to a node.
    pub(crate) fn answering_run(&self, id: NodeId) -> Option<u32> {
        let node = self.nodes.get(id)?;
        let is_silent =
            node.ping_sent.is_some_and(|ping| self.now.mono.since(ping.mono) > self.config.node_timeout / 2);
        if is_silent { None } else { node.link?.run }
    }

    /// Notes the process that has sent a packet. Returns false for a rival.
    pub(crate) fn accept_process(&mut self, link: LinkId, header: &Header) -> bool {
        let Some(sender) = self.known(header.sender) else { return true };
        let Some(run) = header.identity.and_then(|identity| identity.run) else { return true };
        if self.node_of(link) == Some(sender) {
            if let Some(outgoing) = &mut self.node_mut(sender).link {
                outgoing.run = Some(run);
            }
            return true;
        }
        if self.answering_run(sender).is_none_or(|known| known == run) || self.config.has(Planted::FollowsRivals) {
            return true;
        }
        // A host that has lost power has not closed our link.
        let known = &self.nodes[sender].address;
        let is_same_host = self.inbound.get(&link).is_some_and(|inbound| known.ip.as_ref() == Some(&inbound.from));
        if is_same_host && known.bus_port == header.address.bus_port {
            return true;
        }
        if self.inbound.contains_key(&link) {
            self.membership.rivals.insert(link, sender);
        }
        if self.nodes[sender].ping_sent.is_none() {
            self.send_heartbeat(sender, Heartbeat::Ping);
        }
        false
    }

    /// Runs at each tick. A rival whose old link has fallen silent has moved. Its ping was ignored, so it must connect again.
    pub(crate) fn tend_rivals(&mut self) {
        for (link, id) in std::mem::take(&mut self.membership.rivals) {
            if !self.inbound.contains_key(&link) {
                continue;
            }
            if self.answering_run(id).is_some() {
                self.membership.rivals.insert(link, id);
            } else {
                self.inbound.remove(&link);
                self.push(Output::Disconnect { link });
            }
        }
    }
}
