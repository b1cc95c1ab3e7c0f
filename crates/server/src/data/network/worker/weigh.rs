//! Enforces `maxmemory-clients` on a network thread; see [`crate::data::memory::client_memory`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::data::clients::client::Client;
use crate::data::memory::client_memory::{self, STEP};
use crate::data::network::thread::{OnBusyScript, Thread};
use crate::data::network::worker::Worker;
use crate::data::network::worker::output::is_over_hard_limit;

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

    #[cold]
    fn weigh_now(&mut self, client: &Arc<Client>) {
        let Thread { data, presence, local, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let bytes_before = session.weighed_bytes;
        if is_over_hard_limit(&local.published, &session) {
            // It is closed for its own limit, and no other client on its account. The code that writes to it logs the
            // reason.
            return;
        }
        client_memory::weigh(data, client, &mut session);
        local.meter.used(&data.memory);
        self.grown_bytes += session.weighed_bytes.saturating_sub(bytes_before);
        if self.grown_bytes >= STEP {
            self.evict_clients();
        }
    }

    /// Evicts clients if all clients together hold more than `maxmemory-clients`.
    pub(super) fn evict_clients(&mut self) {
        self.grown_bytes = 0;
        let is_futile = self.evicted_in_vain_at == Some(self.swept_at);
        if is_futile || !client_memory::exceeds(&self.thread.data, &self.thread.local.published) {
            return;
        }
        let made_room = self.thread.exclusively(OnBusyScript::GiveUp, |parts, everyone| {
            client_memory::make_room(parts.data, &parts.local.published, everyone, parts.now)
        });
        // If all remaining clients are protected, try again after the next sweep.
        self.evicted_in_vain_at = match made_room {
            Some(true) => None,
            Some(false) | None => Some(self.swept_at),
        };
    }
}
