//! Replaces a primary whose bus works while its data port is blocked, as behind a wrong firewall rule.
//!
//! Replicas and gateways connect to the primary's data port, and the primary asks for votes at theirs. So a pair of nodes is cut
//! off if one of them can't connect to the other. A replica tells its primary over the bus. A primary that is cut off from all its
//! living replicas reports itself as failed (`health`).
//!
//! Only a failed TCP connection counts. The kernel accepts connections for a busy process, so a slow command causes no failover.
//!
//! A firewall may stop new connections among all hosts while the open ones work. A failover would then end the service. So a replica
//! complains only if it reaches the other replicas, and the primary's own attempts count only while it lacks its majority.

use std::collections::{BTreeMap, BTreeSet};

use quorate_stdx::Mono;

use crate::NodeId;
use crate::bus::packet::Body;
use crate::cluster::Cluster;
use crate::config::Planted;
use crate::event::Event;
use crate::node::Node;
use crate::timers::COMPLAINT_VALIDITY;

/// A replica can't connect to the receiver. Other servers ignore this message of a module: an ID, the length 0 and a type.
pub(crate) const COMPLAINT: &[u8] = b"quorateP\0\0\0\0\x01";
/// One attempt may have begun while the node was down.
const FAILURES_NEEDED: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct DataPorts {
    /// The consecutive failures to connect to our primary or to our replicas, while these answered on the bus.
    failures: BTreeMap<NodeId, u32>,
    /// The nodes that have accepted a connection since the failures with our primary began.
    reached: BTreeSet<NodeId>,
    complained_at: BTreeMap<NodeId, Mono>,
    /// This primary asks for its replacement.
    pub(crate) is_cut_off: bool,
}

impl DataPorts {
    fn is_blocked(&self, id: NodeId) -> bool {
        self.failures.get(&id).is_some_and(|count| *count >= FAILURES_NEEDED)
    }
}

impl Cluster {
    pub(crate) fn on_port_probed(&mut self, id: NodeId, accepts: bool) {
        if accepts {
            self.data_ports.failures.remove(&id);
            self.data_ports.reached.insert(id);
        } else {
            self.data_ports.reached.remove(&id);
            if self.myself().primary() == Some(id) && !self.data_ports.failures.contains_key(&id) {
                self.data_ports.reached.clear();
            }
            let count = self.data_ports.failures.entry(id).or_default();
            *count = count.saturating_add(1);
        }
        self.tend_data_ports();
    }

    pub(crate) fn on_port_complaint(&mut self, sender: NodeId) {
        self.data_ports.complained_at.insert(sender, self.now.mono);
    }

    /// Runs at each tick.
    pub(crate) fn tend_data_ports(&mut self) {
        let now = self.now.mono;
        let own_primary = self.myself().primary();
        let is_partner = |node: &Node| own_primary == Some(node.id) || node.primary() == Some(self.me);
        // A primary that has resigned counts as failed, and must go on hearing the reason.
        let answers = |node: &Node| node.is_linked() && !node.is_late && !node.is_gone;
        let is_living_partner = |id: NodeId| self.nodes.get(id).is_some_and(|node| is_partner(node) && answers(node));
        self.data_ports.failures.retain(|id, _| is_living_partner(*id));
        self.data_ports.complained_at.retain(|_, at| now.since(*at) < COMPLAINT_VALIDITY);
        self.data_ports.reached.retain(|id| self.nodes.has(*id));
        if let Some(primary) = own_primary
            && self.data_ports.is_blocked(primary)
            && self.reaches_other_replicas(primary)
        {
            self.send(primary, Body::Module(COMPLAINT.to_vec()));
        }
        let is_cut_off = self.is_cut_off_from_replicas();
        if is_cut_off && !self.data_ports.is_cut_off {
            self.announce(Event::DataPortBlocked);
        }
        self.data_ports.is_cut_off = is_cut_off;
    }

    fn reaches_other_replicas(&self, primary: NodeId) -> bool {
        let mut others = self.replicas(primary).filter(|node| node.id != self.me && node.is_fine());
        others.all(|node| self.data_ports.reached.contains(&node.id))
    }

    fn is_cut_off_from_replicas(&self) -> bool {
        // Any other primary has gone on without its replicas, so a failover would lose writes.
        if !self.config.requires_second_copy || !self.myself().leads_shard() || self.config.has(Planted::TrustsBus) {
            return false;
        }
        let ports = &self.data_ports;
        let misses_vote_of = |node: &Node| self.status.lacks_majority && ports.is_blocked(node.id);
        let is_cut_off = |node: &Node| misses_vote_of(node) || ports.complained_at.contains_key(&node.id);
        let has_successor = self.able_replicas(self.me).any(Node::is_fine);
        has_successor && self.replicas(self.me).filter(|node| node.is_fine()).all(is_cut_off)
    }
}
