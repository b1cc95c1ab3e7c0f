//! Writes long strings from the keyspace to a client's socket, without a copy in the client's buffer.
//!
//! A GET on the short path (`plain.rs`) only lends such a string to the output. The loan ends within the turn: the socket takes the
//! string, or the buffer gets a copy. The copy is made early wherever other code is about to use the buffer: before a request
//! on the long path, while a script is busy, and before replies are held back.

use std::io::IoSlice;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

use quorate_resp::Lent;
use smallvec::SmallVec;

use crate::data::clients::client::{Client, Session};
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::network::worker::output::may_write_whole;
use crate::data::network::worker::ring::BATCH_OPERATIONS;
use crate::data::request::call::Local;

/// The pieces of one write. Most have one string, between its header and its end.
type Pieces<'a> = SmallVec<IoSlice<'a>, 3>;

/// The output of a client while it is outside of its session.
struct TakenOutput<'a> {
    client: &'a Client,
    socket: RawFd,
    out: Vec<u8>,
    lent: Lent,
}

impl Worker {
    /// As [`send`], with one system call for all clients that can be written to.
    #[inline(never)]
    pub(super) fn send_lent_by_ring(&mut self, group: &[Arc<Client>]) {
        let Some(ring) = &mut self.ring else { return };
        let Thread { presence, local, .. } = &mut self.thread;
        // Only one session can be borrowed at a time, so the output leaves its session meanwhile.
        let mut taken = SmallVec::<_, BATCH_OPERATIONS>::new();
        for client in group {
            let session = &mut *presence.session(client);
            if !session.lent.is_empty() && may_write_whole(&local.published, session) {
                let out = std::mem::take(&mut session.out);
                let lent = std::mem::take(&mut session.lent);
                taken.push(TakenOutput { client, socket: session.socket.as_raw_fd(), out, lent });
            }
        }
        let mut writes = SmallVec::<(_, Pieces<'_>), BATCH_OPERATIONS>::new();
        writes.extend(taken.iter().map(|output| (output.socket, pieces(&output.out, &output.lent))));
        let results = ring.send_pieces(writes.iter().map(|(socket, pieces)| (*socket, &pieces[..])));
        drop(writes);
        if !taken.is_empty() {
            local.stats.batches.add(1);
        }
        for (index, output) in taken.drain(..).enumerate() {
            let session = &mut *presence.session(output.client);
            session.out = output.out;
            session.lent = output.lent;
            keep_rest(local, session, results.get(index).unwrap_or(0));
        }
    }
}

/// Offers the output to the socket once, and leaves the rest in the buffer. The next write meets any error again.
#[cold]
pub(super) fn send(local: &Local, session: &mut Session) {
    if !may_write_whole(&local.published, session) {
        session.copy_lent();
        return;
    }
    let written = session.socket.write_pieces(&pieces(&session.out, &session.lent));
    keep_rest(local, session, written.unwrap_or(0));
}

fn pieces<'a>(out: &'a [u8], lent: &'a Lent) -> Pieces<'a> {
    let mut pieces = Pieces::new();
    for piece in lent.pieces(out) {
        pieces.push(IoSlice::new(piece));
    }
    pieces
}

fn keep_rest(local: &Local, session: &mut Session, written: usize) {
    session.lent.copy_rest_into(&mut session.out, written);
    session.traffic.bytes_out += written as u64;
    local.stats.bytes_out.add(written as i64);
}
