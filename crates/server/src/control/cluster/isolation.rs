//! Holds writes back while this primary may be cut off. The machine decides that (`cluster/failover/isolation.rs`).
//!
//! As for the leader lease (`control/replication/lease.rs`), each network thread checks this at the start of its turn, which costs
//! two loads. If the last decision has expired, the thread lets the machine decide again. So after the process stood
//! still, the first thread that wakes up already holds writes back.
//!
//! Writes are released in order with the published maps. So a client that waited while another node took over is
//! redirected.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate_cluster::{Cluster, Followers};
use quorate_replication::{Input, primary};
use quorate_stdx::Mono;

use super::Node;
use crate::control::server::Server;
use crate::data::clients::mail::Mail;

/// The machine's last decision, for network threads.
pub(super) struct WriteGuard {
    held: AtomicBool,
    /// Until when `held` is valid without another input of the machine, in microseconds of the server's clock.
    good_until: AtomicU64,
}

impl Default for WriteGuard {
    fn default() -> WriteGuard {
        WriteGuard { held: AtomicBool::new(false), good_until: AtomicU64::new(u64::MAX) }
    }
}

impl WriteGuard {
    /// Adopts the machine's decision. This never releases writes.
    pub(super) fn follow(&self, machine: &Cluster) {
        if machine.holds_writes() {
            self.held.store(true, Ordering::Relaxed);
        }
        // A thread that reads this value also sees that writes are held.
        self.good_until.store(machine.writable_until().map_or(u64::MAX, |at| at.0), Ordering::Release);
    }
}

impl Node {
    /// Whether writes are held back now, because this primary may be cut off.
    #[inline]
    pub fn holds_writes(&self, server: &Server, now: Mono) -> bool {
        if now.0 >= self.guard.good_until.load(Ordering::Acquire) {
            self.decide_again(server);
        }
        self.guard.held.load(Ordering::Relaxed)
    }

    #[cold]
    fn decide_again(&self, server: &Server) {
        self.inner.lock().tell_status(server);
        self.wake();
    }

    /// Lets writes go on, unless the machine has changed its mind.
    pub(super) fn release_writes(&self, server: &Server) {
        let inner = self.inner.lock();
        if inner.machine.holds_writes() {
            return;
        }
        self.guard.held.store(false, Ordering::Relaxed);
        drop(inner);
        server.mail_all(|| Mail::Resume);
    }

    /// The age of the oldest write that some replica lacks, and whether writes are held back.
    pub fn unreplicated(&self, server: &Server) -> (Duration, bool) {
        let now = server.mono();
        self.look(|machine| (machine.unreplicated_age(now), machine.holds_writes()))
    }
}

/// How far our replicas are. Connections that never acknowledge anything (SYNC) don't count.
pub(super) fn followers(server: &Server) -> Followers {
    let written = server.replog.written();
    let links = server.replicas.all();
    let online = || links.iter().filter(|link| link.is_online());
    let reports = || online().filter_map(|link| Some((link.acked(), link.heard()?)));
    let lagging = reports().filter(|(acked, _)| *acked < written);
    Followers {
        count: reports().count(),
        written: written.0,
        acked: reports().map(|(acked, _)| acked.0).min().unwrap_or_default(),
        heard: lagging.map(|(_, heard)| heard).min().unwrap_or_default(),
        is_idle: server.idle.is_idle(),
    }
}

/// Requests acknowledgements from our replicas.
pub(super) fn ask_replicas(server: &Arc<Server>) {
    server.control.submit(server, Input::Primary(primary::Input::AcksWanted));
}
