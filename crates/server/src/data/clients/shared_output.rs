//! Lets subscribers share the bytes of a message until their sockets take them, because one message may go to thousands.
//!
//! Shared pieces come before a client's own buffer, and are committed. The last byte of a message stays in that buffer, so other code
//! finds unsent output there as long as there is any.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use smallvec::SmallVec;

use crate::data::clients::client::Session;
use crate::os::socket::Socket;

/// Pieces for one system call.
const PIECES_AT_ONCE: usize = 16;

static PIECE_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The memory of all pieces of this process, in bytes.
pub fn heap_bytes() -> usize {
    PIECE_BYTES.load(Ordering::Relaxed)
}

pub struct Piece {
    bytes: Box<[u8]>,
}

impl Piece {
    pub fn new(bytes: &[u8]) -> Arc<Piece> {
        PIECE_BYTES.fetch_add(Piece::weight(bytes), Ordering::Relaxed);
        Arc::new(Piece { bytes: bytes.into() })
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// With its counters, and its places in a queue.
    fn weight(bytes: &[u8]) -> usize {
        bytes.len() + 4 * size_of::<Piece>()
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        PIECE_BYTES.fetch_sub(Piece::weight(&self.bytes), Ordering::Relaxed);
    }
}

#[derive(Default)]
pub struct SharedOutput {
    pieces: VecDeque<Arc<Piece>>,
    /// Bytes of the first piece that have left.
    sent_len: usize,
    unsent_len: usize,
}

impl SharedOutput {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.unsent_len == 0
    }

    /// The unsent bytes.
    pub fn len(&self) -> usize {
        self.unsent_len
    }

    pub fn push(&mut self, piece: Arc<Piece>) {
        self.unsent_len += piece.bytes.len();
        self.pieces.push_back(piece);
    }

    /// Writes once, and returns the number of bytes that the socket has taken.
    ///
    /// # Errors
    /// As [`io::Write::write`].
    pub fn write_to(&mut self, socket: &Socket) -> io::Result<usize> {
        let mut slices = SmallVec::<IoSlice<'_>, PIECES_AT_ONCE>::new();
        for piece in self.pieces.iter().take(PIECES_AT_ONCE) {
            let start = if slices.is_empty() { self.sent_len } else { 0 };
            slices.push(IoSlice::new(&piece.bytes[start..]));
        }
        let count = socket.write_pieces(&slices)?;
        drop(slices);
        self.unsent_len -= count;
        self.sent_len += count;
        while let Some(first) = self.pieces.front()
            && first.bytes.len() <= self.sent_len
        {
            self.sent_len -= first.bytes.len();
            self.pieces.pop_front();
        }
        if self.pieces.is_empty() {
            self.pieces = VecDeque::new();
        }
        Ok(count)
    }
}

impl Session {
    #[cold]
    pub(super) fn write_shared(&mut self) -> io::Result<usize> {
        let count = self.shared.write_to(&self.socket)?;
        // That position counts only the bytes of `out`.
        self.durability.cleared_bytes_out += count as u64;
        Ok(count)
    }

    /// Adds a committed message, which `piece` has without its last byte. No earlier output may wait for a commit.
    pub fn share_message(&mut self, piece: Arc<Piece>) {
        if self.unsent_len() > 0 {
            self.shared.push(Piece::new(&self.out[self.sent_len..]));
        }
        self.shared.push(piece);
        self.out = b"\n".to_vec();
        self.sent_len = 0;
        self.mark_output_cleared();
    }
}
