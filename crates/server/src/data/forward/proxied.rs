//! A host's side of the link of a proxy.
//!
//! A gateway is a node, and is trusted. A proxy is not: its link can do nothing that the logins of its clients can't do on
//! connections of their own (`rights.rs`). `detour.rs` carries such a link to another node.
//!
//! Receipts contain replies, and all readers of the log see the ids of their incarnations. So a proxy is granted a secret, and the id
//! is the hash of that. Only the holder of the secret can fence the incarnation, or ask about it.

pub(super) mod detour;
pub(super) mod rights;

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use quorate_gateway::{Finding, Malformed, Message, PING_STREAM, StatusQuery};

use crate::data::clients::proxies::LinkedProxy;
use crate::data::forward::links::Incoming;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;

/// Each status query reads the backlog. A proxy with more open ones has to ask again.
const QUERIES_MAX: usize = 64;
const TOO_LARGE: &str =
    "ERR The request is too large for maxmemory-clients of the primary, alone or with others that arrive at once";

pub(super) fn incarnation_of(secret: u64) -> u64 {
    let hash = digest(&SHA256, &secret.to_le_bytes());
    u64::from_le_bytes(*hash.as_ref().first_chunk().expect("the hash has 32 bytes"))
}

impl Worker {
    /// # Errors
    /// Only a node coordinates, so only a node has decisions to ask about.
    pub(super) fn on_query_of_proxy(&mut self, link: u64, mut query: StatusQuery) -> Result<(), Malformed> {
        if query.is_about_decisions {
            return Err(Malformed);
        }
        let open_count = self.thread.net.links.queries.iter().filter(|open| open.link == link).count();
        if open_count >= QUERIES_MAX {
            self.answer_query(link, &query, Finding::NotLeading);
            return Ok(());
        }
        query.incarnation = incarnation_of(query.incarnation);
        self.on_query(link, query);
        Ok(())
    }

    /// Sends the layout to each proxy that doesn't have it yet.
    #[cold]
    pub(super) fn tell_proxies(&mut self) {
        let Thread { data, net, .. } = &mut self.thread;
        net.links.gateway.topology.has_new_map = false;
        for Incoming { proxy, wire, ends, .. } in net.links.incoming.values_mut() {
            let (Some(proxy), Some(ends)) = (proxy, ends) else { continue };
            let layout = data.drivers().layout(ends.own.ip(), proxy.is_encrypted);
            if layout != proxy.layout {
                proxy.layout = layout.clone();
                wire.send(PING_STREAM, &Message::Layout(layout));
            }
        }
    }

    /// Lists the links of proxies, and limits their memory. Runs at each sweep.
    pub(super) fn sweep_proxies(&mut self) {
        let Thread { data, local, net, now, .. } = &mut self.thread;
        let published = &local.published;
        let largest_message = published.client_memory.map_or(published.query_limit, |limit| limit as usize);
        let mut proxies = Vec::new();
        let mut senders_of_too_much = Vec::new();
        for link in net.links.incoming.values_mut() {
            let (Some(proxy), Some(ends)) = (&link.proxy, link.ends) else { continue };
            let ip = ends.gateway.ip().to_canonical();
            proxies.push(LinkedProxy { ip, remote_count: link.remotes.len(), report: Arc::clone(&proxy.report) });
            // All clients of a proxy share the link, so it must outlast the large request of one.
            for stream in link.wire.inbox.drop_above(largest_message) {
                match link.remotes.get(&stream) {
                    Some(remote) => senders_of_too_much.push(*remote),
                    None => link.is_broken = true,
                }
            }
            link.is_broken |= link.wire.exceeds(largest_message);
            // The proxy's ping may be behind a large request.
            if link.silent_for.is_zero() && link.wire.inbox.is_midway() {
                link.wire.send(PING_STREAM, &Message::Pong);
            }
        }
        data.clients.proxies.set(net.index, proxies, now.mono);
        for id in senders_of_too_much {
            if let Some(remote) = self.thread.client(id) {
                self.dismiss_proxied(&remote, TOO_LARGE);
            }
        }
    }
}
