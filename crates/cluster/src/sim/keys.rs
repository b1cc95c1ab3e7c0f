//! Single keys in the simulated cluster, and replication with histories. A replica with another history than its primary needs a
//! full sync, which takes time.
//!
//! Replicas in sync with a primary get each of its changes at once. So no key may be missing when the primary fails.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_stdx::Mono;

use super::world::{Party, World};
use crate::{Input, ReplicaStatus, SlotStates, Slots};

/// Keys as pairs of a slot and a number.
pub(super) type Keys = BTreeSet<(u16, u32)>;

/// How far the offset of a primary grows in each step.
const WRITES: u64 = 10;

/// The state of a replica's sync with its primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Sync {
    /// The replica has not reached its primary yet.
    #[default]
    None,
    /// The replica receives a snapshot from this process until this time.
    Full(Party, Mono),
    /// The replica follows the stream of this process.
    Stream(Party),
}

impl World {
    pub(super) fn lose_data(&mut self, host: usize) {
        self.data[host].clear();
        self.keys[host].clear();
        self.sequence += 1;
        self.histories[host] = self.sequence + self.processes.len() as u64;
    }

    pub(super) fn replicate_from(&mut self, host: usize, primary: Option<usize>) {
        let process = self.process(host);
        process.following = primary;
        process.sync = Sync::None;
    }

    /// A primary writes. A replica gets the data of its primary, if it can reach it.
    pub(super) fn replicate(&mut self, host: usize) {
        let now = self.now;
        let is_ok = self.node(host).is_ok();
        let is_linked = self.sync(host);
        let mut followers = self.followers(host);
        if self.process(host).disk != crate::DiskHealth::Works {
            // Only the simulation of isolation follows the acknowledgements.
            followers.count = self.in_sync(host).len();
        }
        let process = self.process(host);
        if process.following.is_none() && is_ok && process.takes_writes() {
            process.offset += WRITES;
            process.has_data = true;
        }
        if is_linked {
            process.linked_at = Some(now);
        }
        let status = ReplicaStatus {
            offset: process.offset,
            is_linked,
            linked_at: process.linked_at,
            has_data: process.has_data,
            rests_for: process.hangs_since.map_or(Duration::ZERO, |since| now.since(since)),
            disk: process.disk,
            has_history: is_linked,
            syncs: process.syncs,
            followers,
            ..ReplicaStatus::default()
        };
        self.hand(host, Input::Replication(status));
    }

    /// Whether a host is in sync with the primary that it follows.
    fn sync(&mut self, host: usize) -> bool {
        let process = self.process(host);
        let (Some(primary), None, sync) = (process.following, process.hangs_since, process.sync) else { return false };
        let Some(source) = self.party(primary).filter(|_| self.can_talk(host, primary)) else { return false };
        let leader = self.process(host).leader;
        if !self.process(primary).has_data || leader != Some(self.id(primary)) {
            return false;
        }
        if sync != Sync::Stream(source) {
            if self.is_refused(host, primary) {
                return false;
            }
            if self.histories[host] != self.histories[primary] && !self.has_received(host, source) {
                return false;
            }
            self.keys[host] = self.keys[primary].clone();
            self.histories[host] = self.histories[primary];
            self.process(host).sync = Sync::Stream(source);
            self.process(primary).syncs += 1;
        }
        let offset = self.process(primary).offset;
        let process = self.process(host);
        process.offset = offset;
        process.has_data = true;
        true
    }

    /// Whether a primary withholds its snapshot.
    fn is_refused(&mut self, host: usize, primary: usize) -> bool {
        let is_related = self.histories[host] == self.histories[primary];
        let needs_snapshot = !is_related || self.process(host).offset > self.process(primary).offset;
        needs_snapshot && !self.node(primary).may_lead()
    }

    /// Whether the full sync has ended. Starts one if there is none.
    fn has_received(&mut self, host: usize, source: Party) -> bool {
        let sync = self.process(host).sync;
        let ends = match sync {
            Sync::Full(from, ends) if from == source => ends,
            _ if self.longest_sync.is_zero() => self.now,
            _ => self.now + self.rng.micros(0..self.longest_sync.as_micros() as u64),
        };
        self.process(host).sync = Sync::Full(source, ends);
        self.now >= ends
    }

    /// The replicas that are in sync with a host.
    pub(super) fn in_sync(&self, host: usize) -> Vec<usize> {
        let Some(source) = self.party(host) else { return Vec::new() };
        let is_in_sync = |replica: &usize| {
            let process = self.processes[*replica].as_ref();
            process.is_some_and(|process| process.sync == Sync::Stream(source)) && self.can_talk(host, *replica)
        };
        self.all().filter(is_in_sync).collect()
    }

    /// Changes the keys of a primary and of its replicas in sync.
    pub(super) fn change_keys(&mut self, host: usize, change: impl Fn(&mut Keys)) {
        for changed in self.in_sync(host).into_iter().chain([host]) {
            change(&mut self.keys[changed]);
        }
    }

    /// Slot states reach the replicas in the same way as data.
    pub(super) fn share(&mut self, host: usize, states: &SlotStates) {
        for replica in self.in_sync(host) {
            self.hand(replica, Input::SlotStates(states.clone()));
        }
    }

    pub(super) fn find_occupied(&mut self, host: usize) {
        let counted = self.keys[host].iter().map(|(slot, _)| *slot);
        let occupied: Slots = counted.chain(self.data[host].keys().copied()).collect();
        self.hand(host, Input::Occupied(occupied));
    }
}
