//! Writes a long string from the keyspace straight to a client's socket, without a copy in the client's buffer.
//!
//! Replies are usually written at the end of a turn (`worker.rs`). This one leaves earlier, so it must meet the same
//! conditions: nothing that it shows may still have to reach the disk or a replica. The slot stays locked during the
//! write, which never waits for the socket.

use std::cell::Cell;
use std::io::IoSlice;

use quorate_commands::Outlet;

use crate::data::clients::client::Socket;
use crate::data::state::Data;

/// Shorter replies of a pipeline cost less if they share a packet, even though they are copied for that.
const PACKET: usize = 48 << 10;

/// The way to the socket of a client that has no other reply pending.
pub(super) struct Shortcut<'a> {
    pub(super) data: &'a Data,
    pub(super) socket: &'a Socket,
    /// The client's own choice whether its replies wait for replicas.
    pub(super) waits: &'a Option<bool>,
    /// More requests of the client have arrived.
    pub(super) is_followed: bool,
    /// Bytes that the socket has taken.
    pub(super) written: Cell<usize>,
}

impl Outlet for Shortcut<'_> {
    fn send(&self, pieces: [&[u8]; 3]) -> usize {
        let (data, len) = (self.data, pieces.iter().map(|piece| piece.len()).sum::<usize>());
        if self.is_followed && len < PACKET {
            return 0;
        }
        let may_wait = data.commit_point.is_on() || *self.waits == Some(true);
        if may_wait || self.socket.is_encrypted() || !data.disk.has_written(&data.replog) {
            return 0;
        }
        let limit = data.published().output_limits[0].hard;
        if limit > 0 && len > limit {
            // The client is closed without a reply.
            return 0;
        }
        data.replicas.flush(&data.replog);
        // The write at the end of the turn meets an error again, and handles it.
        let written = self.socket.write_pieces(&pieces.map(IoSlice::new)).unwrap_or(0);
        self.written.set(written);
        written
    }
}
