//! A host's side of the link of a proxy.
//!
//! A gateway is a node, and is trusted. A proxy is not: its link can do nothing that the logins of its clients can't do on
//! connections of their own (`rights.rs`). `detour.rs` carries such a link to another node.

pub(super) mod detour;
pub(super) mod rights;

use std::sync::Arc;

use crate::data::clients::proxies::LinkedProxy;
use crate::data::forward::links::Entrance;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;

impl Worker {
    /// Sends the layout to each proxy that doesn't have it yet.
    #[cold]
    pub(super) fn tell_proxies(&mut self) {
        let Thread { data, net, .. } = &mut self.thread;
        let links = &mut *net.links;
        let earlier = std::mem::take(&mut links.layouts);
        for (&id, link) in &links.accepted {
            if links.primary.proxy_of(id).is_none() {
                continue;
            }
            let entrance = Entrance { own_ip: link.ends.own.ip(), is_encrypted: link.is_encrypted };
            let layout = links.layouts.entry(entrance).or_insert_with(|| {
                let layout = Arc::new(data.drivers().layout(entrance.own_ip, entrance.is_encrypted));
                // The same `Arc` compares equal at once.
                earlier.get(&entrance).filter(|earlier| **earlier == layout).map_or(layout.clone(), Arc::clone)
            });
            links.primary.follow_layout(id, layout);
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
