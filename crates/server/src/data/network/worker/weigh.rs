//! Enforces `maxmemory-clients` on a network thread; see [`crate::data::memory::client_memory`].
//!
//! With `Published::isolates_clients`, the thread also keeps an [`Allowance`] for its clients and links, which `maxmemory` ignores. The
//! thread reports its memory before each command and at the end of a turn. The allowance must cover each buffer by then.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::data::clients::client::Client;
use crate::data::memory::Allowance;
use crate::data::memory::client_memory::{self, STEP};
use crate::data::network::thread::{OnBusyScript, Thread};
use crate::data::network::worker::Worker;
use crate::data::network::worker::output::is_over_hard_limit;
use crate::os::allocator::{self, Allocator, allocated};

/// A thread looks for free pages whenever it has freed this many bytes, or an eighth of the limit for clients if that is more.
const FREED_STEP: u64 = 2 << 20;

/// The memory that a thread's clients use outside of their sessions, and the allowance for all of their memory.
#[derive(Default)]
pub(super) struct Buffers {
    allowance: Allowance,
    link_bytes: usize,
    /// The input whose requests are running.
    pub(super) running_bytes: usize,
    /// At a proxy: the memory of no client that counts for the limit of all.
    shared_bytes: usize,
    /// The bytes that the thread had freed when it last looked for free pages.
    freed_at_look: u64,
}

impl Worker {
    /// Updates the memory that counts for a client, after one of its buffers has grown or shrunk.
    #[inline]
    pub(super) fn weigh_client(&mut self, client: &Arc<Client>) {
        if self.thread.local.published.client_memory.is_some() {
            self.weigh_now(client);
        }
    }

    /// Weighs a client after its input has been read. Returns true if the client was closed to make room: its memory is free
    /// before the next client is read.
    #[inline]
    pub(super) fn close_if_evicted(&mut self, client: &Arc<Client>) -> bool {
        self.weigh_client(client);
        if self.thread.local.published.client_memory.is_none() || !client.is_condemned.load(Ordering::Relaxed) {
            return false;
        }
        self.close(client);
        true
    }

    #[inline(never)]
    fn weigh_now(&mut self, client: &Arc<Client>) {
        if self.thread.local.published.isolates_clients {
            let session = self.thread.presence.session(client);
            // The next sweep finds any other change.
            let is_unchanged = session.buffer_bytes() == session.weighed_buffer_bytes;
            if is_unchanged && !session.write_blocked && !session.parser.is_midway() {
                return;
            }
        }
        self.update_weight(client);
        if self.grown_bytes >= STEP {
            self.evict_clients();
            self.limit_proxy();
        }
    }

    /// As [`Worker::weigh_client`], at a point where no client may be evicted.
    #[inline]
    pub(crate) fn note_weight(&mut self, client: &Client) {
        if self.thread.local.published.isolates_clients {
            self.update_weight(client);
        }
    }

    /// Follows the move of a remote session's output to its link.
    #[inline]
    pub(crate) fn note_passed_to_link(&mut self, remote: &Client, bytes: usize) {
        if bytes >= STEP && self.thread.local.published.isolates_clients {
            self.buffers.link_bytes += bytes;
            self.claim_for_links();
            self.update_weight(remote);
        }
    }

    #[cold]
    fn update_weight(&mut self, client: &Client) {
        let Thread { data, presence, local, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let bytes_before = session.weighed_bytes;
        if is_over_hard_limit(&local.published, &session) {
            // It is closed for its own limit, and no other client on its account. The code that writes to it logs the
            // reason.
            return;
        }
        client_memory::weigh(data, client, &mut session);
        let growth = session.weighed_bytes.saturating_sub(bytes_before);
        // Shared messages are in no client's weight, but the turn must end with a look at the limit.
        self.grown_bytes += growth.max(usize::from(!session.shared.is_empty()));
        if local.published.isolates_clients {
            self.unfinished.grown_bytes += growth;
            self.raise_allowance();
        } else {
            local.meter.used(&data.memory);
        }
    }

    /// Updates the memory that counts for the links.
    #[inline]
    pub(crate) fn weigh_links(&mut self) {
        if self.thread.local.published.isolates_clients {
            self.buffers.link_bytes = self.thread.net.links.heap_bytes();
            self.raise_allowance();
        }
    }

    fn raise_allowance(&mut self) {
        let bytes = self.needed_allowance();
        self.buffers.allowance.raise_to(&self.thread.data.memory, bytes);
    }

    fn needed_allowance(&self) -> u64 {
        let Buffers { link_bytes, running_bytes, .. } = self.buffers;
        let in_sessions = self.thread.local.stats.gauges.client_bytes.get().max(0) as usize;
        // The allocator rounds each size up by at most a quarter.
        (in_sessions + allocated(running_bytes) + link_bytes + link_bytes / 4) as u64
    }

    /// Gives up the part of the allowance that is no longer needed. The thread has just reported its memory.
    #[inline]
    pub(super) fn lower_allowance(&mut self) {
        if !self.buffers.allowance.is_empty() {
            let bytes = if self.thread.local.published.isolates_clients { self.needed_allowance() } else { 0 };
            self.buffers.allowance.lower_to(&self.thread.data.memory, bytes);
            self.return_free_pages();
        }
    }

    /// Keeps a proxy within its memory between two steps of a turn. One message from a link may grow any number of clients.
    #[inline]
    pub(crate) fn limit_proxy(&mut self) {
        if !self.thread.net.links.gateway.is_proxy() {
            return;
        }
        if self.grown_bytes >= STEP {
            self.evict_clients();
        }
        self.return_free_pages();
    }

    /// The allocator keeps free pages for seconds, and the next large buffer may not fit into them.
    #[inline]
    fn return_free_pages(&mut self) {
        let freed = self.thread.local.meter.freed();
        if freed - self.buffers.freed_at_look >= self.purge_step() {
            self.buffers.freed_at_look = freed;
            self.purge_if_tight(0);
        }
    }

    /// The same before a long reply. Other threads' free pages are of no use to it.
    pub(super) fn return_pages_for(&self, reply_bytes: usize) {
        if reply_bytes as u64 >= self.purge_step() {
            self.purge_if_tight(reply_bytes as u64);
        }
    }

    /// Fewer free bytes are not worth a look.
    #[inline]
    fn purge_step(&self) -> u64 {
        FREED_STEP.max(self.thread.data.memory.room.limit() as u64 / 8)
    }

    fn purge_if_tight(&self, coming_bytes: u64) {
        let Thread { data, local, .. } = &self.thread;
        let pages = Allocator::sample();
        let usual_bytes = if data.is_proxy() { 0 } else { local.published.memory.max };
        let allowed_bytes = usual_bytes + data.memory.room.limit() as u64;
        if pages.free >= self.purge_step() && pages.resident + coming_bytes > allowed_bytes {
            allocator::purge();
        }
    }

    /// Takes the memory that belongs to no client of a proxy from the limit for all. It has no copy, so half of it counts.
    pub(crate) fn weigh_shared(&mut self) {
        let Thread { data, local, net, .. } = &self.thread;
        if !net.links.gateway.is_proxy() {
            return;
        }
        let bytes = data.scripts.cache.bytes() as usize / 2;
        let bytes_before = std::mem::replace(&mut self.buffers.shared_bytes, bytes);
        local.stats.gauges.client_bytes.add(bytes as i64 - bytes_before as i64);
        local.stats.gauges.loose_bytes.add(bytes as i64 - bytes_before as i64);
        self.grown_bytes += bytes.saturating_sub(bytes_before);
        self.limit_proxy();
    }

    /// Evicts clients if all clients together hold more than `maxmemory-clients`.
    pub(super) fn evict_clients(&mut self) {
        self.grown_bytes = 0;
        let is_futile = self.evicted_in_vain_at == Some(self.swept_at);
        if is_futile || !client_memory::exceeds(&self.thread.data, &self.thread.local.published) {
            return;
        }
        self.weigh_links();
        let made_room = self.thread.exclusively(OnBusyScript::GiveUp, |parts, everyone| {
            let made_room = client_memory::make_room(parts.data, &parts.local.published, everyone, parts.now);
            // The threads of the victims will lower their allowances.
            parts.local.tell_freed(&parts.data.memory);
            made_room
        });
        // If all remaining clients are protected, try again after the next sweep.
        self.evicted_in_vain_at = match made_room {
            Some(true) => None,
            Some(false) | None => Some(self.swept_at),
        };
    }
}
