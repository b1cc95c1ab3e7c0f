//! Lets the equal replies of woken clients share their bytes, while they wait for their threads.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

/// Smaller replies are not worth it.
pub(super) const LARGE_REPLY_BYTES: usize = 1 << 10;
/// Readers of one key differ in their protocol, their COUNT and their other keys.
const REMEMBERED: usize = 32;

/// The last different replies that a thread has made, the newest first.
#[derive(Default)]
pub struct SharedReplies(VecDeque<Weak<Vec<u8>>>);

impl SharedReplies {
    pub fn share(&mut self, mut reply: Vec<u8>) -> Arc<Vec<u8>> {
        if let Some(equal) = self.0.iter().filter_map(Weak::upgrade).find(|known| **known == reply) {
            return equal;
        }
        reply.shrink_to_fit();
        let reply = Arc::new(reply);
        self.0.truncate(REMEMBERED - 1);
        self.0.push_front(Arc::downgrade(&reply));
        reply
    }
}
