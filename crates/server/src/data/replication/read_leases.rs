//! The read leases of this server, as a member and as a primary. `quorate_node::reads` has their rules.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_node::reads::{GrantedLeases, HeldLease, RECALL_TEXT};
use quorate_stdx::Mono;
use quorate_syncset::{Position, ReadLease};

use crate::data::published::Published;
use crate::data::state::Data;

#[derive(Default)]
pub struct ReadLeases {
    held: Mutex<HeldLease>,
    /// The end of `held` for network threads, in microseconds of the server's clock.
    held_until: AtomicU64,
    /// A client has sent a read since the sync set's last report.
    is_wanted: AtomicBool,
    /// A grant looks for obstacles under this lock, and a new obstacle for grants. So one of them sees the other.
    granted: Mutex<GrantedLeases>,
}

impl ReadLeases {
    /// Records that a lease is needed, and returns the end of the present one.
    #[inline]
    pub fn use_lease(&self) -> Mono {
        if !self.is_wanted.load(Ordering::Relaxed) {
            self.is_wanted.store(true, Ordering::Relaxed);
        }
        Mono(self.held_until.load(Ordering::SeqCst))
    }

    pub fn take_wish(&self) -> bool {
        self.is_wanted.swap(false, Ordering::Relaxed)
    }

    pub fn on_granted(&self, data: &Data, lease: ReadLease) {
        let own = Position { history: data.history.load().id(), end: data.replog.end() };
        let mut held = self.held.lock();
        held.on_granted(lease, own);
        self.held_until.store(held.until().0, Ordering::SeqCst);
    }

    pub fn give_up(&self, data: &Data) {
        let mut held = self.held.lock();
        held.end(data.mono());
        self.held_until.store(held.until().0, Ordering::SeqCst);
    }

    /// Whether this primary lets a member answer reads until then.
    pub fn try_grant(&self, data: &Data, until: Mono) -> bool {
        let mut granted = self.granted.lock();
        let published = data.published();
        let may_serve = published.cluster.as_ref().is_some_and(|routing| routing.map.may_serve);
        if !may_serve || published.handover || must_see_reads(data, &published) {
            return false;
        }
        granted.try_grant(data.mono(), until)
    }

    /// Whether a member may still have a lease from us.
    pub fn may_be_held(&self, data: &Data) -> bool {
        self.granted.lock().may_be_held(data.mono())
    }

    /// Logs a recall if this primary must see all reads from now on.
    pub fn recall_if_due(&self, data: &Data) {
        let mut granted = self.granted.lock();
        let published = data.published();
        // During a handover, the log must stand still. Its end is published, too.
        if !published.leads() || published.handover || !must_see_reads(data, &published) {
            return;
        }
        let is_due = granted.begin_recall(data.mono());
        if is_due {
            let mut recall = Vec::new();
            quorate_resp::encode_request(&mut recall, &[b"PING", RECALL_TEXT]);
            data.append_own_aside(&recall);
        }
    }

    /// See [`GrantedLeases::on_unconfirmed_write`].
    pub fn on_unconfirmed_write(&self, now: Mono) -> bool {
        self.granted.lock().on_unconfirmed_write(now)
    }
}

fn must_see_reads(data: &Data, published: &Published) -> bool {
    let has_all_slots = published.cluster.as_ref().is_some_and(|routing| routing.has_all);
    !has_all_slots || !published.lets_members_read() || data.monitors.any()
}
