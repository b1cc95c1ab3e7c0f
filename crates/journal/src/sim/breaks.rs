//! Records an address behind which servers fail over, restart empty, go back in time, and give way to strangers.
//!
//! Copies are interrupted, the recorder restarts with a wrong clock, answers stall, and the standby's spool is small. The disk of a
//! link is slow, and a restart loses the batches that it has not stored. The oracles:
//!
//! - A standby loses no write without the operator's word, and a backup none without marking a break.
//! - A restore has every write before its instant, and none after the time that was asked for.
//! - A healthy source has no break, and in the end the copy equals the source.

use std::collections::BTreeSet;

use quorate_sim::{Outcome, assert_all_pass, assert_caught};
use quorate_stdx::codec::Wire as _;
use quorate_stdx::{Mono, Now, Offset, ReplId, Rng, Slots, UnixMs, seeds};

use crate::mistake::{Mistake, PLANTED};
use crate::{
    Alignment, Answer, Batch, Candidate, Checkpoint, Entry, Event, Holdings, Identity, Kind, Mark, OnBreak, Op, Place,
    Playback, Position, Primary, Recorder, Service, Snapshot, SourceClock, StreamId,
};

const BUSY_SECONDS: u64 = 60;
const CALM_SECONDS: u64 = 20;
const JOURNAL: u64 = 1;
/// The source's clock at the start.
const EPOCH_MS: i64 = 1_000_000;

/// Each write creates a key that is named by its time at the source.
type Keys = BTreeSet<UnixMs>;

#[derive(Clone)]
struct Server {
    history: ReplId,
    earlier_branches: Vec<Mark>,
    /// `None` is a PING.
    log: Vec<Option<UnixMs>>,
}

impl Server {
    fn empty(rng: &mut Rng) -> Server {
        Server { history: ReplId::random(rng), earlier_branches: Vec::new(), log: Vec::new() }
    }

    fn end(&self) -> Offset {
        Offset(self.log.len() as u64)
    }

    fn keys(&self) -> Keys {
        self.log.iter().flatten().copied().collect()
    }

    fn branches(&self) -> Vec<Mark> {
        [&self.earlier_branches[..], &[Mark { history: self.history, offset: self.end() }]].concat()
    }

    fn restart(&mut self, rng: &mut Rng) {
        self.earlier_branches = self.branches();
        self.history = ReplId::random(rng);
    }
}

fn write(key: UnixMs) -> Op {
    Op::Write { slot: 0, db: 0, request: key.encode(), spans_slots: false }
}

fn apply(keys: &mut Keys, batch: &Batch) {
    for entry in Entry::parse_all(&batch.entries).unwrap() {
        match entry {
            Entry::Write { request, .. } => _ = keys.insert(UnixMs::decode(request).unwrap()),
            _ => keys.clear(),
        }
    }
}

struct Connection {
    stream: StreamId,
    /// The keys of a snapshot that are on their way.
    copy: Option<Keys>,
    delivered_count: usize,
}

#[derive(Default)]
struct Standby {
    playback: Playback,
    keys: Keys,
    /// `None` if its position is lost.
    last_played: Option<u64>,
    /// Its keys at the last whole batch.
    safe_keys: Keys,
    /// The number of batches that fill its spool.
    capacity: u64,
    /// The operator has given up its keys for the next whole batch.
    is_given_up: bool,
}

struct World {
    rng: Rng,
    mono: Mono,
    clock_error_ms: i64,
    on_break: OnBreak,
    is_healthy: bool,
    server: Server,
    /// A server that may get the address, or a snapshot that may be loaded.
    spare: Server,
    recorder: Recorder,
    connection: Option<Connection>,
    journal: Vec<Batch>,
    /// The number of its batches that are on the disk. The standby gets only these.
    stored_count: usize,
    backup_keys: Keys,
    /// The keys of the backup's last instant, unless a break was marked since.
    unbroken_keys: Keys,
    standby: Standby,
    trace: String,
}

impl World {
    fn true_time(&self) -> UnixMs {
        UnixMs(EPOCH_MS + self.mono.0 as i64 / 1000)
    }

    fn now(&self) -> Now {
        let local = Now { mono: self.mono, unix: self.true_time() + self.clock_error_ms };
        SourceClock::local(local).corrected(self.mono, self.true_time(), self.mono).read(local)
    }

    fn disconnect(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.recorder.on_disconnected(connection.stream);
        }
    }

    fn inject_fault(&mut self) {
        self.disconnect();
        let fault = self.rng.below(if self.is_healthy { 5 } else { 9 });
        self.trace += &format!("{:?} fault {fault}\n", self.mono);
        match fault {
            0 => {
                self.journal.truncate(self.stored_count);
                let stored = self.journal.last().unwrap().checkpoint.as_ref().unwrap().encode();
                self.recorder = Recorder::resume(Checkpoint::decode(&stored).unwrap(), self.on_break);
                self.clock_error_ms = [0, 90_000, -90_000][self.rng.below(3) as usize];
            }
            1 => {
                self.standby.playback = Playback::default();
                self.standby.playback.on_failed(self.stored_count as u64);
                self.standby.last_played = None;
            }
            2 => self.server.restart(&mut self.rng),
            3 => {
                // A power loss takes the PINGs behind the last write.
                let start = self.server.earlier_branches.last().map_or(Offset(0), |end| end.offset);
                while self.server.end() > start && self.server.log.last() == Some(&None) {
                    self.server.log.pop();
                }
                self.server.restart(&mut self.rng);
            }
            4 | 5 => {
                self.spare = self.server.clone();
                self.spare.restart(&mut self.rng);
            }
            6 => self.spare = std::mem::replace(&mut self.server, Server::empty(&mut self.rng)),
            _ => std::mem::swap(&mut self.server, &mut self.spare),
        }
    }

    fn connect(&mut self) -> Result<(), String> {
        let branches = self.server.branches();
        let primary = Primary { slots: Slots::all(), branches: branches.clone() };
        let candidate = Candidate { primary, ..Candidate::default() };
        if self.recorder.admit(self.mono, &candidate).is_err() {
            return if self.is_healthy { Err("a needless break".to_owned()) } else { Ok(()) };
        }
        let history = self.server.history;
        let fork = branches[branches.len().saturating_sub(2)];
        let has_backlog = self.rng.below(3) > 0;
        if let Some((stream, place)) = self.recorder.reconnect(&[history, fork.history])
            && has_backlog
            && (place.history == history || place.offset <= fork.offset)
        {
            self.recorder.on_continued(stream, history, fork.offset);
            self.connection = Some(Connection { stream, copy: None, delivered_count: place.offset.0 as usize });
            return Ok(());
        }
        let written = self.server.log.iter().rposition(Option::is_some).map_or(0, |index| index as u64 + 1);
        let last_write = Some(Mark { history, offset: Offset(written) });
        let place = Place { history, offset: self.server.end(), db: 0 };
        let snapshot = Snapshot { place, last_write, candidate, ledger: Vec::new(), key_count: Some(0) };
        let stream = self.recorder.on_snapshot(self.now(), snapshot).unwrap();
        self.connection =
            Some(Connection { stream, copy: Some(self.server.keys()), delivered_count: self.server.log.len() });
        Ok(())
    }

    fn deliver(&mut self, asked_at: Mono) {
        let now = self.now();
        let Some(Connection { stream, copy, delivered_count }) = &mut self.connection else { return };
        if let Some(keys) = copy.take() {
            self.recorder.on_keys(*stream, keys.into_iter().map(write).collect());
            self.recorder.on_copied(now, *stream);
            return;
        }
        for key in &self.server.log[*delivered_count..] {
            *delivered_count += 1;
            let event =
                Event { end: Offset(*delivered_count as u64), db: 0, ops: key.map(write).into_iter().collect() };
            self.recorder.on_events(*stream, vec![event]);
        }
        let service = Service { serves: Slots::all(), imports: Slots::none() };
        let answer = Answer {
            asked_at,
            offset: self.server.end(),
            service,
            promotion: None,
            logs_owned_slots: true,
            catalog: None,
        };
        self.recorder.on_answer(now, *stream, answer);
    }

    fn store_batches(&mut self) -> Result<(), String> {
        for batch in self.recorder.take_batches() {
            apply(&mut self.backup_keys, &batch);
            self.trace +=
                &format!("{:?} {:?} batch with {} keys\n", self.mono, batch.header.kind, self.backup_keys.len());
            match batch.header.kind {
                Kind::Loss => self.unbroken_keys.clear(),
                Kind::Whole if self.on_break == OnBreak::Mark => self.check_instant(&batch)?,
                _ => {}
            }
            self.journal.push(batch);
        }
        Ok(())
    }

    fn check_instant(&mut self, batch: &Batch) -> Result<(), String> {
        let header = &batch.header;
        if !self.unbroken_keys.is_subset(&self.backup_keys) {
            return Err("lost data: the backup has marked no break".to_owned());
        }
        self.unbroken_keys = self.backup_keys.clone();
        let keys = self.server.keys();
        let lacks_write = keys.range(..header.time).any(|key| !self.backup_keys.contains(key));
        let has_later_write = self.backup_keys.last().is_some_and(|last| header.is_instant_until(*last + -1));
        if lacks_write || has_later_write || header.time > self.true_time() || !self.backup_keys.is_subset(&keys) {
            return Err(format!("wrong instant: {:?} has {:?}", header.time, self.backup_keys));
        }
        Ok(())
    }

    fn holdings(&self) -> Holdings {
        let stored = &self.journal[..self.stored_count];
        let last_of = |kind| stored.iter().rposition(|batch| batch.header.kind == kind).map(|at| at as u64 + 1);
        let last_stored = stored.len() as u64;
        let last_base = last_of(Kind::Base).unwrap_or(0);
        Holdings {
            journal: JOURNAL,
            known_batches: 0..=last_stored,
            last_base,
            last_whole: last_of(Kind::Whole),
            is_full: last_stored - self.standby.last_played.unwrap_or(last_base) >= self.standby.capacity,
            has_keys: !self.standby.keys.is_empty(),
        }
    }

    fn run_standby(&mut self) -> Result<(), String> {
        let holdings = self.holdings();
        let standby = &mut self.standby;
        let position = standby.last_played.map_or(Position::VOID, |batch| Position { journal: JOURNAL, batch });
        let first = match standby.playback.align(&holdings, &[position]) {
            Alignment::At(batch) | Alignment::Rebase(Position { batch, .. }) => batch,
            Alignment::AwaitsCopy => return Ok(()),
            Alignment::NeedsBase { .. } if self.stored_count < self.journal.len() => return Ok(()),
            Alignment::NeedsBase { .. } => {
                self.connection = None;
                self.recorder.start_over(self.now());
                return self.store_batches();
            }
        };
        let last = standby.playback.last_to_play(&holdings, first);
        for batch in &self.journal[first as usize..last as usize] {
            apply(&mut standby.keys, batch);
        }
        standby.last_played = Some(last);
        if !standby.is_given_up && !standby.safe_keys.is_subset(&standby.keys) {
            return Err(format!("lost data: the standby has {:?} of {:?}", standby.keys, standby.safe_keys));
        }
        if last > first && holdings.last_whole == Some(last) {
            standby.playback.on_caught_up();
            standby.safe_keys = standby.keys.clone();
            standby.is_given_up = false;
        }
        Ok(())
    }

    fn run_second(&mut self, is_busy: bool) -> Result<(), String> {
        if is_busy && self.rng.below(5) == 0 {
            self.inject_fault();
        }
        self.mono.0 += 200_000;
        let asked_at = self.mono;
        self.recorder.begin_poll(self.now());
        self.mono.0 += 400_000;
        let writes = is_busy && self.rng.below(2) == 0;
        self.server.log.push(writes.then_some(self.true_time()));
        self.mono.0 += 400_000;
        let stalls = is_busy && self.rng.below(4) == 0;
        self.connection.take_if(|connection| !self.recorder.has_stream(connection.stream));
        if self.connection.is_none() {
            self.connect()?;
        } else if !stalls {
            self.deliver(asked_at);
        }
        self.recorder.advance(self.now());
        self.store_batches()?;
        let waiting_count = self.journal.len() - self.stored_count;
        let is_disk_slow = is_busy && self.on_break == OnBreak::Wait && self.rng.below(2) == 0;
        self.stored_count += if is_disk_slow { waiting_count.min(self.rng.below(2) as usize) } else { waiting_count };
        if self.on_break == OnBreak::Mark {
            return Ok(());
        }
        self.run_standby()?;
        let is_settled = self.stored_count == self.journal.len();
        if self.recorder.awaits_operator() && is_settled && (!is_busy || self.rng.below(3) == 0) {
            self.trace += "rejoin\n";
            self.recorder.accept_breaks(self.mono);
            self.standby.playback.on_consent();
            self.standby.is_given_up = true;
        }
        Ok(())
    }

    fn run(&mut self) -> Result<(), String> {
        self.recorder.start_over(self.now());
        self.store_batches()?;
        self.stored_count = self.journal.len();
        for second in 0..BUSY_SECONDS + CALM_SECONDS {
            self.run_second(second < BUSY_SECONDS)?;
            let keys = if self.on_break == OnBreak::Mark { &self.backup_keys } else { &self.standby.keys };
            if second >= BUSY_SECONDS && *keys == self.server.keys() {
                return Ok(());
            }
        }
        Err("stuck: the copy differs from the source".to_owned())
    }
}

fn play(seed: u64, mistake: Option<Mistake>) -> Outcome {
    PLANTED.set(mistake);
    let mut rng = Rng::new(seed);
    let on_break = [OnBreak::Wait, OnBreak::Mark][rng.below(2) as usize];
    let mut world = World {
        mono: Mono(0),
        clock_error_ms: 0,
        on_break,
        is_healthy: rng.below(4) == 0,
        server: Server::empty(&mut rng),
        spare: Server { log: vec![Some(UnixMs(1))], ..Server::empty(&mut rng) },
        recorder: Recorder::new(Identity::default(), on_break),
        connection: None,
        journal: Vec::new(),
        stored_count: 0,
        backup_keys: Keys::new(),
        unbroken_keys: Keys::new(),
        standby: Standby { capacity: [1, 99][rng.below(2) as usize], ..Standby::default() },
        trace: String::new(),
        rng,
    };
    (world.run(), world.trace)
}

#[test]
fn no_copy_loses_a_write_unasked_and_each_instant_equals_the_source() {
    assert_all_pass(seeds(50), |seed, _| play(seed, None));
}

#[test]
fn a_copy_needs_each_of_its_rules() {
    use Mistake::*;
    for mistake in [AnyOffset, RestartForgets, BaseForgets, EarlyCopy, LastingConsent] {
        assert_caught(mistake, 500, "lost data", |seed, mistake| play(seed, mistake).0);
    }
    for mistake in [NoSpread, OwnClock] {
        assert_caught(mistake, 500, "wrong instant", |seed, mistake| play(seed, mistake).0);
    }
}
