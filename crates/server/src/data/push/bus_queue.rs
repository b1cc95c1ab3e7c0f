//! The messages of clients that wait for the cluster bus.
//!
//! The bus thread also carries the heartbeats, so it takes only a portion at a time. Publishers wait while it is behind
//! (`network/worker/share.rs`).

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use quorate_cluster::packet::Published;

use crate::data::mailbox::ThreadMessage;
use crate::data::state::Data;

/// The bus thread needs about as long for a packet as for this many bytes.
const PACKET_BYTES: usize = 512;
/// A portion ends with this many bytes.
const PORTION_BYTES: usize = 256 << 10;
const FULL_BYTES: usize = 2 << 20;

#[derive(Default)]
pub struct BusQueue {
    messages: Mutex<VecDeque<Published>>,
    /// The sum of their weights. It changes under that lock.
    bytes: AtomicUsize,
    /// The memory of those that have left the queue, and not the process.
    unsent_bytes: AtomicUsize,
}

fn weight(published: &Published) -> usize {
    PACKET_BYTES + published.channel.len() + published.message.len()
}

impl BusQueue {
    /// Returns whether the queue was empty. Then the bus thread must be woken.
    pub fn push(&self, published: Published) -> bool {
        let mut messages = self.messages.lock();
        self.bytes.fetch_add(weight(&published), Ordering::Relaxed);
        messages.push_back(published);
        messages.len() == 1
    }

    pub fn is_empty(&self) -> bool {
        self.messages.lock().is_empty()
    }

    pub fn set_unsent_bytes(&self, bytes: usize) {
        self.unsent_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The memory of all messages for other nodes.
    pub fn heap_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed) + self.unsent_bytes.load(Ordering::Relaxed)
    }

    pub fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) >= FULL_BYTES
    }

    /// Takes the oldest messages, and wakes the network threads if that makes room.
    pub fn take_portion(&self, data: &Data) -> Vec<Published> {
        let mut portion = Vec::new();
        let mut bytes = 0;
        let mut messages = self.messages.lock();
        while bytes < PORTION_BYTES
            && let Some(published) = messages.pop_front()
        {
            bytes += weight(&published);
            portion.push(published);
        }
        let before = self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        drop(messages);
        if before >= FULL_BYTES && before - bytes < FULL_BYTES {
            data.send_to_all(|| ThreadMessage::Room);
        }
        portion
    }
}
