//! The replication log: read by replicas and by everything else that follows the data.
//!
//! Writers append while they hold the slots of the keys that they changed. So the order of the log agrees with the
//! order of changes in every slot. The bytes lie in shared blocks with absolute offsets; a reader has its own offset
//! and no copy. The backlog's size and the readers' positions bound the memory. The owner of a reader decides what
//! happens when the reader falls behind (`client-output-buffer-limit`).
//!
//! Threads may leave writes to one slot in buffers of their own (`buffers.rs`). Whoever looks at the log collects them first, so
//! nobody can tell, except that writes to different slots may be in another order than they were made in.
//!
//! Without a backlog and readers the log is off and costs one load per command.

mod block;
mod buffers;
mod large;
mod last_writes;
#[cfg(all(test, loom))]
mod model;
mod receipt_copies;
mod sync;
#[cfg(all(test, not(loom)))]
mod tests;

use std::collections::VecDeque;
use std::io::IoSlice;
use std::ops::Range;
use std::sync::Arc;

use crossbeam_utils::CachePadded;
use quorate_keyspace::{Db, Slot};
use quorate_stdx::Offset;

use crate::block::Block;
use crate::buffers::Buffers;
use crate::large::{LARGE, Piece};
pub use crate::last_writes::{FindSlots, LastWrites};
pub use crate::receipt_copies::CopyReceipt;
use crate::receipt_copies::ReceiptCopies;
use crate::sync::{AtomicBool, AtomicU64, Mutex, MutexGuard, Ordering};

/// Size of a block in bytes. Small enough that the smallest backlog is not mostly rounding, large enough that a new
/// block is rarely needed. In loom's models it is tiny, so that a few bytes cross a border.
const BLOCK: usize = if cfg!(loom) { 4 } else { 16 << 10 };

/// Number of blocks allocated ahead.
const SPARE: usize = 4;

/// Most bytes that one release frees. Writers wait meanwhile.
const RELEASE_STEP: u64 = 16 << 20;

/// The bytes right before the effects of a request.
#[derive(Clone, Copy)]
pub enum Head<'h> {
    Data(&'h [u8]),
    /// As in [`ReplicationLog::append_aside`].
    Aside(&'h [u8]),
    /// A record of Pub/Sub messages, and the request's receipt.
    Messages {
        record: &'h Head<'h>,
        receipt: &'h Head<'h>,
    },
}

/// The replication log; see the module's text.
pub struct ReplicationLog {
    /// Take it with [`ReplicationLog::lock`], unless buffered writes don't matter.
    state: CachePadded<Mutex<State>>,
    buffers: Buffers,
    on: AtomicBool,
    end: CachePadded<AtomicU64>,
    /// End of the log when blocks were last allocated ahead.
    provided: AtomicU64,
    messages_end: AtomicU64,
    /// Bytes of large effects that are being copied, and are not in the log yet.
    arriving_bytes: AtomicU64,
    last_writes: Option<LastWrites>,
}

#[derive(Default)]
struct State {
    blocks: VecDeque<Arc<Block>>,
    /// Blocks for future bytes; the kernel has already provided their memory.
    spare: Vec<Block>,
    /// The offset behind the last byte.
    end: u64,
    /// Bytes before the end that stay readable for a partial resync; `None` without a backlog.
    backlog: Option<u64>,
    /// The offset of the backlog's first byte when it was created; no earlier byte can be read.
    origin: u64,
    /// Nobody needs the backlog before this offset.
    released: u64,
    /// No replica may continue from before this offset, because filler stands for some earlier bytes.
    served_from: u64,
    /// The offsets from which on the stream is in another database.
    databases: VecDeque<(u64, Db)>,
    readers: Vec<Arc<Position>>,
    /// The database that the stream's next command runs in; `None` forces a SELECT.
    db: Option<Db>,
    /// Whether the effects of commands are appended. A replica passes its primary's stream on instead.
    leading: bool,
    /// Recorded positions; `None` unless [`ReplicationLog::keep_notes`] is on.
    notes: Option<Notes>,
    /// The last range of bytes that change no data.
    last_aside: Range<u64>,
    /// Only a durable log has them.
    receipt_copies: Option<ReceiptCopies>,
}

/// Bytes before the word SELECT in its request, in the only form that primaries send.
const WORD: usize = "*2\r\n$6\r\n".len();

/// Positions recorded for a reader of the log.
#[derive(Debug, Default, PartialEq, Eq)]
struct Notes {
    /// Ranges that change no data, in order.
    asides: VecDeque<Range<Offset>>,
    /// Offsets of the word SELECT in each SELECT request, in order.
    selects: VecDeque<Offset>,
}

/// A reader's position; the log may drop the bytes before it.
pub struct Position(AtomicU64);

impl Position {
    /// Offset of the next byte that the reader wants.
    pub fn get(&self) -> Offset {
        Offset(self.0.load(Ordering::Acquire))
    }

    /// Moves the reader forward, or back to an offset that is certainly still available.
    pub fn set(&self, offset: Offset) {
        self.0.store(offset.0, Ordering::Release);
    }
}

/// The end of a history, as an append-only file has it.
pub struct Past<P> {
    pub pieces: P,
    /// Their length in bytes.
    pub bytes: u64,
    /// Number of bytes at their end that are those of the history. Before them, line feeds stand for requests that change no data.
    pub exact: u64,
    /// The offsets from which on the stream is in another database.
    pub databases: Vec<(Offset, Db)>,
}

/// A range of the log that stays readable while this value exists.
pub struct Stretch {
    blocks: Vec<Arc<Block>>,
    from: u64,
    to: u64,
}

impl Stretch {
    /// The bytes, in order.
    pub fn slices(&self) -> impl Iterator<Item = &[u8]> {
        self.slices_between(Offset(self.from)..Offset(self.to))
    }

    /// The bytes between two offsets, in order.
    pub fn slices_between(&self, range: Range<Offset>) -> impl Iterator<Item = &[u8]> {
        let from = range.start.0.max(self.from);
        let to = range.end.0.min(self.to);
        self.blocks.iter().map(move |block| {
            let bytes = block.published();
            let start = (from.saturating_sub(block.base()) as usize).min(bytes.len());
            let end = (to.saturating_sub(block.base()) as usize).min(bytes.len());
            &bytes[start..end.max(start)]
        })
    }

    /// The offset behind its last byte.
    pub fn end(&self) -> Offset {
        Offset(self.to)
    }

    /// The bytes for a vectored write.
    pub fn io_slices(&self) -> Vec<IoSlice<'_>> {
        self.slices().filter(|slice| !slice.is_empty()).map(IoSlice::new).collect()
    }

    pub fn len(&self) -> usize {
        (self.to - self.from) as usize
    }

    pub fn is_empty(&self) -> bool {
        self.from == self.to
    }
}

impl Default for ReplicationLog {
    fn default() -> ReplicationLog {
        ReplicationLog {
            state: CachePadded::new(Mutex::new(State { leading: true, ..State::default() })),
            buffers: Buffers::new(),
            on: AtomicBool::new(false),
            end: CachePadded::new(AtomicU64::new(0)),
            provided: AtomicU64::new(0u64.wrapping_sub(BLOCK as u64)),
            messages_end: AtomicU64::new(0),
            arriving_bytes: AtomicU64::new(0),
            last_writes: None,
        }
    }
}

impl ReplicationLog {
    /// A log that keeps [`LastWrites`] and copies of receipts. The former need the offset of each write at once, so no writer may
    /// buffer.
    pub fn durable(find_slots: FindSlots, copy_receipt: CopyReceipt) -> ReplicationLog {
        let log = ReplicationLog { last_writes: Some(LastWrites::new(find_slots)), ..ReplicationLog::default() };
        log.lock().receipt_copies = Some(ReceiptCopies::new(copy_receipt));
        log
    }

    /// They cover all effects. A replica notes the writes of its stream itself.
    #[inline]
    pub fn last_writes(&self) -> Option<&LastWrites> {
        self.last_writes.as_ref()
    }

    #[inline]
    fn note_write(&self, slots: &[Slot], requests: &[&[u8]], state: &State) {
        if let Some(last_writes) = &self.last_writes {
            last_writes.note_requests(slots, requests, Offset(state.end));
        }
    }

    /// Whether the effects of commands must be appended: the log has a backlog or a reader, and the effects are not
    /// those of our primary's stream.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::Relaxed)
    }

    /// The offset behind the last byte.
    #[inline]
    pub fn end(&self) -> Offset {
        if !self.buffers.are_empty() {
            drop(self.lock());
        }
        Offset(self.end.load(Ordering::Acquire))
    }

    /// As [`ReplicationLog::end`]. A thread that finds a later end also sees all that the caller has stored before this call.
    pub fn end_under_lock(&self) -> Offset {
        Offset(self.lock().end)
    }

    /// Locks the state, and appends all buffered writes.
    #[inline]
    fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        self.buffers.collect(|db, bytes| {
            state.select(db);
            state.push(bytes);
            self.publish(&state);
        });
        state
    }

    /// The offset behind the last byte that changes data. Only bytes of [`ReplicationLog::append_aside`] follow it.
    pub fn written(&self) -> Offset {
        let state = self.lock();
        Offset(if state.last_aside.end == state.end { state.last_aside.start } else { state.end })
    }

    /// Appends one request that runs in `db`, after a SELECT if the stream is in another database. Returns the offset
    /// behind it.
    #[inline]
    pub fn append(&self, db: Db, request: &[u8]) -> Offset {
        self.append_in(&[], db, request)
    }

    /// The same for a request that changes only these slots, which the caller has locked. Without slots, its keys decide.
    #[inline(always)]
    pub fn append_in(&self, slots: &[Slot], db: Db, request: &[u8]) -> Offset {
        if request.len() >= LARGE {
            return self.append_large(Head::Data(&[]), slots, &[(db, request)]);
        }
        let mut state = self.lock();
        state.select(db);
        state.push(request);
        self.note_write(slots, &[request], &state);
        self.publish(&state)
    }

    /// As [`ReplicationLog::append`], for a write to one slot whose lock the caller holds. `None` if the write is in the buffer of
    /// `thread`, and gets its offset with the next call of [`ReplicationLog::end`] at the latest.
    #[inline]
    pub fn append_buffered(&self, thread: usize, slot: Slot, db: Db, request: &[u8]) -> Option<Offset> {
        debug_assert!(self.last_writes.is_none(), "a buffered write has no offset yet");
        (!self.buffers.add(thread, slot, db, request)).then(|| self.append(db, request))
    }

    /// Appends several requests without those of other threads in between; as a transaction if there is more than one.
    /// Returns the offset behind them.
    pub fn append_all<'r>(
        &self,
        slots: &[Slot],
        requests: impl ExactSizeIterator<Item = (Db, &'r [u8])> + Clone,
    ) -> Offset {
        self.append_behind(Head::Data(&[]), slots, requests)
    }

    /// As [`ReplicationLog::append_all`]. `head` comes right before the requests, and outside of their transaction.
    pub fn append_behind<'r>(
        &self,
        head: Head<'_>,
        slots: &[Slot],
        requests: impl ExactSizeIterator<Item = (Db, &'r [u8])> + Clone,
    ) -> Offset {
        let slices = requests.clone().map(|(_, request)| request);
        if slices.clone().map(<[u8]>::len).sum::<usize>() >= LARGE {
            return self.append_large(head, slots, &Vec::from_iter(requests));
        }
        let needs_keys = self.last_writes.is_some() && slots.is_empty();
        let unlocked = if needs_keys { slices.collect() } else { Vec::new() };
        let mut state = self.lock();
        self.push_effects(&mut state, head, requests.len(), requests.map(|(db, request)| (db, Piece::Small(request))));
        self.note_write(slots, &unlocked, &state);
        self.publish(&state)
    }

    /// Appends the head of a request without effects.
    pub fn append_head(&self, head: Head<'_>) -> Offset {
        let mut state = self.lock();
        self.push_head(&mut state, head);
        self.publish(&state)
    }

    /// Appends pieces that hold `request_count` requests in all; as a transaction if there is more than one.
    #[inline(always)]
    fn push_effects<'r>(
        &self,
        state: &mut State,
        head: Head<'_>,
        request_count: usize,
        pieces: impl Iterator<Item = (Db, Piece<'r>)>,
    ) {
        let is_transaction = request_count > 1;
        for (index, (db, piece)) in pieces.enumerate() {
            state.select(db);
            if index == 0 && !matches!(head, Head::Data([])) {
                self.push_head(state, head);
            }
            if is_transaction && index == 0 {
                state.push(b"*1\r\n$5\r\nMULTI\r\n");
            }
            state.push_piece(piece);
        }
        if is_transaction {
            state.push(b"*1\r\n$4\r\nEXEC\r\n");
        }
    }

    fn push_head(&self, state: &mut State, head: Head<'_>) {
        match head {
            Head::Data(bytes) => {
                state.copy_receipt(bytes);
                state.push(bytes);
            }
            Head::Aside(bytes) => {
                state.copy_receipt(bytes);
                state.push_aside(Piece::Small(bytes));
            }
            Head::Messages { record, receipt } => {
                self.push_head(state, *record);
                self.note_messages(state);
                self.push_head(state, *receipt);
            }
        }
    }

    /// At a primary, no record of messages ends behind this offset. Any inherited bytes may be one.
    #[inline]
    pub fn messages_end(&self) -> Offset {
        Offset(self.messages_end.load(Ordering::Acquire))
    }

    fn note_messages(&self, state: &State) {
        if state.leading {
            self.messages_end.store(state.end, Ordering::Release);
        }
    }

    /// Appends bytes unchanged: those of our primary's stream, or requests that need no database. Only the first request may be a
    /// receipt.
    pub fn append_raw(&self, bytes: &[u8]) -> Offset {
        let piece = Piece::of(bytes);
        let mut state = self.lock();
        state.copy_receipt(bytes);
        state.push_piece(piece);
        self.publish(&state)
    }

    /// As [`ReplicationLog::append_raw`], for bytes that contain SELECT requests; `selects` has the position of each in `bytes`.
    /// The stream is in `db` afterwards.
    pub fn append_selecting(&self, bytes: &[u8], selects: &[usize], db: Db) -> Offset {
        let piece = Piece::of(bytes);
        let mut state = self.lock();
        let from = Offset(state.end);
        state.push_piece(piece);
        state.note_database(db);
        if let Some(notes) = &mut state.notes {
            notes.selects.extend(selects.iter().map(|&start| from.advance(start + WORD)));
        }
        self.publish(&state)
    }

    /// As [`ReplicationLog::append_raw`], for requests that followers of the stream need, but that change no data.
    pub fn append_aside(&self, bytes: &[u8]) -> Offset {
        let piece = Piece::of(bytes);
        let mut state = self.lock();
        state.copy_receipt(bytes);
        state.push_aside(piece);
        self.publish(&state)
    }

    /// Allocates a few blocks ahead, if the log is on. The kernel may take milliseconds to provide a block's memory,
    /// and all writers would wait. Call it while the log grows, on a thread that no other thread waits for.
    pub fn provide(&self) {
        let end = self.end.load(Ordering::Relaxed);
        // The lock is for writers; it is taken only if a block may have been used.
        if !self.is_on() || end.wrapping_sub(self.provided.load(Ordering::Relaxed)) < BLOCK as u64 {
            return;
        }
        // The lock is not waited for. It might be handed to a sleeping thread, and stay locked until that thread gets a
        // CPU.
        let Some(missing) = self.state.try_lock().map(|state| SPARE.saturating_sub(state.spare.len())) else { return };
        self.provided.store(end, Ordering::Relaxed);
        for _ in 0..missing {
            let mut block = Block::new(0, BLOCK);
            block.touch();
            if let Some(mut state) = self.state.try_lock()
                && state.is_wanted()
            {
                state.spare.push(block);
            }
        }
    }

    /// Starts or stops recording the ranges of [`ReplicationLog::append_aside`] and the positions of SELECTs. Earlier records are
    /// dropped.
    pub fn keep_notes(&self, keeps: bool) {
        self.lock().notes = keeps.then(Notes::default);
    }

    /// Takes the recorded offsets of the word SELECT before `upto`; each is returned once.
    pub fn take_selects(&self, upto: Offset) -> Vec<Offset> {
        let mut state = self.lock();
        let Some(Notes { selects, .. }) = &mut state.notes else { return Vec::new() };
        let count = selects.partition_point(|word| *word < upto);
        selects.drain(..count).collect()
    }

    /// Takes the recorded ranges before `upto` that change no data; each is returned once.
    pub fn take_asides(&self, upto: Offset) -> Vec<Range<Offset>> {
        let mut state = self.lock();
        let Some(Notes { asides, .. }) = &mut state.notes else { return Vec::new() };
        let count = asides.partition_point(|aside| aside.end <= upto);
        let mut taken: Vec<_> = asides.drain(..count).collect();
        if let Some(next) = asides.front_mut()
            && next.start < upto
        {
            taken.push(next.start..upto);
            next.start = upto;
        }
        taken
    }

    #[inline]
    fn publish(&self, state: &State) -> Offset {
        self.end.store(state.end, Ordering::Release);
        Offset(state.end)
    }

    fn switch(&self, state: &State) {
        self.on.store(state.leading && state.is_wanted(), Ordering::Relaxed);
    }

    /// Sets whether the effects of commands are appended (a primary), or only the bytes for [`ReplicationLog::append_raw`]. The
    /// stream of a new primary begins with a SELECT.
    pub fn set_leading(&self, leading: bool) {
        let mut state = self.lock();
        state.leading = leading;
        self.note_messages(&state);
        if let Some(last_writes) = &self.last_writes {
            last_writes.note_role(Offset(state.end));
        }
        state.db = None;
        self.switch(&state);
    }

    /// Starts a new history at `at`, with a backlog of `bytes`. The old bytes are dropped.
    pub fn open(&self, at: Offset, bytes: u64) {
        self.restart_at(at);
        self.set_backlog(bytes);
    }

    /// As [`ReplicationLog::open`], but keeps the bytes right before `at`. The stream is in `db` there.
    pub fn open_behind(&self, at: Offset, db: Db, past: Past<impl Iterator<Item = Vec<u8>>>, bytes: u64) {
        self.open(Offset(at.0.saturating_sub(past.bytes)), bytes.max(past.bytes));
        for piece in past.pieces {
            self.append_raw(&piece);
        }
        let mut state = self.lock();
        state.served_from = at.0.saturating_sub(past.exact);
        // A piece may have many receipts.
        state.drop_receipt_copies();
        self.note_messages(&state);
        state.databases = past.databases.into_iter().map(|(offset, db)| (offset.0, db)).collect();
        state.note_database(db);
        self.note_write(&[], &[], &state);
        drop(state);
        self.set_backlog(bytes);
    }

    /// All bytes after `from`, and the database in which they begin. `None` if the log no longer has them.
    pub fn after(&self, from: Offset) -> Option<(Db, Stretch)> {
        let state = self.lock();
        let (_, db) = state.databases.iter().rev().find(|(offset, _)| *offset <= from.0)?;
        let is_kept = state.backlog.is_some() && (state.origin.max(state.kept())..=state.end).contains(&from.0);
        is_kept.then(|| (*db, state.stretch(from.0, usize::MAX)))
    }

    /// The copies of all receipts behind `from`, and of some earlier ones. `None` if any are gone.
    pub fn receipt_copies_after(&self, from: Offset) -> Option<Vec<u8>> {
        let state = self.lock();
        let is_in_history = state.backlog.is_some() && (state.origin..=state.end).contains(&from.0);
        state.receipt_copies.as_ref().filter(|_| is_in_history)?.after(from)
    }

    /// Drops all bytes and readers. The offset stays.
    pub fn close(&self) {
        let mut state = self.lock();
        state.backlog = None;
        state.readers.clear();
        state.blocks.clear();
        state.spare.clear();
        state.origin = state.end;
        self.switch(&state);
    }

    /// Makes the next request start with a SELECT, because a reader that begins here knows no database.
    pub fn force_select(&self) {
        self.lock().db = None;
    }

    /// The database of the stream's next command, if one was selected.
    pub fn selected(&self) -> Option<Db> {
        self.lock().db
    }

    /// Creates a backlog of `bytes`, or resizes the existing one.
    pub fn set_backlog(&self, bytes: u64) {
        let mut state = self.lock();
        if state.backlog.is_none() {
            state.origin = state.end;
        }
        state.backlog = Some(bytes);
        state.trim();
        self.switch(&state);
    }

    /// Frees a part of the backlog before `upto`, but not its last `kept_bytes`. Further calls free the rest.
    pub fn release(&self, upto: Offset, kept_bytes: u64) {
        let mut state = self.lock();
        let limit = state.end.saturating_sub(kept_bytes).min(state.kept() + RELEASE_STEP);
        state.released = state.released.max(upto.0.min(limit));
        state.trim();
    }

    /// The offsets that can be read for a partial resync; `None` without a backlog.
    pub fn backlog(&self) -> Option<Range<Offset>> {
        let state = self.lock();
        state.backlog.map(|_| Offset(state.first().max(state.served_from))..Offset(state.end))
    }

    /// The size of the backlog in bytes; 0 if there is none.
    pub fn backlog_size(&self) -> u64 {
        self.lock().backlog.unwrap_or_default()
    }

    /// Bytes held in memory.
    pub fn heap_bytes(&self) -> usize {
        self.lock().heap_bytes()
    }

    /// Bytes held in memory beyond the size of the backlog or `most`, whichever is less.
    pub fn excess_bytes(&self, most: u64) -> u64 {
        let state = self.state.lock();
        let held_bytes = state.heap_bytes() as u64 + self.arriving_bytes.load(Ordering::Relaxed);
        held_bytes.saturating_sub(state.backlog.unwrap_or(0).min(most))
    }

    /// Starts a new history at `offset` and moves all readers there. No earlier byte can be read.
    pub fn restart_at(&self, offset: Offset) {
        let mut state = self.lock();
        state.blocks.clear();
        state.end = offset.0;
        state.origin = offset.0;
        state.served_from = 0;
        state.released = 0;
        state.drop_receipt_copies();
        self.note_messages(&state);
        if let Some(last_writes) = &self.last_writes {
            last_writes.restart_at(offset);
        }
        state.databases = VecDeque::new();
        state.last_aside = offset.0..offset.0;
        state.db = None;
        if let Some(notes) = &mut state.notes {
            *notes = Notes::default();
        }
        for reader in &state.readers {
            reader.set(offset);
        }
        self.publish(&state);
    }

    /// Adds a reader that starts at `from`; `None` if that offset can't be read.
    pub fn read_from(&self, from: Offset) -> Option<Arc<Position>> {
        let mut state = self.lock();
        if from.0 > state.end || (from.0 < state.end && from.0 < state.kept()) {
            return None;
        }
        let position = Arc::new(Position(AtomicU64::new(from.0)));
        state.readers.push(Arc::clone(&position));
        self.switch(&state);
        Some(position)
    }

    /// Removes a reader.
    pub fn forget(&self, position: &Arc<Position>) {
        let mut state = self.lock();
        state.readers.retain(|other| !Arc::ptr_eq(other, position));
        state.trim();
        self.switch(&state);
    }

    /// At most `most` bytes from the reader's position on. Empty if the reader was forgotten and its bytes are gone.
    pub fn stretch(&self, position: &Position, most: usize) -> Stretch {
        self.stretch_from(position.get(), most)
    }

    /// As [`ReplicationLog::stretch`], from offset `from` on. Some reader must be there or before it, so that the bytes are kept.
    pub fn stretch_from(&self, from: Offset, most: usize) -> Stretch {
        self.lock().stretch(from.0, most)
    }

    /// As [`ReplicationLog::stretch`], but leaves buffered writes where they are. It is for a caller that has just asked for the end.
    pub fn collected_stretch(&self, position: &Position, most: usize) -> Stretch {
        self.state.lock().stretch(position.get().0, most)
    }
}

impl State {
    fn stretch(&self, from: u64, most: usize) -> Stretch {
        if from < self.kept() || from > self.end {
            return Stretch { blocks: Vec::new(), from, to: from };
        }
        let to = self.end.min(from.saturating_add(most as u64));
        let first = self.blocks.partition_point(|block| block.end() <= from);
        let blocks = self.blocks.range(first..).take_while(|block| block.base() < to).cloned().collect();
        Stretch { blocks, from, to }
    }

    /// Bytes held in memory, including the blocks' own structs.
    fn heap_bytes(&self) -> usize {
        // An `Arc` has two counters of one word each.
        let block = BLOCK + size_of::<Block>() + 2 * size_of::<usize>();
        let lists = self.blocks.capacity() * size_of::<Arc<Block>>() + self.databases.len() * size_of::<(u64, Db)>();
        let copies = self.receipt_copies.as_ref().map_or(0, ReceiptCopies::heap_bytes);
        (self.blocks.len() + self.spare.len()) * block + lists + copies
    }

    /// Call it before `bytes` are pushed.
    #[inline]
    fn copy_receipt(&mut self, bytes: &[u8]) {
        if let Some(copies) = &mut self.receipt_copies {
            copies.note(bytes, Offset(self.end));
        }
    }

    fn drop_receipt_copies(&mut self) {
        if let Some(copies) = &mut self.receipt_copies {
            copies.restart_at(Offset(self.end));
        }
    }

    /// The next bytes are in `db`.
    fn note_database(&mut self, db: Db) {
        if self.databases.back().is_none_or(|(_, last)| *last != db) {
            self.databases.push_back((self.end, db));
        }
        while self.databases.get(1).is_some_and(|(next, _)| *next <= self.kept()) {
            self.databases.pop_front();
        }
    }

    #[inline]
    fn select(&mut self, db: Db) {
        if self.db != Some(db) {
            self.push_select(db);
        }
    }

    fn push_select(&mut self, db: Db) {
        self.db = Some(db);
        let number = db.0.to_string();
        if let Some(notes) = &mut self.notes {
            notes.selects.push_back(Offset(self.end).advance(WORD));
        }
        self.push(format!("*2\r\n$6\r\nSELECT\r\n${}\r\n{number}\r\n", number.len()).as_bytes());
        self.note_database(db);
    }

    /// Whether there is a reader, or a backlog for future ones.
    fn is_wanted(&self) -> bool {
        self.backlog.is_some() || !self.readers.is_empty()
    }

    fn push_aside(&mut self, piece: Piece<'_>) {
        let from = Offset(self.end);
        self.push_piece(piece);
        let to = Offset(self.end);
        if self.last_aside.end != from.0 {
            self.last_aside.start = from.0;
        }
        self.last_aside.end = to.0;
        if let Some(Notes { asides, .. }) = &mut self.notes {
            match asides.back_mut() {
                Some(last) if last.end == from => last.end = to,
                _ => asides.push_back(from..to),
            }
        }
    }

    fn push(&mut self, mut bytes: &[u8]) {
        self.end += bytes.len() as u64;
        if !self.is_wanted() {
            // The writer saw that the log was on, and the last reader has gone since.
            return;
        }
        loop {
            if let Some(block) = self.blocks.back() {
                // SAFETY: `&mut self` is reached through the log's lock only.
                bytes = unsafe { block.append(bytes) };
                if bytes.is_empty() {
                    return;
                }
            }
            let base = self.end - bytes.len() as u64;
            let block = self.spare.pop().map_or_else(|| Block::new(base, BLOCK), |spare| spare.at(base));
            self.blocks.push_back(Arc::new(block));
            self.trim();
        }
    }

    /// The first offset from which everything can be read: the start of the backlog, or an earlier one if a reader is
    /// further behind. Bytes that are kept for one reader are there for all.
    fn first(&self) -> u64 {
        match self.backlog {
            Some(size) => self.end.saturating_sub(size).max(self.released).min(self.slowest()).max(self.origin),
            None => self.end,
        }
    }

    /// The position of the reader that is furthest behind.
    fn slowest(&self) -> u64 {
        self.readers.iter().map(|reader| reader.get().0).min().unwrap_or(u64::MAX)
    }

    /// The first offset whose byte is in a block.
    fn kept(&self) -> u64 {
        self.blocks.front().map_or(self.end, |block| block.base())
    }

    fn trim(&mut self) {
        let needed = self.first().min(self.slowest());
        while self.blocks.len() > 1 && self.blocks[0].end() <= needed {
            self.blocks.pop_front();
        }
        if !self.is_wanted() {
            self.blocks.clear();
            self.spare.clear();
        }
    }
}
