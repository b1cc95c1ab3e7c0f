//! Keeps copies of the newest receipts, so that large values don't push them out with the backlog.

use std::collections::VecDeque;

use quorate_stdx::Offset;

/// Appends a copy to `out` if `bytes` begin with a receipt. They begin at `start` in the log, and have no further receipt.
pub type CopyReceipt = fn(bytes: &[u8], start: Offset, out: &mut Vec<u8>);

const CHUNK_BYTES: usize = 32 << 10;
/// The room that a chunk must have for a further copy, in bytes.
const COPY_MAX_BYTES: usize = 5 << 10;
/// These hold the receipts of about 50,000 writes with short replies, in 2 MiB.
const CHUNK_COUNT: usize = 64;

struct Chunk {
    /// This chunk and the later ones have all receipts from this offset on.
    from: Offset,
    copies: Vec<u8>,
}

pub(crate) struct ReceiptCopies {
    copy: CopyReceipt,
    earlier: VecDeque<Chunk>,
    last: Chunk,
}

impl ReceiptCopies {
    pub(crate) fn new(copy: CopyReceipt) -> ReceiptCopies {
        ReceiptCopies { copy, earlier: VecDeque::new(), last: Chunk { from: Offset(0), copies: Vec::new() } }
    }

    #[inline]
    pub(crate) fn note(&mut self, bytes: &[u8], start: Offset) {
        if self.last.copies.len() > CHUNK_BYTES - COPY_MAX_BYTES {
            self.begin_chunk(start);
        }
        (self.copy)(bytes, start, &mut self.last.copies);
    }

    #[cold]
    fn begin_chunk(&mut self, from: Offset) {
        let next = Chunk { from, copies: Vec::with_capacity(CHUNK_BYTES) };
        self.earlier.push_back(std::mem::replace(&mut self.last, next));
        if self.earlier.len() >= CHUNK_COUNT {
            self.earlier.pop_front();
        }
    }

    /// Drops all copies. The log goes on at `at`.
    pub(crate) fn restart_at(&mut self, at: Offset) {
        self.earlier.clear();
        self.last = Chunk { from: at, copies: Vec::new() };
    }

    /// The copies of all receipts behind `from`, and of some earlier ones. `None` if any are gone.
    pub(crate) fn after(&self, from: Offset) -> Option<Vec<u8>> {
        let chunks = Vec::from_iter(self.earlier.iter().chain([&self.last]));
        let first = chunks.iter().rposition(|chunk| chunk.from <= from)?;
        let mut copies = Vec::new();
        for chunk in &chunks[first..] {
            copies.extend_from_slice(&chunk.copies);
        }
        Some(copies)
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.earlier.len() * CHUNK_BYTES + self.last.copies.capacity()
    }
}
