//! Describes the cluster to a proxy.

use std::net::IpAddr;

use quorate_gateway::{Layout, LayoutNode};

use crate::control::server::Server;

/// `own_ip` and `is_encrypted` describe the proxy's connection.
pub fn of(server: &Server, own_ip: IpAddr, is_encrypted: bool) -> Layout {
    let published = server.published();
    let (Some(node), Some(routing)) = (server.node(), &published.cluster) else { return Layout::default() };
    // Slots and epochs must be of one moment, and the map has no epochs.
    let (own_id, lines) = node.look(|cluster| (cluster.id(), cluster.lines()));
    let uses_other_port = is_encrypted != server.config.load().tls.cluster;
    let mut nodes = Vec::new();
    for line in lines {
        let Some(endpoint) = routing.map.node(line.id) else { continue };
        let host = match &*endpoint.ip {
            // A node learns its address only from others.
            "" if line.id == own_id => own_ip.to_string(),
            "" => continue,
            ip => ip.to_owned(),
        };
        nodes.push(LayoutNode {
            id: line.id.to_string(),
            host,
            port: endpoint.port_for(uses_other_port),
            slots: line.slots,
            epoch: line.config_epoch.0,
            has_failed: routing.map.failed_nodes().any(|failed| failed.id == line.id),
        });
    }
    Layout { nodes }
}
