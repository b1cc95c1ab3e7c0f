//! Turns the replication streams of all shards into one sequence of batches.
//!
//! A *poll* asks all primaries for their offsets at once. `cut.rs` moves these offsets until no transaction and no slot migration
//! straddles them. `merge.rs` then takes each slot's writes from the stream of its owner.
//!
//! There is one remedy for everything else: a slot whose history has a gap is followed by no stream, and its shard is copied again.
//! Batches are not whole meanwhile.

mod admission;
mod checkpoint;
mod cut;
mod merge;
mod stream;
mod writer;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_stdx::{Mono, Now, Offset, ReplId, SLOTS, Slots};

pub use self::admission::OnBreak;
use self::admission::Refusal;
pub use self::checkpoint::Checkpoint;
use self::cut::{Cut, Ends, Horizon};
pub use self::stream::{Derivation, Event, Op, Place, StreamId};
use self::stream::{Phase, SavedStream, Stream, TransferMarks};
pub use self::writer::Batch;
use self::writer::Writer;
use crate::identity::LastWrite;
use crate::mistake::Mistake;
use crate::timers::{COPY_DELAY, POLL_TIMEOUT};
use crate::{Break, Candidate, Catalog, Entry, Identity, Kind, Mark, Service};

/// Most bytes of all streams that wait for a cut.
const MAX_BUFFERED_BYTES: u64 = 32 << 20;

/// A primary's answer. It counts for all polls up to `asked_at` that the shard has not answered.
#[derive(Debug, Clone)]
pub struct Answer {
    pub asked_at: Mono,
    pub offset: Offset,
    pub service: Service,
    pub promotion: Option<Promotion>,
    /// Whether its log says which slots it owns. That of Redis doesn't.
    pub logs_owned_slots: bool,
    pub catalog: Option<Catalog>,
}

/// When a replica became the primary, at the earliest, and its offset then.
#[derive(Debug, Clone, Copy)]
pub struct Promotion {
    pub at: Mono,
    pub offset: Offset,
}

/// The beginning of a stream.
#[derive(Debug, Clone)]
pub struct Snapshot {
    pub place: Place,
    /// The last write before it, if it states one.
    pub last_write: Option<Mark>,
    /// Its primary, with the slots that the snapshot has.
    pub candidate: Candidate,
    /// The open records of transactions.
    pub ledger: Vec<Op>,
    /// The number of its keys. `None` if the journal's readers have them already.
    pub key_count: Option<u64>,
}

#[derive(Clone)]
struct Poll {
    asked_at: Now,
    /// When the last answer came.
    last_answer_at: Mono,
    answers: BTreeMap<StreamId, ShardState>,
}

/// A shard at the time of a poll.
#[derive(Clone)]
struct ShardState {
    answered_at: Mono,
    offset: Offset,
    service: Service,
    /// The offset is that of a failover, and the service is of a later time. A slot may have left and returned between them.
    is_backdated: bool,
}

impl Poll {
    fn ends(&self) -> Ends {
        self.answers.iter().map(|(id, shard)| (*id, shard.offset)).collect()
    }

    fn has_answer(&self, id: StreamId) -> bool {
        self.answers.contains_key(&id)
    }

    fn services(&self) -> impl Iterator<Item = &Service> {
        self.answers.values().map(|shard| &shard.service)
    }

    /// The slots that the answering shards serve.
    fn served_slots(&self) -> Slots {
        self.services().map(|service| &service.serves).sum()
    }
}

/// A catalog that waits for the poll of its time.
struct PendingCatalog {
    asked_at: Mono,
    catalog: Catalog,
}

#[derive(Default)]
pub struct Recorder {
    pub on_break: OnBreak,
    identity: Identity,
    refusals: Vec<Refusal>,
    streams: BTreeMap<StreamId, Stream>,
    last_stream_id: StreamId,
    /// The slots whose data in the journal are still those of a `Give`.
    given_slots: TransferMarks,
    /// Slots that may be followed from a former owner, until a poll shows that their shard serves them.
    unconfirmed_slots: Slots,
    polls: VecDeque<Poll>,
    /// Polls from before this time can't make a whole batch: the journal has newer data, but maybe not their causes.
    polls_valid_since: Mono,
    is_last_batch_whole: bool,
    last_whole_poll_at: Option<Mono>,
    /// The next poll was asked after a flush, so it has all writes before that.
    has_seen_flush: bool,
    /// The slots that need a copy.
    orphaned_slots: Slots,
    orphaned_since: Mono,
    pending_catalogs: VecDeque<PendingCatalog>,
    newest_catalog: Option<Catalog>,
    writer: Writer,
}

impl Recorder {
    /// For a new journal. `identity` is that of the journal before it.
    pub fn new(identity: Identity, on_break: OnBreak) -> Recorder {
        Recorder { identity, on_break, ..Recorder::default() }
    }

    /// All its streams are disconnected.
    pub fn resume(checkpoint: Checkpoint, on_break: OnBreak) -> Recorder {
        let Checkpoint { streams, given_slots, unconfirmed_slots, is_last_batch_whole, time, last_writes, identity } =
            checkpoint;
        let identity = if Mistake::RestartForgets.is_planted() { Identity::default() } else { identity };
        let mut recorder =
            Recorder { given_slots, unconfirmed_slots, is_last_batch_whole, ..Recorder::new(identity, on_break) };
        for (saved, last_write) in streams.into_iter().zip(last_writes) {
            recorder.add_stream(Stream::new(saved, last_write, Phase::Disconnected));
        }
        recorder.writer.set_time(time, Duration::ZERO);
        recorder
    }

    /// Forgets all streams, and writes a base.
    pub fn start_over(&mut self, now: Now) {
        let writer = std::mem::take(&mut self.writer);
        let identity = if Mistake::BaseForgets.is_planted() { Identity::default() } else { self.identity.clone() };
        *self = Recorder { writer, last_stream_id: self.last_stream_id, ..Recorder::new(identity, self.on_break) };
        self.writer.set_time(now.unix, Duration::ZERO);
        self.writer.push(&Entry::Clear { slots: Slots::all(), db: None });
        self.seal(Kind::Base);
    }

    /// The batches that were made since the last call.
    pub fn take_batches(&mut self) -> Vec<Batch> {
        assert!(self.writer.is_empty(), "each merged write is in a batch");
        assert!(!self.writer.awaits_checkpoint(), "the last batch has a checkpoint, from which a recorder can resume");
        std::mem::take(&mut self.writer.batches)
    }

    /// The time of the poll that has made the last whole batch.
    pub fn last_whole_poll_at(&self) -> Option<Mono> {
        self.last_whole_poll_at
    }

    /// Whether another poll would bring more than a later time.
    pub fn wants_poll(&self) -> bool {
        !self.is_last_batch_whole || self.streams.values().any(Stream::has_pending_ops)
    }

    /// The time of the oldest poll that has made no batch yet.
    pub fn oldest_poll_at(&self) -> Option<Mono> {
        self.polls.front().map(|poll| poll.asked_at.mono)
    }

    /// The slots that no connected stream follows.
    pub fn missing_slots(&self) -> Slots {
        let followed = self.slots_followed_by(|_, stream| stream.phase != Phase::Disconnected);
        Slots::all().without(&followed)
    }

    pub fn is_copying(&self) -> bool {
        self.streams.values().any(|stream| stream.phase == Phase::Copying)
    }

    /// Whether a stream is still wanted. If not, its driver connects again, and gets a snapshot.
    pub fn has_stream(&self, id: StreamId) -> bool {
        self.streams.contains_key(&id)
    }

    /// Begins a stream with a copy of its shard. [`Recorder::on_keys`] and [`Recorder::on_copied`] follow.
    ///
    /// # Errors
    /// It is a break that needs an operator. The primary may have got slots since [`Recorder::admit`].
    pub fn on_snapshot(&mut self, now: Now, snapshot: Snapshot) -> Result<StreamId, Break> {
        let slots = snapshot.candidate.primary.slots.clone();
        let mut has_lost_data = false;
        if let Some(found) = self.identity.find_break(&snapshot.candidate) {
            if self.on_break == OnBreak::Wait {
                return Err(found);
            }
            self.identity.release(&found.slots);
            has_lost_data = self.on_break == OnBreak::Mark;
        }
        self.unfollow(&slots);
        if !Mistake::UnconfirmedCopy.is_planted() {
            self.unconfirmed_slots = self.unconfirmed_slots.union(&slots);
        }
        let last_write = LastWrite::before(snapshot.place.mark(), snapshot.last_write, snapshot.candidate.process);
        let id = self.add_stream(Stream::new(SavedStream::of(&snapshot), last_write, Phase::Copying));
        if snapshot.key_count.is_some() && !slots.is_empty() {
            self.writer.set_time(now.unix, Duration::ZERO);
            self.writer.header.flushed_slots = if has_lost_data { slots.clone() } else { Slots::none() };
            self.writer.push(&Entry::Clear { slots, db: None });
            self.seal(if has_lost_data { Kind::Loss } else { Kind::Copy });
        }
        Ok(id)
    }

    /// Takes a batch's worth of a snapshot's keys.
    pub fn on_keys(&mut self, id: StreamId, writes: Vec<Op>) {
        if self.has_stream(id) {
            for write in writes {
                self.merge_op(id, write);
            }
        }
        if !self.writer.is_empty() {
            self.seal(Kind::Copy);
        }
    }

    pub fn on_copied(&mut self, now: Now, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.phase = Phase::Connected;
            self.polls_valid_since = now.mono;
        }
    }

    pub fn on_events(&mut self, id: StreamId, events: Vec<Event>) {
        if let Some(stream) = self.streams.get_mut(&id) {
            for event in events {
                if let Some(Op::Owns(kept)) = event.ops.front() {
                    // Slots that move key by key bring their next owner no proof.
                    let with_proof = stream.pending_gifts().union(&self.given_slots.slots());
                    self.identity.release(&stream.saved.followed_slots.without(kept).without(&with_proof));
                }
                stream.push(event);
            }
        }
    }

    pub fn on_disconnected(&mut self, id: StreamId) {
        match self.streams.get_mut(&id) {
            Some(stream) if stream.phase != Phase::Copying => stream.phase = Phase::Disconnected,
            _ => self.remove_stream(id),
        }
    }

    /// Finds the stream that a primary with these replication IDs may continue, and the place for its PSYNC.
    pub fn reconnect(&mut self, histories: &[ReplId]) -> Option<(StreamId, Place)> {
        let can_continue =
            |stream: &Stream| stream.phase == Phase::Disconnected && histories.contains(&stream.saved.place.history);
        let (id, stream) = self.streams.iter_mut().rfind(|(_, stream)| can_continue(stream))?;
        // The new primary may lack the events that are not journaled yet.
        stream.drop_pending_events();
        Some((*id, stream.saved.place))
    }

    /// The primary continues a stream. If it has another history, that has the old one up to `fork`.
    pub fn on_continued(&mut self, id: StreamId, history: ReplId, fork: Offset) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.phase = Phase::Connected;
        if stream.saved.place.history == history {
            return;
        }
        stream.fork(history, fork);
        for poll in &mut self.polls {
            if let Some(shard) = poll.answers.get_mut(&id) {
                // The old primary may have answered with writes that the new history lacks.
                shard.is_backdated |= fork < shard.offset;
                shard.offset = shard.offset.min(fork);
            }
        }
    }

    /// Begins a poll. The driver asks all primaries next.
    pub fn begin_poll(&mut self, now: Now) {
        self.polls.push_back(Poll { asked_at: now, last_answer_at: now.mono, answers: BTreeMap::new() });
    }

    pub fn on_answer(&mut self, now: Now, id: StreamId, answer: Answer) {
        let Some(Stream { saved, service, .. }) = self.streams.get_mut(&id) else { return };
        if *service != answer.service {
            *service = answer.service;
        }
        if !answer.logs_owned_slots && !saved.followed_slots.are_in(&service.serves) {
            // The shard gives these slots away itself, so their next owner needs no proof.
            self.identity.release(&saved.followed_slots.without(&service.serves));
            saved.followed_slots = saved.followed_slots.intersection(&service.serves);
        }
        let mut first_asked_at = answer.asked_at;
        for poll in &mut self.polls {
            if poll.asked_at.mono > answer.asked_at || poll.has_answer(id) {
                continue;
            }
            let offset = match answer.promotion {
                Some(promotion) if poll.asked_at.mono < promotion.at => promotion.offset,
                _ => answer.offset,
            };
            poll.last_answer_at = now.mono;
            let is_backdated = offset < answer.offset;
            poll.answers
                .insert(id, ShardState { answered_at: now.mono, offset, service: service.clone(), is_backdated });
            first_asked_at = first_asked_at.min(poll.asked_at.mono);
        }
        if let Some(catalog) = answer.catalog
            && self.newest_catalog.as_ref() != Some(&catalog)
        {
            self.pending_catalogs.push_back(PendingCatalog { asked_at: first_asked_at, catalog: catalog.clone() });
            self.newest_catalog = Some(catalog);
        }
    }

    /// Makes all batches that are due.
    pub fn advance(&mut self, now: Now) {
        for stream in self.streams.values_mut() {
            stream.note_arrivals(now.mono);
        }
        loop {
            let has_ended_poll = self.try_end_oldest_poll(now);
            if !has_ended_poll {
                break;
            }
        }
        let buffered_bytes: u64 = self.streams.values().map(Stream::buffered_bytes).sum();
        if buffered_bytes > MAX_BUFFERED_BYTES {
            let received_ends = self.streams.iter().map(|(id, stream)| (*id, stream.received_offset())).collect();
            self.force_cut(now, received_ends);
        } else if self.polls.front().is_some_and(|poll| self.is_stuck(now, poll)) {
            self.stop_waiting(now);
        }
        // A new stream of such a shard would lose nothing.
        let is_spent = |stream: &Stream| stream.phase == Phase::Disconnected && stream.follows_no_slots();
        while let Some((&id, _)) = self.streams.iter().find(|(_, stream)| is_spent(stream)) {
            self.remove_stream(id);
        }
    }

    fn is_stuck(&self, now: Now, poll: &Poll) -> bool {
        if now.mono.since(poll.asked_at.mono) <= POLL_TIMEOUT {
            return false;
        }
        // A poll that only waits for bytes on their way will succeed.
        let is_arriving = poll.answers.iter().any(|(id, shard)| {
            let stream = &self.streams[id];
            stream.phase == Phase::Connected && stream.received_offset() < shard.offset
        });
        !is_arriving || !self.has_all_answers(poll)
    }

    /// Ends the oldest poll. Returns false if it has to wait.
    fn try_end_oldest_poll(&mut self, now: Now) -> bool {
        let is_new = |poll: &Poll| poll.asked_at.mono >= self.polls_valid_since || Mistake::OldPoll.is_planted();
        let Some(usable_index) = self.polls.iter().position(|poll| is_new(poll) && self.has_all_answers(poll)) else {
            return false;
        };
        self.polls.drain(..usable_index);
        if !self.have_events_arrived(&self.polls[0]) {
            return false;
        }
        let poll = self.polls[0].clone();
        let Some(horizon) = self.horizon(&poll) else { return false };
        let Some(mut cut) = Cut::consistent(&self.streams, poll.ends(), &horizon) else { return false };
        if self.is_last_batch_whole && cut.has_flush(&self.streams) {
            if !self.has_seen_flush {
                self.has_seen_flush = true;
                self.polls_valid_since = poll.last_answer_at;
                self.polls.pop_front();
                return true;
            }
            // The writes before the flush get a batch of their own, so that a restore can end there.
            let ends = cut::before_flush(&self.streams, poll.ends());
            let Some(before_flush) = Cut::consistent(&self.streams, ends, &horizon) else { return false };
            self.write_cut(now, before_flush, &poll);
            let Some(rest) = Cut::consistent(&self.streams, poll.ends(), &horizon) else { return false };
            cut = rest;
        }
        self.has_seen_flush = false;
        self.write_cut(now, cut, &poll);
        self.polls.pop_front();
        self.copy_orphaned_slots(now, &poll);
        true
    }

    /// `None` until the streams have arrived behind all causes of the poll's records.
    fn horizon(&self, poll: &Poll) -> Option<Horizon> {
        let needs_later_poll = cut::has_records(&self.streams, &poll.ends()) && !Mistake::NoHorizon.is_planted();
        let horizon = if needs_later_poll {
            self.polls.iter().find(|later| later.asked_at.mono > poll.last_answer_at && self.has_all_answers(later))?
        } else {
            poll
        };
        if !self.have_events_arrived(horizon) {
            return None;
        }
        let latest = self.polls.iter().rfind(|later| self.has_all_answers(later)).unwrap_or(horizon);
        Some(Horizon { causes: horizon.ends(), committed: latest.ends() })
    }

    /// Whether every primary has answered that may have taken a write.
    fn has_all_answers(&self, poll: &Poll) -> bool {
        // Thousands of polls may wait for one shard, and counting spares them the work on sets.
        let slot_count: usize = poll.services().map(|service| service.serves.len() + service.imports.len()).sum();
        if slot_count < usize::from(SLOTS) {
            return false;
        }
        // A shard that has given its last slots away still has to deliver their `Give`.
        let awaited = self.slots_followed_by(|id, stream| stream.phase == Phase::Connected && !poll.has_answer(id));
        if !awaited.is_empty() {
            return false;
        }
        let imported: Slots = poll.services().map(|service| &service.imports).sum();
        let unanswered = self.slots_followed_by(|id, _| !poll.has_answer(id));
        let moving = imported.without(&unanswered);
        moving.union(&poll.served_slots()).len() == usize::from(SLOTS)
    }

    fn have_events_arrived(&self, poll: &Poll) -> bool {
        poll.answers.iter().all(|(id, shard)| self.streams[id].received_offset() >= shard.offset)
    }

    /// Merges the events of a cut, and ends the batch. It is whole if the poll covers all slots.
    fn write_cut(&mut self, now: Now, cut: Cut, poll: &Poll) {
        for (id, shard) in &poll.answers {
            if shard.is_backdated && !Mistake::LateConfirmation.is_planted() {
                continue;
            }
            let confirmed = shard.service.serves.intersection(&self.streams[id].saved.followed_slots);
            self.unconfirmed_slots = self.unconfirmed_slots.without(&confirmed);
        }
        self.writer.set_time(poll.asked_at.unix, poll.last_answer_at.since(poll.asked_at.mono));
        self.merge(cut);
        let followed: Slots = self.streams.values().map(|stream| &stream.saved.followed_slots).sum();
        let moving = self.given_slots.slots().without(&followed);
        let present = self.slots_followed_by(|id, _| poll.has_answer(id)).union(&moving);
        if present.len() < usize::from(SLOTS) || !self.unconfirmed_slots.is_empty() {
            self.seal_partial(now);
            return;
        }
        while let Some(due) = self.pending_catalogs.pop_front_if(|pending| pending.asked_at <= poll.asked_at.mono) {
            self.writer.header.catalog = Some(due.catalog);
        }
        self.last_whole_poll_at = Some(poll.asked_at.mono);
        self.writer.set_time(poll.asked_at.unix, self.last_write_at(poll).since(poll.asked_at.mono));
        self.identity = self.present_identity();
        self.refusals.clear();
        self.seal(Kind::Whole);
    }

    /// No write in the journal began later. Each one has preceded both its own arrival and the answer of its shard.
    fn last_write_at(&self, poll: &Poll) -> Mono {
        let limits = poll.answers.iter().map(|(id, shard)| shard.answered_at.min(self.streams[id].last_op_arrived_at));
        limits.max().unwrap_or(poll.last_answer_at)
    }

    /// Gives up all polls, and journals the writes that they have found.
    pub(crate) fn stop_waiting(&mut self, now: Now) {
        self.force_cut(now, self.polls.iter().flat_map(Poll::ends).collect());
    }

    /// Goes on without the shards or records that are missing.
    fn force_cut(&mut self, now: Now, ends: Ends) {
        self.writer.set_time(now.unix, Duration::ZERO);
        self.merge(Cut::forced(&self.streams, ends));
        self.polls.clear();
        self.seal_partial(now);
    }

    fn seal_partial(&mut self, now: Now) {
        self.is_last_batch_whole = false;
        self.polls_valid_since = now.mono;
        if !self.writer.is_empty() || self.writer.awaits_checkpoint() {
            self.seal(Kind::Partial);
        }
    }

    fn seal(&mut self, kind: Kind) {
        self.is_last_batch_whole = kind == Kind::Whole;
        let copied = self.streams.values().filter(|stream| stream.phase != Phase::Copying);
        let checkpoint = Checkpoint {
            streams: copied.clone().map(|stream| stream.saved.clone()).collect(),
            last_writes: copied.map(|stream| stream.last_write.clone()).collect(),
            identity: self.identity.clone(),
            given_slots: self.given_slots.clone(),
            unconfirmed_slots: self.unconfirmed_slots.clone(),
            is_last_batch_whole: self.is_last_batch_whole,
            time: self.writer.header.time,
        };
        assert!(checkpoint.follows_each_slot_once(), "a slot is followed by at most one stream, which owns it");
        self.writer.seal(kind, Some(checkpoint));
    }

    /// Gives up the streams of the shards that serve slots which they can't continue.
    fn copy_orphaned_slots(&mut self, now: Now, poll: &Poll) {
        let followed = self.slots_followed_by(|id, _| poll.has_answer(id)).without(&self.unconfirmed_slots);
        let orphaned_slots =
            if self.is_last_batch_whole { Slots::none() } else { poll.served_slots().without(&followed) };
        if orphaned_slots != self.orphaned_slots {
            self.orphaned_slots = orphaned_slots;
            self.orphaned_since = now.mono;
        } else if !orphaned_slots.is_empty() && now.mono.since(self.orphaned_since) >= COPY_DELAY {
            for (id, shard) in &poll.answers {
                if !shard.service.serves.intersection(&orphaned_slots).is_empty() {
                    self.remove_stream(*id);
                }
            }
            self.orphaned_slots = Slots::none();
        }
    }

    fn slots_followed_by(&self, is_wanted: impl Fn(StreamId, &Stream) -> bool) -> Slots {
        let wanted = self.streams.iter().filter(|(id, stream)| is_wanted(**id, stream));
        wanted.map(|(_, stream)| &stream.saved.followed_slots).sum()
    }

    fn unfollow(&mut self, slots: &Slots) {
        for stream in self.streams.values_mut() {
            stream.saved.followed_slots = stream.saved.followed_slots.without(slots);
        }
        self.given_slots.remove(slots);
    }

    fn add_stream(&mut self, stream: Stream) -> StreamId {
        self.last_stream_id.0 += 1;
        self.streams.insert(self.last_stream_id, stream);
        self.last_stream_id
    }

    /// Gives up a stream, so that its shard is copied again.
    pub fn remove_stream(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.remove(&id) {
            self.given_slots.remove(&stream.saved.followed_slots);
        }
        for poll in &mut self.polls {
            poll.answers.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::{Rng, UnixMs};

    use super::*;

    #[test]
    fn each_poll_during_a_failover_at_the_default_node_timeout_becomes_an_instant() {
        let at = |seconds: u64| Now { mono: Mono(seconds * 1_000_000), unix: UnixMs(seconds as i64 * 1000) };
        let mut recorder = Recorder::default();
        let mut rng = Rng::new(1);
        let [healthy, frozen] = [Slots::of_range(0, 99), Slots::of_range(100, SLOTS - 1)].map(|owned_slots| {
            let place = Place { history: ReplId::random(&mut rng), offset: Offset(0), db: 0 };
            let mut candidate = Candidate::default();
            candidate.primary.slots = owned_slots.clone();
            let snapshot = Snapshot { place, last_write: None, candidate, ledger: Vec::new(), key_count: None };
            let id = recorder.on_snapshot(at(0), snapshot).unwrap();
            recorder.on_copied(at(0), id);
            (id, Service { serves: owned_slots, imports: Slots::none() })
        });
        for second in 1..=20 {
            recorder.begin_poll(at(second));
            for (id, service) in [&healthy, &frozen].into_iter().take(if second < 20 { 1 } else { 2 }).cloned() {
                let asked_at = at(second).mono;
                let offset = Offset(0);
                let answer =
                    Answer { asked_at, offset, service, promotion: None, logs_owned_slots: true, catalog: None };
                recorder.on_answer(at(second), id, answer);
            }
            recorder.advance(at(second));
        }
        let instants = recorder.take_batches().into_iter().filter(|batch| batch.header.kind == Kind::Whole);
        assert!(instants.map(|batch| batch.header.time).eq((1..=20).map(|second| at(second).unix)));
    }
}
