//! `maxmemory-clients`: closes connections when all clients together hold too much memory, the largest first.
//! With [`Published::isolates_clients`], clients that have stalled go before all others, and nodes and small clients stay.
//!
//! Each network thread keeps the sum of its own clients' memory. It compares the sum of all threads with the limit when
//! its own has grown by [`STEP`], and at the end of each turn in which it has grown at all. Without the directive, the
//! sums are only updated for INFO.
//!
//! Only a thread with exclusive access may evict clients, because it reads all their sessions. It frees their buffers
//! at once. The owning threads close the connections when they continue.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_resp::RequestParser;
use quorate_stdx::Now;

use crate::data::clients::client::{Client, Closing, Excess, Session, allocated};
use crate::data::clients::client_list::describe;
use crate::data::clients::output_limit;
use crate::data::clients::sessions::Everyone;
use crate::data::clients::transaction::Queued;
use crate::data::mailbox::ThreadMessage;
use crate::data::published::Published;
use crate::data::state::Data;
use crate::os::log;

/// Growth of a thread's clients after which it compares the sum of all with the limit, bytes.
pub const STEP: usize = 16 << 10;

/// A client with at most this many bytes is not to blame for a lack of memory.
const SMALL_BYTES: usize = 64 << 10;
/// Estimated memory of a TLS session, in bytes.
const TLS_BYTES: usize = 12 << 10;
/// Encrypted output that may wait for a full socket, in bytes.
const TLS_UNSENT_BYTES: usize = 80 << 10;
/// Estimated memory of a channel in the table of all subscribers, in bytes.
const CHANNEL_BYTES: usize = 128;
/// Time without progress after which a client has stalled.
pub const STALLED_AFTER: Duration = Duration::from_secs(1);

/// Whether the client has stopped reading its replies, or has stopped within a request or a transaction.
pub fn has_stalled(session: &Session, now: Now) -> bool {
    let traffic = &session.traffic;
    let was_served = traffic.bytes_out != traffic.swept_bytes_out || now.mono.since(traffic.served_at) < STALLED_AFTER;
    if was_served || session.remote().is_some() {
        return false;
    }
    let is_midway = !session.input.is_empty() || session.transaction.is_some();
    session.write_blocked || (is_midway && now.mono.since(session.active_at) >= STALLED_AFTER)
}

/// Whether the client may be closed to make room.
fn is_evictable(client: &Client, session: &Session) -> bool {
    output_limit::applies(session)
        && (!session.no_evict || is_at_proxy(session))
        && session.closing != Some(Closing::Now)
        && !client.is_condemned.load(Ordering::Acquire)
}

/// A proxy spares no client, because its buffers are all of its memory.
fn is_at_proxy(session: &Session) -> bool {
    session.client_session().is_some_and(|client| client.is_proxied())
}

/// Memory of all clients as last reported by their threads, bytes.
pub fn held(data: &Data) -> u64 {
    u64::try_from(data.sum(|stats| stats.gauges.client_bytes.get())).unwrap_or(0)
}

pub fn exceeds(data: &Data, published: &Published) -> bool {
    published.client_memory.is_some_and(|limit| held(data) > limit)
}

struct Victim<'a> {
    client: &'a Arc<Client>,
    goes_first: bool,
    bytes: usize,
}

/// Frees empty buffers, and closes clients until the others fit the limit. Returns whether that was possible.
pub fn make_room(data: &Data, published: &Published, everyone: &mut Everyone<'_, '_>, now: Now) -> bool {
    let Some(limit) = published.client_memory else { return true };
    let clients = data.clients.all();
    let mut victims = Vec::new();
    for client in &clients {
        let mut session = everyone.session(client);
        session.release_empty_buffers();
        weigh(data, client, &mut session);
        let bytes = session.weighed_bytes;
        let is_harmless = (bytes <= SMALL_BYTES && !is_at_proxy(&session)) || session.is_superuser();
        let is_spared = published.isolates_clients && is_harmless;
        if is_evictable(client, &session) && !is_spared {
            let goes_first = published.isolates_clients && has_stalled(&session, now);
            victims.push(Victim { client, goes_first, bytes });
        }
    }
    victims.sort_by_key(|victim| std::cmp::Reverse((victim.goes_first, victim.bytes)));
    for Victim { client, .. } in victims {
        if held(data) <= limit {
            return true;
        }
        evict(data, client, &mut everyone.session(client), now);
    }
    held(data) <= limit
}

fn evict(data: &Data, client: &Arc<Client>, session: &mut Session, now: Now) {
    if session.remote().is_some() {
        // Its thread reports this, also to the gateway, which would otherwise repeat the request.
        session.output_excess = Excess::Fatal;
    } else {
        log::notice(&format!("Evicting client: {}", describe(client, session, now, 0)));
        data.clients.evicted.fetch_add(1, Ordering::Relaxed);
    }
    session.closing = Some(Closing::Now);
    session.discard_output();
    // The task of a client session refers to its requests, and may end before the client session is closed.
    if session.client_session().is_none_or(|client| client.is_idle()) {
        session.input = Vec::new();
        session.transaction = None;
    }
    session.parser = RequestParser::default();
    weigh(data, client, session);
    client.condemn();
    session.socket.shut();
    // Remove it from the list now, before its thread has closed it.
    data.clients.remove(client.id);
    data.send_to_worker(client.worker, ThreadMessage::Look(client.id));
}

/// Updates the client's weight and the sum of its thread. Called by that thread, or by one with exclusive access.
pub fn weigh(data: &Data, client: &Client, session: &mut Session) {
    let Some(worker) = data.workers.get().and_then(|workers| workers.get(client.worker)) else { return };
    let weight = if output_limit::applies(session) && session.closing != Some(Closing::Now) {
        session.heap_bytes() + hidden_bytes(session)
    } else {
        0
    };
    worker.stats.gauges.client_bytes.add(weight as i64 - session.weighed_bytes as i64);
    session.weighed_bytes = weight;
    session.weighed_buffer_bytes = session.buffer_bytes();
}

/// Memory of a client that CLIENT LIST doesn't show, in bytes.
fn hidden_bytes(session: &Session) -> usize {
    let mut bytes = 0;
    if session.socket.is_encrypted() {
        bytes += TLS_BYTES;
        if session.write_blocked {
            bytes += TLS_UNSENT_BYTES;
        }
    }
    if let Some(transaction) = &session.transaction {
        let unused_places = transaction.queue.capacity() - transaction.queue.len();
        // The allocator rounds each size up by at most a quarter.
        bytes += unused_places * size_of::<Queued>() * 5 / 4 + transaction.bytes / 4;
    }
    if let Some(client_session) = session.client_session()
        && client_session.held_bytes() > 0
    {
        bytes += allocated(client_session.held_bytes());
    }
    if let Some(client_session) = session.client_session()
        && client_session.is_proxied()
    {
        bytes += client_session.further_bytes() + copied_bytes(session);
    }
    bytes
}

/// The parts of a session of which a proxy makes a further copy, in bytes.
fn copied_bytes(session: &Session) -> usize {
    let queued = session.transaction.as_ref().map_or(0, |transaction| transaction.bytes);
    let subscribed = session.subscriptions.name_bytes() + session.subscriptions.len() * CHANNEL_BYTES;
    queued + subscribed + session.parser.heap_bytes()
}
