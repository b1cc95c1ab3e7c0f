//! A shutdown in progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_config::ShutdownOptions;

use crate::data::clients::client::Client;
use crate::data::published::Pause;

pub struct Shutdown {
    pub(super) options: ShutdownOptions,
    /// The time of the request.
    pub(super) since: Instant,
    /// The end of the wait for replicas.
    pub(super) deadline: Instant,
    pub(super) handover: Handover,
    /// The earlier pause, which an abort restores.
    pub(super) pause_before: Option<Pause>,
    /// Whether this shutdown has paused writes.
    pub(super) paused: bool,
    /// The clients that requested it and wait for the result.
    pub(super) clients: Vec<Arc<Client>>,
    /// The thread that saves the dataset, once it has started. It returns whether this succeeded.
    pub(super) saving: Option<JoinHandle<bool>>,
}

impl Shutdown {
    /// The remaining time to wait for replicas: `shutdown_in_milliseconds`.
    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

/// The part of a shutdown that comes first.
pub(super) enum Handover {
    /// It was not considered yet.
    Due,
    UnderWay(Task),
    /// A replica has taken over. Clients that don't know this yet still get an answer.
    Farewell {
        until: Instant,
    },
    Over,
}

/// The thread that hands over. It gives up at its timeout, or when this value is dropped, as by SHUTDOWN ABORT.
pub(super) struct Task {
    pub(super) thread: JoinHandle<()>,
    pub(super) is_called_off: Arc<AtomicBool>,
}

impl Drop for Task {
    fn drop(&mut self) {
        self.is_called_off.store(true, Ordering::Relaxed);
    }
}
