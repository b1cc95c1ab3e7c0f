//! A host's services for proxies: it tells them its layout, and carries their detours.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_cluster::{Cluster, Map};
use quorate_gateway::{Layout, LayoutNode, PING_STREAM};

use super::owner::Owner;
use crate::env::{Env, Message, Purpose, Socket, ip_of};

#[derive(Default)]
pub(super) struct Proxies {
    /// Each link with the map of its last layout.
    links: BTreeMap<u64, Option<Arc<Map>>>,
    /// Both connections of each detour, each with the other one.
    detours: BTreeMap<u64, u64>,
}

impl Proxies {
    pub(super) fn on_link(&mut self, conn: u64, message: Option<&Message>) {
        match message {
            Some(Message::Open) => _ = self.links.insert(conn, None),
            None => _ = self.links.remove(&conn),
            Some(_) => {}
        }
    }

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

    pub(super) fn tell(&mut self, env: &mut Env, owner: &mut Owner, cluster: &Cluster, map: &Arc<Map>) {
        for (conn, told) in &mut self.links {
            if !told.as_ref().is_some_and(|told| Arc::ptr_eq(told, map)) {
                *told = Some(Arc::clone(map));
                let layout = layout(cluster, map, env.host);
                owner.link(*conn).send(env, PING_STREAM, &quorate_gateway::Message::Layout(layout));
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
