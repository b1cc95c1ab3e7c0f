//! `maxmemory-clients`: closes connections when all clients together hold too much memory, the largest first.
//!
//! Each network thread keeps the sum of its own clients' memory. It compares the sum of all threads with the limit when
//! its own has grown by [`STEP`], and at the end of each turn in which it has grown at all. Without the directive, the
//! sums are only updated for INFO.
//!
//! Only a thread with exclusive access may evict clients, because it reads all their sessions. It frees their buffers
//! at once. The owning threads close the connections when they continue.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_resp::RequestParser;
use quorate_stdx::Now;

use crate::data::clients::client::{Client, Closing, Session};
use crate::data::clients::client_list::describe;
use crate::data::clients::output_limit;
use crate::data::clients::sessions::Everyone;
use crate::data::mail::Mail;
use crate::data::published::Published;
use crate::data::state::Data;
use crate::os::log;

/// Growth of a thread's clients after which it compares the sum of all with the limit, bytes.
pub const STEP: usize = 16 << 10;

/// Whether the client may be closed to make room.
fn is_evictable(client: &Client, session: &Session) -> bool {
    output_limit::applies(session)
        && !session.no_evict
        && session.closing.is_none()
        && !client.is_condemned.load(Ordering::Acquire)
}

/// Memory of all clients as last reported by their threads, bytes.
pub fn held(data: &Data) -> u64 {
    u64::try_from(data.sum(|stats| stats.gauges.client_bytes.get())).unwrap_or(0)
}

pub fn exceeds(data: &Data, published: &Published) -> bool {
    published.client_memory.is_some_and(|limit| held(data) > limit)
}

/// Closes clients until the others fit the limit. Returns whether that was possible.
pub fn make_room(data: &Data, published: &Published, everyone: &mut Everyone<'_, '_>, now: Now) -> bool {
    let Some(limit) = published.client_memory else { return true };
    let clients = data.clients.all();
    let mut victims = Vec::new();
    for client in &clients {
        let mut session = everyone.session(client);
        weigh(data, client, &mut session);
        if is_evictable(client, &session) {
            victims.push((session.weighed_bytes, client));
        }
    }
    victims.sort_by_key(|(weight, _)| std::cmp::Reverse(*weight));
    for (_, client) in victims {
        if held(data) <= limit {
            return true;
        }
        evict(data, client, &mut everyone.session(client), now);
    }
    held(data) <= limit
}

fn evict(data: &Data, client: &Arc<Client>, session: &mut Session, now: Now) {
    log::notice(&format!("Evicting client: {}", describe(client, session, now, 0)));
    session.closing = Some(Closing::Now);
    session.discard_output();
    session.input = Vec::new();
    session.parser = RequestParser::default();
    weigh(data, client, session);
    client.condemn();
    session.socket.shut();
    data.clients.evicted.fetch_add(1, Ordering::Relaxed);
    // Remove it from the list now, before its thread has closed it.
    data.clients.remove(client.id);
    data.mail(client.worker, Mail::Look(client.id));
}

/// Updates the client's weight and the sum of its thread. Called by that thread, or by one with exclusive access.
pub fn weigh(data: &Data, client: &Client, session: &mut Session) {
    let Some(worker) = data.workers.get().and_then(|workers| workers.get(client.worker)) else { return };
    let weight =
        if output_limit::applies(session) && session.closing != Some(Closing::Now) { session.heap_bytes() } else { 0 };
    worker.stats.gauges.client_bytes.add(weight as i64 - session.weighed_bytes as i64);
    session.weighed_bytes = weight;
}
