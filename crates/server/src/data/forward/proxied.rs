//! A host's side of the link of a proxy.
//!
//! A gateway is a node, and is trusted. A proxy is not: its link can do nothing that the logins of its clients can't do on
//! connections of their own (`rights.rs`). `detour.rs` carries such a link to another node.

pub(super) mod detour;
pub(super) mod rights;

use std::sync::Arc;

use crate::data::clients::proxies::LinkedProxy;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;

impl Worker {
    /// Sends the layout to each proxy that doesn't have it yet.
    #[cold]
    pub(super) fn tell_proxies(&mut self) {
        let Thread { data, net, .. } = &mut self.thread;
        let links = &mut *net.links;
        for (&id, link) in &links.accepted {
            if links.primary.proxy_of(id).is_some() {
                links.primary.follow_layout(id, data.drivers().layout(link.ends.own.ip(), link.is_encrypted));
            }
        }
    }

    /// Lists the links of proxies for INFO. Runs at each sweep.
    pub(super) fn list_proxies(&mut self) {
        let Thread { data, net, now, .. } = &mut self.thread;
        let mut proxies = Vec::new();
        for (&id, link) in &net.links.accepted {
            if let Some((report, remote_count)) = net.links.primary.proxy_of(id) {
                proxies.push(LinkedProxy {
                    ip: link.ends.gateway.ip().to_canonical(),
                    remote_count,
                    report: Arc::clone(report),
                });
            }
        }
        data.clients.proxies.set(net.index, proxies, now.mono);
    }
}
