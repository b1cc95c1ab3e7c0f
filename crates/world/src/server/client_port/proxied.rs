//! A host's services for proxies: it tells them its layout, and carries their detours.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_cluster::{Cluster, Map};
use quorate_gateway::{Layout, LayoutNode};

use super::node::PrimaryThread;
use crate::env::{Env, Message, Purpose, Socket, ip_of};

#[derive(Default)]
pub(super) struct Proxies {
    /// The map of the last layout, and the links that have got it.
    told_map: Option<Arc<Map>>,
    told_links: Vec<u64>,
    /// Both connections of each detour, each with the other one.
    detours: BTreeMap<u64, u64>,
}

impl Proxies {
    pub(super) fn on_detour(&mut self, env: &mut Env, socket: Socket, message: Option<Message>) {
        if let (Some(Message::Open), Purpose::Proxy { far_host: Some(host) }) = (&message, socket.purpose) {
            let onward = env.dial(host, Purpose::Proxy { far_host: None });
            self.detours.extend([(socket.conn, onward), (onward, socket.conn)]);
        }
        let Some(&other) = self.detours.get(&socket.conn) else { return };
        match message {
            Some(message @ Message::Forwarded(_)) => env.send(other, socket.end.other(), message),
            None | Some(Message::Refused) => {
                self.detours.remove(&socket.conn);
                self.detours.remove(&other);
                env.close(other, socket.end.other());
            }
            Some(_) => {}
        }
    }

    pub(super) fn tell(&mut self, env: &Env, thread: &mut PrimaryThread, cluster: &Cluster, map: &Arc<Map>) {
        if !self.told_map.as_ref().is_some_and(|told| Arc::ptr_eq(told, map)) {
            self.told_map = Some(Arc::clone(map));
            self.told_links.clear();
        }
        for &link in thread.links.values() {
            if thread.primary.proxy_of(link).is_some() && !self.told_links.contains(&link) {
                self.told_links.push(link);
                thread.primary.follow_layout(link, &Arc::new(layout(cluster, map, env.host)));
            }
        }
    }
}

fn layout(cluster: &Cluster, map: &Map, own_host: usize) -> Layout {
    let mut nodes = Vec::new();
    for line in cluster.lines() {
        let Some(endpoint) = map.node(line.id) else { continue };
        let host = if line.id == cluster.id() { ip_of(own_host) } else { endpoint.ip.to_string() };
        let has_failed = map.failed_nodes().any(|failed| failed.id == line.id);
        if !host.is_empty() {
            let id = line.id.to_string();
            nodes.push(LayoutNode {
                id,
                host,
                port: endpoint.port,
                slots: line.slots,
                epoch: line.config_epoch.0,
                has_failed,
            });
        }
    }
    Layout { nodes }
}
