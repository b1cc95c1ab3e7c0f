//! One shard's replication stream: the state up to which it is journaled, and the events that have arrived since.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_stdx::codec::Wire;
use quorate_stdx::{Mono, Offset, ReplId, Slots, wire};
use quorate_txn::TxnId;

use super::Snapshot;
use crate::identity::{LastWrite, Mark};
use crate::record::{Record, Service, remove_from_all};

/// A stream lasts through failovers, until its shard is copied again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct StreamId(pub(super) u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    pub history: ReplId,
    pub offset: Offset,
    /// The selected database.
    pub db: u16,
}

wire!(struct Place { history, offset, db });

impl Place {
    pub(super) fn mark(self) -> Mark {
        Mark { history: self.history, offset: self.offset }
    }
}

/// One request of a stream, or all from MULTI to EXEC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The offset behind it, and the database that is selected there.
    pub end: Offset,
    pub db: u16,
    pub ops: VecDeque<Op>,
}

/// A write that replaces a key by a value that it makes from keys of other slots, such as RENAME or SUNIONSTORE.
///
/// It begins a batch. A target with these slots in several shards then has the inputs between two batches, and can copy them.
/// A write of its own follows if it removes an input, so a journal treats it as a write to one slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Derivation {
    /// The slot of the key that it replaces.
    pub slot: u16,
    pub db: u16,
    pub request: Vec<u8>,
    pub input_slots: Vec<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    Write {
        slot: u16,
        db: u16,
        request: Vec<u8>,
        spans_slots: bool,
    },
    Derive(Box<Derivation>),
    /// FLUSHDB, or FLUSHALL without a database.
    Flush(Option<u16>),
    /// Removes the keys of these slots.
    Trim(Slots),
    Swap(u16, u16),
    Prepare(TxnId),
    Commit(TxnId),
    Applied(TxnId),
    /// `Commit` and `Applied` in one: a transaction without a decider is committed when all its shards have logged `Prepare`.
    Ran(TxnId),
    Abort(TxnId),
    Done(TxnId),
    Owns(Slots),
    Give(Box<ReplId>, Slots),
    Take(Box<ReplId>, Slots),
}

impl Op {
    fn changes_keys(&self) -> bool {
        matches!(self, Op::Write { .. } | Op::Derive(_) | Op::Flush(_) | Op::Trim(_) | Op::Swap(..))
    }

    /// The transaction whose prepared writes are in this event.
    pub(super) fn applied_txn(&self) -> Option<TxnId> {
        if let Op::Applied(id) | Op::Ran(id) = self { Some(*id) } else { None }
    }

    /// Reads the argument of a PING, or an AUX field. `None` if it is no record that concerns the recorder.
    pub fn of_record(text: &[u8]) -> Option<Op> {
        use quorate_txn::Record as Txn;
        Some(match Txn::parse(text) {
            Some(Txn::Prepare { id, .. }) => Op::Prepare(id),
            Some(Txn::Commit { id, .. }) => Op::Commit(id),
            Some(Txn::Applied { id }) => Op::Applied(id),
            Some(Txn::Abort { id }) => Op::Abort(id),
            Some(Txn::Done { id }) => Op::Done(id),
            None => match Record::parse(text)? {
                Record::Owns { slots } => Op::Owns(slots),
                Record::Give { transfer, slots } => Op::Give(transfer.into(), slots),
                Record::Take { transfer, slots } => Op::Take(transfer.into(), slots),
                Record::Reach { .. }
                | Record::Register { .. }
                | Record::Inherit { .. }
                | Record::Loading { .. }
                | Record::ReadsDerivations { .. }
                | Record::Site { .. } => {
                    return None;
                }
            },
        })
    }
}

/// For each slot migration, the slots that have not changed since its `Give` or `Take`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct TransferMarks(BTreeMap<ReplId, Slots>);

impl TransferMarks {
    pub(super) fn set(&mut self, transfer: ReplId, slots: Slots) {
        self.remove(&slots);
        if !slots.is_empty() {
            self.0.insert(transfer, slots);
        }
    }

    pub(super) fn remove(&mut self, slots: &Slots) {
        remove_from_all(&mut self.0, slots);
    }

    pub(super) fn remove_slot(&mut self, slot: u16) {
        let mut has_emptied = false;
        for slots in self.0.values_mut() {
            let was_marked = slots.remove(slot);
            has_emptied |= was_marked && slots.is_empty();
        }
        if has_emptied {
            self.0.retain(|_, slots| !slots.is_empty());
        }
    }

    pub(super) fn has(&self, transfer: &ReplId) -> bool {
        self.0.contains_key(transfer)
    }

    pub(super) fn slots(&self) -> Slots {
        self.0.values().sum()
    }

    /// The slots that have the same mark in both, and so the same data.
    pub(super) fn intersection(&self, other: &TransferMarks) -> Slots {
        let mut shared = Slots::none();
        for (transfer, slots) in &self.0 {
            if let Some(other_slots) = other.0.get(transfer) {
                shared = shared.union(&slots.intersection(other_slots));
            }
        }
        shared
    }
}

impl Wire for TransferMarks {
    fn put(&self, out: &mut Vec<u8>) {
        Vec::from_iter(self.0.clone()).put(out);
    }

    fn take(input: &mut &[u8]) -> Option<TransferMarks> {
        Some(TransferMarks(Vec::take(input)?.into_iter().collect()))
    }
}

/// The state of a stream at the end of the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SavedStream {
    pub(super) place: Place,
    /// The slots that its log claims.
    pub(super) owned_slots: Slots,
    /// Those of them whose writes go into the journal. No two streams follow one slot.
    pub(super) followed_slots: Slots,
    pub(super) taken_slots: TransferMarks,
    /// The open records of transactions.
    pub(super) prepared_txns: BTreeSet<TxnId>,
    pub(super) committed_txns: BTreeSet<TxnId>,
    /// Prepared transactions whose writes are in the journal ahead of their `Applied`.
    pub(super) pulled_txns: BTreeSet<TxnId>,
    /// Keeps the stored form of version 0.2.0.
    reserved: u64,
}

wire!(struct SavedStream { place, owned_slots, followed_slots, taken_slots, prepared_txns, committed_txns, pulled_txns, reserved });

impl SavedStream {
    pub(super) fn of(snapshot: &Snapshot) -> SavedStream {
        let mut saved = SavedStream {
            place: snapshot.place,
            owned_slots: snapshot.candidate.primary.slots.clone(),
            followed_slots: snapshot.candidate.primary.slots.clone(),
            taken_slots: TransferMarks::default(),
            prepared_txns: BTreeSet::new(),
            committed_txns: BTreeSet::new(),
            pulled_txns: BTreeSet::new(),
            reserved: 0,
        };
        for op in &snapshot.ledger {
            saved.update_ledger(op);
        }
        saved
    }

    pub(super) fn update_ledger(&mut self, op: &Op) {
        match op {
            Op::Prepare(id) => _ = self.prepared_txns.insert(*id),
            Op::Commit(id) => _ = self.committed_txns.insert(*id),
            Op::Applied(id) | Op::Abort(id) => {
                self.prepared_txns.remove(id);
                self.pulled_txns.remove(id);
            }
            Op::Ran(id) => {
                self.update_ledger(&Op::Applied(*id));
                self.update_ledger(&Op::Commit(*id));
            }
            Op::Done(id) => _ = self.committed_txns.remove(id),
            _ => {}
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Copying,
    Connected,
    Disconnected,
}

/// The stream had arrived up to `end` at this time.
struct Arrival {
    end: Offset,
    at: Mono,
}

pub(super) struct Stream {
    pub(super) saved: SavedStream,
    pub(super) phase: Phase,
    /// The last one in the journal.
    pub(super) last_write: LastWrite,
    pub(super) last_op_arrived_at: Mono,
    /// They outlast a connection, because an event that comes again is as old as before.
    arrivals: VecDeque<Arrival>,
    /// That of its last answer. Waiting polls share its sets while they stay the same.
    pub(super) service: Service,
    events: VecDeque<Event>,
    /// All that is no write in these events, each with the end of its event.
    records: VecDeque<(Offset, Op)>,
}

impl Stream {
    pub(super) fn new(saved: SavedStream, last_write: LastWrite, phase: Phase) -> Stream {
        Stream {
            saved,
            phase,
            last_write,
            last_op_arrived_at: Mono::default(),
            arrivals: VecDeque::new(),
            service: Service::default(),
            events: VecDeque::new(),
            records: VecDeque::new(),
        }
    }

    /// Goes on in another history, which has the present one up to `end`.
    pub(super) fn fork(&mut self, history: ReplId, end: Offset) {
        self.last_write.on_fork(Mark { history: self.saved.place.history, offset: end }, history);
        self.saved.place.history = history;
        for arrival in &mut self.arrivals {
            arrival.end = arrival.end.min(end);
        }
    }

    pub(super) fn note_arrivals(&mut self, now: Mono) {
        let end = self.received_offset();
        if self.arrivals.back().is_none_or(|last| last.end < end) {
            self.arrivals.push_back(Arrival { end, at: now });
        }
    }

    pub(super) fn push(&mut self, event: Event) {
        let records = event.ops.iter().filter(|op| !matches!(op, Op::Write { .. } | Op::Derive(_)));
        self.records.extend(records.map(|op| (event.end, op.clone())));
        self.events.push_back(event);
    }

    pub(super) fn drop_pending_events(&mut self) {
        self.events.clear();
        self.records.clear();
    }

    pub(super) fn received_offset(&self) -> Offset {
        self.events.back().map_or(self.saved.place.offset, |event| event.end)
    }

    pub(super) fn buffered_bytes(&self) -> u64 {
        self.received_offset().0 - self.saved.place.offset.0
    }

    pub(super) fn has_pending_ops(&self) -> bool {
        self.events.iter().any(|event| !event.ops.is_empty())
    }

    /// The slots of each `Give` that is not journaled yet.
    pub(super) fn pending_gifts(&self) -> Slots {
        self.records.iter().filter_map(|(_, op)| if let Op::Give(_, slots) = op { Some(slots) } else { None }).sum()
    }

    pub(super) fn follows_no_slots(&self) -> bool {
        self.saved.followed_slots.is_empty()
    }

    /// The records of the events that end at `end` or before it.
    pub(super) fn records_until(&self, end: Offset) -> impl Iterator<Item = &(Offset, Op)> {
        self.records.iter().take_while(move |(at, _)| *at <= end)
    }

    /// The event that ends at `end`.
    pub(super) fn event_ending_at(&self, end: Offset) -> &Event {
        &self.events[self.events.partition_point(|event| event.end < end)]
    }

    /// Takes the events that end at `end` or before it.
    pub(super) fn take_events_until(&mut self, end: Offset) -> VecDeque<Event> {
        let record_count = self.records.partition_point(|(at, _)| *at <= end);
        self.records.drain(..record_count);
        let event_count = self.events.partition_point(|event| event.end <= end);
        let events: VecDeque<Event> = self.events.drain(..event_count).collect();
        if let Some(last) = events.back() {
            self.saved.place.offset = last.end;
            self.saved.place.db = last.db;
        }
        if let Some(write) = events.iter().rfind(|event| event.ops.iter().any(Op::changes_keys)) {
            self.last_write.on_write(Mark { history: self.saved.place.history, offset: write.end });
        }
        if let Some(last) = events.iter().rfind(|event| !event.ops.is_empty()) {
            let arrival = self.arrivals.iter().find(|arrival| arrival.end >= last.end);
            self.last_op_arrived_at = arrival.map_or(Mono(u64::MAX), |arrival| arrival.at);
        }
        let passed_count = self.arrivals.partition_point(|arrival| arrival.end < self.saved.place.offset);
        self.arrivals.drain(..passed_count);
        events
    }
}
