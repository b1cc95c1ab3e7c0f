//! Writes Pub/Sub messages and the lines of MONITOR to the clients of a network thread.
//!
//! They come from other threads, so a client may have stopped listening meanwhile. It must not get anything that it would take for a reply.

use std::sync::Arc;

use quorate_resp::{Protocol, ReplyWriter};

use crate::data::clients::client::{ClientId, Kind};
use crate::data::clients::client_port::PortSession;
use crate::data::clients::handoff::OBSERVERS;
use crate::data::clients::subscriptions;
use crate::data::mailbox::ThreadMessage;
use crate::data::network::worker::Worker;
use crate::data::published::Role;
use crate::data::push::pubsub::{self, Message};

impl Worker {
    /// Writes a message to subscribers. Some of them may have moved to the observers' thread while it was under way.
    pub(super) fn pass_message(&mut self, clients: &[ClientId], message: &Arc<Message>) {
        for &id in clients {
            let Some(client) = self.thread.client(id) else { continue };
            let mut session = self.thread.presence.session(&client);
            if session.is_set_aside {
                let clients = vec![id];
                let message = Arc::clone(message);
                self.thread.data.send_to_worker(OBSERVERS, ThreadMessage::Message { clients, message });
                continue;
            }
            if let Some(plain) = &session.port_session
                && !self.thread.net.links.takes_message(plain, message)
            {
                continue;
            }
            let protocol = if session.remote().is_some() { Protocol::Resp3 } else { session.protocol };
            let is_changing = session.client_session().is_some_and(|client| client.is_changing_subscriptions());
            if protocol == Protocol::Resp2 && !session.is_subscriber() && !is_changing {
                continue;
            }
            if session.port_session.is_some() {
                session.durability.outlast_role(self.thread.data.commit_point.role_changes());
            }
            // The message may tell of a change.
            if !session.hears_only_hellos() {
                session.durability.shows_data = true;
            }
            if is_changing {
                self.pass_to_gateway(&client, message.push());
            } else {
                message.write(&mut session.out, protocol);
            }
            self.on_output(&client);
        }
    }

    #[cold]
    pub(super) fn end_shard_channel(&mut self, client: ClientId, name: &[u8]) {
        let data = Arc::clone(&self.thread.data);
        self.write_to(client, |session| {
            let was_subscribed = pubsub::leave(&data, client, session, subscriptions::Kind::Shard, name);
            if was_subscribed {
                let mut push = ReplyWriter::new(&mut session.out, session.protocol);
                push.push(3);
                push.bulk(b"sunsubscribe");
                push.bulk(name);
                push.count(session.subscriptions.of(subscriptions::Kind::Shard).len());
            }
        });
    }

    /// Writes a line of MONITOR.
    pub(super) fn pass_monitor_line(&mut self, client: ClientId, bytes: &[u8]) {
        let leads = self.thread.local.published.role == Role::Primary;
        self.write_to(client, |session| match session.port_session.as_deref() {
            // A replica would show the writes of its primary a second time.
            Some(_) if !leads => {}
            Some(PortSession::Remote(_)) => {
                let mut push = ReplyWriter::new(&mut session.out, Protocol::Resp3);
                push.push(2);
                push.bulk(b"monitor");
                push.bulk(bytes);
            }
            Some(PortSession::Client(_)) | None => {
                if session.kind == Kind::Monitor {
                    session.out.extend_from_slice(bytes);
                }
            }
        });
    }
}
