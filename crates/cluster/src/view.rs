//! The data that CLUSTER NODES, SLOTS, SHARDS, LINKS and INFO show.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_stdx::{CopyEnd, Now};

use crate::cluster::Cluster;
use crate::id::LinkId;
use crate::node::{ClientAddress, Health, Node};
use crate::{Address, ClusterId, Epoch, NodeId, NodesConf, SavedNode, ShardId, Slots};

/// The fields of CLUSTER INFO.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Info {
    /// `cluster_state`
    pub is_ok: bool,
    /// `cluster_id`
    pub cluster: Option<ClusterId>,
    /// `cluster_slots_assigned`
    pub assigned: usize,
    /// `cluster_slots_ok`
    pub ok: usize,
    /// `cluster_slots_pfail`
    pub suspected: usize,
    /// `cluster_slots_fail`
    pub failed: usize,
    /// `cluster_known_nodes`
    pub known: usize,
    /// `cluster_size`
    pub size: usize,
    /// `cluster_voters`
    pub voters: usize,
    /// `cluster_witness`
    pub is_witness: bool,
    /// `cluster_current_epoch`
    pub current_epoch: Epoch,
    /// `cluster_my_epoch`
    pub my_epoch: Epoch,
    /// `cluster_stats_messages_*_sent`
    pub sent: Vec<(&'static str, u64)>,
    /// `cluster_stats_messages_*_received`
    pub received: Vec<(&'static str, u64)>,
}

/// A node, as CLUSTER SLOTS and CLUSTER SHARDS show it.
#[derive(Debug, Clone)]
pub struct View {
    pub id: NodeId,
    pub address: Address,
    pub client: ClientAddress,
    /// Empty if the node announces none.
    pub hostname: String,
    pub is_replica: bool,
    /// `None` for a primary, and for a replica that has not named its primary.
    pub primary: Option<NodeId>,
    pub slots: Slots,
    /// Replication offset, in bytes; 0 for a replica without data.
    pub offset: CopyEnd,
    pub health: Health,
    pub shard: ShardId,
}

impl View {
    /// Whether it is a replica without data, or in a full sync: until that ends, it reports offset 0.
    pub fn is_loading(&self) -> bool {
        self.is_replica && self.offset.is_zero()
    }
}

/// Nodes that hold the same slots.
#[derive(Debug, Clone)]
pub struct ShardView {
    pub slots: Slots,
    pub nodes: Vec<View>,
}

/// An entry of CLUSTER LINKS.
#[derive(Debug, Clone)]
pub struct LinkView {
    pub link: LinkId,
    pub node: NodeId,
    /// Unix milliseconds.
    pub since: i64,
}

impl Cluster {
    /// CLUSTER INFO.
    pub fn info(&self) -> Info {
        let slots = |wanted: fn(&Node) -> bool| -> usize {
            self.nodes.iter().filter(|node| wanted(node)).map(|node| node.slots.len()).sum()
        };
        Info {
            is_ok: self.is_ok(),
            cluster: self.membership.cluster,
            assigned: slots(|_| true),
            ok: slots(Node::is_fine),
            suspected: slots(|node| node.health == Health::Suspected),
            failed: slots(Node::is_failed),
            known: self.nodes.iter().filter(|node| !node.is_probe()).count(),
            size: self.shard_count(),
            voters: self.voter_count(),
            is_witness: self.is_witness(),
            current_epoch: self.current_epoch,
            my_epoch: self.shard_primary().config_epoch,
            sent: self.sent.0.clone(),
            received: self.received.0.clone(),
        }
    }

    /// CLUSTER NODES, including nodes in handshake.
    pub fn lines(&self) -> Vec<SavedNode> {
        let NodesConf { mut nodes, .. } = self.to_conf();
        if self.is_replica() {
            // The slot states belong to the primary, which shows them itself.
            for node in &mut nodes {
                node.migrating = Vec::new();
                node.importing = Vec::new();
            }
        }
        let greeted = self.nodes.iter().filter(|node| node.is_in_handshake() && !node.is_probe());
        nodes.extend(greeted.map(|node| node.to_saved(self.me)));
        nodes
    }

    /// All nodes except those in handshake.
    pub fn views(&self) -> Vec<View> {
        let view = |node: &Node| View {
            id: node.id,
            address: node.address.clone(),
            client: node.client,
            hostname: node.hostname.clone(),
            is_replica: node.is_replica(),
            primary: node.primary(),
            slots: node.slots.clone(),
            offset: node.offset,
            health: node.health,
            shard: node.shard(),
        };
        self.nodes.iter().filter(|node| !node.is_in_handshake()).map(view).collect()
    }

    /// The zone of each node. A machine is a zone if its nodes name none, or if all nodes name the same one.
    pub fn zones(&self) -> BTreeMap<NodeId, Arc<str>> {
        let mut heard = self.nodes.iter().filter(|node| node.identity.is_some());
        let has_one_zone = heard.all(|node| node.zone == self.myself().zone);
        let zone_of = |node: &Node| {
            if !node.zone.is_empty() && !has_one_zone {
                node.zone.as_str().into()
            } else if !node.machine.is_empty() {
                node.machine.as_str().into()
            } else {
                node.address.ip.clone().unwrap_or_default()
            }
        };
        self.nodes.iter().map(|node| (node.id, zone_of(node))).collect()
    }

    /// CLUSTER SHARDS: each primary with its replicas. A replica with an unknown primary is a shard of its own.
    pub fn shards(&self) -> Vec<ShardView> {
        let mut shards: Vec<(NodeId, ShardView)> = Vec::new();
        for node in self.views() {
            let lead = node.primary.filter(|primary| self.nodes.has(*primary)).unwrap_or(node.id);
            let slots = self.nodes[lead].slots.clone();
            match shards.iter_mut().find(|(of, _)| *of == lead) {
                Some((_, shard)) if node.is_replica => shard.nodes.push(node),
                Some((_, shard)) => shard.nodes.insert(0, node),
                None => shards.push((lead, ShardView { slots, nodes: vec![node] })),
            }
        }
        shards.into_iter().map(|(_, shard)| shard).collect()
    }

    /// CLUSTER LINKS.
    pub fn link_views(&self, now: Now) -> Vec<LinkView> {
        let ours = self.nodes.iter().filter_map(|node| {
            let link = node.link.filter(|link| link.is_up)?;
            let since = now.unix.0 - now.mono.since(link.since).as_millis() as i64;
            Some(LinkView { link: link.id, node: node.id, since })
        });
        let theirs = self
            .inbound
            .iter()
            .filter_map(|(&link, inbound)| Some(LinkView { link, node: inbound.node?, since: inbound.since.0 }));
        ours.chain(theirs).collect()
    }

    /// CLUSTER COUNT-FAILURE-REPORTS; `None` if the node is unknown.
    pub fn failure_reports(&mut self, node: NodeId) -> Option<usize> {
        self.nodes.has(node).then(|| self.count_failure_reports(node))
    }

    pub fn shard_id(&self) -> ShardId {
        self.myself().shard()
    }

    /// Whether the handshake with `node` is complete.
    pub fn knows(&self, node: NodeId) -> bool {
        self.nodes.get(node).is_some_and(|node| !node.is_in_handshake())
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;
    use crate::fixture::{empty_primary, id, started};
    use crate::zones::bus_name;

    #[test]
    fn the_machines_count_if_all_nodes_are_in_one_zone() {
        let mut cluster = started(Config::default(), vec![empty_primary(1), empty_primary(2)]);
        for (number, machine) in [(1, "m1"), (2, "m2")] {
            let node = cluster.node_mut(id(number));
            node.identity = Some(Default::default());
            node.zone = bus_name("rack 1");
            node.machine = machine.into();
        }
        assert_eq!(Vec::from_iter(cluster.zones().into_values()), ["m1".into(), "m2".into()]);
        cluster.node_mut(id(2)).zone = bus_name("rack 2");
        assert_eq!(Vec::from_iter(cluster.zones().into_values()), ["rack`201".into(), "rack`202".into()]);
    }
}
