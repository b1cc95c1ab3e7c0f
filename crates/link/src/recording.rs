//! Records a deployment into a spool. One thread drives the recorder; each primary has one for its stream, and one for its polls.

mod decoder;
mod driver;
mod follower;
mod poller;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use crossbeam_channel::Sender;
use parking_lot::{Condvar, Mutex};
use quorate_journal::Registration;
use quorate_stdx::Mono;

pub(crate) use self::decoder::{keys_of, slot_of};
use self::driver::{Driver, Input, Job};
pub(crate) use self::poller::read_catalog;
use crate::deployment::Deployment;
use crate::process::spawn;
use crate::spool::Spool;
use crate::timing::{Lasting, now};

/// Messages that may wait for the driver. One has up to a batch of keys, so this bounds the memory.
const QUEUE: usize = 16;

#[derive(Debug, Clone)]
pub(crate) struct Options {
    pub(crate) registration: Registration,
    /// The readers of a new journal have the data already, and nobody writes before its first whole batch.
    pub(crate) skips_copy: bool,
    /// Whether it stops while the spool is full.
    pub(crate) is_limited: bool,
}

#[derive(Clone, Default)]
pub(crate) struct Status {
    /// Why there is no recent whole batch.
    pub(crate) problem: Option<String>,
    /// Only an operator can end the problem.
    pub(crate) is_lasting: bool,
    pub(crate) is_copying: bool,
    /// The number of shards that it has copied.
    pub(crate) copies: u64,
    /// The time of the last whole batch's poll, and its number.
    whole: Option<(Mono, u64)>,
}

type Shared = Arc<(Mutex<Status>, Condvar)>;

/// It ends when it is dropped.
pub(crate) struct Recording {
    inputs: Sender<Input>,
    status: Shared,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Recording {
    /// Resumes at the end of the spool.
    pub(crate) fn start(source: &Arc<Deployment>, spool: &Arc<Spool>, options: Options) -> Recording {
        let (inputs, receiver) = crossbeam_channel::bounded(QUEUE);
        let status = Shared::default();
        let source = Arc::clone(source);
        let spool = Arc::clone(spool);
        let driver = Driver::new(Job { source, spool, options, inputs: inputs.clone(), status: Arc::clone(&status) });
        Recording { inputs, status, thread: Mutex::new(Some(spawn(move || driver.run(&receiver)))) }
    }

    pub(crate) fn status(&self) -> Status {
        self.status.0.lock().clone()
    }

    /// Copies all shards again, unless there is a base behind this batch.
    pub(crate) fn want_base(&self, after: u64) {
        self.send(Input::WantBase { after });
    }

    /// Waits for a whole batch with all writes, functions and users up to now. Returns its number.
    pub(crate) fn cut(&self, limit: Duration) -> Result<u64> {
        let asked = now().mono;
        let deadline = Instant::now() + limit;
        self.send(Input::Cut);
        let mut status = self.status.0.lock();
        loop {
            match (status.whole, status.problem.clone()) {
                (Some((at, number)), _) if at >= asked => return Ok(number),
                (_, Some(problem)) if status.is_lasting => bail!(Lasting(problem)),
                (_, problem) if Instant::now() > deadline => {
                    bail!(problem.unwrap_or("a primary doesn't answer".to_owned()))
                }
                _ => _ = self.status.1.wait_until(&mut status, deadline),
            }
        }
    }

    /// Returns when it no longer writes to the spool.
    pub(crate) fn stop(&self) {
        self.send(Input::Stop);
        self.thread.lock().take().map(JoinHandle::join);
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
