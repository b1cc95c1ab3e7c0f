//! The input that a network thread has read from several clients and not run yet. `worker/inbox.rs` fills and runs it.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::data::clients::client::{Client, PeerSide};
use crate::data::clients::sessions::Neighbours;

/// Size of the inbox, bytes.
pub(super) const INBOX_BYTES: usize = 256 << 10;

/// Input of a group of clients that was not run yet.
pub(crate) struct Inbox {
    /// Shared only while a group is run, so that the group stays reachable meanwhile.
    pub(super) buffer: Arc<[u8]>,
    pub(super) filled_len: usize,
    pub(super) arrivals: VecDeque<Arrival>,
}

/// The input of one client.
pub(super) struct Arrival {
    pub(super) client: Arc<Client>,
    /// Its range in the buffer.
    pub(super) from: usize,
    pub(super) to: usize,
    /// Number of requests found ahead in the group, up to and including this client's.
    pub(super) foreseen_count: usize,
    /// The socket must be read again: it may hold more bytes, or the end of the connection.
    pub(super) must_read_again: bool,
    pub(super) side: PeerSide,
}

impl Inbox {
    pub(crate) fn new() -> Inbox {
        Inbox { buffer: vec![0; INBOX_BYTES].into(), filled_len: 0, arrivals: VecDeque::new() }
    }

    /// Moves input that was not run to the clients' own buffers. They are served from there while a busy script blocks
    /// the thread.
    #[cold]
    pub(crate) fn put_back(&mut self, clients: &mut Neighbours<'_>) {
        for arrival in &self.arrivals {
            let Some(mut session) = clients.session(&arrival.client) else { continue };
            if std::mem::take(&mut session.has_input_in_inbox) {
                session.input.extend_from_slice(&self.buffer[arrival.from..arrival.to]);
            }
        }
    }
}
