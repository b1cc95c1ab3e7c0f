//! Chooses the servers and Sentinels that could vote without having our data, and notices nodes that the cluster has forgotten.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_cluster::{Cluster, Health, NodeId, PortState, View};
use quorate_stdx::{Mono, ReplId};
use quorate_syncset::{Addr, SyncSet, Zones};

use super::Host;
use crate::timers::WITNESS_SEARCH_PERIOD;

/// Maximum number of witnesses to remember, and to ask. Each has a connection of its own while a voter is missing.
pub const WITNESSES_MAX: usize = 32;

/// The possible witnesses besides the nodes of a cluster.
pub struct Candidates {
    /// `sync-witnesses`
    pub named: Vec<Addr>,
    /// The Sentinels that were heard lately.
    pub sentinels: Vec<Addr>,
    /// Nodes are reached at their second port, because either replication or the bus uses TLS, but not both.
    pub uses_second_port: bool,
}

#[derive(Default)]
pub(super) struct Witnesses {
    /// The preferred ones first.
    chosen: Vec<Addr>,
    /// The time at which `chosen` was up to date.
    chosen_at: Mono,
    /// The nodes of the cluster at that time.
    nodes: BTreeMap<NodeId, Addr>,
    /// The addresses of the nodes that the cluster has forgotten since.
    forgotten_addrs: BTreeSet<Addr>,
    /// Number of nodes in our shard at that time; 0 outside of a cluster.
    pub(super) shard_size: usize,
    /// See [`quorate_syncset::Report::barred`].
    pub(super) barred: Vec<Addr>,
    pub(super) unmet: Vec<Addr>,
    pub(super) zones: Arc<Zones>,
}

impl Witnesses {
    /// Those of `sync-witnesses` come first, then the nodes of other shards, or the Sentinels.
    pub(super) fn choose(&mut self, host: &mut impl Host, now: Mono) -> Vec<Addr> {
        let is_first_choice = self.chosen_at == Mono(0);
        if is_first_choice || now.since(self.chosen_at) >= WITNESS_SEARCH_PERIOD {
            let Candidates { named, sentinels, uses_second_port } = host.candidates();
            self.chosen_at = now;
            self.chosen = named;
            let nodes = host.cluster(|cluster| self.survey_cluster(cluster, uses_second_port));
            for addr in nodes.unwrap_or(sentinels) {
                if self.chosen.len() < WITNESSES_MAX && !self.chosen.contains(&addr) {
                    self.chosen.push(addr);
                }
            }
            self.chosen.truncate(WITNESSES_MAX);
        }
        self.chosen.clone()
    }

    /// The voters whose nodes the cluster has forgotten since the last call.
    pub(super) fn forgotten_voters(&mut self, machine: &SyncSet) -> Vec<ReplId> {
        if self.forgotten_addrs.is_empty() {
            return Vec::new();
        }
        let forgotten = std::mem::take(&mut self.forgotten_addrs);
        machine.view().voters.iter().filter(|voter| forgotten.contains(&voter.addr)).map(|voter| voter.id).collect()
    }

    fn note_barred_nodes(&mut self, cluster: &Cluster) {
        self.barred.clear();
        self.unmet.clear();
        for peer in cluster.peer_views() {
            let Some(addr) = self.nodes.get(&peer.id) else { continue };
            if peer.bus != PortState::Up {
                self.unmet.push(addr.clone());
            }
            if peer.is_barred {
                self.barred.push(addr.clone());
            }
        }
    }

    fn note_zones(&mut self, views: &[View], zones: &BTreeMap<NodeId, Arc<str>>, own_id: NodeId) {
        let mut others = BTreeMap::new();
        for node in views {
            let Some(addr) = self.nodes.get(&node.id) else { continue };
            others.insert(addr.clone(), Arc::clone(&zones[&node.id]));
            // A replica may announce its name.
            if !node.hostname.is_empty() {
                others.insert(Addr { host: node.hostname.clone(), port: addr.port }, Arc::clone(&zones[&node.id]));
            }
        }
        self.zones = Arc::new(Zones { own: zones.get(&own_id).cloned(), others });
    }

    /// Notes the nodes of the cluster, and returns those of other shards. Each node prefers those whose ids follow its own, so
    /// that not all shards choose the same ones. The zones take turns, so that a shortened list has all of them.
    fn survey_cluster(&mut self, cluster: &Cluster, uses_second_port: bool) -> Vec<Addr> {
        let own_shard = cluster.shard_id();
        let own_id = cluster.id();
        let mut views = cluster.views();
        let addr_of = |node: &View| {
            let host = node.address.ip.as_ref()?.to_string();
            Some(Addr { host, port: node.address.port_for(uses_second_port) })
        };
        let nodes = views.iter().filter_map(|node| addr_of(node).map(|addr| (node.id, addr))).collect();
        let previous_nodes = std::mem::replace(&mut self.nodes, nodes);
        for (id, addr) in previous_nodes {
            let is_id_known = self.nodes.contains_key(&id) || views.iter().any(|node| node.id == id);
            if is_id_known {
                continue;
            }
            // A node gets another id at the end of its handshake.
            let is_addr_known = self.nodes.values().any(|known| *known == addr);
            if !is_addr_known {
                self.forgotten_addrs.insert(addr);
            }
        }
        self.shard_size = views.iter().filter(|node| node.shard == own_shard).count();
        self.note_barred_nodes(cluster);
        let zones = cluster.zones();
        self.note_zones(&views, &zones, own_id);
        views.retain(|node| node.shard != own_shard && node.health == Health::Fine);
        views.sort_by_key(|node| node.id);
        let lower_count = views.partition_point(|node| node.id < own_id);
        views.rotate_left(lower_count);
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        let mut candidates = Vec::new();
        for node in &views {
            let turn = counts.entry(&zones[&node.id]).or_default();
            *turn += 1;
            candidates.push((*turn, node));
        }
        candidates.sort_by_key(|(turn, _)| *turn);
        candidates.into_iter().filter_map(|(_, node)| addr_of(node)).collect()
    }
}
