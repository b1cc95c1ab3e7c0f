//! The buffer between the threads that add to a snapshot and the one that takes it.
//!
//! The buffer's lock is held only to add a small value or a complete piece. A longer hold would delay all writers: the
//! kernel may interrupt the walker for milliseconds, and may take as long to find memory that is used for the first
//! time. So the walker collects whole pieces of its own, and gives writers buffers whose memory it has already used.
//!
//! The lock is one of the standard library's, which a thread gets only while it runs. Other locks are sometimes handed
//! to the thread that has waited longest, for fairness. They then stay locked until the kernel has a processor for that
//! thread.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use quorate_keyspace::Db;
use quorate_stdx::UnixMs;
use quorate_values::Frozen;

/// Bytes after which the taking thread stops taking pieces out of the buffer, and hands them on.
pub(super) const BATCH: usize = 512 << 10;
/// Bytes that are worth a call of `take`, and the most that it gets at once.
pub(in crate::persist) const PIECE: usize = 64 << 10;
/// Capacity of a piece's buffer, because the last entry may exceed `PIECE`.
pub(super) const ROOM: usize = PIECE + PIECE / 4;
/// Number of buffers to keep ready for writers.
const READY: usize = 4;
/// Bytes above which the walker waits; at most a quarter of the writers' bound.
const AHEAD: usize = 4 << 20;
/// Bytes above which writers wait, without a low `maxmemory`.
const BOUND: usize = 64 << 20;
/// How long writers wait while nothing is taken from the buffer.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Why the locks here are not poisoned.
pub(super) const SOUND: &str = "a panic ends the process";

/// An entry that the taking thread encodes.
pub(super) struct FrozenEntry {
    pub(super) db: Db,
    pub(super) key: Box<[u8]>,
    pub(super) value: Frozen,
    pub(super) expiry: Option<UnixMs>,
    pub(super) access: u32,
    /// The memory that it keeps if its key is deleted meanwhile.
    pub(super) bytes: usize,
}

/// The next data of a snapshot.
pub(super) enum Taken {
    Pieces(Vec<Vec<u8>>),
    Frozen(FrozenEntry),
    End,
}

/// Data that was collected and not taken yet. Each piece begins with its database, so the order of pieces does not
/// matter.
#[derive(Default)]
struct Collected {
    /// Complete pieces.
    full: VecDeque<Vec<u8>>,
    /// Their capacity in bytes.
    full_bytes: usize,
    frozen: VecDeque<FrozenEntry>,
    /// Their memory in bytes.
    frozen_bytes: usize,
    /// The memory of the pieces or the entry that are being handed on.
    taken_bytes: usize,
    /// Our share of [`Pipe::gauge`], bytes.
    reported: usize,
    /// The piece to which writers add small values.
    open: Vec<u8>,
    /// The database of the last entry in `open`.
    selected: Option<Db>,
    /// Buffers for the next open pieces. Every page of them has been used before.
    ready: Vec<Vec<u8>>,
    /// Whether the walk has ended, so that nothing more comes.
    complete: bool,
    /// Whether nothing is taken any more. New data is then dropped.
    closed: bool,
    /// Whether a writer waits for room.
    awaited: bool,
    /// Whether a writer has waited in vain.
    stalled: bool,
}

pub(super) struct Pipe {
    collected: Mutex<Collected>,
    filled: Condvar,
    drained: Condvar,
    bound: AtomicU64,
    /// Bytes above which the walker waits.
    ahead: usize,
    /// Bytes of frozen entries above which a writer waits that adds a further one, unless `bound` is higher.
    frozen_bound: usize,
    timeout: Mutex<Duration>,
    /// The memory of the snapshot in bytes, for eviction.
    gauge: Arc<AtomicUsize>,
}

impl Pipe {
    pub(super) fn new(maxmemory: u64, gauge: Arc<AtomicUsize>) -> Pipe {
        let tenth = if maxmemory == 0 { usize::MAX } else { usize::try_from(maxmemory / 10).unwrap_or(usize::MAX) };
        let bound = tenth.clamp(1 << 20, BOUND);
        Pipe {
            collected: Mutex::default(),
            filled: Condvar::new(),
            drained: Condvar::new(),
            bound: AtomicU64::new(bound as u64),
            ahead: AHEAD.min(bound / 4),
            frozen_bound: tenth,
            timeout: Mutex::new(STALL_TIMEOUT),
            gauge,
        }
    }

    pub(super) fn set_bound(&self, bound: usize, timeout: Duration) {
        self.bound.store(bound as u64, Ordering::Relaxed);
        *self.timeout.lock().expect(SOUND) = timeout;
    }

    /// Adds a piece of the walker.
    pub(super) fn add_piece(&self, piece: Vec<u8>) {
        let mut collected = self.lock();
        if !collected.closed {
            let was_empty = collected.full.is_empty();
            collected.push(piece);
            self.report(&mut collected);
            self.release(collected, was_empty);
        }
    }

    /// Adds a writer's old value, and waits if the buffer is full. It is `encoded` already, or else `encode` appends it to a piece with
    /// the given database.
    pub(super) fn add_old(&self, encoded: Vec<u8>, encode: impl FnOnce(&mut Vec<u8>, &mut Option<Db>)) {
        let mut collected = self.lock();
        if collected.closed {
            return;
        }
        let was_empty = collected.full.is_empty();
        if encoded.is_empty() {
            let Collected { open: bytes, selected, ready, .. } = &mut *collected;
            encode(bytes, selected);
            // The first buffer was not prepared by the walker, so it would have to grow. It is replaced when another
            // one is ready.
            let grows = bytes.capacity() < ROOM && !ready.is_empty();
            if bytes.len() >= PIECE || grows {
                collected.push_open();
            }
        } else {
            collected.push(encoded);
        }
        self.report(&mut collected);
        let bound = self.bound.load(Ordering::Relaxed) as usize;
        let is_full = |collected: &Collected| collected.len() > bound;
        if is_full(&collected) {
            self.hold_writer(collected, is_full);
        } else {
            self.release(collected, was_empty);
        }
    }

    /// A writer calls it after it has added a frozen entry. One entry of any size has room.
    pub(super) fn await_room_for_frozen(&self) {
        let bound = self.frozen_bound.max(self.bound.load(Ordering::Relaxed) as usize);
        let is_full = |collected: &Collected| {
            let newest_bytes = collected.frozen.back().map_or(0, |entry| entry.bytes);
            collected.frozen_bytes - newest_bytes > bound
        };
        self.hold_writer(self.lock(), is_full);
    }

    pub(super) fn add_frozen(&self, entry: FrozenEntry) {
        let mut collected = self.lock();
        if !collected.closed {
            collected.frozen_bytes += entry.bytes;
            collected.frozen.push_back(entry);
            self.report(&mut collected);
            drop(collected);
            self.filled.notify_one();
        }
    }

    /// Updates the gauge after the buffer has grown or shrunk.
    fn report(&self, collected: &mut Collected) {
        let buffers = collected.open.capacity() + collected.ready.len() * ROOM;
        let bytes = collected.full_bytes + collected.frozen_bytes + collected.taken_bytes + buffers;
        // The sum wraps around if the buffer has shrunk.
        self.gauge.fetch_add(bytes.wrapping_sub(collected.reported), Ordering::Relaxed);
        collected.reported = bytes;
    }

    fn lock(&self) -> MutexGuard<'_, Collected> {
        self.collected.lock().expect(SOUND)
    }

    /// Unlocks the buffer after something was added, and only then wakes the threads that wait for that: one of them
    /// may get this thread's processor at once. `was_empty` says whether there was no complete piece before.
    fn release(&self, collected: MutexGuard<'_, Collected>, was_empty: bool) {
        let has_news = was_empty && !collected.full.is_empty();
        let walker_sleeps = self.holds_walker(&collected);
        let lacks_memory = collected.ready.len() < READY;
        drop(collected);
        if has_news {
            self.filled.notify_one();
        }
        if walker_sleeps && lacks_memory {
            self.drained.notify_all();
        }
    }

    fn holds_walker(&self, collected: &Collected) -> bool {
        collected.len() > self.ahead || !collected.frozen.is_empty()
    }

    /// Makes a writer, which holds a slot's lock, wait for room. The taking thread needs no slot, so it can make room.
    #[cold]
    fn hold_writer(&self, mut collected: MutexGuard<'_, Collected>, is_full: impl Fn(&Collected) -> bool) {
        let until = Instant::now() + *self.timeout.lock().expect(SOUND);
        while is_full(&collected) && !collected.closed {
            // Set again after each wait: the walker may have used the room before this writer woke up.
            collected.awaited = true;
            self.filled.notify_one();
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                collected.stalled = true;
                return self.close_locked(collected);
            }
            collected = self.drained.wait_timeout(collected, left).expect(SOUND).0;
        }
    }

    /// Makes the walker, which holds no lock, prepare buffers for writers and wait for room. Returns false if the
    /// buffer is closed.
    pub(super) fn await_room(&self) -> bool {
        let mut collected = self.lock();
        while !collected.closed {
            if collected.ready.len() < READY {
                drop(collected);
                let buffer = used_buffer();
                collected = self.lock();
                collected.ready.push(buffer);
                self.report(&mut collected);
            } else if self.holds_walker(&collected) {
                collected = self.drained.wait(collected).expect(SOUND);
            } else {
                return true;
            }
        }
        false
    }

    /// Waits for a complete piece or another reason to take data, and takes a batch. The caller has dropped the previous
    /// one.
    pub(super) fn take(&self) -> io::Result<Taken> {
        let mut collected = self.lock();
        collected.taken_bytes = 0;
        while !collected.has_news() {
            collected = self.filled.wait(collected).expect(SOUND);
        }
        if collected.closed {
            return Err(collected.why_closed());
        }
        if collected.full.is_empty() && !collected.open.is_empty() && (collected.awaited || collected.complete) {
            collected.push_open();
        }
        collected.awaited = false;
        let taken = collected.take();
        self.report(&mut collected);
        drop(collected);
        self.drained.notify_all();
        Ok(taken)
    }

    pub(super) fn close(&self) {
        self.close_locked(self.lock());
    }

    /// Frees the buffer, and wakes all threads that wait for it.
    fn close_locked(&self, mut collected: MutexGuard<'_, Collected>) {
        let closed = Collected { closed: true, stalled: collected.stalled, ..Collected::default() };
        let dropped = std::mem::replace(&mut *collected, closed);
        drop(collected);
        self.drained.notify_all();
        self.filled.notify_all();
        let reported = dropped.reported;
        drop(dropped);
        self.gauge.fetch_sub(reported, Ordering::Relaxed);
    }

    pub(super) fn complete(&self) {
        self.lock().complete = true;
        self.filled.notify_all();
    }
}

impl Collected {
    /// Bytes that count for the bounds. A compressed value may fill little of its piece.
    fn len(&self) -> usize {
        self.full_bytes + self.open.len()
    }

    fn has_news(&self) -> bool {
        !self.full.is_empty() || !self.frozen.is_empty() || self.awaited || self.complete || self.closed
    }

    /// Pieces come first, because writers may wait for their room.
    fn take(&mut self) -> Taken {
        let mut pieces = Vec::new();
        while self.taken_bytes < BATCH
            && let Some(piece) = self.full.pop_front()
        {
            self.full_bytes -= piece.capacity();
            self.taken_bytes += piece.capacity();
            pieces.push(piece);
        }
        if !pieces.is_empty() {
            return Taken::Pieces(pieces);
        }
        match self.frozen.pop_front() {
            Some(entry) => {
                self.frozen_bytes -= entry.bytes;
                self.taken_bytes = entry.bytes;
                Taken::Frozen(entry)
            }
            None if self.complete => Taken::End,
            None => Taken::Pieces(pieces),
        }
    }

    fn push(&mut self, piece: Vec<u8>) {
        self.full_bytes += piece.capacity();
        self.full.push_back(piece);
    }

    /// Completes the piece to which writers add.
    fn push_open(&mut self) {
        let next = self.ready.pop().unwrap_or_default();
        let piece = std::mem::replace(&mut self.open, next);
        self.selected = None;
        self.push(piece);
    }

    fn why_closed(&self) -> io::Error {
        if self.stalled {
            io::Error::new(io::ErrorKind::TimedOut, "writing stalled while clients waited for it")
        } else {
            io::Error::other("the snapshot was cancelled")
        }
    }
}

/// An empty buffer for a piece. The kernel has already provided its memory, because every page was written to.
fn used_buffer() -> Vec<u8> {
    const PAGE: usize = 4096;
    let mut buffer = Vec::with_capacity(ROOM);
    for page in buffer.spare_capacity_mut().chunks_mut(PAGE) {
        page[0].write(0);
    }
    buffer
}
