//! Gives large replies to blocked clients as room becomes free, because one write may wake thousands of them.
//!
//! Their requests have run, and equal replies share their bytes (`request/blocked.rs`). A client gets its own copy only when that
//! has room (`line.rs`). Only a server with a profile does this.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorate_keyspace::Ticket;

use crate::data::clients::claim::{Account, Side};
use crate::data::clients::client::ClientId;
use crate::data::memory::room::Need;
use crate::data::network::worker::Worker;
use crate::data::network::worker::share::BACKLOG_BYTES;

#[derive(Default)]
pub(super) struct Woken {
    /// The oldest comes first.
    replies: VecDeque<WokenReply>,
    /// Bytes that clients have got in this turn.
    turn_bytes: usize,
}

struct WokenReply {
    client: ClientId,
    ticket: Ticket,
    bytes: Arc<Vec<u8>>,
    /// The number of changes of our role when it came.
    role_changes: u64,
}

impl Woken {
    /// `None` unless a reply waits only for the next turn.
    pub(super) fn timeout(&self) -> Option<Duration> {
        (self.turn_bytes > 0 && !self.is_empty()).then_some(Duration::ZERO)
    }

    #[inline]
    pub(super) fn begin_turn(&mut self) {
        self.turn_bytes = 0;
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }
}

impl Worker {
    pub(super) fn on_large_reply(&mut self, client: ClientId, ticket: Ticket, bytes: Arc<Vec<u8>>) {
        let role_changes = self.thread.data.commit_point.role_changes();
        let reply = WokenReply { client, ticket, bytes, role_changes };
        self.woken.replies.push_back(reply);
        self.give_waiting_replies();
    }

    /// Runs in each turn while replies wait.
    #[cold]
    pub(super) fn give_waiting_replies(&mut self) {
        while self.woken.turn_bytes < BACKLOG_BYTES
            && let Some(reply) = self.woken.replies.pop_front()
        {
            let Some(client) = self.thread.client(reply.client) else { continue };
            let bytes = reply.bytes.len();
            let has_room = self.ask_for_room(&client, Need { account: Account::of(Side::Replies, bytes), bytes });
            if !has_room {
                self.woken.replies.push_front(reply);
                return;
            }
            self.give_reply(&reply);
            self.note_weight(&client);
        }
    }

    fn give_reply(&mut self, reply: &WokenReply) {
        self.woken.turn_bytes += reply.bytes.len();
        if reply.role_changes == self.thread.data.commit_point.role_changes() {
            self.on_served(reply.client, reply.ticket, &reply.bytes);
        } else if let Some(client) = self.thread.client(reply.client) {
            // The reply may show a write that the next primary lacks.
            self.close(&client);
        }
    }
}
