//! Gives each client a share of a turn, so that a long pipeline stops neither other clients nor links and acknowledgements.
//!
//! A client that has used its share is *unfinished*. Its further requests stay in its buffer and its socket until the next turn, or
//! until its held replies are sent. So with durable writes, it has at most one share in the log ahead of other writes.
//!
//! With a profile, many shares together are bounded too. A client waits before its share in these cases:
//!
//! - The replies to many others have not left. None is large enough to be evicted, but together they could exceed `memory-limit`.
//! - Its input is large, and the members have yet to commit much of the log. All later writes would wait for that.
//! - It publishes, and the cluster bus is behind with earlier messages.

use std::sync::Arc;

use crate::data::clients::client::{Blocked, Client, Kind, PeerSide, Session};
use crate::data::forward::links::Links;
use crate::data::network::thread::Thread;
use crate::data::network::worker::{READ_BYTES, Worker};
use crate::data::published::Role;
use crate::data::request::call::Local;
use crate::data::state::Data;

/// A share ends after two laps of this length. With only one, a thread that loses its processor would split short pipelines, too.
const LAP_NANOS: u64 = 2_500_000;
/// A split costs the client another turn and another commit. So the last lap is up to [`STRETCH`] times as long, until it has this many
/// requests.
const SHORT_PIPELINE: u64 = 16;
const STRETCH: u64 = 8;
/// A share also ends when this much input was read.
const READ_BYTES_MAX: usize = 1 << 20;
/// Unfinished clients divide these limits among them, down to this part.
const MOST_PARTS: usize = 16;
/// Clients wait once their buffers have grown by this many bytes in one turn. A remote session also waits while its link has this much
/// unsent.
pub(super) const BACKLOG_BYTES: usize = 2 << 20;
/// An input of at least [`READ_BYTES`] waits while more of the log than this is not committed.
const UNCOMMITTED_BYTES: u64 = 8 << 20;

/// The time of the client that is being served. Its clock is the duration of the thread's commands.
#[derive(Default)]
pub(super) struct Share {
    lap_began_at: i64,
    /// The lap lasts at least this many nanoseconds.
    checks_after: u64,
    /// The number of the client's commands when the last lap began; `None` in the first one.
    last_lap_from: Option<u64>,
}

#[derive(Default)]
pub(super) struct Unfinished {
    pub(super) clients: Vec<Arc<Client>>,
    /// One of them waits for nothing but the next turn.
    pub(super) is_any_ready: bool,
    /// The growth of all clients' buffers in this turn, in bytes.
    pub(super) grown_bytes: usize,
}

impl Unfinished {
    fn parts(&self) -> usize {
        self.clients.len().clamp(1, MOST_PARTS)
    }

    pub(super) fn read_bytes_max(&self) -> usize {
        READ_BYTES_MAX / self.parts()
    }
}

impl Worker {
    #[inline]
    pub(super) fn begin_share(&mut self) {
        let lap_began_at = self.thread.local.stats.command_nanos.get();
        self.share = Share { lap_began_at, checks_after: LAP_NANOS / MOST_PARTS as u64, last_lap_from: None };
    }

    /// CONFIG RESETSTAT merely ends a lap.
    #[inline]
    fn lap_nanos(&self) -> u64 {
        (self.thread.local.stats.command_nanos.get() - self.share.lap_began_at).cast_unsigned()
    }

    #[inline]
    pub(super) fn may_lap_be_over(&self) -> bool {
        self.lap_nanos() > self.share.checks_after
    }

    /// Returns whether the client's next requests must wait. They have `input_len` bytes.
    #[cold]
    pub(super) fn check_lap(&mut self, client: &Arc<Client>, input_len: usize) -> bool {
        // A client that was blocked may have a huge input, which is moved after each share. A nanosecond a byte outweighs that.
        let length = (LAP_NANOS / self.unfinished.parts() as u64).max(input_len as u64);
        if self.lap_nanos() <= length {
            self.share.checks_after = length;
            return false;
        }
        let command_count = self.thread.presence.session(client).command_count;
        let Some(count_before) = self.share.last_lap_from else {
            self.begin_share();
            self.share.last_lap_from = Some(command_count);
            return false;
        };
        if command_count < count_before + SHORT_PIPELINE && self.lap_nanos() <= STRETCH * length {
            return false;
        }
        self.begin_share();
        self.try_end_share(client, PeerSide::Open)
    }

    /// Returns whether a client must wait before its first request. Its input has `input_len` bytes.
    #[inline]
    pub(super) fn defer_share(&mut self, client: &Arc<Client>, input_len: usize) -> bool {
        let lacks_room = !self.has_room_for_share() || self.awaits_room(client, input_len);
        let is_blocked = self.thread.presence.session(client).blocked.is_some();
        lacks_room && !is_blocked && self.try_end_share(client, PeerSide::Open)
    }

    /// Whether the work of earlier shares must get further first. The thread is woken when it has.
    #[inline]
    fn awaits_room(&mut self, client: &Client, input_len: usize) -> bool {
        let Thread { data, presence, local, net, .. } = &mut self.thread;
        let session = presence.session(client);
        let awaits_bus = session.has_published && data.pubsub.bus_queue.is_full();
        let awaits_commit = input_len >= READ_BYTES && awaits_commit(data, local);
        awaits_bus || awaits_commit || awaits_link(&net.links, &session)
    }

    fn may_go_on(&mut self, client: &Client) -> bool {
        let isolates_clients = self.thread.local.published.isolates_clients;
        let session = self.thread.presence.session(client);
        let input_len = session.input.len();
        let must_wait = is_held(&session) || (isolates_clients && self.awaits_room(client, input_len));
        !must_wait
    }

    /// Leaves a client until a later turn. Returns false for the connection of another node, which many clients may wait for.
    #[cold]
    pub(super) fn try_end_share(&mut self, client: &Arc<Client>, side: PeerSide) -> bool {
        let mut session = self.thread.presence.session(client);
        if session.kind != Kind::Normal || session.is_peer() {
            return false;
        }
        if session.unfinished.is_none() {
            self.unfinished.clients.push(Arc::clone(client));
        }
        if session.unfinished != Some(PeerSide::Closed) {
            session.unfinished = Some(side);
        }
        true
    }

    /// Gives up to `count` unfinished clients their next share, in their order.
    #[cold]
    pub(super) fn serve_unfinished(&mut self, count: usize) {
        // New requests must not use up all room in each turn.
        self.unfinished.grown_bytes = 0;
        let mut served_count = 0;
        while served_count < count && self.has_room_for_share() {
            let client = Arc::clone(&self.unfinished.clients[served_count]);
            served_count += 1;
            if !self.thread.net.clients.contains(client.id) {
                continue;
            }
            if !self.may_go_on(&client) {
                self.unfinished.clients.push(client);
                continue;
            }
            let mut session = self.thread.presence.session(&client);
            let Some(side) = session.unfinished.take() else { continue };
            if session.is_set_aside {
                continue;
            }
            session.active_at = self.thread.now.mono;
            let has_socket = session.remote().is_none();
            self.resume_requests(&client);
            if has_socket && self.thread.net.clients.contains(client.id) {
                self.read_within_share(&client, side);
            }
            self.thread.yield_and_refresh();
        }
        self.unfinished.clients.drain(..served_count);
        self.unfinished.is_any_ready = false;
    }

    pub(super) fn has_room_for_share(&self) -> bool {
        self.unfinished.grown_bytes <= BACKLOG_BYTES
    }

    /// Decides at the end of a turn whether the thread may sleep.
    #[cold]
    pub(super) fn note_ready_clients(&mut self) {
        let mut clients = std::mem::take(&mut self.unfinished.clients);
        clients.retain(|client| self.thread.net.clients.contains(client.id));
        self.unfinished.is_any_ready = clients.iter().any(|client| self.may_go_on(client));
        self.unfinished.clients = clients;
    }
}

/// Whether much of the log is not committed. A request that would be refused doesn't wait for that.
#[cold]
fn awaits_commit(data: &Data, local: &Local) -> bool {
    let commit_point = &data.commit_point;
    let is_behind = || {
        let committed = commit_point.committed_offset();
        committed.is_some_and(|upto| data.replog.end().0.saturating_sub(upto.0) > UNCOMMITTED_BYTES)
    };
    if !commit_point.is_on() || local.published.role != Role::Primary || !is_behind() {
        return false;
    }
    commit_point.add_waiting_worker(local.worker);
    // A commit may have come before this thread was on the list.
    let is_refused = || commit_point.refusal(data).is_some() || commit_point.missing_copy(data).is_some();
    // The gates refuse nothing until the hold is published.
    is_behind() && !(local.published.held && is_refused())
}

/// Whether this is a remote session whose link has many earlier replies to send.
fn awaits_link(links: &Links, session: &Session) -> bool {
    let outbox = session.remote().and_then(|remote| links.primary.outbox(remote.link()));
    outbox.is_some_and(|outbox| outbox.has_replies_of(BACKLOG_BYTES))
}

pub(super) fn is_held(session: &Session) -> bool {
    matches!(session.blocked, Some(Blocked::OnDisk))
}
