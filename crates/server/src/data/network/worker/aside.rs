//! Passes the connections of Sentinels to the observers' thread, and takes them back; see `control/observers.rs`.

use std::sync::Arc;

use crate::data::clients::client::{Client, ClientId, Kind, PeerSide, ReplyMode, Session};
use crate::data::clients::handoff::{OBSERVERS, ObserverHandoff, ReturnHandoff};
use crate::data::mailbox::ThreadMessage;
use crate::data::network::worker::Worker;
use crate::data::push::pubsub::Listener;
use crate::data::request::guard;

impl Worker {
    /// Passes a client to the observers' thread, unless one of its requests or replies is under way.
    #[cold]
    pub(super) fn set_aside(&mut self, client: &Arc<Client>) {
        let mut session = self.thread.presence.session(client);
        // The observers' thread holds no message back.
        let may_wait = self.thread.data.commit_point.is_on() && !session.hears_only_hellos();
        if !is_at_rest(&session) || may_wait || self.thread.data.observers.get().is_none() {
            return;
        }
        let Ok(handoff) = ObserverHandoff::of(client, &session) else { return };
        // This succeeds: the poll has known the socket since it connected.
        let _ = session.socket.source().deregister(self.thread.net.poll.registry());
        session.is_set_aside = true;
        *client.restricted_user.lock() = guard::restricted_user_of(&session);
        self.thread.data.pubsub.relocate(&session, Listener { client: client.id, worker: OBSERVERS });
        self.thread.data.send_to_worker(OBSERVERS, ThreadMessage::Observe(Box::new(handoff)));
    }

    /// Serves a client again that the observers' thread has returned.
    pub(super) fn take_back_from_observers(&mut self, id: ClientId, back: ReturnHandoff) {
        // It may have been closed meanwhile.
        let Some(client) = self.thread.client(id) else { return };
        let mut session = self.thread.presence.session(&client);
        session.is_set_aside = false;
        self.thread.data.pubsub.relocate(&session, Listener { client: id, worker: client.worker });
        if back.has_ended {
            self.close(&client);
            return;
        }
        let registered = self.thread.net.listen_to(id, &mut session);
        if registered.is_err() {
            self.close(&client);
            return;
        }
        session.active_at = self.thread.now.mono;
        session.out.extend_from_slice(&back.out);
        session.input = back.input;
        self.resume_requests(&client);
        self.read(&client, PeerSide::Open);
    }
}

/// Whether no request, reply or state of the connection needs its network thread.
fn is_at_rest(session: &Session) -> bool {
    session.authenticated
        && session.kind == Kind::Normal
        && session.port_session.is_none()
        && session.reply_mode == ReplyMode::On
        && session.transaction.is_none()
        && session.watch.is_none()
        && session.tracking.is_none()
        && session.blocked.is_none()
        && session.closing.is_none()
        && session.input.is_empty()
        && !session.has_input_in_inbox
        && !session.parser.is_midway()
        && session.unsent_len() == 0
        && !session.is_set_aside
}
