//! The mail from the driver of transactions over shards.

use quorate_keyspace::Db;

use crate::data::clients::client::{Blocked, ClientId, Closing};
use crate::data::network::worker::Worker;
use crate::data::push::tracking;
use crate::data::request::dispatch;
use crate::data::txn::Turn;

impl Worker {
    /// Lets a request try again that an intent has postponed. Transactions get its slots when `turn` is dropped.
    #[cold]
    pub(super) fn take_turn(&mut self, client: ClientId, turn: Turn) {
        let Some(client) = self.thread.client(client) else { return };
        if self
            .thread
            .presence
            .session(&client)
            .blocked
            .take_if(|blocked| matches!(blocked, Blocked::OnPause))
            .is_some()
        {
            self.thread.local.stats.gauges.blocked.add(-1);
            self.go_on(&client);
        }
        drop(turn);
    }

    /// Answers a request that has spanned shards. Without a reply its outcome is unknown, as when a server dies.
    #[cold]
    pub(super) fn on_spanned(&mut self, client: ClientId, reply: Option<Vec<u8>>, db: Db, has_written: bool) {
        let Some(client) = self.thread.client(client) else { return };
        let mut session = self.thread.presence.session(&client);
        let Some(front) = session.front_mut().filter(|front| front.spanning.is_some()) else { return };
        front.spanning = None;
        front.has_written_anywhere |= has_written;
        (session.blocked, session.db) = (None, db);
        self.thread.local.stats.gauges.blocked.add(-1);
        match reply {
            // The shards have committed all that the reply shows, so it need not wait for this node's log.
            Some(reply) => dispatch::append_committed_reply(&mut session, &reply),
            None => session.closing = Some(Closing::AfterReplies),
        }
        if session.tracking.is_some() {
            // No owner remembers which keys the client has read.
            tracking::tell_keys(&self.thread.data, &mut session, None);
        }
        self.go_on(&client);
    }
}
