//! The clients of a network thread that track keys (CLIENT TRACKING); see `data/push/tracking.rs`.

use std::sync::Arc;

use quorate_keyspace::Place;

use crate::data::clients::client::{Blocked, Client, ClientId};
use crate::data::memory::evict;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::push::tracking::{self, Note};
use crate::data::request::dispatch;

impl Worker {
    /// Tells a client which of its copies are stale.
    ///
    /// A client that was blocked on keys and is being served gets this behind its reply, which comes by mail. That
    /// reply may contain the copy itself, or report the change that makes it stale.
    #[cold]
    fn tell_stale(&mut self, client: ClientId, note: &Arc<Note>) {
        let Some(client) = self.thread.client(client) else { return };
        let mut session = self.thread.presence.session(&client);
        if let Some(Blocked::OnKeys { ticket, .. }) = session.blocked
            && self.thread.data.waiters.is_being_served(ticket)
        {
            return self.early_notes.push((client.id, Arc::clone(note)));
        }
        session.shows_data = true;
        tracking::tell(&self.thread.data, &client, &mut session, note);
        self.weigh(&client);
        self.queue_write(&client);
    }

    /// Sends early invalidation messages to this thread again. The next turn handles them, behind the replies that they
    /// follow.
    #[inline]
    pub(super) fn put_off_early_notes(&mut self) {
        for (client, note) in self.early_notes.drain(..) {
            tracking::mail(&self.thread.data, self.thread.net.index, client, note);
        }
    }

    /// As [`Worker::tell_stale`], for a message that came by mail. Its memory counts as free from now on.
    #[cold]
    pub(super) fn tell_stale_by_mail(&mut self, client: ClientId, note: Arc<Note>) {
        self.tell_stale(client, &note);
        let bytes = note.mailed_bytes();
        drop(note);
        self.thread.local.tell_freed(&self.thread.data.memory);
        self.thread.data.trackers.delivered(bytes);
    }

    /// Makes room for a request, and tells the thread's own clients which of their copies became stale by that. They
    /// hear it before the request is answered, because the eviction came first. If another thread has made the room,
    /// its messages are in the mailbox by then.
    #[cold]
    fn make_room_first(&mut self) {
        let Thread { data, presence, local, scope, net, .. } = &mut self.thread;
        evict::make_room(data, presence.locker(), local, scope);
        data.evictor.wait();
        for (client, note) in net.news_of_copies(data) {
            self.tell_stale_by_mail(client, note);
        }
    }

    /// Runs a request of a client that tracks keys.
    #[cold]
    pub(crate) fn request_of_tracker(
        &mut self,
        client: &Arc<Client>,
        words: &[&[u8]],
        raw: Option<&[u8]>,
        place: Option<Place>,
    ) -> dispatch::Step {
        if self.thread.local.published.memory.max > 0 {
            self.make_room_first();
        }
        let tracking = &self.thread.presence.session(client).tracking;
        let noloop = tracking.as_ref().is_some_and(|tracking| tracking.noloop);
        self.thread.scope.acting.set(if noloop { client.id.0 } else { 0 });
        let step = dispatch::request(&mut self.thread, client, words, raw, place);
        self.thread.scope.acting.set(0);
        let mut session = self.thread.presence.session(client);
        let says_how = session.last_command.is_some_and(|command| command.full_name.starts_with("client|"));
        if step == dispatch::Step::Done
            && !says_how
            && session.transaction.is_none()
            && let Some(tracking) = &mut session.tracking
        {
            // CLIENT CACHING applied to this request only.
            tracking.caching = false;
        }
        // An interrupted thread is quiet. The next request limits the number of tracked keys.
        if !self.thread.interrupted {
            let Thread { data, presence, local, scope, .. } = &mut self.thread;
            tracking::limit(data, presence.locker(), scope, local.published.tracked_keys_max);
        }
        step
    }
}
