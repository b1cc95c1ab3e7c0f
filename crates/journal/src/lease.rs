//! Decides which backup may write to a location.
//!
//! The holder keeps changing one object, the lease. Another backup takes the location only after it has itself seen the lease stand
//! still for a whole term. So no two clocks are compared.

use quorate_stdx::Mono;

use crate::mistake::Mistake;
use crate::timers::LEASE_TERM;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// Names the `--dir` of the backup, which only one process can use.
    pub holder: u64,
    /// Changes with each renewal.
    pub serial: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// The backup may write this lease.
    Write(Lease),
    /// Another backup has the lease, and may be dead.
    Watch,
    /// Another backup has renewed the lease.
    Refused,
}

pub struct Tenant {
    holder: u64,
    /// The last lease of another backup, and when it was first seen.
    rival: Option<(Lease, Mono)>,
    is_rival_alive: bool,
    renewed_at: Option<Mono>,
}

impl Tenant {
    pub fn new(holder: u64) -> Tenant {
        Tenant { holder, rival: None, is_rival_alive: false, renewed_at: None }
    }

    /// `found` is `None` if the last holder has stopped in order. A rival that was seen before may only be restarting.
    pub fn on_read(&mut self, now: Mono, found: Option<Lease>) -> Claim {
        if let Some(other) = found.filter(|lease| lease.holder != self.holder) {
            self.renewed_at = None;
            if self.rival.is_none_or(|(seen, _)| seen != other && !Mistake::UnseenRenewal.is_planted()) {
                self.is_rival_alive = self.rival.is_some();
                self.rival = Some((other, now));
            }
        }
        if self.rival.is_some_and(|(_, since)| now.since(since) < LEASE_TERM) {
            return if self.is_rival_alive { Claim::Refused } else { Claim::Watch };
        }
        Claim::Write(Lease { holder: self.holder, serial: found.map_or(now.0, |lease| lease.serial.wrapping_add(1)) })
    }

    /// The lease is written. `began_at` is the time before it was read.
    pub fn on_written(&mut self, began_at: Mono) {
        self.rival = None;
        self.renewed_at = Some(began_at);
    }

    pub fn may_write(&self, now: Mono) -> bool {
        self.renewed_at.is_some_and(|at| now.since(at) < LEASE_TERM || Mistake::EndlessLease.is_planted())
    }
}
