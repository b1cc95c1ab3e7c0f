//! Collects the state of the data, of the replicas and of possible witnesses for the machine of the sync set.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::{Cluster, Health, NodeId};
use quorate_stdx::{Mono, Offset, ReplId};
use quorate_syncset::{Addr, Position, Replica, Report, SyncSet};

use super::{SyncSetThread, WITNESSES_MAX};
use crate::control::server::Server;
use crate::data::published::{Following, Loading, Role};
use crate::data::replication::replicas::Link;

/// A Sentinel is a witness for this time after its last hello.
const WITNESS_FOR: Duration = Duration::from_secs(10);
/// How often to look for witnesses.
const LOOK: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct Reporter {
    /// The steps of each network thread at the last report.
    steps: Vec<i64>,
    /// Servers and Sentinels that could vote without having our data, the preferred ones first.
    witnesses: Vec<Addr>,
    /// The time at which `witnesses` was up to date.
    looked_at: Mono,
    /// The nodes of the cluster at that time.
    nodes: BTreeMap<NodeId, Addr>,
    /// The addresses of the nodes that the cluster has forgotten since.
    forgotten: BTreeSet<Addr>,
    /// The primary of the configuration. It stays after a promotion.
    primary: Option<Addr>,
}

impl Reporter {
    /// `is_loaded` is false until the dataset of the start is loaded.
    pub(super) fn report(
        &mut self,
        server: &Server,
        thread: &SyncSetThread,
        machine: &SyncSet,
        is_loaded: bool,
    ) -> Report {
        // Read before the acknowledgements: then each thread that took a step since has read them.
        let threads = server.workers.get().into_iter().flatten();
        let steps: Vec<i64> = threads.clone().map(|thread| thread.stats.steps.get()).collect();
        let idles: Vec<bool> = threads.map(|thread| thread.stats.idles.get() != 0).collect();
        let has_moved = |worker: usize| idles[worker] || self.steps.get(worker) != steps.get(worker);
        let view = server.control.view(server);
        let replica = |link: &Arc<Link>| {
            let peer = view.replicas.iter().find(|peer| peer.id.0 == link.client.0)?;
            Some(Replica {
                id: link.member?,
                addr: Addr { host: peer.addr.host.clone(), port: peer.addr.port },
                is_online: link.is_online() && !link.is_broken(),
                acked: link.confirmed(server.disk.holds()),
                is_heard: has_moved(link.worker),
            })
        };
        let mut replicas: Vec<Replica> = server.replicas.all().iter().filter_map(replica).collect();
        let applicants = server.commit_point.applicants.recent(server.mono());
        for (id, addr) in server.commit_point.applicants.take_outdated() {
            // After a power failure, its old link may still be open.
            replicas.retain(|replica| replica.id != id);
            if machine.view().sync.iter().any(|member| member.0 == id) {
                replicas.push(Replica { id, addr, is_online: false, acked: Offset(0), is_heard: true });
            }
        }
        self.steps = steps;
        self.look(server, thread);
        let published = server.published();
        // A server that has started without files has no log, and must still say that it has nothing.
        let is_known = is_loaded && (view.backlog.is_some() || published.loading == Loading::No);
        let end = if view.backlog.is_some() { view.offset } else { Offset(0) };
        Report {
            at: is_known.then(|| Position { history: view.history.id(), end }),
            previous: view.history.previous().map(|(id, _)| id),
            committed: server.commit_point.committed().unwrap_or(view.offset),
            replicas,
            witnesses: self.witnesses.clone(),
            applicants,
            primary: self.primary.clone(),
            is_linked: matches!(published.role, Role::Replica(Following { link_up: true, .. })),
            hands_over: published.handover,
        }
    }

    /// The voters whose nodes the cluster has forgotten since the last call.
    pub(super) fn forgotten_voters(&mut self, machine: &SyncSet) -> Vec<ReplId> {
        if self.forgotten.is_empty() {
            return Vec::new();
        }
        let forgotten = std::mem::take(&mut self.forgotten);
        machine.view().voters.iter().filter(|voter| forgotten.contains(&voter.addr)).map(|voter| voter.id).collect()
    }

    /// Those of `sync-witnesses` come first, then the nodes of other shards, or the Sentinels that were heard lately.
    fn look(&mut self, server: &Server, thread: &SyncSetThread) {
        let (config, now) = (server.config.load(), server.mono());
        if let Some(primary) = &config.replication.primary {
            self.primary = Some(Addr { host: primary.host.to_string(), port: primary.port });
        }
        if now.since(self.looked_at) < LOOK && self.looked_at != Mono(0) {
            return;
        }
        self.looked_at = now;
        let named = config.replication.witnesses.iter();
        self.witnesses = named.map(|at| Addr { host: at.host.clone(), port: at.port }).collect();
        let found: Vec<Addr> = match server.node() {
            Some(node) => node.look(|cluster| self.look_at(cluster, config.tls.replication != config.tls.cluster)),
            None => {
                let mut sentinels = thread.witnesses.lock();
                sentinels.retain(|_, heard| now.since(*heard) < WITNESS_FOR);
                sentinels.keys().cloned().collect()
            }
        };
        for addr in found {
            if self.witnesses.len() < WITNESSES_MAX && !self.witnesses.contains(&addr) {
                self.witnesses.push(addr);
            }
        }
        self.witnesses.truncate(WITNESSES_MAX);
    }

    /// Notes the nodes of the cluster, and returns those of other shards. Each node prefers those whose ids follow its own, so
    /// that not all shards choose the same ones.
    fn look_at(&mut self, cluster: &Cluster, uses_second_port: bool) -> Vec<Addr> {
        let (own, id) = (cluster.shard_id(), cluster.id());
        let mut others = cluster.views();
        let addr = |node: &quorate_cluster::View| {
            let host = node.address.ip.as_ref()?.to_string();
            Some(Addr { host, port: node.address.port_for(uses_second_port) })
        };
        let nodes = others.iter().filter_map(|node| Some((node.id, addr(node)?))).collect();
        let before = std::mem::replace(&mut self.nodes, nodes);
        // A node gets another id at the end of its handshake.
        let is_gone = |(id, addr): &(NodeId, Addr)| {
            others.iter().all(|node| node.id != *id) && self.nodes.values().all(|known| known != addr)
        };
        let unlisted = before.into_iter().filter(|(id, _)| !self.nodes.contains_key(id));
        self.forgotten.extend(unlisted.filter(is_gone).map(|(_, addr)| addr));
        others.retain(|node| node.shard != own && node.health == Health::Fine);
        others.sort_by_key(|node| (node.id < id, node.id));
        others.iter().filter_map(addr).collect()
    }
}
