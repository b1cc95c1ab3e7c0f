//! Applies the decisions of the leader lease's machine (`replication/lease.rs`) to the write fence.

use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use quorate_keyspace::HoldReason;
use quorate_replication::lease::{Input, Lease, Output, Standing, Timer};
use quorate_stdx::{Machine, Mono};

use crate::data::mailbox::ThreadMessage;
use crate::data::state::Data;
use crate::os::log;

/// File in `dir`. It tells a starting primary that Sentinels have confirmed it before. It keeps the name that the first
/// release gave it.
const FILE: &str = "primary.tenure";

/// See the module's text.
pub struct LeaseDriver {
    machine: Mutex<Lease>,
}

impl LeaseDriver {
    /// Creates the machine. `leads` says whether the server starts as a primary. The working directory must be `dir`.
    pub fn new(data: &Data, leads: bool) -> LeaseDriver {
        let config = data.config.load();
        let enabled = config.replication.lease;
        let wait = config.replication.lease_wait;
        if !leads {
            log_failure(std::fs::remove_file(FILE));
        }
        let is_remembered = leads && enabled && std::path::Path::new(FILE).exists();
        let mut machine = Lease::new(leads, enabled, is_remembered.then_some(wait), Mono(0));
        let held = machine.poll_output() == Some(Output::Hold);
        if held {
            log::warning("Writes wait until Sentinels confirm again that this server is the primary");
        }
        data.is_unconfirmed.store(held, Ordering::Relaxed);
        data.fence.decide(HoldReason::Lease, held, None);
        LeaseDriver { machine: Mutex::new(machine) }
    }

    /// Gives the machine an input, and performs its outputs.
    #[cold]
    pub fn submit(&self, data: &Data, input: Input) {
        let mut machine = self.machine.lock();
        machine.handle(data.now(), input);
        let mut held = data.fence.is_held_by(HoldReason::Lease);
        while let Some(output) = machine.poll_output() {
            match output {
                Output::Hold => held = true,
                Output::Release => held = false,
                Output::Remember => log_failure(std::fs::write(FILE, "").and_then(|()| sync_later())),
                Output::Forget => log_failure(std::fs::remove_file(FILE)),
            }
        }
        let was_held = data.fence.decide(HoldReason::Lease, held, machine.good_until());
        drop(machine);
        if held == was_held {
            return;
        }
        if held {
            log::warning("Writes are held back until Sentinels confirm that this server is the primary");
        } else {
            log::warning("Writes go on");
            data.is_unconfirmed.store(false, Ordering::Relaxed);
            data.send_to_all(|| ThreadMessage::Resume);
        }
    }

    /// When [`Input::Timeout`] is due.
    pub fn poll_timeout(&self) -> Option<(Mono, Timer)> {
        self.machine.lock().poll_timeout()
    }

    /// See [`Lease::has_heard_sentinel`].
    pub fn has_heard_sentinel(&self, now: Mono) -> bool {
        self.machine.lock().has_heard_sentinel(now)
    }

    /// See [`Lease::is_being_replaced`].
    pub fn is_being_replaced(&self, now: Mono) -> bool {
        self.machine.lock().is_being_replaced(now)
    }

    /// See [`Lease::majority_host`].
    pub fn majority_host(&self) -> Option<std::net::IpAddr> {
        self.machine.lock().majority_host()
    }

    /// See [`Lease::term`].
    pub fn term(&self) -> std::time::Duration {
        self.machine.lock().term()
    }

    /// The state of the lease, and the number of Sentinels whose silence would be noticed.
    pub fn standing(&self) -> (Standing, usize) {
        let machine = self.machine.lock();
        (machine.standing(), machine.sentinels())
    }
}

/// Makes the file survive a power loss. The disk may take seconds, so another thread does it: this one may be answering
/// Sentinels.
fn sync_later() -> std::io::Result<()> {
    let sync = || log_failure(quorate_stdx::file::sync_directory(".".as_ref()));
    std::thread::Builder::new().name("lease-file".to_owned()).spawn(sync).map(drop)
}

/// Logs a failure. Without the file, writes are accepted at once after a restart, as they are without Sentinels.
fn log_failure(changed: std::io::Result<()>) {
    if let Err(error) = changed
        && error.kind() != std::io::ErrorKind::NotFound
    {
        log::warning(&format!("Can't update {FILE} in the working directory: {}", crate::os::process::plain(&error)));
    }
}
