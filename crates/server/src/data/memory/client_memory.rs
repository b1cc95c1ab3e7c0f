//! `maxmemory-clients`: closes connections when all clients together hold too much memory, the largest first.
//!
//! With [`Published::isolates_clients`], requests and replies wait for room instead (`room.rs`). Only the *loose* memory of clients can
//! close them then, such as messages that a subscriber hasn't read. Clients that have stalled go first, and nodes and small clients stay.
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

use crate::data::clients::claim::{Account, FREE_BYTES, Holdings, SMALL_BYTES, Side};
use crate::data::clients::client::{Blocked, Client, Closing, Excess, Kind, Session};
use crate::data::clients::client_list::describe;
use crate::data::clients::output_limit;
use crate::data::clients::sessions::Everyone;
use crate::data::clients::shared_output;
use crate::data::clients::transaction::Queued;
use crate::data::mailbox::ThreadMessage;
use crate::data::published::Published;
use crate::data::state::Data;
use crate::data::stats::Gauges;
use crate::os::allocator::allocated;
use crate::os::log;

/// Growth of a thread's clients after which it compares the sum of all with the limit, bytes.
pub const STEP: usize = 16 << 10;

/// Estimated memory of a TLS session, in bytes.
const TLS_BYTES: usize = 12 << 10;
/// Encrypted output that may wait for a full socket, in bytes.
const TLS_UNSENT_BYTES: usize = 80 << 10;
/// Estimated memory of a channel in the table of all subscribers, in bytes.
const CHANNEL_BYTES: usize = 128;
/// Time without progress after which a client has stalled.
pub const STALLED_AFTER: Duration = Duration::from_secs(3);

/// Whether the client has stopped reading.
fn has_stalled(session: &Session, now: Now) -> bool {
    let traffic = &session.traffic;
    let was_served = traffic.bytes_out != traffic.swept_bytes_out || now.mono.since(traffic.served_at) < STALLED_AFTER;
    !was_served && session.remote().is_none() && session.write_blocked
}

/// Whether the client's requests and replies need room. Nodes and Sentinels never wait, because failovers depend on them.
#[inline]
pub fn may_wait_for_room(published: &Published, session: &Session) -> bool {
    published.isolates_clients && is_governed(session)
}

fn is_governed(session: &Session) -> bool {
    let is_exempt = session.is_peer() || session.is_superuser() || session.is_observer || session.no_evict;
    session.kind == Kind::Normal && (!is_exempt || is_at_proxy(session))
}

/// Whether its output grows without its requests.
pub fn gets_pushes(session: &Session) -> bool {
    session.is_subscriber() || session.tracking.is_some()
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
    let Some(limit) = published.client_memory else { return false };
    if !published.isolates_clients {
        return held(data) > limit;
    }
    let claimed = (data.memory.room.held_bytes() as u64).min(limit / 2);
    let loose = data.sum(|stats| stats.gauges.loose_bytes.get()) + shared_output::heap_bytes() as i64;
    loose > (limit - claimed) as i64
}

/// Gives the threads a turn whose clients have got room.
#[cold]
pub fn wake_line(data: &Data) {
    for turn in data.memory.room.turns() {
        data.send_to_worker(turn.worker, ThreadMessage::Room);
    }
}

struct Victim<'a> {
    client: &'a Arc<Client>,
    goes_first: bool,
    bytes: usize,
}

/// Frees empty buffers, and closes clients until the others fit the limit. Returns whether that was possible.
pub fn make_room(data: &Data, published: &Published, everyone: &mut Everyone<'_, '_>, now: Now) -> bool {
    if published.client_memory.is_none() {
        return true;
    }
    let clients = data.clients.all();
    let mut victims = Vec::new();
    for client in &clients {
        let mut session = everyone.session(client);
        session.release_empty_buffers();
        weigh(data, client, &mut session);
        let bytes = session.loose_bytes + session.shared.len();
        let is_small = bytes <= SMALL_BYTES + tls_bytes(&session);
        let is_harmless = (is_small && !(is_at_proxy(&session) && gets_pushes(&session))) || session.is_superuser();
        let is_spared = published.isolates_clients && is_harmless;
        if is_evictable(client, &session) && !is_spared {
            let goes_first = published.isolates_clients && has_stalled(&session, now);
            victims.push(Victim { client, goes_first, bytes });
        }
    }
    victims.sort_by_key(|victim| std::cmp::Reverse((victim.goes_first, victim.bytes)));
    for Victim { client, .. } in victims {
        if !exceeds(data, published) {
            return true;
        }
        evict(data, client, &mut everyone.session(client), now);
    }
    !exceeds(data, published)
}

/// Frees the buffers of a client. Its thread closes it.
pub fn evict(data: &Data, client: &Arc<Client>, session: &mut Session, now: Now) {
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
    let mut loose_bytes = weight;
    let mut holdings = Holdings::default();
    if weight > 0 && data.memory.room.limit() > 0 && is_governed(session) {
        loose_bytes = weight.saturating_sub(governed_bytes(session));
        holdings = holdings_of(session);
    }
    let gauges = &worker.stats.gauges;
    gauges.client_bytes.add(weight as i64 - session.weighed_bytes as i64);
    gauges.loose_bytes.add(loose_bytes as i64 - session.loose_bytes as i64);
    session.weighed_bytes = weight;
    session.loose_bytes = loose_bytes;
    session.weighed_buffer_bytes = session.buffer_bytes();
    if holdings != session.claim.holdings {
        hold(data, session, holdings);
    }
    let dependent = dependent_part(session);
    if dependent != session.claim.dependent {
        data.memory.room.change_dependent(&mut session.claim.dependent, dependent);
    }
}

fn dependent_part(session: &Session) -> Holdings {
    let holdings = session.claim.holdings;
    let mut dependent = Holdings::default();
    if session.client_session().is_some() && matches!(session.blocked, Some(Blocked::OnLink)) {
        dependent[Account::LargeRequests] = holdings[Account::LargeRequests];
    }
    if has_part_of_reply(session) {
        dependent[Account::LargeReplies] = holdings[Account::LargeReplies];
    }
    dependent
}

/// Whether it holds room for the reply of one shard, and waits for those of others. These must not wait for that room.
pub fn has_part_of_reply(session: &Session) -> bool {
    gathered_bytes(session) > FREE_BYTES && !gets_pushes(session)
}

#[cold]
fn hold(data: &Data, session: &mut Session, holdings: Holdings) {
    let room = &data.memory.room;
    let has_freed = room.change(&mut session.claim.holdings, holdings);
    if session.claim.is_waiting() {
        room.note_holdings(&session.claim);
    }
    if has_freed {
        wake_line(data);
    }
}

/// Takes a client out of all sums, because it leaves its thread.
pub fn forget(data: &Data, gauges: &Gauges, session: &mut Session) {
    gauges.client_bytes.add(-(session.weighed_bytes as i64));
    gauges.loose_bytes.add(-(session.loose_bytes as i64));
    session.weighed_bytes = 0;
    session.loose_bytes = 0;
    session.claim.reserved_reply_bytes = 0;
    data.memory.room.return_ticket(&mut session.claim);
    data.memory.room.change_dependent(&mut session.claim.dependent, Holdings::default());
    hold(data, session, Holdings::default());
}

fn holdings_of(session: &Session) -> Holdings {
    let mut holdings = Holdings::default();
    let spanning_bytes = if session.spanning.is_some() { session.claim.spanning_bytes } else { 0 };
    let requests = session.input.capacity().max(spanning_bytes) + session.claim.running_bytes + queued_bytes(session);
    if requests > FREE_BYTES && !may_wait_forever(session) {
        holdings[Account::of(Side::Requests, requests)] = requests;
    }
    let reserved = session.claim.reserved_reply_bytes;
    let replies = reserved.max(session.out.capacity() + gathered_bytes(session));
    if replies > FREE_BYTES && !gets_pushes(session) {
        let len = session.out.len() + gathered_bytes(session);
        let account = if reserved > 0 { Account::LargeReplies } else { Account::of(Side::Replies, len) };
        holdings[account] = replies;
    }
    holdings
}

/// No other client may depend on the room of such a client. Its input no longer grows.
fn may_wait_forever(session: &Session) -> bool {
    let waits_here =
        matches!(session.blocked, Some(Blocked::OnKeys { .. } | Blocked::OnAnswer)) && session.spanning.is_none();
    waits_here
        || !session.awaited_request().is_empty()
        || session.client_session().is_some_and(|client| client.is_blocked())
}

/// The part of a client's weight that waits for room, in bytes.
fn governed_bytes(session: &Session) -> usize {
    let requests = allocated(session.input.capacity()) + queued_bytes(session) + session.parser.heap_bytes();
    if gets_pushes(session) {
        return requests;
    }
    requests + allocated(session.out.capacity()) + allocated(gathered_bytes(session))
}

/// The memory of a client's transaction, in bytes.
pub fn queued_bytes(session: &Session) -> usize {
    let Some(transaction) = &session.transaction else { return 0 };
    let unused_places = transaction.queue.capacity() - transaction.queue.len();
    // The allocator rounds each size up by at most a quarter.
    let bytes = (transaction.bytes + unused_places * size_of::<Queued>()) * 5 / 4;
    // A proxy makes a further copy.
    if is_at_proxy(session) { bytes + transaction.bytes } else { bytes }
}

/// The memory of replies and messages that wait at a gateway for earlier ones, in bytes.
fn gathered_bytes(session: &Session) -> usize {
    session.client_session().map_or(0, |client| client.held_bytes())
}

fn tls_bytes(session: &Session) -> usize {
    match (session.socket.is_encrypted(), session.write_blocked) {
        (false, _) => 0,
        (true, false) => TLS_BYTES,
        (true, true) => TLS_BYTES + TLS_UNSENT_BYTES,
    }
}

/// Memory of a client that CLIENT LIST doesn't show, in bytes.
fn hidden_bytes(session: &Session) -> usize {
    let shown_of_queue = session.transaction.as_ref().map_or(0, |transaction| transaction.bytes);
    let mut bytes = tls_bytes(session) + queued_bytes(session) - shown_of_queue + allocated(gathered_bytes(session));
    if let Some(client_session) = session.client_session()
        && client_session.is_proxied()
    {
        let subscribed = session.subscriptions.name_bytes() + session.subscriptions.len() * CHANNEL_BYTES;
        bytes += client_session.further_bytes() + subscribed;
    }
    bytes
}
