//! Gives large replies to blocked clients as room becomes free, because one write may wake thousands of them.
//!
//! Their requests have run, and equal replies share their bytes (`request/blocked.rs`). A client gets its own copy only when the
//! earlier ones have left. Only a server with a profile does this.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorate_keyspace::Ticket;
use quorate_stdx::Mono;

use crate::data::clients::client::ClientId;
use crate::data::memory::client_memory::{STALLED_AFTER, has_stalled};
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::network::worker::share::BACKLOG_BYTES;

/// Replies wait while the unsent output of all threads may exceed this part of `maxmemory-clients`.
const UNSENT_DIVISOR: u64 = 4;
/// The time between two looks for room.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct Woken {
    /// The oldest comes first.
    replies: VecDeque<WokenReply>,
    /// Bytes that clients have got in this turn.
    turn_bytes: usize,
    /// When a client has last got a reply.
    given_at: Mono,
}

struct WokenReply {
    client: ClientId,
    ticket: Ticket,
    bytes: Arc<Vec<u8>>,
    /// The number of changes of our role when it came.
    role_changes: u64,
}

impl Woken {
    /// `None` if no reply waits.
    pub(super) fn timeout(&self) -> Option<Duration> {
        let has_made_progress = self.turn_bytes > 0;
        self.replies.front().map(|_| if has_made_progress { Duration::ZERO } else { RETRY_INTERVAL })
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
        if self.woken.is_empty() && self.woken.turn_bytes < BACKLOG_BYTES {
            self.give_reply(&reply);
        } else {
            self.woken.replies.push_back(reply);
        }
    }

    /// Runs in each turn while replies wait.
    #[cold]
    pub(super) fn give_waiting_replies(&mut self) {
        // Output that never leaves must not stop the others. Its clients are closed when the limit is reached.
        let is_overdue = self.thread.now.mono.since(self.woken.given_at) >= STALLED_AFTER;
        if !is_overdue && !self.has_room_for_replies() {
            return;
        }
        while self.woken.turn_bytes < BACKLOG_BYTES
            && let Some(reply) = self.woken.replies.pop_front()
        {
            self.give_reply(&reply);
        }
    }

    fn has_room_for_replies(&mut self) -> bool {
        let Thread { data, presence, local, net, now, .. } = &mut self.thread;
        let Some(limit) = local.published.client_memory else { return true };
        let mut unsent_bytes = 0;
        for client in net.clients.values() {
            let session = presence.session(client);
            if session.unsent_len() > 0 && !has_stalled(&session, *now) {
                unsent_bytes += session.unsent_len() as u64;
            }
        }
        let thread_count = data.workers.get().map_or(1, |workers| workers.len()) as u64;
        unsent_bytes < limit / UNSENT_DIVISOR / thread_count
    }

    fn give_reply(&mut self, reply: &WokenReply) {
        self.woken.turn_bytes += reply.bytes.len();
        self.woken.given_at = self.thread.now.mono;
        if reply.role_changes == self.thread.data.commit_point.role_changes() {
            self.on_served(reply.client, reply.ticket, &reply.bytes);
        } else if let Some(client) = self.thread.client(reply.client) {
            // The reply may show a write that the next primary lacks.
            self.close(&client);
        }
    }
}
