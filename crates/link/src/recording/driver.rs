//! Feeds the recorder, keeps a follower at each primary, and stores the batches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use crossbeam_channel::{Receiver, Sender};
use quorate_journal::{Checkpoint, Kind, Position, Recorder, StreamId};
use quorate_stdx::codec::Wire;
use quorate_stdx::{Mono, ReplId, Slots};

use super::follower::{self, Follower, News};
use super::poller::Question;
use super::{Options, Shared, WholeBatch};
use crate::connection::Closer;
use crate::deployment::{Deployment, Facts};
use crate::frame::{BatchId, Frame};
use crate::process::log;
use crate::spool::Spool;
use crate::timing::{GRACE, HEARTBEAT, Lasting, PATIENCE, POLL, REPLAY, RETRY, SILENCE, now, pause};
use crate::units::shown_size;

pub(super) enum Input {
    /// From the threads of the feed with this number.
    Feed(u64, News),
    Cut,
    WantBase {
        after: u64,
    },
    Stop,
}

/// The connections to one primary. They end when it is dropped.
struct Feed {
    primary: Arc<Facts>,
    history: ReplId,
    stream: Option<StreamId>,
    questions: Sender<Question>,
    closers: Vec<Closer>,
    /// Whether the primary has begun a snapshot for it.
    has_copied: bool,
    /// `None` once the rate of writes is measured.
    measurement: Option<Measurement>,
}

/// The time and the offset from which the rate of writes is measured.
#[derive(Clone, Copy)]
struct Measurement {
    since: Instant,
    offset: u64,
}

/// The last failure of a primary's feeds.
struct Failure {
    at: Instant,
    error: anyhow::Error,
    /// It doubles with each snapshot in a row that fails, because those are expensive for the source.
    pause: Duration,
}

/// The parts of a recording that its driver is given.
pub(super) struct Job {
    pub(super) source: Arc<Deployment>,
    pub(super) spool: Arc<Spool>,
    pub(super) options: Options,
    pub(super) inputs: Sender<Input>,
    pub(super) shared: Arc<Shared>,
}

pub(super) struct Driver {
    job: Job,
    recorder: Recorder,
    feeds: BTreeMap<u64, Feed>,
    last_feed: u64,
    /// By the primary's process.
    failures: BTreeMap<String, Failure>,
    polled: Mono,
    /// The time of the last request for a cut, or of the last change of functions.
    urged: Mono,
    /// A base must get a higher number than this.
    floor: u64,
}

impl Driver {
    pub(super) fn new(job: Job) -> Driver {
        Driver {
            job,
            recorder: Recorder::default(),
            feeds: BTreeMap::new(),
            last_feed: 0,
            failures: BTreeMap::new(),
            polled: Mono::default(),
            urged: Mono::default(),
            floor: 0,
        }
    }

    /// After an error of the disk, it resumes from the spool as a new process would.
    pub(super) fn run(mut self, inputs: &Receiver<Input>) {
        while let Err(error) = self.record(inputs) {
            self.feeds.clear();
            self.publish(Some(&error));
            let deadline = Instant::now() + SILENCE;
            while let Ok(input) = inputs.recv_deadline(deadline) {
                if matches!(input, Input::Stop) {
                    return;
                }
            }
        }
    }

    fn record(&mut self, inputs: &Receiver<Input>) -> Result<()> {
        // A recording that has paused goes on only when a quarter of the spool is free.
        self.await_room(self.job.spool.limit / 4 * 3, Duration::ZERO)?;
        let checkpoint = self.job.spool.index().checkpoint.clone();
        let start = now().mono;
        self.recorder = Recorder::default();
        if !checkpoint.is_empty() {
            let checkpoint = Checkpoint::decode(&checkpoint).context("the spool is of a later version")?;
            self.recorder = Recorder::resume(checkpoint);
        } else if !self.job.options.skips_copy {
            self.recorder.start_over(now());
        }
        let mut reviewed: Option<Instant> = None;
        loop {
            if reviewed.is_none_or(|at| at.elapsed() >= POLL) {
                reviewed = Some(Instant::now());
                self.review(start);
            }
            let wait = self.poll();
            let first = inputs.recv_timeout(wait).ok();
            let queued = inputs.try_iter().take(super::QUEUE);
            for input in first.into_iter().chain(queued) {
                match input {
                    Input::Feed(number, news) => self.on_news(number, news),
                    Input::Cut => self.urged = now().mono,
                    Input::WantBase { after } => self.on_want_base(after)?,
                    Input::Stop => return Ok(()),
                }
            }
            self.recorder.advance(now());
            self.store()?;
            self.await_room(self.job.spool.limit, SILENCE)?;
        }
    }

    /// Lets a copy go no faster than the spool empties. A longer wait would fill the memory of the primaries.
    fn await_room(&self, most: u64, limit: Duration) -> Result<()> {
        let start = Instant::now();
        let size = self.job.spool.limit;
        while self.job.options.is_limited && self.job.spool.index().surplus() > most {
            let is_waiting = start.elapsed() < limit;
            ensure!(is_waiting, "the journal has reached --max-journal ({}), so recording pauses", shown_size(size));
            pause(RETRY);
        }
        Ok(())
    }

    /// Asks all primaries if that is due. Returns the time until the next poll.
    fn poll(&mut self) -> Duration {
        let is_urged = self.recorder.whole_as_of().is_none_or(|at| at < self.urged);
        let now = now();
        let is_busy = is_urged || self.recorder.wants_poll() || self.is_behind();
        let interval = if is_busy { POLL } else { HEARTBEAT };
        if now.mono.since(self.polled) >= interval {
            self.polled = now.mono;
            self.recorder.poll(now);
            let question = Question { asked: now.mono, urged: self.urged };
            // A poller that has ended has said so.
            for feed in self.feeds.values() {
                let _ = feed.questions.send(question);
            }
        }
        (self.polled + interval).since(now.mono)
    }

    fn is_behind(&self) -> bool {
        let has_old_poll = self.recorder.oldest_poll().is_some_and(|at| now().mono.since(at) > HEARTBEAT / 4);
        has_old_poll || !self.recorder.missing().is_empty()
    }

    fn on_want_base(&mut self, after: u64) -> Result<()> {
        self.store()?;
        if self.job.spool.index().base <= after {
            self.feeds.clear();
            self.floor = after;
            self.recorder.start_over(now());
        }
        self.store()
    }

    fn on_news(&mut self, number: u64, news: News) {
        let Some(feed) = self.feeds.get_mut(&number) else { return };
        match (news, feed.stream) {
            (News::Connected(closer), _) => feed.closers.push(closer),
            (News::Failed(error), _) => self.end_feed(number, error),
            (News::Snapshot(snapshot), _) => {
                if let Some(keys) = snapshot.keys {
                    log(format_args!("Copying about {keys} keys from {}", feed.primary.address));
                    self.job.shared.status.lock().copies += 1;
                }
                feed.history = snapshot.place.history;
                feed.has_copied = true;
                feed.stream = Some(self.recorder.on_snapshot(now(), *snapshot));
            }
            (_, None) => {}
            (News::Continued(history), Some(id)) => {
                log(format_args!("Continuing at {}", feed.primary.address));
                feed.history = history;
                self.recorder.on_continued(id, history, feed.primary.fork());
            }
            (News::Keys(writes), Some(id)) => self.recorder.on_keys(id, writes),
            (News::Copied, Some(id)) => self.recorder.on_copied(now(), id),
            (News::Events(events), Some(id)) => self.recorder.on_events(id, events),
            (News::Functions, _) => self.urged = now().mono,
            (News::Unreadable(error), Some(id)) => {
                feed.has_copied = true;
                self.recorder.remove(id);
                self.end_feed(number, error);
            }
            (News::Answer(answer), Some(id)) => {
                feed.check_backlog(answer.offset.0);
                self.recorder.on_answer(now(), id, *answer);
            }
        }
    }

    fn end_feed(&mut self, number: u64, error: anyhow::Error) {
        let Some(feed) = self.feeds.remove(&number) else { return };
        if let Some(id) = feed.stream {
            self.recorder.on_disconnected(id);
        }
        let before = self.failures.get(&feed.primary.process).map_or(Duration::ZERO, |failure| failure.pause);
        let (least, most) = if !feed.has_copied {
            (POLL, HEARTBEAT)
        } else if error.is::<Lasting>() {
            (GRACE, REPLAY)
        } else {
            (POLL, PATIENCE)
        };
        let pause = (before * 2).clamp(least, most);
        self.failures.insert(feed.primary.process.clone(), Failure { at: Instant::now(), error, pause });
        self.job.source.hurry();
    }

    /// Ends the feeds of former primaries, and starts those of new ones.
    fn review(&mut self, start: Mono) {
        let primaries = self.job.source.primaries();
        for number in Vec::from_iter(self.feeds.keys().copied()) {
            let feed = self.feeds.get_mut(&number).expect("it was just listed");
            let succeeds = |new: &Arc<Facts>| {
                !new.slots.common(&feed.primary.slots).is_empty() || new.previous_history() == feed.history
            };
            let present = primaries.iter().find(|primary| primary.process == feed.primary.process);
            let is_replaced = present.is_none() && primaries.iter().any(succeeds);
            if let Some(present) = present {
                feed.primary = Arc::clone(present);
            }
            let is_given_up = feed.stream.is_some_and(|id| !self.recorder.has(id));
            if is_replaced || is_given_up {
                let error = anyhow!("{} has other slots now", feed.primary.address);
                self.end_feed(number, error);
            }
        }
        self.failures.retain(|_, failure| failure.at.elapsed() < failure.pause + PATIENCE);
        for primary in &primaries {
            self.start_feed(primary);
        }
        if self.is_behind() {
            self.job.source.hurry();
        }
        let problem = self.require_recent_whole(&primaries, start).err();
        self.publish(problem.as_ref());
    }

    fn start_feed(&mut self, primary: &Arc<Facts>) {
        // The target of a first slot migration is followed early, so that it needs no copy when it takes the slots.
        let is_needed = !primary.slots.is_empty() || (primary.is_ours && primary.info.keys() > 0);
        let is_due = self.failures.get(&primary.process).is_none_or(|failure| primary.at > failure.at + failure.pause);
        let has_feed = self.feeds.values().any(|feed| feed.primary.process == primary.process);
        if !is_needed || !is_due || has_feed {
            return;
        }
        let history = primary.history();
        let previous = primary.previous_history();
        if primary.slots.is_empty() && self.feeds.values().any(|feed| feed.history == previous) {
            return;
        }
        let (stream, place) = self.recorder.reconnect(&[history, previous]).unzip();
        let (questions, receiver) = crossbeam_channel::unbounded();
        let inputs = self.job.inputs.clone();
        self.last_feed += 1;
        let number = self.last_feed;
        let primary = Arc::clone(primary);
        let follower = Follower {
            source: Arc::clone(&self.job.source),
            primary: Arc::clone(&primary),
            registration: self.job.options.registration.clone(),
            skips_copy: self.job.options.skips_copy && self.job.spool.index().last() == 0,
            tell: Arc::new(move |news| {
                inputs.send(Input::Feed(number, news)).map_err(|_| anyhow!("the recording has ended"))
            }),
        };
        follower::start(follower, place, receiver);
        let measurement = Some(Measurement { since: primary.at, offset: primary.info.number("master_repl_offset") });
        let feed = Feed { primary, history, stream, questions, closers: Vec::new(), has_copied: false, measurement };
        self.feeds.insert(number, feed);
    }

    /// The error says why there is no recent whole batch.
    fn require_recent_whole(&self, primaries: &[Arc<Facts>], start: Mono) -> Result<()> {
        let missing = self.recorder.missing();
        let mut lacking = primaries.iter().filter(|primary| !primary.slots.common(&missing).is_empty());
        let failure = lacking.find_map(|primary| self.failures.get(&primary.process)).map(|failure| &failure.error);
        if let Some(error) = failure
            && error.is::<Lasting>()
        {
            bail!(Lasting(format!("{error:#}")));
        }
        let is_first_copy = self.recorder.is_copying() && self.job.spool.index().whole.is_none();
        ensure!(!is_first_copy, "the first copy is under way");
        let last_whole = self.recorder.whole_as_of().unwrap_or(start);
        if now().mono.since(last_whole) < SILENCE {
            return Ok(());
        }
        if let Some(error) = failure {
            bail!("{error:#}");
        }
        if let Some(Feed { primary, .. }) = self.feeds.values().find(|feed| feed.stream.is_none()) {
            bail!("{} has not begun its snapshot yet", primary.address);
        }
        self.job.source.require_all(&Slots::all().without(&missing))?;
        ensure!(!self.recorder.is_copying(), "a shard is copied again");
        self.job.source.all_primaries()?;
        bail!("a primary is slow to confirm its writes, or they come faster than they can be recorded")
    }

    fn publish(&self, problem: Option<&anyhow::Error>) {
        let mut status = self.job.shared.status.lock();
        status.problem = problem.map(|problem| format!("{problem:#}"));
        status.is_lasting = problem.is_some_and(anyhow::Error::is::<Lasting>);
        status.is_copying = self.recorder.is_copying();
        self.job.shared.changed.notify_all();
    }

    fn store(&mut self) -> Result<()> {
        let BatchId { mut number, checksum: mut previous } = self.job.spool.index().end();
        let mut frames = Vec::new();
        let mut whole = None;
        for batch in self.recorder.take_batches() {
            if batch.header.kind == Kind::Base {
                number = number.max(self.floor);
            }
            number += 1;
            if batch.header.kind == Kind::Whole {
                whole = Some(number);
            }
            let position = Position { journal: self.job.spool.journal, batch: number };
            let frame = Frame::new(position, previous, batch.header, &batch.entries)?;
            previous = frame.checksum;
            frames.push(frame);
            if let Some(checkpoint) = batch.checkpoint {
                self.job.spool.append(&frames, checkpoint.encode())?;
                frames.clear();
            }
        }
        if let Some(number) = whole
            && let Some(asked) = self.recorder.whole_as_of()
        {
            self.failures.retain(|_, failure| failure.error.is::<Lasting>() || failure.at.elapsed() < SILENCE);
            self.job.shared.status.lock().last_whole = Some(WholeBatch { asked, number });
            self.job.shared.changed.notify_all();
        }
        Ok(())
    }
}

impl Feed {
    /// Warns once if the primary's backlog would not cover a restart of this process.
    fn check_backlog(&mut self, offset: u64) {
        let Some(measurement) = self.measurement else { return };
        if measurement.since.elapsed() <= PATIENCE {
            return;
        }
        self.measurement = None;
        let written = offset.saturating_sub(measurement.offset);
        let address = &self.primary.address;
        if written > self.primary.info.number("repl_backlog_size") {
            let size = shown_size(written);
            log(format_args!(
                "{address} writes {size} a minute. Raise its repl-backlog-size to that, or a short break costs a new copy"
            ));
        }
    }
}
