//! The clients of a network thread that track keys (CLIENT TRACKING); see `data/push/tracking.rs`.

use std::sync::Arc;

use quorate_commands::Args;
use quorate_keyspace::Place;

use crate::data::clients::client::{Blocked, Client, ClientId, Session};
use crate::data::clients::tracking::{Mode, Notes};
use crate::data::mailbox::ThreadMessage;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::push::tracking;
use crate::data::request::call::Local;
use crate::data::request::dispatch;
use crate::data::state::Data;

impl Worker {
    /// Tells a client which of its copies are stale.
    ///
    /// A client that was blocked on keys and is being served gets this behind its reply, which comes through the mailbox. That
    /// reply may contain the copy itself, or report the change that makes it stale.
    #[cold]
    pub(super) fn on_stale(&mut self, client: ClientId) {
        let Some(client) = self.thread.client(client) else { return };
        let Thread { data, presence, local, .. } = &mut self.thread;
        let mut session = presence.session(&client);
        let Some(tracking) = &session.tracking else { return };
        let is_early =
            || matches!(session.blocked, Some(Blocked::OnKeys { ticket, .. }) if data.waiters.is_being_served(ticket));
        let Some(notes) = tracking.queue.take_unless(is_early) else {
            self.clients_with_early_notes.push(client.id);
            return;
        };
        write(data, local, &mut session, notes);
        self.weigh_client(&client);
        self.queue_write(&client);
    }

    /// Lets the next turn write early invalidation messages, behind the replies that they follow.
    #[inline]
    pub(super) fn put_off_early_notes(&mut self) {
        for client in self.clients_with_early_notes.drain(..) {
            self.thread.data.send_to_worker(self.thread.net.index, ThreadMessage::Stale(client));
        }
    }

    /// Runs a request of a client that tracks keys, and writes its invalidation messages before and behind the reply.
    /// They must not be written further down, where the client port inspects replies and takes some back.
    #[cold]
    pub(super) fn request_of_tracker(
        &mut self,
        client: &Arc<Client>,
        words: &[&[u8]],
        raw: Option<&[u8]>,
        place: Option<Place>,
    ) -> dispatch::Step {
        let Thread { data, presence, local, scope, .. } = &mut self.thread;
        if local.published.memory.max > 0 {
            // Evictions come before the request, and so must their messages, whichever thread makes the room.
            local.make_room(data, presence.locker(), scope);
            data.evictor.wait();
        }
        let mut session = presence.session(client);
        catch_up(data, local, &mut session);
        let step = if session.port_session.is_some() {
            self.request_of_client_port(client, words, raw, place)
        } else {
            self.dispatch_tracked(client, words, raw, place)
        };
        let Thread { data, presence, local, .. } = &mut self.thread;
        let mut session = presence.session(client);
        if step == dispatch::Step::Done
            && session.transaction.is_none()
            && let Some(tracking) = &mut session.tracking
            && tracking.has_sent_caching
        {
            // CLIENT CACHING applies to the next other command, however that one ends.
            let command = dispatch::resolve(Args::new(words));
            tracking.has_sent_caching = command.is_ok_and(|command| command.full_name.starts_with("client|"));
        }
        catch_up(data, local, &mut session);
        step
    }

    /// Dispatches a request with the client's options of tracking.
    pub(crate) fn dispatch_tracked(
        &mut self,
        client: &Arc<Client>,
        words: &[&[u8]],
        raw: Option<&[u8]>,
        place: Option<Place>,
    ) -> dispatch::Step {
        let tracking = &self.thread.presence.session(client).tracking;
        let noloop = tracking.as_ref().is_some_and(|tracking| tracking.noloop);
        self.thread.scope.acting.set(if noloop { client.id.0 } else { 0 });
        let step = dispatch::request(&mut self.thread, client, words, raw, place);
        self.thread.scope.acting.set(0);
        // An interrupted thread is quiet. The next request limits the number of tracked keys.
        if !self.thread.is_interrupted {
            let Thread { data, presence, local, scope, .. } = &mut self.thread;
            tracking::limit(data, presence.locker(), scope, local.published.tracked_keys_max);
        }
        step
    }
}

/// Writes the messages about all changes up to now.
#[inline]
fn catch_up(data: &Data, local: &mut Local, session: &mut Session) {
    let Some(tracking) = &session.tracking else { return };
    // A blocked client has no reply yet.
    if session.blocked.is_some() {
        return;
    }
    if !matches!(tracking.mode, Mode::Broadcast) {
        tracking::pass_on_serving(data, Some(tracking.queue.client));
    }
    if tracking.queue.has_notes() {
        let notes = tracking.queue.take();
        write(data, local, session, notes);
    }
}

#[cold]
fn write(data: &Data, local: &mut Local, session: &mut Session, Notes { notes, bytes }: Notes) {
    for note in notes {
        tracking::tell(data, session, &note);
    }
    local.tell_freed(&data.memory);
    data.trackers.release(bytes);
}
