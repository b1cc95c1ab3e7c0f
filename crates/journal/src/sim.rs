//! Records a simulated bank through failovers, lost tails, slot migrations and restarts, and plays each batch.
//!
//! Streams, questions and answers have delays of their own. Each whole batch must keep the bank's sum, and have every write that was
//! acknowledged before its time. The end must equal the source. Without faults, no shard may be copied twice.
//! Only a lost tail or a migration key by key may count as a break.

mod addresses;
mod breaks;
mod source;
mod targets;
mod writers;

use std::collections::VecDeque;
use std::fmt::Write as _;

use quorate_sim::{Outcome, assert_all_pass, assert_caught, assert_caught_among, assert_reached, assert_replays};
use quorate_stdx::codec::Wire;
use quorate_stdx::{Mono, Now, Rng, UnixMs, seeds};

use self::source::{ACCOUNTS, Accounts, Change, Migration, SHARDS, Source, apply, write};
use crate::mistake::{Mistake, PLANTED};
use crate::{Answer, Candidate, Checkpoint, Entry, Identity, Kind, OnBreak, Op, Place, Recorder, Snapshot, StreamId};

/// Milliseconds with requests and faults, and without them afterwards.
const BUSY_MS: u64 = 4000;
const CALM_MS: u64 = 4000;

enum Sync {
    Begin(Box<Snapshot>),
    Keys(Vec<Op>),
    End,
}

#[derive(Default)]
struct Connection {
    stream: Option<StreamId>,
    sync: VecDeque<Sync>,
    /// The number of events that have arrived.
    delivered_events: usize,
    asked_at: Option<Mono>,
    answer: Option<Answer>,
}

struct World {
    rng: Rng,
    now: Now,
    source: Source,
    recorder: Recorder,
    connections: [Option<Connection>; SHARDS],
    checkpoint: Vec<u8>,
    target: Accounts,
    last_whole_at: Option<UnixMs>,
    copy_count: usize,
    has_derivations: bool,
    trace: String,
}

impl World {
    fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }

    fn note(&mut self, text: std::fmt::Arguments<'_>) {
        writeln!(self.trace, "{} {text}", self.now.unix.0).unwrap();
    }

    fn disconnect(&mut self, at: usize) {
        if let Some(id) = self.connections[at].take().and_then(|connection| connection.stream) {
            self.recorder.on_disconnected(id);
        }
    }

    fn connect(&mut self, at: usize, has_backlog: bool) {
        let shard = &self.source.shards[at];
        let previous = shard.fork.map_or(shard.history, |fork| fork.previous);
        let fork = shard.fork.map_or(shard.end(), |fork| fork.promotion.offset);
        let fits =
            |(_, place): &(StreamId, Place)| has_backlog && (place.history == shard.history || place.offset <= fork);
        if let Some((id, place)) = self.recorder.reconnect(&[shard.history, previous]).filter(fits) {
            self.recorder.on_continued(id, shard.history, fork);
            self.connections[at] = Some(Connection {
                stream: Some(id),
                delivered_events: place.offset.0 as usize,
                ..Connection::default()
            });
            self.note(format_args!("shard {at} continues"));
            return;
        }
        let place = Place { history: shard.history, offset: shard.end(), db: 0 };
        let others = self.source.shards.iter().filter(|other| other.is_up && other.history != shard.history);
        let neighbours = others.clone().map(|other| other.as_primary()).collect();
        let candidate = Candidate {
            migrations: others.flat_map(|other| other.inherited.clone()).collect(),
            primary: shard.as_primary(),
            inherited: shard.inherited.clone(),
            leaving_slots: shard.owns.without(&shard.service.serves),
            process: None,
            neighbours,
        };
        let snapshot =
            Snapshot { place, last_write: None, candidate, ledger: shard.ledger.clone(), key_count: Some(0) };
        let keys =
            shard.accounts.iter().map(|(slot, account)| write(*slot, Change::Set { account: *account })).collect();
        let sync = [Sync::Begin(snapshot.into()), Sync::Keys(keys), Sync::End].into();
        self.connections[at] = Some(Connection { sync, delivered_events: shard.log.len(), ..Connection::default() });
        self.copy_count += 1;
        self.note(format_args!("shard {at} is copied"));
    }

    /// Moves one thing along a connection.
    fn deliver(&mut self, at: usize) -> Option<()> {
        let connection = self.connections[at].as_mut()?;
        let shard = &self.source.shards[at];
        let now = self.now;
        match (connection.sync.pop_front(), self.rng.below(3)) {
            (Some(Sync::Begin(snapshot)), _) => connection.stream = self.recorder.on_snapshot(now, *snapshot).ok(),
            (Some(Sync::Keys(keys)), _) => self.recorder.on_keys(connection.stream?, keys),
            (Some(Sync::End), _) => self.recorder.on_copied(now, connection.stream?),
            (None, 0) => {
                let end = shard.log.len().saturating_sub(self.rng.below(3) as usize).max(connection.delivered_events);
                self.recorder.on_events(connection.stream?, shard.log[connection.delivered_events..end].to_vec());
                connection.delivered_events = end;
            }
            (None, _) if connection.answer.is_some() => {
                self.recorder.on_answer(now, connection.stream?, connection.answer.take()?)
            }
            (None, _) => {
                connection.answer = Some(Answer {
                    asked_at: connection.asked_at.take()?,
                    offset: shard.end(),
                    service: shard.service.clone(),
                    promotion: shard.fork.map(|fork| fork.promotion),
                    logs_owned_slots: true,
                    catalog: None,
                });
            }
        }
        Some(())
    }

    fn inject_fault(&mut self) {
        let at = self.rng.below(SHARDS as u64) as usize;
        match self.rng.below(14) {
            0..4 => {
                self.source.shards[at].is_up = false;
                self.disconnect(at);
            }
            4..7 => self.disconnect(at),
            7 => self.source.migrate(&mut self.rng, Migration::ByKeys),
            8..10 => self.recorder.stop_waiting(self.now),
            _ => {
                self.recorder = Recorder::resume(Checkpoint::decode(&self.checkpoint).unwrap(), OnBreak::Mark);
                self.connections = Default::default();
                self.note(format_args!("the recorder restarts"));
            }
        }
    }

    /// One millisecond of the shards and their connections. A message to or from shard `n` takes about `delays[n]` of them.
    fn run_shards(&mut self, delays: [u64; SHARDS], outage_ms: u64) {
        for (at, delay) in delays.into_iter().enumerate() {
            self.now.mono.0 += 1;
            self.source.step(&mut self.rng, self.now.mono);
            self.connections[at]
                .take_if(|connection| connection.stream.is_some_and(|id| !self.recorder.has_stream(id)));
            let is_unlucky = self.one_in(3);
            if !self.source.shards[at].is_up {
                if self.one_in(outage_ms) {
                    self.source.promote(&mut self.rng, self.now.mono, at, is_unlucky);
                    self.note(format_args!("shard {at} fails over, loses its tail: {is_unlucky}"));
                }
            } else if self.one_in(delay) {
                match self.connections[at] {
                    None => self.connect(at, !is_unlucky),
                    Some(_) => _ = self.deliver(at),
                }
            }
        }
    }

    fn play_new_batches(&mut self) -> Result<(), String> {
        self.now.mono.0 += 1;
        self.recorder.advance(self.now);
        for batch in self.recorder.take_batches() {
            for (index, entry) in Entry::parse_all(&batch.entries).unwrap().into_iter().enumerate() {
                match entry {
                    Entry::Write { request, .. }
                        if index > 0 && matches!(Change::decode(request), Some(Change::Derive { .. })) =>
                    {
                        return Err("a derivation within a batch".to_owned());
                    }
                    Entry::Write { slot, request, .. } => apply(&mut self.target, slot, request),
                    Entry::Clear { slots, .. } => self.target.retain(|slot, _| !slots.has(*slot)),
                    Entry::Swap { .. } => unreachable!(),
                }
            }
            if let Some(checkpoint) = batch.checkpoint {
                self.checkpoint = checkpoint.encode();
            }
            self.note(format_args!("{:?} batch of {}", batch.header.kind, batch.header.time.0));
            if batch.header.kind == Kind::Loss && !self.source.may_lack_proof {
                return Err("a needless break".to_owned());
            }
            if batch.header.kind == Kind::Whole {
                self.check_whole_batch(batch.header.time)?;
            }
        }
        Ok(())
    }

    fn check_whole_batch(&mut self, time: UnixMs) -> Result<(), String> {
        let sum: i64 = self.target.values().map(|account| account.balance).sum();
        if sum != 100 * i64::from(ACCOUNTS) || self.target.len() != usize::from(ACCOUNTS) {
            return Err(format!("wrong data: the batch of {time:?} has the sum {sum}"));
        }
        self.last_whole_at = Some(time);
        let mut due = self.source.acknowledged.iter().rev().filter(|write| write.at.0 < time.0 as u64 * 1000).take(50);
        match due.find(|write| self.target[&write.slot].writes < write.writes) {
            Some(write) => Err(format!("wrong data: the batch of {time:?} lacks {write:?}")),
            None => Ok(()),
        }
    }

    fn run(&mut self) -> Result<(), String> {
        let has_faults = !self.one_in(4);
        let ms_per_migration = [10, 100, 1000][self.rng.below(3) as usize];
        let delays = [(); SHARDS].map(|()| 1 << self.rng.below(5));
        let outage_ms = [20, 20, 1500][self.rng.below(3) as usize];
        self.recorder.start_over(self.now);
        for ms in 1..BUSY_MS + CALM_MS {
            self.now = Now { mono: Mono(ms * 1000), unix: UnixMs(ms as i64) };
            if ms % 10 == 0 && (self.recorder.wants_poll() || ms % 500 == 0) {
                self.recorder.begin_poll(self.now);
                for connection in self.connections.iter_mut().flatten() {
                    connection.asked_at = Some(self.now.mono);
                }
            }
            self.run_shards(delays, if ms < BUSY_MS { outage_ms } else { 1 });
            self.play_new_batches()?;
            if ms < BUSY_MS {
                self.source.transfer(&mut self.rng, self.now.mono);
                if self.has_derivations {
                    self.source.derive(&mut self.rng);
                }
                if self.one_in(ms_per_migration) && (has_faults || self.last_whole_at.is_some()) {
                    self.source.migrate(&mut self.rng, Migration::WholeSlot);
                }
                if has_faults && self.one_in(300) {
                    self.inject_fault();
                }
            }
        }
        let source: Accounts = self.source.shards.iter().flat_map(|shard| shard.accounts.clone()).collect();
        if !self.source.running.is_empty() || self.last_whole_at.is_none_or(|time| self.now.unix - time > 1000) {
            return Err(format!("stuck: the last whole batch is of {:?}", self.last_whole_at));
        }
        if self.target != source {
            return Err(format!("wrong data: the end is {:?}, and the source has {source:?}", self.target));
        }
        if !has_faults && self.copy_count > SHARDS { Err("a needless copy".to_owned()) } else { Ok(()) }
    }
}

fn play(seed: u64, mistake: Option<Mistake>) -> Outcome {
    PLANTED.set(mistake);
    let mut world = new_world(seed);
    (world.run(), world.trace)
}

fn play_with_derivations(seed: u64, mistake: Option<Mistake>) -> Outcome {
    PLANTED.set(mistake);
    let mut world = World { has_derivations: true, ..new_world(seed) };
    (world.run(), world.trace)
}

fn new_world(seed: u64) -> World {
    let mut rng = Rng::new(seed);
    World {
        source: Source::new(&mut rng, seed.is_multiple_of(2)),
        rng,
        now: Now::default(),
        recorder: Recorder::new(Identity::default(), OnBreak::Mark),
        connections: Default::default(),
        checkpoint: Vec::new(),
        target: Accounts::new(),
        last_whole_at: None,
        copy_count: 0,
        has_derivations: false,
        trace: String::new(),
    }
}

#[test]
fn a_write_that_reads_other_slots_finds_them_as_at_the_source() {
    assert_all_pass(seeds(5), |seed, _| play_with_derivations(seed, None));
}

#[test]
fn a_derivation_needs_the_slots_of_its_inputs() {
    assert_caught(Mistake::AnyInput, 300, "wrong data", |seed, mistake| play_with_derivations(seed, mistake).0);
}

#[test]
fn every_whole_batch_keeps_the_sum_and_the_end_equals_the_source() {
    assert_all_pass(seeds(5), |seed, _| play(seed, None));
}

#[test]
fn the_recorder_needs_each_of_its_rules() {
    use Mistake::*;
    let mistakes = [AppliedWithoutCommit, CommitWithoutPrepare, CommitWithoutApplied, AppliedTwice, NoHorizon];
    for mistake in mistakes.into_iter().chain([AnyStream, BlindTake, UnconfirmedCopy]) {
        assert_caught(mistake, 3000, "wrong data", |seed, mistake| play(seed, mistake).0);
    }
    assert_caught_among(OldPoll, 34..3000, "wrong data", |seed, mistake| play(seed, mistake).0);
    assert_caught_among(LateConfirmation, 1503..20_000, "wrong data", |seed, mistake| play(seed, mistake).0);
    assert_caught_among(TakeWithoutGive, 38..300, "a needless copy", |seed, mistake| play(seed, mistake).0);
}

#[test]
fn seeds_replay_and_reach_each_fault() {
    assert_replays(0..2, 50, |seed| play(seed, None).1);
    let cases = ["continues", "restarts", "loses its tail: true", "Partial"];
    assert_reached(0..10, &cases, |seed| play(seed, None).1);
}
