//! Writes replies to the clients' sockets, and closes clients that don't read them.

use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

use smallvec::SmallVec;

use crate::data::clients::client::{Client, Closing, Excess, Kind, Session};
use crate::data::clients::output_limit;
use crate::data::mail::Mail;
use crate::data::network::thread::Thread;
use crate::data::network::worker::ring::BATCH;
use crate::data::network::worker::{READ, Worker, lent};
use crate::data::published::Published;
use crate::data::push::tracking;

/// Bytes to write to a client before the others have their turn. It is an eighth of the client's output if that is
/// more.
const WRITE: usize = 1 << 20;
/// Output that may be pending for an unauthenticated client, bytes.
const STRANGERS_OUTPUT: usize = 1024;
/// Replies that may be pending for such a client before a write, bytes. A client with more is closed before anything is
/// written, because it could make the sockets on the way hold megabytes. Redis' limit is as high, including the
/// client's own buffer.
const STRANGERS_REPLIES: usize = (16 << 10) + STRANGERS_OUTPUT;

/// The output of a client while it is outside of its session.
struct TakenOutput<'a> {
    client: &'a Client,
    socket: RawFd,
    out: Vec<u8>,
}

impl Worker {
    #[inline]
    pub(crate) fn queue_write(&mut self, client: &Arc<Client>) {
        let mut session = self.thread.presence.session(client);
        if !session.queued_for_write && (session.pending() > 0 || session.closing.is_some()) {
            session.queued_for_write = true;
            self.writes.push(Arc::clone(client));
        }
    }

    /// Follows a message to a client. Any number of these may come in one turn, so the limits can't wait for its end.
    #[inline]
    pub(super) fn on_output(&mut self, client: &Arc<Client>) {
        let session = self.thread.presence.session(client);
        if session.pending() > STRANGERS_REPLIES && is_over_hard_limit(&self.thread.local.published, &session) {
            self.enforce_limits(client);
            return;
        }
        self.weigh(client);
        self.queue_write(client);
    }

    /// Writes the replies of this turn. The thread calls it once in each turn, so it also counts the turns.
    pub(super) fn write_all(&mut self) {
        self.thread.local.stats.turns.add(1);
        let mut writes = std::mem::take(&mut self.writes);
        for group in writes.chunks(BATCH) {
            if group.len() > 1 {
                self.send_by_ring(group);
            }
            for client in group {
                self.send(client);
            }
        }
        writes.clear();
        // Clients with more to write have queued again. The list keeps its memory.
        writes.append(&mut self.writes);
        self.writes = writes;
    }

    /// Writes the replies of ordinary clients with one system call, if there is a ring. [`Worker::send`] must follow for
    /// each client. It writes any rest, and meets any error again.
    fn send_by_ring(&mut self, group: &[Arc<Client>]) {
        let Some(ring) = &mut self.ring else { return };
        let Thread { presence, local, .. } = &mut self.thread;
        // Only one session can be borrowed at a time, so the buffers leave their sessions meanwhile.
        let mut taken = SmallVec::<[_; BATCH]>::new();
        let mut has_lent = false;
        for client in group {
            let mut session = presence.session(client);
            if !session.lent.is_empty() {
                has_lent = true;
            } else if may_write_whole(&local.published, &session) {
                let out = std::mem::take(&mut session.out);
                taken.push(TakenOutput { client, socket: session.socket.as_raw_fd(), out });
            }
        }
        let results = ring.send(taken.iter().map(|output| (output.socket, &output.out[..])));
        let mut sum = 0;
        for (index, TakenOutput { client, out, .. }) in taken.iter_mut().enumerate() {
            let mut session = presence.session(client);
            let written = results.get(index).unwrap_or(0);
            std::mem::swap(out, &mut session.out);
            session.sent = written;
            session.traffic.bytes_out += written as u64;
            sum += written;
        }
        local.stats.bytes_out.add(sum as i64);
        if sum > 0 {
            local.stats.batches.add(1);
        }
        if has_lent {
            self.send_lent_by_ring(group);
        }
    }

    /// Writes a client's replies. If none is left, the client may be closed or set aside.
    #[inline]
    pub(super) fn send(&mut self, client: &Arc<Client>) {
        let is_open = self.send_part(client);
        if !is_open {
            return;
        }
        let session = self.thread.presence.session(client);
        if session.pending() > 0 {
            self.check_output(client);
        } else if session.closing.is_some() {
            self.close(client);
        } else if session.observes {
            self.set_aside(client);
        }
    }

    /// Writes replies that others may follow, to the socket or to the link of a guest. Returns false if the connection has ended.
    #[inline]
    pub(super) fn send_part(&mut self, client: &Arc<Client>) -> bool {
        let mut session = self.thread.presence.session(client);
        session.queued_for_write = false;
        if session.pending() > STRANGERS_REPLIES && is_over_hard_limit(&self.thread.local.published, &session) {
            // Check before writing: the socket might take some of it.
            return self.enforce_limits(client);
        }
        if !session.lent.is_empty() {
            lent::send(&self.thread.local, &mut session);
        }
        if !session.write_blocked && session.durability.held.is_none() {
            let is_intact = write(&mut self.thread, client);
            if !is_intact {
                self.on_write_error(client);
                return false;
            }
        }
        self.weigh(client);
        let session = self.thread.presence.session(client);
        if session.closing == Some(Closing::Now) {
            self.close(client);
            return false;
        }
        if session.pending() > 0 && session.durability.held.is_none() && session.guest().is_some() {
            self.pass_output(client);
        }
        true
    }

    /// Ends a connection that takes no more replies. A client may close it without reading them, so its requests still run.
    #[cold]
    fn on_write_error(&mut self, client: &Arc<Client>) {
        let mut session = self.thread.presence.session(client);
        if session.kind != Kind::Normal || session.closing.is_some() {
            self.close(client);
            return;
        }
        session.discard_output();
        // Reads return the bytes that have arrived, and then the end of the connection.
        session.socket.shut();
        session.has_ended = true;
        self.thread.data.mail(client.worker, Mail::Look(client.id));
    }

    pub(super) fn writable(&mut self, client: &Arc<Client>) {
        let mut session = self.thread.presence.session(client);
        session.write_blocked = false;
        if session.socket.advance().is_err() {
            self.close(client);
            return;
        }
        if session.kind == Kind::Replica {
            let data = &self.thread.data;
            data.replicas.writable(client.id, &data.replog);
        }
        self.queue_write(client);
    }

    /// Closes a client whose pending output exceeds a limit.
    pub(crate) fn check_output(&mut self, client: &Arc<Client>) {
        let is_open = self.enforce_limits(client);
        if is_open && !self.thread.presence.session(client).write_blocked {
            self.queue_write(client);
        }
    }

    /// Returns false after it has closed a client whose pending output exceeds a limit.
    pub(super) fn enforce_limits(&mut self, client: &Arc<Client>) -> bool {
        let Thread { presence, local, now, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let limit = output_limit::of_class(&local.published, &session);
        let pending = session.pending();
        let is_over_soft = limit.soft > 0 && pending > limit.soft;
        session.excess = match session.excess {
            Excess::Fatal => Excess::Fatal,
            _ if !is_over_soft => Excess::None,
            Excess::None => Excess::Soft(now.mono),
            Excess::Soft(since) => Excess::Soft(since),
        };
        let is_soft_for_long =
            matches!(session.excess, Excess::Soft(since) if now.mono.since(since).as_secs() >= limit.seconds);
        let is_over_hard = limit.hard > 0 && pending > limit.hard;
        let is_much_for_stranger = session.is_stranger(&local.published) && pending > STRANGERS_OUTPUT;
        if is_soft_for_long || is_over_hard || is_much_for_stranger {
            session.excess = Excess::Fatal;
            self.close(client);
            return false;
        }
        true
    }
}

/// Whether all of a client's output may go to its socket as it is, with one write.
#[inline]
pub(super) fn may_write_whole(published: &Published, session: &Session) -> bool {
    let may_write = session.may_write() && session.durability.held.is_none() && !session.socket.is_encrypted();
    let is_whole = session.sent == 0 && (1..=WRITE).contains(&session.out.len());
    may_write && is_whole && !is_over_hard_limit(published, session)
}

/// Whether a client's pending output exceeds its hard limit.
pub(super) fn is_over_hard_limit(published: &Published, session: &Session) -> bool {
    let hard = output_limit::of_class(published, session).hard;
    if hard > 0 && session.pending() > hard {
        return true;
    }
    session.pending() > STRANGERS_REPLIES && session.is_stranger(published)
}

/// Writes the output until the socket is full or the others have their turn. Returns false if the connection is broken.
fn write(thread: &mut Thread, client: &Client) -> bool {
    let Thread { data, presence, local, .. } = thread;
    let mut session = presence.session(client);
    let session = &mut *session;
    let enough = WRITE.max(session.out.len() / 8);
    let Some(written) = session.write_up_to(enough) else { return false };
    local.stats.bytes_out.add(written as i64);
    local.stats.writes.add(1);
    if session.pending() == 0 {
        session.out.clear();
        session.sent = 0;
        if session.out.capacity() > READ || session.stale_bytes > 0 {
            session.out = Vec::new();
            if session.stale_bytes > 0 {
                local.tell_freed(&data.memory);
                tracking::sent(data, session);
            }
        }
    } else if session.sent > session.out.len() / 2 {
        session.out.drain(..session.sent);
        session.sent = 0;
    }
    true
}
