//! Lets a client's requests wait while it has many unread replies (`Published::isolates_clients`).
//!
//! The thread goes on reading, because many clients send a whole pipeline before they read. Requests wait only while they take less
//! memory than the replies. A remote session can't see how fast its client reads. So it returns the rest of its batch, and the gateway
//! decides.

use std::sync::Arc;

use crate::data::clients::client::{Blocked, Client, Kind, Session};
use crate::data::mailbox::ThreadMessage;
use crate::data::network::worker::Worker;

/// Unsent replies above which requests wait, in bytes, unless room is short. They go on at half of that.
pub(super) const PAUSE_BYTES: usize = 1 << 20;

impl Worker {
    /// Returns whether the client's next requests must wait. They have `input_len` bytes.
    #[inline]
    pub(super) fn pace(&mut self, client: &Client, input_len: usize) -> bool {
        let mut session = self.thread.presence.session(client);
        let is_behind = session.unsent_len() > self.pause_bytes && self.thread.local.published.isolates_clients;
        is_behind && pause(&mut session, input_len)
    }

    /// The same before the first request. A remote session never returns that one, so that each batch makes progress.
    #[inline(never)]
    pub(super) fn pace_first(&mut self, client: &Arc<Client>, input_len: usize) -> bool {
        if input_len > 0 && self.defer_share(client, input_len) {
            return true;
        }
        let is_remote = self.thread.presence.session(client).remote().is_some();
        !is_remote && self.pace(client, input_len)
    }

    /// Lets waiting requests run in the next turn, if the client has read enough.
    #[cold]
    pub(super) fn resume_if_caught_up(&mut self, client: &Client) {
        if self.thread.presence.session(client).unsent_len() < self.pause_bytes / 2 {
            self.thread.data.send_to_worker(client.worker, ThreadMessage::Look(client.id));
        }
    }
}

#[cold]
fn pause(session: &mut Session, input_len: usize) -> bool {
    // The output of a subscriber doesn't come from its requests, and UNSUBSCRIBE must get through.
    let is_ordinary = session.kind == Kind::Normal && !session.is_peer() && !session.is_subscriber();
    let saves_memory = (1..session.unsent_len()).contains(&input_len);
    if !is_ordinary || !saves_memory || session.blocked.is_some() || session.closing.is_some() {
        return false;
    }
    if let Some(remote) = session.remote_mut() {
        remote.cut_short();
        session.blocked = Some(Blocked::OnLink);
    } else {
        session.is_paced = true;
    }
    true
}
