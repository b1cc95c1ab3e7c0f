//! Gives each client a share of a turn, so that a long pipeline stops neither other clients nor links and acknowledgements.
//!
//! A client that has used its share is *unfinished*. Its further requests stay in its buffer and its socket until the next turn, or
//! until its held replies are sent. So with durable writes, it has at most one share in the log ahead of other writes.
//!
//! With a profile, a client also waits while the replies to many others have not left. None of these is large enough to be evicted,
//! but together they could exceed `memory-limit`.

use std::sync::Arc;

use crate::data::clients::client::{Blocked, Client, Kind, PeerSide, Session};
use crate::data::forward::links::Links;
use crate::data::network::worker::Worker;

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
/// Clients wait once their buffers have grown by this many bytes in one turn. A guest also waits while its link has this much unsent.
const BACKLOG_BYTES: usize = 2 << 20;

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

    /// Returns whether a client must wait before its first request, until other replies have left.
    #[inline]
    pub(super) fn defer_share(&mut self, client: &Arc<Client>) -> bool {
        let has_room = self.has_room_for_share();
        let session = self.thread.presence.session(client);
        let lacks_room = !has_room || awaits_link(&self.thread.net.links, &session);
        lacks_room && session.blocked.is_none() && self.try_end_share(client, PeerSide::Open)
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
            let mut session = self.thread.presence.session(&client);
            if is_held(&session) || awaits_link(&self.thread.net.links, &session) {
                self.unfinished.clients.push(client);
                continue;
            }
            let Some(side) = session.unfinished.take() else { continue };
            if session.is_set_aside {
                continue;
            }
            session.active_at = self.thread.now.mono;
            let has_socket = session.guest().is_none();
            self.resume_requests(&client);
            if has_socket && self.thread.net.clients.contains(client.id) {
                self.read_within_share(&client, side);
            }
            self.thread.yield_and_refresh();
        }
        self.unfinished.clients.drain(..served_count);
        self.unfinished.is_any_ready = false;
    }

    fn has_room_for_share(&self) -> bool {
        self.unfinished.grown_bytes <= BACKLOG_BYTES
    }

    /// Decides at the end of a turn whether the thread may sleep.
    #[cold]
    pub(super) fn note_ready_clients(&mut self) {
        let presence = &mut self.thread.presence;
        let Unfinished { clients, is_any_ready, .. } = &mut self.unfinished;
        clients.retain(|client| self.thread.net.clients.contains(client.id));
        *is_any_ready = clients.iter().any(|client| {
            let session = presence.session(client);
            !is_held(&session) && !awaits_link(&self.thread.net.links, &session)
        });
    }
}

/// Whether this is a guest whose link has many earlier replies to send.
fn awaits_link(links: &Links, session: &Session) -> bool {
    let link = session.guest().and_then(|guest| links.incoming.get(&guest.link));
    link.is_some_and(|link| link.wire.outbox.is_behind_by(BACKLOG_BYTES))
}

pub(super) fn is_held(session: &Session) -> bool {
    matches!(session.blocked, Some(Blocked::OnDisk))
}
