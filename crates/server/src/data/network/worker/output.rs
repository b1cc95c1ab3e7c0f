//! Writes replies to the clients' sockets, and closes clients that don't read them.

use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

use smallvec::SmallVec;

use crate::data::clients::claim::SMALL_BYTES;
use crate::data::clients::client::{Client, Closing, Excess, Kind, Session};
use crate::data::clients::output_limit;
use crate::data::mailbox::ThreadMessage;
use crate::data::network::thread::Thread;
use crate::data::network::worker::ring::BATCH_OPERATIONS;
use crate::data::network::worker::{READ_BYTES, Worker, lent};
use crate::data::published::Published;
use crate::data::push::tracking;

/// Bytes to write to a client before the others have their turn. It is an eighth of the client's output if that is
/// more.
const TURN_WRITE_BYTES: usize = 1 << 20;
/// Output that may be pending for an unauthenticated client, bytes.
const STRANGERS_OUTPUT_BYTES: usize = 1024;
/// Replies that may be pending for such a client before a write, bytes. A client with more is closed before anything is
/// written, because it could make the sockets on the way hold megabytes. Redis' limit is as high, including the
/// client's own buffer.
const STRANGERS_REPLY_BYTES: usize = (16 << 10) + STRANGERS_OUTPUT_BYTES;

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
        if !session.queued_for_write && (session.unsent_len() > 0 || session.closing.is_some()) {
            session.queued_for_write = true;
            self.clients_to_write.push(Arc::clone(client));
        }
    }

    /// Follows a message to a client. Any number of these may come in one turn, so the limits can't wait for its end.
    #[inline]
    pub(super) fn on_output(&mut self, client: &Arc<Client>) {
        let session = self.thread.presence.session(client);
        if session.unsent_len() > STRANGERS_REPLY_BYTES && is_over_hard_limit(&self.thread.local.published, &session) {
            self.enforce_limits(client);
            return;
        }
        self.weigh_client(client);
        self.queue_write(client);
    }

    /// Writes the replies of this turn. The thread calls it once in each turn, so it also counts the turns.
    pub(super) fn write_all_replies(&mut self) {
        // Publishes the number of held replies to a handover (`control/replication/drain.rs`).
        self.thread.local.stats.turns.add_release(1);
        let mut clients = std::mem::take(&mut self.clients_to_write);
        for group in clients.chunks(BATCH_OPERATIONS) {
            if group.len() > 1 {
                self.send_by_ring(group);
            }
            for client in group {
                self.send_replies(client);
            }
        }
        clients.clear();
        // Clients with more to write have queued again. The list keeps its memory.
        clients.append(&mut self.clients_to_write);
        self.clients_to_write = clients;
    }

    /// Writes the replies of ordinary clients with one system call, if there is a ring. [`Worker::send_replies`] must follow for
    /// each client. It writes any rest, and meets any error again.
    fn send_by_ring(&mut self, group: &[Arc<Client>]) {
        let Some(ring) = &mut self.ring else { return };
        let Thread { presence, local, .. } = &mut self.thread;
        // Only one session can be borrowed at a time, so the buffers leave their sessions meanwhile.
        let mut taken = SmallVec::<_, BATCH_OPERATIONS>::new();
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
        let mut total_written = 0;
        for (index, TakenOutput { client, out, .. }) in taken.iter_mut().enumerate() {
            let mut session = presence.session(client);
            let written = results.get(index).unwrap_or(0);
            std::mem::swap(out, &mut session.out);
            session.sent_len = written;
            session.traffic.bytes_out += written as u64;
            total_written += written;
        }
        local.stats.bytes_out.add(total_written as i64);
        if total_written > 0 {
            local.stats.batches.add(1);
        }
        if has_lent {
            self.send_lent_by_ring(group);
        }
    }

    /// Writes a client's replies. If none is left, the client may be closed or set aside.
    #[inline]
    pub(super) fn send_replies(&mut self, client: &Arc<Client>) {
        let is_open = self.send_part(client);
        if !is_open {
            return;
        }
        let session = self.thread.presence.session(client);
        if session.unsent_len() > 0 {
            self.check_output(client);
        } else if session.closing.is_some() {
            self.close(client);
        } else if session.is_observer {
            self.set_aside(client);
        }
    }

    /// Writes replies that others may follow, to the socket or to the link of a remote session. Returns false if the connection has ended.
    #[inline]
    pub(super) fn send_part(&mut self, client: &Arc<Client>) -> bool {
        let mut session = self.thread.presence.session(client);
        session.queued_for_write = false;
        if session.unsent_len() > STRANGERS_REPLY_BYTES && is_over_hard_limit(&self.thread.local.published, &session) {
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
        self.weigh_client(client);
        let session = self.thread.presence.session(client);
        if session.closing == Some(Closing::Now) {
            self.close(client);
            return false;
        }
        if session.is_paced {
            self.resume_if_caught_up(client);
        } else if session.unsent_len() > 0 && session.durability.held.is_none() && session.remote().is_some() {
            self.pass_output_to_link(client);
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
        session.has_input_ended = true;
        self.thread.data.send_to_worker(client.worker, ThreadMessage::Look(client.id));
    }

    pub(super) fn on_writable(&mut self, client: &Arc<Client>) {
        let mut session = self.thread.presence.session(client);
        session.write_blocked = false;
        if session.socket.advance().is_err() {
            self.close(client);
            return;
        }
        if session.kind == Kind::Replica {
            let data = &self.thread.data;
            data.replicas.on_writable(client.id, &data.replog);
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
        let unsent_len = session.unsent_len() + session.shared.len();
        let is_over_soft = limit.soft > 0 && unsent_len > limit.soft;
        session.output_excess = match session.output_excess {
            Excess::Fatal => Excess::Fatal,
            _ if !is_over_soft => Excess::None,
            Excess::None => Excess::Soft(now.mono),
            Excess::Soft(since) => Excess::Soft(since),
        };
        let is_soft_for_long =
            matches!(session.output_excess, Excess::Soft(since) if now.mono.since(since).as_secs() >= limit.seconds);
        let is_over_hard = limit.hard > 0 && unsent_len > limit.hard;
        let is_much_for_stranger = session.is_stranger(&local.published) && unsent_len > STRANGERS_OUTPUT_BYTES;
        if is_soft_for_long || is_over_hard || is_much_for_stranger {
            session.output_excess = Excess::Fatal;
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
    let is_whole =
        session.sent_len == 0 && session.shared.is_empty() && (1..=TURN_WRITE_BYTES).contains(&session.out.len());
    may_write && is_whole && !is_over_hard_limit(published, session)
}

/// Whether a client's pending output exceeds its hard limit.
pub(super) fn is_over_hard_limit(published: &Published, session: &Session) -> bool {
    let hard = output_limit::of_class(published, session).hard;
    if hard > 0 && session.unsent_len() > hard {
        return true;
    }
    session.unsent_len() > STRANGERS_REPLY_BYTES && session.is_stranger(published)
}

/// Writes the output until the socket is full or the others have their turn. Returns false if the connection is broken.
fn write(thread: &mut Thread, client: &Client) -> bool {
    let Thread { data, presence, local, .. } = thread;
    let mut session = presence.session(client);
    let session = &mut *session;
    let enough_bytes = TURN_WRITE_BYTES.max(session.out.len() / 8);
    let Some(written) = session.write_up_to(enough_bytes) else { return false };
    local.stats.bytes_out.add(written as i64);
    local.stats.writes.add(1);
    if session.unsent_len() == 0 {
        session.out.clear();
        session.sent_len = 0;
        if session.out.capacity() > READ_BYTES || session.invalidation_bytes > 0 {
            session.out = Vec::new();
            if session.invalidation_bytes > 0 {
                local.tell_freed(&data.memory);
                tracking::sent(data, session);
            }
        }
    } else if session.sent_len > session.out.len() / 2 {
        session.out.drain(..session.sent_len);
        // The short rest of a long reply counts as a small buffer, so it must be one.
        if session.out.len() <= SMALL_BYTES {
            session.out.shrink_to(SMALL_BYTES);
        }
        session.sent_len = 0;
    }
    true
}
