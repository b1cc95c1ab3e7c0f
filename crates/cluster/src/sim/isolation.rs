//! Writes to a primary that is cut off or stands still, or whose replica dies. Every write is followed to the replicas.
//! In the end, the new owner may lack only the writes of a moment. A primary that can't be replaced accepts all writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_stdx::Mono;

use super::checks::ensure;
use super::world::{Fault, What, World};
use crate::Followers;

/// The slot that clients write to. At first, it belongs to the first host.
const SLOT: u16 = 0;
/// Interval between two writes.
const STEP: Duration = Duration::from_millis(1);
/// Delays of messages and of checks, which come on top of `max-unreplicated-age`.
const MARGIN: Duration = Duration::from_millis(50);
/// The longest pause of writes to a primary that can't be replaced.
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// After a standstill, a client's request may be served this long before all that has arrived meanwhile.
const LEAD: Duration = Duration::from_micros(100);
/// Replicas acknowledge without a request at this interval, in microseconds.
const ACK_PERIOD: u64 = 1_000_000;

/// A write: when it was accepted, and by which host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Write {
    at: Mono,
    host: usize,
}

/// The acknowledgements of one replica.
#[derive(Clone, Copy)]
struct Acks {
    /// Number of acknowledged writes.
    count: usize,
    grown_at: Mono,
}

/// Single writes to one slot. Empty in other simulations.
#[derive(Default)]
pub(super) struct Ledger {
    /// The writes that each host has.
    held: Vec<Vec<Write>>,
    /// All accepted writes.
    accepted: Vec<Write>,
    /// By primary and replica.
    acks: BTreeMap<(usize, usize), Acks>,
    /// The process of the first host stands still until this time.
    frozen_until: Mono,
}

impl World {
    /// How much longer the process of a host stands still.
    pub(super) fn standstill(&self, host: usize) -> Duration {
        if host == 0 { self.ledger.frozen_until.since(self.now) } else { Duration::ZERO }
    }

    /// What a primary knows of its replicas. The connection to a host that is cut off or without power stays open.
    pub(super) fn followers(&self, host: usize) -> Followers {
        let written = self.ledger.held.get(host).map_or(0, Vec::len);
        let is_connected = |replica: usize| {
            let follows = self.processes[replica].as_ref().is_none_or(|process| process.following == Some(host));
            follows || !self.can_talk(host, replica)
        };
        let acks = self.ledger.acks.iter().filter(|((of, replica), _)| *of == host && is_connected(*replica));
        let acks: Vec<Acks> = acks.map(|(_, acks)| *acks).collect();
        let acked = acks.iter().map(|acks| acks.count).min().unwrap_or_default();
        let heard = acks.iter().filter(|acks| acks.count < written).map(|acks| acks.grown_at).min().unwrap_or_default();
        Followers { count: acks.len(), written: written as u64, acked: acked as u64, heard, is_idle: false }
    }

    /// The replicas in reach acknowledge the writes that they have.
    pub(super) fn ask_replicas(&mut self, host: usize) {
        let Some(party) = self.party(host) else { return };
        for replica in self.in_sync(host) {
            let delay = self.delay() + self.delay();
            let writes = self.ledger.held.get(replica).map_or(0, Vec::len);
            self.after(delay, party, What::Acked { replica, writes });
        }
    }

    pub(super) fn on_acked(&mut self, host: usize, replica: usize, count: usize) {
        if !self.can_talk(host, replica) {
            return;
        }
        let latest = Acks { count, grown_at: self.now };
        let known = self.ledger.acks.entry((host, replica)).or_insert(latest);
        if count > known.count {
            *known = latest;
        }
    }

    /// Whether a client can write to a host now. This is the check of a network thread.
    fn accepts(&mut self, host: usize) -> bool {
        let serves = self.processes[host].as_ref().is_some_and(|process| process.takes_writes_to(SLOT));
        if !serves || self.standstill(host) > LEAD {
            return false;
        }
        if self.node(host).writable_until().is_some_and(|until| self.now >= until) {
            self.replicate(host);
        }
        self.is(host, |node| !node.holds_writes())
    }

    /// Clients write to each host that accepts it. The replicas in reach get everything that their primary has.
    fn write_everywhere(&mut self) {
        for host in self.all() {
            if self.accepts(host) {
                let write = Write { at: self.now, host };
                self.ledger.held[host].push(write);
                self.ledger.accepted.push(write);
            }
            for replica in self.in_sync(host) {
                let Ok([ours, theirs]) = self.ledger.held.get_disjoint_mut([host, replica]) else { continue };
                let count = theirs.len();
                if count > ours.len() || theirs.last() != ours[..count].last() {
                    theirs.clear();
                }
                theirs.extend_from_slice(&ours[theirs.len()..]);
            }
            if self.now.0.is_multiple_of(ACK_PERIOD) {
                self.ask_replicas(host);
            }
        }
    }

    /// Checks the times between the writes that the first host has accepted after `since`.
    fn check_pause(&self, since: Mono) -> Result<(), String> {
        let writes = self.ledger.accepted.iter().filter(|write| write.host == 0 && write.at >= since);
        let times = writes.map(|write| write.at);
        let mut last = since;
        for at in times.chain([self.now]) {
            let pause = at.since(last);
            last = at;
            ensure(pause <= PAUSE_MAX, || format!("writes waited for {pause:?} although no other node could lead"))?;
        }
        Ok(())
    }

    /// Checks that the owner of the slot has the accepted writes, except for those of at most this time.
    fn check_loss(&self, allowed: Duration) -> Result<(), String> {
        let owner = self.owner(SLOT)?;
        let held: BTreeSet<Write> = self.ledger.held[owner].iter().copied().collect();
        let lost: Vec<&Write> = self.ledger.accepted.iter().filter(|write| !held.contains(write)).collect();
        ensure(STEP * lost.len() as u32 <= allowed, || {
            format!("{} writes were lost, from {:?} to {:?}", lost.len(), lost.first(), lost.last())
        })
    }

    /// Lets clients write for this long.
    fn write_for(&mut self, time: Duration) -> Result<(), String> {
        let end = self.now + time;
        while self.now < end {
            self.pass(STEP)?;
            self.write_everywhere();
        }
        Ok(())
    }

    pub(super) fn play_isolation(&mut self) -> Result<(), String> {
        self.config.full_coverage = false;
        let (primaries, replicas) = self.draw_size(3..6);
        self.form_of(primaries, replicas)?;
        let hosts = self.hosts();
        self.ledger.held = vec![Vec::new(); hosts];
        for host in 0..hosts {
            self.ask_replicas(host);
        }
        self.write_for(Duration::from_secs(1))?;
        let length = self.dice.millis(100..4100);
        let mut allowed = Duration::ZERO;
        match self.dice.index(4) {
            0 => self.lose_replica(length)?,
            1 => self.stand_still(length)?,
            _ => {
                self.cut_off(length)?;
                allowed = self.config.unreplicated_max + MARGIN;
            }
        }
        self.write_for(Duration::from_secs(2))?;
        self.await_agreement()?;
        let count = self.ledger.accepted.len();
        self.write_for(Duration::from_secs(1))?;
        ensure(self.ledger.accepted.len() > count, || "no host accepts writes although all agree".into())?;
        self.check_loss(allowed)
    }

    /// The host of the first primary's replica loses power. That must not disturb clients.
    fn lose_replica(&mut self, length: Duration) -> Result<(), String> {
        let begun = self.now;
        let replica = self.primaries;
        self.fault_at(begun, Fault::PowerOff(replica));
        self.write_for(length)?;
        self.check_pause(begun)?;
        self.fault_now(Fault::Start { host: replica, keeps_data: true });
        Ok(())
    }

    /// The first primary stands still, and a client's request is the first thing that it sees afterwards.
    fn stand_still(&mut self, length: Duration) -> Result<(), String> {
        if self.dice.one_in(2) {
            // Nobody writes, so the replicas have everything.
            self.pass(Duration::from_millis(200))?;
        }
        self.ledger.frozen_until = self.now + length + LEAD;
        self.write_for(length)
    }

    /// The first primary and a random part of the others are cut off from the rest.
    fn cut_off(&mut self, length: Duration) -> Result<(), String> {
        let begun = self.now;
        let mut side = self.dice.third_of(1..self.hosts());
        side.insert(0);
        let has_majority = side.iter().filter(|host| **host < self.primaries).count() > self.primaries / 2;
        self.fault_at(begun, Fault::Partition(side));
        self.write_for(length)?;
        if has_majority {
            self.check_pause(begun)?;
        }
        self.fault_now(Fault::Heal);
        Ok(())
    }
}
