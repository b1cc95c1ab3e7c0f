//! Turns the replication streams of all shards into one sequence of batches.
//!
//! A *poll* asks all primaries for their offsets at once. `cut.rs` moves these offsets until no transaction and no slot migration
//! straddles them. `merge.rs` then takes each slot's writes from the stream of its owner.
//!
//! There is one remedy for everything else: a slot whose history has a gap is followed by no stream, and its shard is copied again.
//! Batches are not whole meanwhile.

mod cut;
mod merge;
mod stream;
mod writer;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_stdx::{Mono, Now, Offset, ReplId, SLOTS, Slots, UnixMs, wire};

use self::cut::{Cut, Ends};
pub use self::stream::{Event, Op, Place, StreamId};
use self::stream::{Marks, Phase, Saved, Stream};
pub use self::writer::Batch;
use self::writer::Writer;
use crate::mistake::Mistake;
use crate::timers::{COPY_DELAY, POLL_TIMEOUT};
use crate::{Catalog, Entry, Kind, Service};

/// Most bytes of all streams that wait for a cut.
const BUFFER: u64 = 32 << 20;
/// Keys that a failover may lose without counting as a loss of the shard's data.
const LOST_IN_FAILOVER: u64 = 100;

/// A primary's answer. It counts for all polls up to `asked` that the shard has not answered.
#[derive(Debug, Clone)]
pub struct Answer {
    pub asked: Mono,
    pub offset: Offset,
    pub service: Service,
    pub keys: u64,
    pub promoted: Option<Promotion>,
    /// Whether its log says which slots it owns. That of Redis doesn't.
    pub logs_slots: bool,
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
    /// The history from which the present one has forked.
    pub previous: Option<ReplId>,
    pub owns: Slots,
    /// The open records of transactions.
    pub ledger: Vec<Op>,
    /// The number of its keys. `None` if the journal's readers have them already.
    pub keys: Option<u64>,
}

impl Snapshot {
    /// Whether it replaces the stream `old` with another history and less than half of its keys.
    fn shows_loss_of(&self, old: &Saved) -> bool {
        let allowed = if self.previous == Some(old.place.history) { LOST_IN_FAILOVER } else { 0 };
        let is_replaced = !old.follows.is_empty() && old.follows.are_in(&self.owns);
        let has_shrunk = self.keys.is_some_and(|keys| keys * 2 + allowed < old.keys);
        is_replaced && has_shrunk && old.place.history != self.place.history
    }
}

/// The state from which a recorder resumes after a batch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Checkpoint {
    streams: Vec<Saved>,
    given: Marks,
    unconfirmed: Slots,
    is_whole: bool,
    time: UnixMs,
}

wire!(struct Checkpoint { streams, given, unconfirmed, is_whole, time });

#[derive(Clone)]
struct Poll {
    asked: Now,
    /// When the last answer came.
    until: Mono,
    answers: BTreeMap<StreamId, ShardState>,
}

/// A shard at the time of a poll.
#[derive(Clone)]
struct ShardState {
    offset: Offset,
    service: Service,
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
    fn served(&self) -> Slots {
        self.services().map(|service| &service.serves).sum()
    }
}

/// A catalog that waits for the poll of its time.
struct PendingCatalog {
    asked: Mono,
    catalog: Catalog,
}

#[derive(Default)]
pub struct Recorder {
    streams: BTreeMap<StreamId, Stream>,
    last_stream: StreamId,
    /// The slots whose data in the journal are still those of a `Give`.
    given: Marks,
    /// Slots that may be followed from a former owner, until a poll shows that their shard serves them.
    unconfirmed: Slots,
    polls: VecDeque<Poll>,
    /// Polls from before this time can't make a whole batch: the journal has newer data, but maybe not their causes.
    settled: Mono,
    /// Whether the last batch is whole.
    is_whole: bool,
    whole_as_of: Option<Mono>,
    /// The next poll was asked after a flush, so it has all writes before that.
    has_seen_flush: bool,
    /// The slots that need a copy.
    orphans: Slots,
    orphans_since: Mono,
    pending_catalogs: VecDeque<PendingCatalog>,
    newest_catalog: Option<Catalog>,
    writer: Writer,
}

impl Recorder {
    /// All its streams are disconnected.
    pub fn resume(checkpoint: Checkpoint) -> Recorder {
        let Checkpoint { streams, given, unconfirmed, is_whole, time } = checkpoint;
        let mut recorder = Recorder { given, unconfirmed, is_whole, ..Recorder::default() };
        for saved in streams {
            recorder.add(Stream::new(saved, Phase::Disconnected));
        }
        recorder.writer.set_time(time, Duration::ZERO);
        recorder
    }

    /// Forgets all streams, and writes a base.
    pub fn start_over(&mut self, now: Now) {
        let writer = std::mem::take(&mut self.writer);
        *self = Recorder { writer, last_stream: self.last_stream, ..Recorder::default() };
        self.writer.set_time(now.unix, Duration::ZERO);
        self.writer.push(&Entry::Clear { slots: Slots::all(), db: None });
        self.seal(Kind::Base);
    }

    /// The batches that were made since the last call.
    pub fn take_batches(&mut self) -> Vec<Batch> {
        std::mem::take(&mut self.writer.batches)
    }

    /// The time of the poll that has made the last whole batch.
    pub fn whole_as_of(&self) -> Option<Mono> {
        self.whole_as_of
    }

    /// Whether another poll would bring more than a later time.
    pub fn wants_poll(&self) -> bool {
        !self.is_whole || self.streams.values().any(Stream::has_news)
    }

    /// The time of the oldest poll that has made no batch yet.
    pub fn oldest_poll(&self) -> Option<Mono> {
        self.polls.front().map(|poll| poll.asked.mono)
    }

    /// The slots that no connected stream follows.
    pub fn missing(&self) -> Slots {
        let followed = self.followed_by(|_, stream| stream.phase != Phase::Disconnected);
        Slots::all().without(&followed)
    }

    pub fn is_copying(&self) -> bool {
        self.streams.values().any(|stream| stream.phase == Phase::Copying)
    }

    /// Whether a stream is still wanted. If not, its driver connects again, and gets a snapshot.
    pub fn has(&self, id: StreamId) -> bool {
        self.streams.contains_key(&id)
    }

    /// Begins a stream with a copy of its shard. [`Recorder::on_keys`] and [`Recorder::on_copied`] follow.
    pub fn on_snapshot(&mut self, now: Now, snapshot: Snapshot) -> StreamId {
        let slots = snapshot.owns.clone();
        let has_lost = self.has_lost_data(&snapshot);
        self.unfollow(&slots);
        if !Mistake::UnconfirmedCopy.is_planted() {
            self.unconfirmed = self.unconfirmed.and(&slots);
        }
        let id = self.add(Stream::new(Saved::of(&snapshot), Phase::Copying));
        if snapshot.keys.is_some() && !slots.is_empty() {
            self.writer.set_time(now.unix, Duration::ZERO);
            self.writer.header.flushed = if has_lost { slots.clone() } else { Slots::none() };
            self.writer.push(&Entry::Clear { slots, db: None });
            self.seal(if has_lost { Kind::Loss } else { Kind::Copy });
        }
        id
    }

    /// Takes a batch's worth of a snapshot's keys.
    pub fn on_keys(&mut self, id: StreamId, writes: Vec<Op>) {
        if self.has(id) {
            for write in writes {
                self.merge_one(id, write);
            }
        }
        if !self.writer.is_empty() {
            self.seal(Kind::Copy);
        }
    }

    pub fn on_copied(&mut self, now: Now, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.phase = Phase::Connected;
            self.settled = now.mono;
        }
    }

    pub fn on_events(&mut self, id: StreamId, events: Vec<Event>) {
        if let Some(stream) = self.streams.get_mut(&id) {
            for event in events {
                stream.push(event);
            }
        }
    }

    pub fn on_disconnected(&mut self, id: StreamId) {
        match self.streams.get_mut(&id) {
            Some(stream) if stream.phase != Phase::Copying => stream.phase = Phase::Disconnected,
            _ => self.remove(id),
        }
    }

    /// Finds the stream that a primary with these replication IDs may continue, and the place for its PSYNC.
    pub fn reconnect(&mut self, histories: &[ReplId]) -> Option<(StreamId, Place)> {
        let fits =
            |stream: &Stream| stream.phase == Phase::Disconnected && histories.contains(&stream.saved.place.history);
        let (id, stream) = self.streams.iter_mut().rfind(|(_, stream)| fits(stream))?;
        // The new primary may lack the events that are not journaled yet.
        stream.rewind();
        Some((*id, stream.saved.place))
    }

    /// The primary continues a stream. If it has another history, that has the old one up to `fork`.
    pub fn on_continued(&mut self, id: StreamId, history: ReplId, fork: Offset) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.phase = Phase::Connected;
        if stream.saved.place.history == history {
            return;
        }
        stream.saved.place.history = history;
        for poll in &mut self.polls {
            if let Some(shard) = poll.answers.get_mut(&id) {
                shard.offset = shard.offset.min(fork);
            }
        }
    }

    /// Begins a poll. The driver asks all primaries next.
    pub fn poll(&mut self, now: Now) {
        self.polls.push_back(Poll { asked: now, until: now.mono, answers: BTreeMap::new() });
    }

    pub fn on_answer(&mut self, now: Now, id: StreamId, answer: Answer) {
        let Some(Stream { saved, service, .. }) = self.streams.get_mut(&id) else { return };
        saved.keys = answer.keys;
        if *service != answer.service {
            *service = answer.service;
        }
        if !answer.logs_slots {
            saved.follows = saved.follows.common(&service.serves);
        }
        let mut first_asked = answer.asked;
        for poll in &mut self.polls {
            if poll.asked.mono > answer.asked || poll.has_answer(id) {
                continue;
            }
            let offset = match answer.promoted {
                Some(promotion) if poll.asked.mono < promotion.at => promotion.offset,
                _ => answer.offset,
            };
            poll.until = now.mono;
            poll.answers.insert(id, ShardState { offset, service: service.clone() });
            first_asked = first_asked.min(poll.asked.mono);
        }
        if let Some(catalog) = answer.catalog
            && self.newest_catalog.as_ref() != Some(&catalog)
        {
            self.pending_catalogs.push_back(PendingCatalog { asked: first_asked, catalog: catalog.clone() });
            self.newest_catalog = Some(catalog);
        }
    }

    /// Makes all batches that are due.
    pub fn advance(&mut self, now: Now) {
        while self.cut_next(now) {}
        let buffered: u64 = self.streams.values().map(Stream::buffered).sum();
        if buffered > BUFFER {
            let received = self.streams.iter().map(|(id, stream)| (*id, stream.received())).collect();
            self.force(now, received);
        } else if self.polls.front().is_some_and(|poll| self.is_stuck(now, poll)) {
            self.stop_waiting(now);
        }
        let is_spent = |stream: &Stream| stream.phase == Phase::Disconnected && stream.is_spent();
        while let Some((&id, _)) = self.streams.iter().find(|(_, stream)| is_spent(stream)) {
            self.remove(id);
        }
    }

    fn is_stuck(&self, now: Now, poll: &Poll) -> bool {
        if now.mono.since(poll.asked.mono) <= POLL_TIMEOUT {
            return false;
        }
        // A poll that only waits for bytes on their way will succeed.
        let is_arriving = poll.answers.iter().any(|(id, shard)| {
            let stream = &self.streams[id];
            stream.phase == Phase::Connected && stream.received() < shard.offset
        });
        !is_arriving || !self.is_complete(poll)
    }

    /// Ends the oldest poll. Returns false if it has to wait.
    fn cut_next(&mut self, now: Now) -> bool {
        let is_new = |poll: &Poll| poll.asked.mono >= self.settled || Mistake::OldPoll.is_planted();
        let Some(first) = self.polls.iter().position(|poll| is_new(poll) && self.is_complete(poll)) else {
            return false;
        };
        self.polls.drain(..first);
        if !self.has_arrived(&self.polls[0]) {
            return false;
        }
        let poll = self.polls[0].clone();
        let Some(horizon) = self.horizon(&poll) else { return false };
        let Some(mut cut) = Cut::consistent(&self.streams, poll.ends(), &horizon) else { return false };
        if self.is_whole && cut.has_flush(&self.streams) {
            if !self.has_seen_flush {
                self.has_seen_flush = true;
                self.settled = poll.until;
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
        self.copy_orphans(now, &poll);
        true
    }

    /// The offsets before which all causes of the poll's records lie. `None` until the streams have arrived there.
    fn horizon(&self, poll: &Poll) -> Option<Ends> {
        let needs_later_poll = cut::has_records(&self.streams, &poll.ends()) && !Mistake::NoHorizon.is_planted();
        let horizon = if needs_later_poll {
            self.polls.iter().find(|later| later.asked.mono > poll.until && self.is_complete(later))?
        } else {
            poll
        };
        self.has_arrived(horizon).then(|| horizon.ends())
    }

    /// Whether every primary has answered that may have taken a write.
    fn is_complete(&self, poll: &Poll) -> bool {
        // Thousands of polls may wait for one shard, and counting spares them the work on sets.
        let slot_count: usize = poll.services().map(|service| service.serves.len() + service.imports.len()).sum();
        if slot_count < usize::from(SLOTS) {
            return false;
        }
        // A shard that has given its last slots away still has to deliver their `Give`.
        let awaited = self.followed_by(|id, stream| stream.phase == Phase::Connected && !poll.has_answer(id));
        if !awaited.is_empty() {
            return false;
        }
        let imported: Slots = poll.services().map(|service| &service.imports).sum();
        let unanswered = self.followed_by(|id, _| !poll.has_answer(id));
        let moving = imported.without(&unanswered);
        moving.and(&poll.served()).len() == usize::from(SLOTS)
    }

    fn has_arrived(&self, poll: &Poll) -> bool {
        poll.answers.iter().all(|(id, shard)| self.streams[id].received() >= shard.offset)
    }

    /// Merges the events of a cut, and ends the batch. It is whole if the poll covers all slots.
    fn write_cut(&mut self, now: Now, cut: Cut, poll: &Poll) {
        for (id, shard) in &poll.answers {
            let confirmed = shard.service.serves.common(&self.streams[id].saved.follows);
            self.unconfirmed = self.unconfirmed.without(&confirmed);
        }
        self.writer.set_time(poll.asked.unix, poll.until.since(poll.asked.mono));
        self.merge(cut);
        let followed = self.followed_by(|_, _| true);
        let moving = self.given.slots().without(&followed);
        let present = self.followed_by(|id, _| poll.has_answer(id)).and(&moving);
        if present.len() < usize::from(SLOTS) || !self.unconfirmed.is_empty() {
            self.seal_partial(now);
            return;
        }
        while let Some(due) = self.pending_catalogs.pop_front_if(|pending| pending.asked <= poll.asked.mono) {
            self.writer.header.catalog = Some(due.catalog);
        }
        self.whole_as_of = Some(poll.asked.mono);
        self.seal(Kind::Whole);
    }

    /// Gives up all polls, and journals the writes that they have found.
    pub(crate) fn stop_waiting(&mut self, now: Now) {
        self.force(now, self.polls.iter().flat_map(Poll::ends).collect());
    }

    /// Goes on without the shards or records that are missing.
    fn force(&mut self, now: Now, ends: Ends) {
        self.writer.set_time(now.unix, Duration::ZERO);
        self.merge(Cut::forced(&self.streams, ends));
        self.polls.clear();
        self.seal_partial(now);
    }

    fn seal_partial(&mut self, now: Now) {
        self.is_whole = false;
        self.settled = now.mono;
        if !self.writer.is_empty() || !self.writer.is_sealed() {
            self.seal(Kind::Partial);
        }
    }

    fn seal(&mut self, kind: Kind) {
        self.is_whole = kind == Kind::Whole;
        let copied = self.streams.values().filter(|stream| stream.phase != Phase::Copying);
        let checkpoint = Checkpoint {
            streams: copied.map(|stream| stream.saved.clone()).collect(),
            given: self.given.clone(),
            unconfirmed: self.unconfirmed.clone(),
            is_whole: self.is_whole,
            time: self.writer.header.time,
        };
        self.writer.seal(kind, Some(checkpoint));
    }

    /// Gives up the streams of the shards that serve slots which they can't continue.
    fn copy_orphans(&mut self, now: Now, poll: &Poll) {
        let followed = self.followed_by(|id, _| poll.has_answer(id)).without(&self.unconfirmed);
        let orphans = if self.is_whole { Slots::none() } else { poll.served().without(&followed) };
        if orphans != self.orphans {
            self.orphans = orphans;
            self.orphans_since = now.mono;
        } else if !orphans.is_empty() && now.mono.since(self.orphans_since) >= COPY_DELAY {
            for (id, shard) in &poll.answers {
                if !shard.service.serves.common(&orphans).is_empty() {
                    self.remove(*id);
                }
            }
            self.orphans = Slots::none();
        }
    }

    fn has_lost_data(&self, snapshot: &Snapshot) -> bool {
        let mut disconnected = self.streams.values().filter(|stream| stream.phase == Phase::Disconnected);
        disconnected.any(|stream| snapshot.shows_loss_of(&stream.saved))
    }

    fn followed_by(&self, is_wanted: impl Fn(StreamId, &Stream) -> bool) -> Slots {
        let wanted = self.streams.iter().filter(|(id, stream)| is_wanted(**id, stream));
        wanted.map(|(_, stream)| &stream.saved.follows).sum()
    }

    fn unfollow(&mut self, slots: &Slots) {
        for stream in self.streams.values_mut() {
            stream.saved.follows = stream.saved.follows.without(slots);
        }
        self.given.remove(slots);
    }

    fn add(&mut self, stream: Stream) -> StreamId {
        self.last_stream.0 += 1;
        self.streams.insert(self.last_stream, stream);
        self.last_stream
    }

    /// Gives up a stream, so that its shard is copied again.
    pub fn remove(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.remove(&id) {
            self.given.remove(&stream.saved.follows);
        }
        for poll in &mut self.polls {
            poll.answers.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    #[test]
    fn each_poll_during_a_failover_at_the_default_node_timeout_becomes_an_instant() {
        let at = |seconds: u64| Now { mono: Mono(seconds * 1_000_000), unix: UnixMs(seconds as i64 * 1000) };
        let mut recorder = Recorder::default();
        let mut rng = Rng::new(1);
        let [healthy, frozen] = [Slots::of_range(0, 99), Slots::of_range(100, SLOTS - 1)].map(|owns| {
            let place = Place { history: ReplId::random(&mut rng), offset: Offset(0), db: 0 };
            let snapshot = Snapshot { place, previous: None, owns: owns.clone(), ledger: Vec::new(), keys: None };
            let id = recorder.on_snapshot(at(0), snapshot);
            recorder.on_copied(at(0), id);
            (id, Service { serves: owns, imports: Slots::none() })
        });
        for second in 1..=20 {
            recorder.poll(at(second));
            for (id, service) in [&healthy, &frozen].into_iter().take(if second < 20 { 1 } else { 2 }).cloned() {
                let asked = at(second).mono;
                let offset = Offset(0);
                let answer =
                    Answer { asked, offset, service, keys: 0, promoted: None, logs_slots: true, catalog: None };
                recorder.on_answer(at(second), id, answer);
            }
            recorder.advance(at(second));
        }
        let instants = recorder.take_batches().into_iter().filter(|batch| batch.header.kind == Kind::Whole);
        assert!(instants.map(|batch| batch.header.time).eq((1..=20).map(|second| at(second).unix)));
    }
}
