//! The mail from the driver of transactions over shards.

use crate::data::clients::client::{Blocked, ClientId};
use crate::data::network::worker::Worker;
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
}
