//! Feeds the recorder, keeps a follower at each primary, and stores the batches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use crossbeam_channel::{Receiver, Sender};
use quorate_access::Closer;
use quorate_journal::{Break, Candidate, Checkpoint, CopyBackoff, Kind, Place, Position, Recorder, Snapshot, StreamId};
use quorate_stdx::codec::Wire;
use quorate_stdx::{Mono, Now, Offset, ReplId, Slots, UnixMs};

use super::follower::{self, Follower, News};
use super::poller::Question;
use super::{BREAK_REMEDY, Options, Shared, WholeBatch};
use crate::deployment::{Deployment, Facts};
use crate::frame::{BatchId, Frame};
use crate::process::log;
use crate::spool::Spool;
use crate::timing::{
    GRACE, HEARTBEAT, LastingError, POLL_INTERVAL, REPLAY_WINDOW, RETRY_PAUSE, SILENCE_LIMIT, TIMEOUT, now, pause,
};
use crate::units::shown_size;

pub(super) enum Input {
    /// From the threads of the feed with this number.
    Feed(u64, News),
    Cut,
    AcceptBreaks,
    RequestBase {
        after: u64,
    },
    Stop,
}

/// The connections to one primary. They end when it is dropped.
struct Feed {
    primary: Arc<Facts>,
    history: ReplId,
    stream: Option<StreamId>,
    /// The offset at which the primary has left the history of that stream.
    fork: Offset,
    questions: Sender<Question>,
    closers: Vec<Closer>,
    has_begun_snapshot: bool,
    is_copying: bool,
    /// Since when its primary is known to wait for replicas before it ends.
    shutdown_seen_at: Option<Mono>,
    /// `None` once the rate of writes is measured.
    rate_measurement: Option<RateMeasurement>,
}

/// The time and the offset from which the rate of writes is measured.
#[derive(Clone, Copy)]
struct RateMeasurement {
    since: Instant,
    offset: u64,
}

/// The last failure of a primary's feeds.
struct Failure {
    at: Instant,
    error: anyhow::Error,
    /// It doubles with each failure in a row.
    backoff: Duration,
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
    last_feed_number: u64,
    /// By the primary's process.
    last_failures: BTreeMap<String, Failure>,
    /// The last stream of each process that has ended since the last whole batch.
    ended_streams: BTreeMap<String, StreamId>,
    polled_at: Mono,
    reviewed_at: Option<Instant>,
    /// The time of the last request for a cut, or of the last change of functions.
    urged_at: Mono,
    /// A base must get a higher number than this.
    base_floor: u64,
    /// A standby asks for one base after another if each fails at its servers.
    base_backoff: CopyBackoff,
    base_requested_at: Mono,
    /// A copy has begun since the last whole batch. An interruption would cost another one.
    has_open_copy: bool,
}

impl Driver {
    pub(super) fn new(job: Job) -> Driver {
        Driver {
            job,
            recorder: Recorder::default(),
            feeds: BTreeMap::new(),
            last_feed_number: 0,
            last_failures: BTreeMap::new(),
            ended_streams: BTreeMap::new(),
            polled_at: Mono::default(),
            reviewed_at: None,
            urged_at: Mono::default(),
            base_floor: 0,
            base_backoff: CopyBackoff::default(),
            base_requested_at: Mono::default(),
            has_open_copy: false,
        }
    }

    /// After an error of the disk, it resumes from the spool as a new process would.
    pub(super) fn run(mut self, inputs: &Receiver<Input>) {
        while let Err(error) = self.record(inputs) {
            self.feeds.clear();
            self.ended_streams.clear();
            self.publish_status(Some(&error));
            if self.has_open_copy {
                self.has_open_copy = false;
                self.job.source.copy_backoff.lock().on_failure(now().mono);
            }
            let deadline = Instant::now() + SILENCE_LIMIT.max(self.until_next_copy());
            while let Ok(input) = inputs.recv_deadline(deadline) {
                if matches!(input, Input::Stop) {
                    return;
                }
            }
        }
    }

    fn record(&mut self, inputs: &Receiver<Input>) -> Result<()> {
        ensure!(!self.job.options.pauses_when_full || !self.job.spool.is_nearly_full(), self.full_spool_text());
        let checkpoint = self.job.spool.index().checkpoint.clone();
        let started_at = now().mono;
        self.recorder = Recorder::new(self.job.options.identity.clone(), self.job.options.on_break);
        if !checkpoint.is_empty() {
            let checkpoint = Checkpoint::decode(&checkpoint).context("the spool is of a later version")?;
            self.recorder = Recorder::resume(checkpoint, self.job.options.on_break);
        } else if !self.job.options.skips_copy {
            self.recorder.start_over(self.source_now());
        }
        loop {
            let until_next_poll = self.review_and_poll(started_at);
            let first = inputs.recv_timeout(until_next_poll).ok();
            let queued = inputs.try_iter().take(super::QUEUE_LENGTH);
            for input in first.into_iter().chain(queued) {
                let is_large = matches!(input, Input::Feed(_, News::Keys(_)));
                match input {
                    Input::AcceptBreaks => self.on_accept_breaks(),
                    Input::Feed(number, news) => self.on_news(number, news),
                    Input::Cut => self.urged_at = now().mono,
                    Input::RequestBase { after } => self.on_request_base(after)?,
                    Input::Stop => return Ok(()),
                }
                if is_large {
                    break;
                }
            }
            self.recorder.advance(self.source_now());
            self.store_batches()?;
            self.await_room()?;
        }
    }

    /// Lets a copy go no faster than the spool empties. A longer wait would fill the memory of the primaries.
    fn await_room(&self) -> Result<()> {
        let limit = if self.has_open_copy { TIMEOUT } else { SILENCE_LIMIT };
        let started_at = Instant::now();
        while self.job.options.pauses_when_full && self.job.spool.is_full() {
            let is_stopping = self.job.shared.is_stopping.load(Ordering::Relaxed);
            ensure!(started_at.elapsed() < limit && !is_stopping, self.full_spool_text());
            pause(RETRY_PAUSE);
        }
        Ok(())
    }

    fn full_spool_text(&self) -> String {
        let size = shown_size(self.job.spool.max_bytes());
        format!("the journal has reached --max-journal or its share of the disk ({size}), so recording pauses")
    }

    fn until_next_copy(&self) -> Duration {
        self.job.source.copy_backoff.lock().remaining(now().mono)
    }

    /// The times of batches never fall, so they must not begin with the clock of this machine.
    fn source_now(&self) -> Now {
        self.job.source.now().unwrap_or(Now { unix: UnixMs(0), ..now() })
    }

    /// Asks all primaries if that is due. Returns the time until the next poll.
    fn review_and_poll(&mut self, started_at: Mono) -> Duration {
        let is_urged = self.recorder.last_whole_poll_at().is_none_or(|at| at < self.urged_at);
        let is_busy = is_urged || self.recorder.wants_poll() || self.is_behind();
        let interval = if is_busy { POLL_INTERVAL } else { HEARTBEAT };
        let now = self.job.source.now();
        let is_due = now.is_some_and(|now| now.mono.since(self.polled_at) >= interval);
        // No poll goes to a primary that was known to be deposed at its time.
        if is_due || self.reviewed_at.is_none_or(|at| at.elapsed() >= POLL_INTERVAL) {
            self.reviewed_at = Some(Instant::now());
            self.review_feeds(started_at);
        }
        let Some(now) = now else { return POLL_INTERVAL };
        if is_due {
            self.polled_at = now.mono;
            self.recorder.begin_poll(now);
            let question = Question { asked_at: now.mono, urged_at: self.urged_at };
            // A poller that has ended has said so.
            for feed in self.feeds.values() {
                let _ = feed.questions.send(question);
            }
        }
        (self.polled_at + interval).since(now.mono)
    }

    fn is_behind(&self) -> bool {
        let has_old_poll = self.recorder.oldest_poll_at().is_some_and(|at| now().mono.since(at) > HEARTBEAT / 4);
        has_old_poll || !self.recorder.missing_slots().is_empty()
    }

    fn on_request_base(&mut self, after: u64) -> Result<()> {
        // A base may still wait in the recorder, and the index must show it.
        self.store_batches()?;
        let now = now().mono;
        if now.since(self.base_requested_at) > REPLAY_WINDOW {
            self.base_backoff.on_success();
        }
        self.base_requested_at = now;
        if self.job.spool.index().last_base <= after && self.base_backoff.remaining(now).is_zero() {
            self.base_backoff.on_failure(now);
            self.feeds.clear();
            self.base_floor = after;
            self.recorder.start_over(self.source_now());
        }
        self.store_batches()
    }

    fn on_news(&mut self, number: u64, news: News) {
        let Some(feed) = self.feeds.get_mut(&number) else { return };
        match (news, feed.stream) {
            (News::Connected(closer), _) => feed.closers.push(closer),
            (News::Failed(error), _) => self.end_feed(number, error),
            (News::Candidate(candidate, admit), _) => match self.admit(number, &candidate) {
                Ok(()) => _ = admit.send(()),
                Err(error) => self.end_feed(number, error),
            },
            (News::Snapshot(snapshot), _) => self.on_snapshot(number, *snapshot),
            (_, None) => {}
            (News::Continued(history), Some(id)) => {
                log(format_args!("Continuing at {}", feed.primary.address));
                feed.history = history;
                self.recorder.on_continued(id, history, feed.fork);
            }
            (News::Keys(writes), Some(id)) => self.recorder.on_keys(id, writes),
            (News::Copied, Some(id)) => {
                feed.is_copying = false;
                self.recorder.on_copied(now(), id);
            }
            (News::UnknownFlush, Some(id)) => self.recorder.on_unknown_flush(id),
            (News::Events(events), Some(id)) => self.recorder.on_events(id, events),
            (News::Functions, _) => self.urged_at = now().mono,
            (News::Unreadable(error), Some(id)) => {
                feed.has_begun_snapshot = true;
                self.recorder.remove_stream(id);
                self.end_feed(number, error);
            }
            (News::Answer(answer), Some(id)) => {
                feed.check_backlog(answer.offset.0);
                self.recorder.on_answer(now(), id, *answer);
            }
        }
    }

    /// Decides whether a feed may send PSYNC.
    fn admit(&mut self, number: u64, candidate: &Candidate) -> Result<()> {
        self.note_joined_shards(&Arc::clone(&self.feeds[&number].primary));
        let Feed { primary, stream, .. } = &self.feeds[&number];
        if (self.job.options.is_target)(primary) {
            let remedy = "Let that address lead to the source again. If the source is gone, run quorate link promote";
            bail!(LastingError(format!(
                "{} is now the target of this link, and not its source. {remedy}",
                primary.address
            )));
        }
        self.recorder.on_break = *self.job.shared.on_break.lock();
        let admitted = self.recorder.admit(now().mono, candidate);
        self.job.source.set_doubted(primary, admitted.is_err());
        admitted.map_err(|found| self.break_error(primary, &found))?;
        if stream.is_none() && !self.job.options.skips_copy {
            self.job.spool.require_disk_space(primary.info.number("used_memory_dataset"))?;
        }
        if let Some(warning) = primary.min_replicas_warning()
            && !self.last_failures.contains_key(&primary.run_id)
        {
            log(format_args!("Warning: {warning}"));
        }
        let is_watched_redis = !primary.has_journal_command && !self.job.source.sentinels().is_empty();
        if is_watched_redis && !self.last_failures.contains_key(&primary.run_id) {
            log(
                "The Sentinels list this process as a dead replica with port 0. After its last run, send SENTINEL RESET to one at a time",
            );
        }
        Ok(())
    }

    /// Finds the replicas of this primary that have had another stream than it had.
    fn note_joined_shards(&mut self, primary: &Facts) {
        let Some(own_stream) = self.ended_streams.get(&primary.run_id) else { return };
        let Some(node_id) = primary.node_id() else { return };
        for server in self.job.source.servers() {
            let its_primary = server.cluster.as_ref().and_then(|cluster| cluster.myself()?.primary.as_ref());
            if let Some(stream) = self.ended_streams.get(&server.run_id)
                && stream != own_stream
                && its_primary == Some(node_id)
            {
                self.recorder.on_joined_other_shard(*stream);
            }
        }
    }

    fn break_error(&self, primary: &Facts, found: &Break) -> anyhow::Error {
        let why = if found.is_rollback {
            "lacks writes that were recorded: it has lost them in a restart or a failover"
        } else {
            "doesn't continue the recorded history: it may have lost its data, or be another server"
        };
        // A server that its sync set holds back may still give way to one with the data.
        let may_lead =
            primary.info.get("sync_repl_wait_reason").is_none_or(|why| why == "none" || why == "lagging_member");
        if self.recorder.awaits_operator() && may_lead {
            return LastingError(format!("{} {why}. {BREAK_REMEDY}", primary.address)).into();
        }
        anyhow!("{} {why}", primary.address)
    }

    fn on_accept_breaks(&mut self) {
        self.recorder.accept_breaks(now().mono);
        // The operator has acted, and expects a copy now.
        self.last_failures.clear();
        self.base_backoff.on_success();
        self.job.source.copy_backoff.lock().on_success();
    }

    fn on_snapshot(&mut self, number: u64, snapshot: Snapshot) {
        let now = self.source_now();
        let Some(feed) = self.feeds.get_mut(&number) else { return };
        if let Some(keys) = snapshot.key_count {
            log(format_args!("Copying about {keys} keys from {}", feed.primary.address));
            self.job.shared.status.lock().copied_shards += 1;
            feed.is_copying = true;
            self.has_open_copy = true;
        }
        feed.history = snapshot.place.history;
        feed.has_begun_snapshot = true;
        match self.recorder.on_snapshot(now, snapshot) {
            Ok(id) => feed.stream = Some(id),
            Err(found) => self.end_feed(number, self.break_error(&self.feeds[&number].primary, &found)),
        }
    }

    fn end_feed(&mut self, number: u64, error: anyhow::Error) {
        let Some(feed) = self.feeds.remove(&number) else { return };
        if let Some(id) = feed.stream {
            self.recorder.on_disconnected(id);
            self.ended_streams.insert(feed.primary.run_id.clone(), id);
        }
        if feed.is_copying {
            self.job.source.copy_backoff.lock().on_failure(now().mono);
        }
        let previous_backoff =
            self.last_failures.get(&feed.primary.run_id).map_or(Duration::ZERO, |failure| failure.backoff);
        let (min_backoff, max_backoff) = if !feed.has_begun_snapshot {
            (POLL_INTERVAL, HEARTBEAT)
        } else if error.is::<LastingError>() {
            (GRACE, REPLAY_WINDOW)
        } else {
            (POLL_INTERVAL, TIMEOUT)
        };
        let backoff = (previous_backoff * 2).clamp(min_backoff, max_backoff);
        self.last_failures.insert(feed.primary.run_id.clone(), Failure { at: Instant::now(), error, backoff });
        self.job.source.refresh_topology_soon();
    }

    /// Ends the feeds of former primaries, and starts those of new ones.
    fn review_feeds(&mut self, started_at: Mono) {
        let primaries = self.job.source.primaries();
        for number in Vec::from_iter(self.feeds.keys().copied()) {
            let feed = self.feeds.get_mut(&number).expect("it was just listed");
            let is_successor = |new: &Arc<Facts>| {
                !new.slots.intersection(&feed.primary.slots).is_empty() || new.previous_history() == feed.history
            };
            let present = primaries.iter().find(|primary| primary.run_id == feed.primary.run_id);
            let is_replaced = present.is_none() && primaries.iter().any(is_successor);
            if let Some(present) = present {
                feed.primary = Arc::clone(present);
            }
            let is_given_up = feed.stream.is_some_and(|id| !self.recorder.has_stream(id));
            if is_replaced || is_given_up {
                let error = anyhow!("{} has other slots now", feed.primary.address);
                self.end_feed(number, error);
            } else if feed.primary.is_shutting_down() {
                self.leave_for_shutdown(number);
            }
        }
        if self.until_next_copy().is_zero() {
            self.last_failures.retain(|_, failure| failure.at.elapsed() < failure.backoff + TIMEOUT);
        }
        for primary in &primaries {
            self.start_feed(primary);
        }
        if self.is_behind() {
            self.job.source.refresh_topology_soon();
        }
        let problem = self.require_recent_whole(&primaries, started_at).err();
        self.publish_status(problem.as_ref());
    }

    /// Redis waits for an offset that a recorder never confirms. So the feed ends after a last cut.
    fn leave_for_shutdown(&mut self, number: u64) {
        let Some(feed) = self.feeds.get_mut(&number) else { return };
        let seen_at = *feed.shutdown_seen_at.get_or_insert(now().mono);
        self.urged_at = self.urged_at.max(seen_at);
        if self.recorder.last_whole_poll_at() >= Some(seen_at) || now().mono.since(seen_at) > HEARTBEAT / 2 {
            let error = anyhow!("{} shuts down", feed.primary.address);
            self.end_feed(number, error);
        }
    }

    fn start_feed(&mut self, primary: &Arc<Facts>) {
        // The target of a first slot migration is followed early, so that it needs no copy when it takes the slots.
        let is_needed = !primary.slots.is_empty() || (primary.has_journal_command && primary.info.keys() > 0);
        let is_due = self
            .last_failures
            .get(&primary.run_id)
            .is_none_or(|failure| primary.asked_at > failure.at + failure.backoff);
        let has_feed = self.feeds.values().any(|feed| feed.primary.run_id == primary.run_id);
        if !is_needed || !is_due || has_feed || primary.is_shutting_down() {
            return;
        }
        let history = primary.history();
        let previous_history = primary.previous_history();
        if primary.slots.is_empty() && self.feeds.values().any(|feed| feed.history == previous_history) {
            return;
        }
        let mut continued = self.recorder.reconnect(&[history, previous_history]);
        let mut fork = primary.fork_offset();
        if continued.is_none() && primary.has_journal_command && !primary.slots.is_empty() {
            let earlier = self.recorder.reconnect(&Vec::from_iter(primary.branches.iter().map(|end| end.history)));
            if let Some((stream, place)) = earlier
                && let Some(end) = primary.fork_after(place)
            {
                // PSYNC knows only the last two IDs.
                continued = Some((stream, Place { history, ..place }));
                fork = end;
            }
        }
        let (stream, place) = continued.unzip();
        if place.is_none() && !self.until_next_copy().is_zero() {
            return;
        }
        let (questions, receiver) = crossbeam_channel::unbounded();
        let inputs = self.job.inputs.clone();
        self.last_feed_number += 1;
        let number = self.last_feed_number;
        let primary = Arc::clone(primary);
        let follower = Follower {
            source: Arc::clone(&self.job.source),
            primary: Arc::clone(&primary),
            registration: self.job.options.registration.clone(),
            skips_copy: self.job.options.skips_copy && self.job.spool.index().last_number() == 0,
            directory: self.job.spool.directory.clone(),
            tell: Arc::new(move |news| {
                inputs.send(Input::Feed(number, news)).map_err(|_| anyhow!("the recording has ended"))
            }),
        };
        follower::start(follower, place, receiver);
        let rate_measurement =
            Some(RateMeasurement { since: primary.asked_at, offset: primary.info.number("master_repl_offset") });
        let feed = Feed {
            primary,
            history,
            stream,
            fork,
            questions,
            closers: Vec::new(),
            has_begun_snapshot: false,
            is_copying: false,
            shutdown_seen_at: None,
            rate_measurement,
        };
        self.feeds.insert(number, feed);
    }

    /// The error says why there is no recent whole batch.
    fn require_recent_whole(&self, primaries: &[Arc<Facts>], started_at: Mono) -> Result<()> {
        let missing = self.recorder.missing_slots();
        let mut unfollowed = primaries.iter().filter(|primary| !primary.slots.intersection(&missing).is_empty());
        let failure =
            unfollowed.find_map(|primary| self.last_failures.get(&primary.run_id)).map(|failure| &failure.error);
        if let Some(error) = failure
            && error.is::<LastingError>()
        {
            bail!(LastingError(format!("{error:#}")));
        }
        let is_first_copy = self.recorder.is_copying() && self.job.spool.index().last_whole.is_none();
        ensure!(!is_first_copy, "the first copy is under way");
        let last_whole_at = self.recorder.last_whole_poll_at().unwrap_or(started_at);
        if now().mono.since(last_whole_at) < SILENCE_LIMIT {
            return Ok(());
        }
        if let Some(error) = failure {
            bail!("{error:#}");
        }
        if let Some(Feed { primary, .. }) = self.feeds.values().find(|feed| feed.stream.is_none()) {
            bail!("{} has not begun its snapshot yet", primary.address);
        }
        self.job.source.require_all_slots(&Slots::all().without(&missing))?;
        ensure!(!self.recorder.is_copying(), "a shard is copied again");
        self.job.source.primaries_of_all_slots()?;
        bail!("a primary is slow to confirm its writes, or they come faster than they can be recorded")
    }

    fn publish_status(&self, problem: Option<&anyhow::Error>) {
        let mut status = self.job.shared.status.lock();
        status.problem = problem.map(|problem| format!("{problem:#}"));
        status.is_problem_lasting = problem.is_some_and(anyhow::Error::is::<LastingError>);
        status.is_copying = self.recorder.is_copying();
        self.job.shared.changed.notify_all();
    }

    fn store_batches(&mut self) -> Result<()> {
        let BatchId { mut number, checksum: mut previous_checksum } = self.job.spool.index().last_id();
        let mut frames = Vec::new();
        let mut last_whole_number = None;
        for batch in self.recorder.take_batches() {
            if batch.header.kind == Kind::Base {
                number = number.max(self.base_floor);
            }
            number += 1;
            if batch.header.kind == Kind::Whole {
                last_whole_number = Some(number);
            }
            let position = Position { journal: self.job.spool.journal, batch: number };
            let frame = Frame::new(position, previous_checksum, batch.header, &batch.entries)?;
            previous_checksum = frame.checksum;
            frames.push(frame);
            if let Some(checkpoint) = batch.checkpoint {
                self.job.spool.append(&frames, checkpoint.encode())?;
                frames.clear();
            }
        }
        if let Some(number) = last_whole_number
            && let Some(asked_at) = self.recorder.last_whole_poll_at()
        {
            if self.has_open_copy {
                self.has_open_copy = false;
                self.job.source.copy_backoff.lock().on_success();
            }
            self.ended_streams.clear();
            // A stream that was unreadable may soon be so again, so its pause keeps growing.
            self.last_failures.retain(|_, failure| {
                if failure.error.is::<LastingError>() {
                    failure.backoff >= GRACE
                } else {
                    failure.at.elapsed() < SILENCE_LIMIT
                }
            });
            self.job.shared.status.lock().last_whole = Some(WholeBatch { asked_at, number });
            self.job.shared.changed.notify_all();
        }
        Ok(())
    }
}

impl Feed {
    /// Warns once if the primary's backlog would not cover a restart of this process.
    fn check_backlog(&mut self, offset: u64) {
        let Some(rate_measurement) = self.rate_measurement else { return };
        if rate_measurement.since.elapsed() <= TIMEOUT {
            return;
        }
        self.rate_measurement = None;
        let written_bytes = offset.saturating_sub(rate_measurement.offset);
        let address = &self.primary.address;
        if written_bytes > self.primary.info.number("repl_backlog_size") {
            let written_size = shown_size(written_bytes);
            log(format_args!(
                "{address} writes {written_size} a minute. Raise its repl-backlog-size to that, or a short break costs a new copy"
            ));
        }
    }
}
