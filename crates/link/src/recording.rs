//! Records a deployment into a spool. One thread drives the recorder; each primary has one for its stream, and one for its polls.

mod copy;
mod decoder;
mod driver;
mod follower;
mod poller;
mod records;
mod waiting_pieces;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use crossbeam_channel::Sender;
use parking_lot::{Condvar, Mutex};
use quorate_journal::{Identity, OnBreak, Position, Recorder, Registration};
use quorate_stdx::Mono;
use quorate_stdx::codec::Wire as _;

pub(crate) use self::copy::{CopiedKey, begins_key};
pub(crate) use self::decoder::{can_replay, keys_of, slot_of, spec_of};
use self::driver::{Driver, Input, Job};
pub(crate) use self::follower::read_line;
pub(crate) use self::poller::read_catalog;
use crate::deployment::{Deployment, Facts};
use crate::frame::{BatchId, Frame};
use crate::process::spawn;
use crate::spool::Spool;
use crate::timing::{LastingError, now};

/// Messages that may wait for the driver. One has up to a batch of keys, so this bounds the memory.
const QUEUE_LENGTH: usize = 16;

/// The operator's choices when a link waits at a break.
pub(crate) const BREAK_REMEDY: &str = "The standby keeps its data. There, quorate link promote uses them, and quorate link rejoin \
                                       follows the source";

pub(crate) struct Options {
    pub(crate) on_break: OnBreak,
    /// The history that a new journal must continue.
    pub(crate) identity: Identity,
    /// Whether the journal is played into this server.
    pub(crate) is_target: Box<dyn Fn(&Facts) -> bool + Send>,
    pub(crate) registration: Registration,
    /// The readers of a new journal have the data already, and nobody writes before its first whole batch.
    pub(crate) skips_copy: bool,
    /// Whether it stops while the spool is full.
    pub(crate) pauses_when_full: bool,
}

#[derive(Clone, Default)]
pub(crate) struct Status {
    /// Why there is no recent whole batch.
    pub(crate) problem: Option<String>,
    /// Only an operator can end the problem.
    pub(crate) is_problem_lasting: bool,
    pub(crate) is_copying: bool,
    /// The number of shards that it has copied.
    pub(crate) copied_shards: u64,
    last_whole: Option<WholeBatch>,
}

#[derive(Clone, Copy)]
struct WholeBatch {
    /// The time of its poll.
    asked_at: Mono,
    number: u64,
}

#[derive(Default)]
struct Shared {
    status: Mutex<Status>,
    changed: Condvar,
    is_stopping: AtomicBool,
    on_break: Mutex<OnBreak>,
}

/// Stores a base behind the batch `after`. The next recording then copies only servers that continue `identity`.
pub(crate) fn store_base(source: &Deployment, spool: &Spool, after: BatchId, identity: Identity) -> Result<()> {
    let mut recorder = Recorder::new(identity, OnBreak::Wait);
    recorder.start_over(source.now().context("no server answers")?);
    let base = recorder.take_batches().pop().expect("a recorder starts over with a base");
    let batch = after.number.checked_add(1).context("the other link names an invalid batch")?;
    let frame = Frame::new(Position { journal: spool.journal, batch }, after.checksum, base.header, &base.entries)?;
    spool.append(&[frame], base.checkpoint.unwrap_or_default().encode())
}

/// It ends when it is dropped.
pub(crate) struct Recording {
    inputs: Sender<Input>,
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Recording {
    /// Resumes at the end of the spool.
    pub(crate) fn start(source: &Arc<Deployment>, spool: &Arc<Spool>, options: Options) -> Recording {
        let (inputs, receiver) = crossbeam_channel::bounded(QUEUE_LENGTH);
        let shared = Arc::new(Shared { on_break: Mutex::new(options.on_break), ..Shared::default() });
        let source = Arc::clone(source);
        let spool = Arc::clone(spool);
        let driver = Driver::new(Job { source, spool, options, inputs: inputs.clone(), shared: Arc::clone(&shared) });
        let thread = spawn(move || driver.run(&receiver));
        Recording { inputs, shared, thread: Mutex::new(Some(thread)) }
    }

    pub(crate) fn status(&self) -> Status {
        self.shared.status.lock().clone()
    }

    /// Copies all shards again, unless there is a base behind this batch.
    pub(crate) fn request_base(&self, after: u64) {
        self.send(Input::RequestBase { after });
    }

    /// Follows the primaries that are refused now, although they don't continue the history.
    pub(crate) fn accept_breaks(&self) {
        self.send(Input::AcceptBreaks);
    }

    /// Replaces [`Options::on_break`].
    pub(crate) fn set_on_break(&self, on_break: OnBreak) {
        *self.shared.on_break.lock() = on_break;
    }

    /// Waits for a whole batch with all writes, functions and users up to now. Returns its number.
    pub(crate) fn await_cut(&self, limit: Duration) -> Result<u64> {
        let asked_at = now().mono;
        let deadline = Instant::now() + limit;
        self.send(Input::Cut);
        let mut status = self.shared.status.lock();
        loop {
            if let Some(whole) = status.last_whole
                && whole.asked_at >= asked_at
            {
                return Ok(whole.number);
            }
            if status.is_problem_lasting
                && let Some(problem) = &status.problem
            {
                bail!(LastingError(problem.clone()));
            }
            if Instant::now() > deadline {
                bail!(status.problem.clone().unwrap_or("a primary doesn't answer".to_owned()));
            }
            self.shared.changed.wait_until(&mut status, deadline);
        }
    }

    /// Returns when it no longer writes to the spool.
    pub(crate) fn stop(&self) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        self.send(Input::Stop);
        // The lock is held during the join, so a second caller waits too.
        let mut thread = self.thread.lock();
        if let Some(thread) = thread.take() {
            let _ = thread.join();
        }
    }

    fn send(&self, input: Input) {
        // After a stop, nothing is recorded any more.
        let _ = self.inputs.send(input);
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        self.stop();
    }
}
