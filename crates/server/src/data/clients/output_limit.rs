//! Holds a client to `client-output-buffer-limit` and `maxmemory-clients` while its request runs.
//!
//! Each command gets the length that its buffer may reach, and its writer cuts the reply there (`ReplyWriter::within`). The command,
//! transaction or script still runs to its end. Then the client is closed without a reply, as by Redis. With a profile,
//! a reply that is too large for `maxmemory-clients` becomes an error instead.

use std::sync::atomic::Ordering;

use quorate_resp::Lent;
use quorate_stdx::Now;

use crate::data::clients::client::{Client, Closing, Excess, Kind, Session};
use crate::data::clients::client_list::describe;
use crate::data::clients::registry::Registry;
use crate::data::published::{OutputLimit, Published, Role};
use crate::data::stats::Statistics;
use crate::os::log;

/// Whether the limits for clients apply. Replicas, our primary and other nodes have limits of their own.
#[inline]
pub fn applies(session: &Session) -> bool {
    matches!(session.kind, Kind::Normal | Kind::Monitor) && !session.is_peer()
}

/// The limit of the client's class. Another node has none: it asks for many clients, and a bounded amount for each.
pub fn of_class(published: &Published, session: &Session) -> OutputLimit {
    if session.is_peer() {
        return OutputLimit::default();
    }
    if session.is_subscriber() { published.output_limits.pubsub } else { published.output_limits.normal }
}

/// Most bytes of output that may be pending for a client; `usize::MAX` without a limit.
#[inline]
pub fn most_pending(published: &Published, session: &Session) -> usize {
    if !applies(session) {
        usize::MAX
    } else if session.is_subscriber() {
        let memory = if session.no_evict { None } else { published.client_memory };
        of_class(published, session).at_once(memory)
    } else {
        published.most_pending.of(session.no_evict)
    }
}

/// The length that a client's buffer may reach, in bytes.
#[inline]
pub fn of(published: &Published, session: &Session) -> usize {
    most_pending(published, session).min(session.claim.reply_limit).saturating_add(session.sent_len)
}

/// The same if [`Session::suits_short_path`] is known to hold.
#[inline(always)]
pub fn of_plain_client(published: &Published, session: &Session) -> usize {
    published.most_pending.of(session.no_evict).saturating_add(session.sent_len)
}

/// The limit for the memory of clients, as an operator sets it.
pub fn name_of_limit(published: &Published) -> &'static str {
    if published.role == Role::Proxy { "--max-memory of the proxy" } else { "maxmemory-clients" }
}

/// The error in place of a reply that has exceeded `limit`; `None` if its client must be closed.
pub fn error_for_cut(published: &Published, limit: usize) -> Option<Vec<u8>> {
    let is_for_memory = published.isolates_clients && published.longest_reply() == Some(limit as u64);
    if !is_for_memory || published.output_limits.normal.at_once(None) == limit {
        return None;
    }
    let name = name_of_limit(published);
    Some(
        format!("-ERR The request has run, but its reply is too large for {name}, which allows {limit} bytes\r\n")
            .into(),
    )
}

/// Removes a reply that was cut, and begins at `start`. Its request waits for room, or gets an error, or its client is closed.
#[cold]
pub fn replace_cut(published: &Published, session: &mut Session, start: usize) {
    let limit = most_pending(published, session);
    // Pushes may be lost with the reply. And errors must not pile up for a client that doesn't read.
    let may_go_on =
        session.tracking.is_none() && !session.is_subscriber() && start.saturating_sub(session.sent_len) <= limit / 2;
    session.claim.is_cut = session.claim.reply_limit < limit;
    let error = if may_go_on { error_for_cut(published, limit) } else { None };
    if !session.claim.is_cut && error.is_none() {
        on_cut(session, start);
        return;
    }
    session.out.truncate(start);
    session.out.shrink_to_fit();
    if let (false, Some(error)) = (session.claim.is_cut, error) {
        session.out.extend_from_slice(&error);
    }
}

/// Marks a client whose reply was cut for closing. Frees its output behind the first `kept_len` bytes, of which none is sent.
#[cold]
pub fn on_cut(session: &mut Session, kept_len: usize) {
    session.lent = Lent::default();
    session.out.truncate(kept_len.max(session.sent_len));
    session.out.shrink_to_fit();
    session.closing = Some(Closing::Now);
    session.output_excess = Excess::Fatal;
}

/// Counts and logs a client that is closed for its output.
#[cold]
pub fn report(
    clients: &Registry,
    published: &Published,
    stats: &Statistics,
    client: &Client,
    session: &Session,
    now: Now,
) {
    let unknown_request_len = 0;
    let described = describe(client, session, now, unknown_request_len);
    let was_cut = session.closing == Some(Closing::Now);
    let class_limit = of_class(published, session).at_once(None);
    let is_memory_stricter = most_pending(published, session) < class_limit;
    if was_cut && is_memory_stricter {
        clients.evicted.fetch_add(1, Ordering::Relaxed);
        log::notice(&format!("Evicting client: {described}"));
    } else {
        stats.output_overflows.add(1);
        log::warning(&format!(
            "Client {described} scheduled to be closed ASAP for overcoming of output buffer limits."
        ));
    }
}
