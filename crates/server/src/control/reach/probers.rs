//! The threads that try other nodes. One that is done waits for the next attempt, so a healthy node starts no new ones.

use std::io;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};

/// A thread ends after this time without an attempt.
const IDLE_LIMIT: Duration = Duration::from_secs(60);

type Attempt = Box<dyn FnOnce() + Send>;

/// Its channel has no capacity, so only a waiting thread takes an attempt.
pub(super) struct Probers {
    sender: Sender<Attempt>,
    receiver: Receiver<Attempt>,
}

impl Probers {
    pub(super) fn new() -> Probers {
        let (sender, receiver) = crossbeam_channel::bounded(0);
        Probers { sender, receiver }
    }

    /// # Errors
    /// All threads are busy, and the operating system has no further one.
    pub(super) fn begin(&self, attempt: Attempt) -> io::Result<()> {
        let Err(refused) = self.sender.try_send(attempt) else { return Ok(()) };
        let first = refused.into_inner();
        let receiver = self.receiver.clone();
        let run = move || {
            first();
            while let Ok(attempt) = receiver.recv_timeout(IDLE_LIMIT) {
                attempt();
            }
        };
        std::thread::Builder::new().name("probe".to_owned()).spawn(run).map(drop)
    }
}
