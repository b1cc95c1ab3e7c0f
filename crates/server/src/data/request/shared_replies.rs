//! Lets the equal replies of woken clients share their bytes, while they wait for their threads. So do messages for subscribers.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use quorate_gateway::Push;
use quorate_resp::Protocol;

use crate::data::clients::client::Session;
use crate::data::clients::shared_output::Piece;

/// Smaller replies are not worth it.
pub(super) const LARGE_REPLY_BYTES: usize = 1 << 10;
/// The same for the text of a message.
pub const SHARED_MESSAGE_BYTES: usize = 512;
/// A copy is quicker to send. So messages are shared only while a thread's clients have this part of `maxmemory-clients`.
const SHARING_DIVISOR: u64 = 16;
/// Readers of one key differ in their protocol, their COUNT and their other keys.
const REMEMBERED: usize = 32;

#[derive(Default)]
pub struct SharedReplies {
    /// The last different ones that a thread has made, the newest first.
    replies: VecDeque<Weak<Vec<u8>>>,
    /// The same for messages.
    messages: VecDeque<Weak<Piece>>,
}

/// Whether the next message for a client may be shared. `loose_bytes` are those of its thread.
pub fn may_share(limit: Option<u64>, loose_bytes: i64, session: &Session) -> bool {
    let is_pressed = limit.is_some_and(|limit| loose_bytes as u64 > limit / SHARING_DIVISOR);
    let may_wait = session.durability.awaits_disk() || session.durability.held.is_some();
    (is_pressed || !session.shared.is_empty())
        && !may_wait
        && session.invalidation_bytes == 0
        && session.lent.is_empty()
}

impl SharedReplies {
    pub fn share(&mut self, mut reply: Vec<u8>) -> Arc<Vec<u8>> {
        if let Some(equal) = self.replies.iter().filter_map(Weak::upgrade).find(|known| **known == reply) {
            return equal;
        }
        reply.shrink_to_fit();
        let reply = Arc::new(reply);
        self.replies.truncate(REMEMBERED - 1);
        self.replies.push_front(Arc::downgrade(&reply));
        reply
    }

    /// The message in RESP, without its last byte.
    pub fn share_message(&mut self, message: Push<'_>, protocol: Protocol) -> Arc<Piece> {
        let mut bytes = Vec::new();
        message.write(&mut bytes, protocol);
        bytes.pop();
        if let Some(equal) = self.messages.iter().filter_map(Weak::upgrade).find(|known| known.bytes() == bytes) {
            return equal;
        }
        let piece = Piece::new(&bytes);
        self.messages.truncate(REMEMBERED - 1);
        self.messages.push_front(Arc::downgrade(&piece));
        piece
    }
}
