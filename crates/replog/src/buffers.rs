//! A buffer for each writing thread, so that threads take the log's lock once for many writes.
//!
//! The buffers never have writes to the same slot: a writer first has the buffer collected that holds the last write to its slot.
//! So they can enter the log in any order.

use crossbeam_utils::CachePadded;
use quorate_keyspace::{Db, SLOTS, Slot};

use crate::sync::{AtomicU16, AtomicU64, Mutex, Ordering};

/// Further threads share buffers.
const BUFFERS: usize = if cfg!(loom) { 2 } else { 64 };
/// In loom's models, slots share their stamps.
const STAMPS: usize = if cfg!(loom) { 2 } else { SLOTS };
/// A buffer takes requests up to this many bytes in all.
const CAPACITY: usize = 16 << 10;

pub(crate) struct Buffers {
    buffers: Box<[CachePadded<Mutex<Buffer>>]>,
    /// A bit for each buffer that has writes, until the log's end includes them.
    filled: CachePadded<AtomicU64>,
    /// The present stamp of each buffer. Its remainder by `BUFFERS` is the buffer's index, and it changes with each collection.
    stamps: Box<[AtomicU16]>,
    /// For each slot, the stamp that the buffer of its last buffered write had then. The slot's lock orders the accesses.
    last: Box<[AtomicU16]>,
}

struct Buffer {
    db: Db,
    bytes: Vec<u8>,
}

impl Buffers {
    pub(crate) fn new() -> Buffers {
        let buffer = |_| CachePadded::new(Mutex::new(Buffer { db: Db(0), bytes: Vec::new() }));
        Buffers {
            buffers: (0..BUFFERS).map(buffer).collect(),
            filled: CachePadded::new(AtomicU64::new(0)),
            stamps: (BUFFERS..2 * BUFFERS).map(|stamp| AtomicU16::new(stamp as u16)).collect(),
            last: (0..STAMPS).map(|_| AtomicU16::new(0)).collect(),
        }
    }

    /// Keeps a write to `slot`, whose lock the caller holds. Returns false if the buffers must be collected first.
    #[inline]
    pub(crate) fn add(&self, thread: usize, slot: Slot, db: Db, request: &[u8]) -> bool {
        let index = thread % BUFFERS;
        let last = &self.last[slot.index() % STAMPS];
        let stamp = last.load(Ordering::Relaxed);
        let other = usize::from(stamp) % BUFFERS;
        // An old stamp that comes round again only causes a needless collection.
        if other != index && self.stamps[other].load(Ordering::Acquire) == stamp {
            return false;
        }
        let mut buffer = self.buffers[index].lock();
        if buffer.bytes.len() + request.len() > CAPACITY || (buffer.db != db && !buffer.bytes.is_empty()) {
            return false;
        }
        if buffer.bytes.is_empty() {
            buffer.db = db;
            self.filled.fetch_or(1 << index, Ordering::Relaxed);
        }
        buffer.bytes.extend_from_slice(request);
        last.store(self.stamps[index].load(Ordering::Relaxed), Ordering::Relaxed);
        true
    }

    /// Whether the log's end includes all buffered writes that this thread can have seen.
    #[inline]
    pub(crate) fn are_empty(&self) -> bool {
        self.filled.load(Ordering::Acquire) == 0
    }

    /// Empties the buffers. The caller holds the log's lock, and `append` publishes the new end.
    #[inline]
    pub(crate) fn collect(&self, mut append: impl FnMut(Db, &[u8])) {
        let mut filled = self.filled.load(Ordering::Relaxed);
        while filled != 0 {
            let index = filled.trailing_zeros() as usize;
            filled &= filled - 1;
            let mut buffer = self.buffers[index].lock();
            append(buffer.db, &buffer.bytes);
            buffer.bytes.clear();
            let stamp = &self.stamps[index];
            stamp.store(stamp.load(Ordering::Relaxed).wrapping_add(BUFFERS as u16), Ordering::Release);
            self.filled.fetch_and(!(1 << index), Ordering::Release);
        }
    }
}
