//! Reads the input of several clients before any of it is run.
//!
//! Each client's requests still run together and in order. But the keys that the first ones name are prefetched at the
//! same time (`ahead.rs`), which helps clients that send one request and wait for the reply. It also keeps code in the
//! CPU's caches: up to sixteen reads run in a row, and then the commands.

use std::io::{self, ErrorKind, Read};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_stdx::Now;

use crate::data::clients::client::{Blocked, Client, Closing, Kind, PeerSide, Session};
use crate::data::network::inbox::{Arrival, INBOX_BYTES, Inbox};
use crate::data::network::thread::Thread;
use crate::data::network::worker::intake::pass_over;
use crate::data::network::worker::{READ_BYTES, Worker};
use crate::data::network::worker::{ring, share};
use crate::data::request::ahead::{Ahead, GROUP_REQUESTS};
use crate::data::stats::Statistics;
use crate::os::log;

/// Bytes of the inbox for each client that the ring reads. With a power of two, all requests would compete for the same
/// lines of the CPU's cache.
pub(super) const SHARE_BYTES: usize = 16_000;
const _: () = assert!(
    GROUP_REQUESTS <= ring::BATCH_OPERATIONS
        && GROUP_REQUESTS * SHARE_BYTES <= INBOX_BYTES
        && 4 * READ_BYTES <= INBOX_BYTES
);
/// A client of the client port whose request is at another node is not read while its input has this many bytes.
const FORWARDED_MAX_BYTES: usize = READ_BYTES;

/// A client whose socket the ring will read.
pub(super) struct Readable {
    client: Arc<Client>,
    side: PeerSide,
}

impl Worker {
    /// Returns whether the ring can read a client's input. It needs the whole inbox, so earlier input runs first.
    #[inline]
    pub(super) fn prepare_to_join_batch(&mut self, client: &Client) -> bool {
        let may_use_ring = self.ring.is_some() && !self.thread.data.memory.room.is_short();
        if !may_use_ring || !suits_ring(client, &self.thread.presence.session(client)) {
            return false;
        }
        if self.thread.net.inbox.arrivals.is_empty() {
            return true;
        }
        self.run_arrivals();
        suits_ring(client, &self.thread.presence.session(client))
    }

    /// Lets the ring read a client's input together with that of the next clients.
    #[inline]
    pub(super) fn join_batch(&mut self, client: Arc<Client>, side: PeerSide) {
        self.read_batch.push(Readable { client, side });
        if self.read_batch.len() == GROUP_REQUESTS {
            self.receive_by_ring();
        }
    }

    /// Reads the input of the clients that have joined the batch.
    #[inline]
    pub(super) fn receive_batch(&mut self) {
        if self.read_batch.len() > 1 {
            self.receive_by_ring();
        } else if let Some(Readable { client, side }) = self.read_batch.pop() {
            self.receive(&client, side);
        }
    }

    /// Reads the batch into the empty inbox with one system call, and runs the input.
    fn receive_by_ring(&mut self) {
        let Some(ring) = &mut self.ring else { return };
        let Thread { presence, local, net, .. } = &mut self.thread;
        let mut batch = std::mem::take(&mut self.read_batch);
        let sockets = batch.iter().map(|readable| presence.session(&readable.client).socket.as_raw_fd());
        let buffer = Arc::get_mut(&mut net.inbox.buffer).expect("a group is run to its end before the next is read");
        let (shares, _) = buffer.as_chunks_mut::<SHARE_BYTES>();
        let results = ring.receive(sockets.zip(shares.iter_mut().map(|share| share.as_mut_slice())));
        local.stats.batches.add(1);
        for (index, Readable { client, side }) in batch.drain(..).enumerate() {
            self.note_arrival(client, results.get(index), index * SHARE_BYTES, SHARE_BYTES, side);
        }
        self.read_batch = batch;
        self.run_arrivals();
    }

    /// Reads a client's input into the inbox. A client with an incomplete or a long request is served at once. The stream
    /// of our primary goes to its own buffer, where other threads find it.
    pub(super) fn receive(&mut self, client: &Arc<Client>, side: PeerSide) {
        let Thread { data, presence, net, .. } = &mut self.thread;
        let session = presence.session(client);
        if session.kind == Kind::Primary {
            self.follow_primary(client, side);
            return;
        }
        let needs_room = !session.input.is_empty() || session.sends_long_requests || data.memory.room.is_short();
        if needs_room || is_condemned(client, &session) {
            self.read(client, side);
            return;
        }
        let inbox = &mut net.inbox;
        let from = inbox.filled_len;
        let buffer = Arc::get_mut(&mut inbox.buffer).expect("a group is run to its end before the next is read");
        let result = (&session.socket).read(&mut buffer[from..from + READ_BYTES]);
        self.note_arrival(Arc::clone(client), result, from, READ_BYTES, side);
        if is_full(&self.thread.net.inbox) {
            self.run_arrivals();
        }
    }

    /// Handles the result of a read into the inbox, at `from`, for which `room` bytes were free.
    #[inline(always)]
    fn note_arrival(
        &mut self,
        client: Arc<Client>,
        result: io::Result<usize>,
        from: usize,
        room: usize,
        side: PeerSide,
    ) {
        let Thread { presence, local, now, .. } = &mut self.thread;
        let mut session = presence.session(&client);
        let received = note_read(&mut session, result, &local.stats, *now);
        session.has_input_in_inbox = matches!(received, Received::Bytes(_));
        let Some(count) = self.act_on_received(&client, received) else { return };
        let to = from + count;
        let must_read_again = count == room || side == PeerSide::Closed;
        let inbox = &mut self.thread.net.inbox;
        inbox.filled_len = to;
        inbox.arrivals.push_back(Arrival { client, from, to, foreseen_count: 0, must_read_again, side });
    }

    /// Runs the input of all clients in the inbox.
    pub(super) fn run_arrivals(&mut self) {
        let buffer = Arc::clone(&self.thread.net.inbox.buffer);
        let mut ahead = self.group_ahead.take().unwrap_or_default();
        if self.thread.net.inbox.arrivals.len() > 1 {
            self.look_ahead_at(&buffer, &mut ahead);
        }
        while let Some(arrival) = self.thread.net.inbox.arrivals.pop_front() {
            self.run_arrival(&arrival, &buffer, &mut ahead);
            ahead.skip_to(arrival.foreseen_count);
            self.thread.yield_and_refresh();
        }
        ahead.clear();
        self.group_ahead = Some(ahead);
        self.thread.net.inbox.filled_len = 0;
    }

    fn look_ahead_at(&mut self, buffer: &[u8], ahead: &mut Ahead) {
        let Thread { presence, net, .. } = &mut self.thread;
        for arrival in &mut net.inbox.arrivals {
            let (session, locker) = presence.split(&arrival.client);
            if session.may_be_foreseen() {
                ahead.find(session.db, &buffer[..arrival.to], arrival.from, |place| locker.prefetch_slot(place));
            }
            arrival.foreseen_count = ahead.len();
        }
        presence.locker().prefetch_keys(ahead.places());
    }

    fn run_arrival(&mut self, arrival: &Arrival, buffer: &[u8], ahead: &mut Ahead) {
        self.begin_share();
        let client = &arrival.client;
        let mut session = self.thread.presence.session(client);
        // The command of another client may have closed this one.
        if is_condemned(client, &session) {
            self.close(client);
            return;
        }
        if std::mem::take(&mut session.has_input_in_inbox) {
            self.run_fresh(client, &buffer[..arrival.to], arrival.from, ahead);
        } else {
            // A script was busy meanwhile, and the input was moved to the client's own buffer.
            self.run_buffered(client);
        }
        let may_read = self.finish_run(client);
        if may_read && arrival.must_read_again {
            self.read_within_share(client, arrival.side);
        }
    }

    /// Reads a client's input and runs it at once.
    pub(crate) fn read(&mut self, client: &Arc<Client>, side: PeerSide) {
        self.begin_share();
        self.read_within_share(client, side);
    }

    pub(super) fn read_within_share(&mut self, client: &Arc<Client>, side: PeerSide) {
        let mut read_bytes = 0;
        loop {
            let session = self.thread.presence.session(client);
            if is_condemned(client, &session) {
                self.close(client);
                return;
            }
            let awaits_commit = session.input.len() >= READ_BYTES && share::is_held(&session);
            let has_read_enough = read_bytes > 0 && read_bytes >= self.unfinished.read_bytes_max();
            if session.unfinished.is_some() || awaits_commit || has_read_enough {
                let must_wait = self.try_end_share(client, side);
                if must_wait {
                    return;
                }
            }
            let session = self.thread.presence.session(client);
            let is_fresh = session.input.is_empty();
            let is_backed_up =
                matches!(session.blocked, Some(Blocked::OnLink)) && session.input.len() >= FORWARDED_MAX_BYTES;
            let room = match (is_fresh, is_backed_up) {
                (true, _) => self.room_for_fresh_input(client),
                (false, false) => self.room_behind_input(client),
                (false, true) => None,
            };
            let Some(room) = room else {
                self.put_off_read(client, side);
                return;
            };
            let Thread { presence, local, now, .. } = &mut self.thread;
            let mut session = presence.session(client);
            let result = if is_fresh {
                let result = (&session.socket).read(&mut self.scratch_buffer[..room]);
                let is_short = matches!(result, Ok(count) if count < SHARE_BYTES);
                if is_short && session.claim.skipped.is_none() {
                    session.sends_long_requests = false;
                }
                result
            } else {
                let Session { socket, input, .. } = &mut *session;
                socket.read_behind(input)
            };
            let received = note_read(&mut session, result, &local.stats, *now);
            let Some(count) = self.act_on_received(client, received) else { return };
            read_bytes += count;
            if is_fresh {
                // Run requests from the scratch buffer, and copy only an incomplete rest.
                let scratch = std::mem::take(&mut self.scratch_buffer);
                let rest = pass_over(&mut self.thread.presence.session(client), &scratch[..count]);
                self.run_fresh(client, rest, 0, &mut Ahead::default());
                self.scratch_buffer = scratch;
            } else {
                self.run_buffered(client);
            }
            let may_read = self.finish_run(client);
            // A short read means that the socket is empty, and that the next bytes raise a new event. The end of the
            // connection raises none if it came together with these bytes.
            let is_drained = count < room && side == PeerSide::Open;
            if !may_read || is_drained {
                return;
            }
        }
    }

    /// Leaves the input of a client in its socket, because it has no room, or its request is at another node.
    fn put_off_read(&mut self, client: &Arc<Client>, side: PeerSide) {
        let mut session = self.thread.presence.session(client);
        session.claim.has_unread_input = true;
        if side == PeerSide::Closed {
            // A blocked client that has gone is closed, or its pop would lose an element.
            let received = at_end(&mut session);
            if let Received::End = received {
                self.close(client);
                return;
            }
        }
        self.queue_write(client);
    }

    /// Finishes a client whose requests have been run as far as possible. Returns whether more may be read from it now.
    fn finish_run(&mut self, client: &Arc<Client>) -> bool {
        let is_evicted = self.close_if_evicted(client);
        if is_evicted {
            return false;
        }
        self.queue_write(client);
        true
    }

    /// Writes to the client or closes it, as the result of a read demands. Returns the number of bytes to run, if any.
    #[inline]
    fn act_on_received(&mut self, client: &Arc<Client>, received: Received) -> Option<usize> {
        match received {
            Received::Bytes(count) => return Some(count),
            Received::Nothing => {}
            Received::MayWrite => self.queue_write(client),
            Received::End => self.close(client),
        }
        None
    }
}

/// Whether the group must be run before another client is read.
fn is_full(inbox: &Inbox) -> bool {
    inbox.arrivals.len() == GROUP_REQUESTS || INBOX_BYTES - inbox.filled_len < READ_BYTES
}

/// Whether the next bytes of a client's socket begin a request and may go to the inbox as they are, and nothing waits
/// for the socket to become writable.
#[inline]
fn suits_ring(client: &Client, session: &Session) -> bool {
    let is_ordinary = session.kind == Kind::Normal && !session.socket.is_encrypted() && !session.sends_long_requests;
    is_ordinary && !session.write_blocked && session.input.is_empty() && !is_condemned(client, session)
}

#[inline]
pub(super) fn is_condemned(client: &Client, session: &Session) -> bool {
    session.closing == Some(Closing::Now) || client.is_condemned.load(Ordering::Acquire)
}

#[cold]
fn note_earlier_read(session: &mut Session) {
    let input_end = session.traffic.bytes_in;
    let at = session.active_at;
    if let Some(client_session) = session.client_session_mut() {
        client_session.note_earlier_read(input_end, at);
    }
}

/// Updates the session after a read from its socket. [`Worker::act_on_received`] does the rest.
#[inline(always)]
fn note_read(session: &mut Session, result: io::Result<usize>, stats: &Statistics, now: Now) -> Received {
    match result {
        Ok(count @ 1..) => {
            if session.blocked.is_some() {
                note_earlier_read(session);
            }
            session.traffic.bytes_in += count as u64;
            session.active_at = now.mono;
            stats.bytes_in.add(count as i64);
            stats.reads.add(1);
            Received::Bytes(count)
        }
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
            if session.write_blocked && session.socket.is_encrypted() {
                // Output that waited for the end of the handshake can be written now.
                session.write_blocked = false;
                return Received::MayWrite;
            }
            Received::Nothing
        }
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            log_tls_error(session, &error);
            Received::End
        }
        Ok(0) => at_end(session),
        Err(_) => {
            session.discard_output();
            at_end(session)
        }
    }
}

/// Handles the end of a client's input. A client that closes with unread replies causes a reset, which is an end like any other.
#[cold]
fn at_end(session: &mut Session) -> Received {
    let waits_for_room = session.claim.is_waiting() && session.blocked.is_none();
    if matches!(session.blocked, Some(Blocked::OnDisk | Blocked::OnThreads))
        || session.is_paced
        || waits_for_room
        || is_forwarding(session)
    {
        session.has_input_ended = true;
        Received::Nothing
    } else if session.unsent_len() > 0 && session.kind == Kind::Normal {
        // The client may have closed only its own side, and still wait for replies. One that is blocked gets a single write, because
        // it must not pop an element later.
        session.closing = Some(if session.blocked.is_none() { Closing::AfterReplies } else { Closing::Now });
        Received::MayWrite
    } else {
        Received::End
    }
}

/// Whether a client of the client port waits for a reply that will come soon. Its requests run even if it has closed its side.
#[cold]
fn is_forwarding(session: &Session) -> bool {
    let Some(client_session) = session.client_session() else { return false };
    match session.blocked {
        Some(Blocked::OnLink) => !client_session.is_blocked(),
        // A transaction over shards may still hold the slot, also one of this client.
        Some(Blocked::OnPause) => true,
        _ => session.spanning.is_some() && session.awaited_request().is_empty(),
    }
}

/// The result of a read from a client's socket.
enum Received {
    /// Number of bytes read.
    Bytes(usize),
    /// There is nothing to do.
    Nothing,
    /// Pending replies can be written now.
    MayWrite,
    /// The connection is over.
    End,
}

/// Logs that a client does not speak TLS, or that its certificate is not trusted.
#[cold]
fn log_tls_error(session: &Session, error: &io::Error) {
    let address = session.peer.remote();
    let local = session.peer.local();
    if session.socket.is_shaking_hands() {
        log::warning(&format!("Error accepting a client connection: {error} (addr={address} laddr={local})"));
    } else {
        log::verbose(&format!("Client closed connection: {error} (addr={address} laddr={local})"));
    }
}
