//! Applies the decisions of the leader lease's machine (`replication/lease.rs`) to network threads.
//!
//! At the start of its turn, before it runs any command, each network thread checks whether it may accept writes. That
//! costs two loads. If the last decision has expired, the thread also runs the machine. So after a process stood still,
//! the first thread that wakes up already holds writes back, without a message from another thread. When writes may
//! continue, each thread gets mail.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_replication::lease::{Input, Lease, Output, Standing, Timer};
use quorate_stdx::{Machine, Mono};

use crate::control::server::Server;
use crate::data::clients::mail::Mail;
use crate::os::log;

/// File in `dir`. It tells a starting primary that Sentinels have confirmed it before. It keeps the name that the first
/// release gave it.
const FILE: &str = "primary.tenure";

/// See the module's text.
pub struct LeaseGuard {
    machine: Mutex<Lease>,
    /// Until when `held` is valid without a new input, in microseconds.
    good_until: AtomicU64,
    held: AtomicBool,
}

impl LeaseGuard {
    /// Creates the machine. `leads` says whether the server starts as a primary. The working directory must be `dir`.
    pub fn new(leads: bool, enabled: bool) -> LeaseGuard {
        let is_remembered = leads && enabled && std::path::Path::new(FILE).exists();
        let mut machine = Lease::new(leads, enabled, is_remembered, Mono(0));
        let held = machine.poll_output() == Some(Output::Hold);
        if held {
            log::warning("Writes wait until Sentinels confirm again that this server is the primary");
        }
        LeaseGuard { machine: Mutex::new(machine), good_until: AtomicU64::new(u64::MAX), held: AtomicBool::new(held) }
    }

    /// Whether writes are held back now.
    #[inline]
    pub fn holds(&self, server: &Server, now: Mono) -> bool {
        if now.0 >= self.good_until.load(Ordering::Relaxed) {
            self.submit(server, Input::Timeout);
        }
        self.held.load(Ordering::Relaxed)
    }

    /// Gives the machine an input, and performs its outputs.
    #[cold]
    pub fn submit(&self, server: &Server, input: Input) {
        let mut machine = self.machine.lock();
        machine.handle(server.now(), input);
        let before = self.held.load(Ordering::Relaxed);
        while let Some(output) = machine.poll_output() {
            match output {
                Output::Hold => self.held.store(true, Ordering::Relaxed),
                Output::Release => self.held.store(false, Ordering::Relaxed),
                Output::Remember => note(std::fs::write(FILE, "").and_then(|()| sync_later())),
                Output::Forget => note(std::fs::remove_file(FILE)),
            }
        }
        self.good_until.store(machine.good_until().map_or(u64::MAX, |at| at.0), Ordering::Relaxed);
        let held = self.held.load(Ordering::Relaxed);
        drop(machine);
        if held == before {
            return;
        }
        if held {
            log::warning("Writes are held back until Sentinels confirm that this server is the primary");
        } else {
            log::warning("Writes go on");
            server.mail_all(|| Mail::Resume);
        }
    }

    /// When [`Input::Timeout`] is due.
    pub fn poll_timeout(&self) -> Option<(Mono, Timer)> {
        self.machine.lock().poll_timeout()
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
    let sync = || note(std::fs::File::open(".").and_then(|folder| folder.sync_all()));
    std::thread::Builder::new().name("lease-file".to_owned()).spawn(sync).map(drop)
}

/// Logs a failure. Without the file, writes are accepted at once after a restart, as they are without Sentinels.
fn note(changed: std::io::Result<()>) {
    if let Err(error) = changed
        && error.kind() != std::io::ErrorKind::NotFound
    {
        log::warning(&format!("Can't update {FILE} in the working directory: {}", crate::os::process::plain(&error)));
    }
}
