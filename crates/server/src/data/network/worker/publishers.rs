//! Blocks and resumes the clients whose PUBLISH waits for other threads (`input_order.rs`).

use crate::data::clients::client::{Blocked, Client, ClientId, Kind};
use crate::data::network::input_order::{is_in_order, is_publish};
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::table::table;

impl Worker {
    /// Blocks a client if its next request is a PUBLISH that must wait for other threads. Returns whether it has.
    #[inline]
    pub(super) fn postpone_publish(&mut self, client: &Client, words: &[&[u8]], rest_len: usize) -> bool {
        let [name, _, _] = words else { return false };
        name.len() >= "PUBLISH".len() && self.postpone_named(client, name, rest_len)
    }

    #[inline(never)]
    fn postpone_named(&mut self, client: &Client, name: &[u8], rest_len: usize) -> bool {
        let Thread { data, presence, net, .. } = &mut self.thread;
        let mut session = presence.session(client);
        // The gateway of a remote session has ordered its requests.
        let has_socket = session.kind == Kind::Normal && session.remote().is_none();
        if !has_socket || !table().find(name).is_some_and(is_publish) {
            return false;
        }
        if is_in_order(data, net.index, &mut session, rest_len, net.links.gateway.has_changing_subscribers()) {
            return false;
        }
        session.traffic.ordered_bytes_in = session.traffic.bytes_in;
        session.blocked = Some(Blocked::OnThreads);
        net.input_order.add_waiting(client.id);
        true
    }

    pub(super) fn resume_publishers(&mut self, clients: Vec<ClientId>) {
        for id in clients {
            let Some(client) = self.thread.client(id) else { continue };
            let mut session = self.thread.presence.session(&client);
            if matches!(session.blocked, Some(Blocked::OnThreads)) {
                session.blocked = None;
                self.resume_requests(&client);
            }
        }
    }
}
