//! Reads at the members of a sync set: the lease that a member holds, the reads that it covers, and its recall.
//!
//! A write is acknowledged only when all members have it. So while a member holds a lease (rule 14 of `quorate_syncset`), its data
//! are never older than a reply that any client has got. They may be newer, so it shows only slots whose last write is committed.
//!
//! A primary that must see all reads again grants no more leases, and logs a *recall*. A member gives its lease up when it applies
//! that. So no member answers once the recall is committed, and a slot migration waits for that commit anyway.

use quorate_replication::clock::TOLERANCE;
use quorate_stdx::{Mono, Offset, UnixMs};
use quorate_syncset::{Position, ReadLease};

use crate::timers::UNCONFIRMED_WRITER_FOR;

/// The argument of the PING that recalls all leases.
pub const RECALL_TEXT: &[u8] = b"quorate-recall-1";

/// A member's side.
#[derive(Debug, Default)]
pub struct HeldLease {
    until: Mono,
    ended_at: Mono,
}

impl HeldLease {
    pub fn until(&self) -> Mono {
        self.until
    }

    /// `own` is the end of our log.
    pub fn on_granted(&mut self, lease: ReadLease, own: Position) {
        let has_data = own.history == lease.needs.history && own.end >= lease.needs.end;
        // A grant may arrive after its recall.
        if has_data && lease.asked_at > self.ended_at {
            self.until = self.until.max(lease.until);
        }
    }

    /// A recall has come, or our primary's stream has begun or ended.
    pub fn end(&mut self, now: Mono) {
        self.until = Mono(0);
        self.ended_at = now;
    }
}

/// The facts about a read. The member takes them while it holds the locks of the read's slots.
#[derive(Debug, Clone, Copy)]
pub struct Read {
    pub now: Mono,
    pub lease_until: Mono,
    /// The end of the last write to its slots.
    pub last_write: Offset,
    /// The log is known to be committed up to here.
    pub committed: Offset,
    /// The time by which this member expires keys.
    pub key_time: UnixMs,
    /// Of its keys and their fields.
    pub soonest_expiry: Option<UnixMs>,
}

impl Read {
    /// Whether the member may answer it. Otherwise the primary does.
    #[inline]
    pub fn is_covered(&self) -> bool {
        let is_near_expiry = self.soonest_expiry.is_some_and(|at| at.0 <= self.key_time.0.saturating_add(TOLERANCE));
        self.now < self.lease_until && self.last_write <= self.committed && !is_near_expiry
    }
}

/// The primary's side.
#[derive(Debug, Default)]
pub struct GrantedLeases {
    until: Mono,
    is_recalled: bool,
    refuses_until: Mono,
}

impl GrantedLeases {
    /// Returns whether a lease that ends at `until` may be sent.
    pub fn try_grant(&mut self, now: Mono, until: Mono) -> bool {
        if now < self.refuses_until {
            return false;
        }
        self.until = self.until.max(until);
        self.is_recalled = false;
        true
    }

    pub fn may_be_held(&self, now: Mono) -> bool {
        now < self.until
    }

    /// The primary must see all reads from now on. Returns whether it has to log a recall.
    pub fn begin_recall(&mut self, now: Mono) -> bool {
        let was_recalled = std::mem::replace(&mut self.is_recalled, true);
        self.may_be_held(now) && !was_recalled
    }

    /// A client wants the reply to a write that the members may lack. Returns whether it must wait for them all the same.
    pub fn on_unconfirmed_write(&mut self, now: Mono) -> bool {
        self.refuses_until = now + UNCONFIRMED_WRITER_FOR;
        self.may_be_held(now)
    }
}
