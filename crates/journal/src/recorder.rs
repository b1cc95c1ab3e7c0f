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
    /// When it became the primary, at the earliest, and its offset then.
    pub promoted: Option<(Mono, Offset)>,
    /// Whether its log says which slots it owns. That of Redis doesn't.
    pub logs_slots: bool,
    pub catalog: Option<Catalog>,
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
    answers: BTreeMap<StreamId, (Offset, Service)>,
}

impl Poll {
    fn ends(&self) -> Ends {
        self.answers.iter().map(|(id, (offset, _))| (*id, *offset)).collect()
    }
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
    /// The slots that need a copy, and since when.
    orphans: (Slots, Mono),
    /// The catalogs that wait for the poll of their time, and the newest one.
    catalogs: (VecDeque<(Mono, Catalog)>, Option<Catalog>),
    writer: Writer,
}

impl Recorder {
    /// All its streams are disconnected.
    pub fn resume(checkpoint: Checkpoint) -> Recorder {
        let Checkpoint { streams, given, unconfirmed, is_whole, time } = checkpoint;
        let mut recorder = Recorder { given, unconfirmed, is_whole, ..Recorder::default() };
        for saved in streams {
            let _ = recorder.add(Stream::new(saved, Phase::Disconnected));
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
        Slots::all().without(&self.followed_by(|_, stream| stream.phase != Phase::Disconnected))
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
        if std::mem::replace(&mut stream.saved.place.history, history) != history {
            let answers = self.polls.iter_mut().filter_map(|poll| poll.answers.get_mut(&id));
            for (offset, _) in answers {
                *offset = fork.min(*offset);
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
        let mut first = answer.asked;
        let is_open = |poll: &&mut Poll| poll.asked.mono <= answer.asked && !poll.answers.contains_key(&id);
        for poll in self.polls.iter_mut().filter(is_open) {
            let offset = match answer.promoted {
                Some((at, offset)) if poll.asked.mono < at => offset,
                _ => answer.offset,
            };
            poll.until = now.mono;
            poll.answers.insert(id, (offset, service.clone()));
            first = first.min(poll.asked.mono);
        }
        if let Some(catalog) = answer.catalog.filter(|catalog| self.catalogs.1.as_ref() != Some(catalog)) {
            self.catalogs.0.push_back((first, catalog.clone()));
            self.catalogs.1 = Some(catalog);
        }
    }

    /// Makes all batches that are due.
    pub fn advance(&mut self, now: Now) {
        while self.cut_next(now).is_some() {}
        let is_full = self.streams.values().map(Stream::buffered).sum::<u64>() > BUFFER;
        // A poll that only waits for bytes on their way will succeed.
        let is_stuck = |poll: &Poll| {
            let is_arriving = |(id, (offset, _)): (&StreamId, &(Offset, Service))| {
                self.streams[id].phase == Phase::Connected && self.streams[id].received() < *offset
            };
            now.mono.since(poll.asked.mono) > POLL_TIMEOUT
                && !(self.is_complete(poll) && poll.answers.iter().any(is_arriving))
        };
        if is_full {
            self.force(now, self.streams.iter().map(|(id, stream)| (*id, stream.received())).collect());
        } else if self.polls.front().is_some_and(is_stuck) {
            self.stop_waiting(now);
        }
        let is_spent = |stream: &Stream| stream.phase == Phase::Disconnected && stream.is_spent();
        while let Some((&id, _)) = self.streams.iter().find(|(_, stream)| is_spent(stream)) {
            self.remove(id);
        }
    }

    /// Ends the oldest poll. `None` if it has to wait.
    fn cut_next(&mut self, now: Now) -> Option<()> {
        let is_new = |poll: &Poll| poll.asked.mono >= self.settled || Mistake::OldPoll.is_planted();
        let first = self.polls.iter().position(|poll| is_new(poll) && self.is_complete(poll))?;
        self.polls.drain(..first);
        let poll = self.polls.front().filter(|poll| self.has_arrived(poll))?.clone();
        let horizon = match cut::has_records(&self.streams, &poll.ends()) && !Mistake::NoHorizon.is_planted() {
            true => self.polls.iter().find(|later| later.asked.mono > poll.until && self.is_complete(later))?,
            false => &poll,
        };
        let horizon = self.has_arrived(horizon).then(|| horizon.ends())?;
        let mut cut = Cut::consistent(&self.streams, poll.ends(), &horizon)?;
        if self.is_whole && cut.has_flush(&self.streams) {
            if !std::mem::replace(&mut self.has_seen_flush, true) {
                self.settled = poll.until;
                return self.polls.pop_front().map(drop);
            }
            let before = Cut::consistent(&self.streams, cut::before_flush(&self.streams, poll.ends()), &horizon)?;
            self.journal(now, before, &poll);
            cut = Cut::consistent(&self.streams, poll.ends(), &horizon)?;
        }
        self.has_seen_flush = false;
        self.journal(now, cut, &poll);
        self.polls.pop_front();
        self.copy_orphans(now, &poll);
        Some(())
    }

    /// Whether every primary has answered that may have taken a write.
    fn is_complete(&self, poll: &Poll) -> bool {
        let services = || poll.answers.values().map(|(_, service)| service);
        // Thousands of polls may wait for one shard, and counting spares them the work on sets.
        if services().map(|service| service.serves.len() + service.imports.len()).sum::<usize>() < usize::from(SLOTS) {
            return false;
        }
        let imported: Slots = services().map(|service| &service.imports).sum();
        let moving = imported.without(&self.followed_by(|id, _| !poll.answers.contains_key(&id)));
        // A shard that has given its last slots away still has to deliver their `Give`.
        let awaited =
            self.followed_by(|id, stream| stream.phase == Phase::Connected && !poll.answers.contains_key(&id));
        awaited.is_empty() && moving.and(&services().map(|service| &service.serves).sum()).len() == usize::from(SLOTS)
    }

    fn has_arrived(&self, poll: &Poll) -> bool {
        poll.answers.iter().all(|(id, (offset, _))| self.streams[id].received() >= *offset)
    }

    fn journal(&mut self, now: Now, cut: Cut, poll: &Poll) {
        for (id, (_, service)) in &poll.answers {
            self.unconfirmed = self.unconfirmed.without(&service.serves.common(&self.streams[id].saved.follows));
        }
        self.writer.set_time(poll.asked.unix, poll.until.since(poll.asked.mono));
        self.merge(cut);
        let moving = self.given.slots().without(&self.followed_by(|_, _| true));
        let present = self.followed_by(|id, _| poll.answers.contains_key(&id)).and(&moving);
        if present.len() < usize::from(SLOTS) || !self.unconfirmed.is_empty() {
            return self.seal_partial(now);
        }
        while let Some((_, catalog)) = self.catalogs.0.pop_front_if(|(at, _)| *at <= poll.asked.mono) {
            self.writer.header.catalog = Some(catalog);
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
        let followed = self.followed_by(|id, _| poll.answers.contains_key(&id)).without(&self.unconfirmed);
        let served: Slots = poll.answers.values().map(|(_, service)| &service.serves).sum();
        let orphans = if self.is_whole { Slots::none() } else { served.without(&followed) };
        if orphans != self.orphans.0 {
            self.orphans = (orphans, now.mono);
        } else if !orphans.is_empty() && now.mono.since(self.orphans.1) >= COPY_DELAY {
            let owners = poll.answers.iter().filter(|(_, (_, service))| !service.serves.common(&orphans).is_empty());
            for (id, _) in owners {
                self.remove(*id);
            }
            self.orphans.0 = Slots::none();
        }
    }

    fn has_lost_data(&self, snapshot: &Snapshot) -> bool {
        let gone = self.streams.values().filter(|stream| stream.phase == Phase::Disconnected);
        gone.map(|stream| &stream.saved).any(|old| {
            let allowed = if snapshot.previous == Some(old.place.history) { LOST_IN_FAILOVER } else { 0 };
            let is_replaced = !old.follows.is_empty() && old.follows.are_in(&snapshot.owns);
            let has_shrunk = snapshot.keys.is_some_and(|keys| keys * 2 + allowed < old.keys);
            is_replaced && has_shrunk && old.place.history != snapshot.place.history
        })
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
            let _ = poll.answers.remove(&id);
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
