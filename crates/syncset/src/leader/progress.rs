//! Measures how long each member lacks a write, and how much of that delay is its own.
//!
//! Equal hosts are slow together: each runs the same slow command, on the same kind of disk. Removing the slower one would gain
//! little time and cost a copy. So a delay counts against a member only once another replica has the write.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_stdx::{Mono, Offset, ReplId};

use super::Leader;
use crate::core::Core;
use crate::planted::Planted;
use crate::timers::{SHARED_DELAY_MAX, STALLED_AFTER};

/// The acknowledgements of a member.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// When they began to count.
    pub(super) counted_since: Mono,
    acked: Offset,
    /// The member is silent as long as it hasn't acknowledged this.
    goal_end: Offset,
    pub(super) silent_for: Duration,
    /// The part of `silent_for` in which the other replicas have lacked `goal_end`, too.
    shared_delay: Duration,
    /// The silence that the leader tolerates.
    silence_limit: Duration,
}

impl Progress {
    pub(super) fn is_silent(&self) -> bool {
        let own_delay = self.silent_for - self.shared_delay;
        own_delay >= self.silence_limit + self.shared_delay.min(SHARED_DELAY_MAX)
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.silent_for >= STALLED_AFTER
    }
}

/// Whether other counted replicas receive the stream, and all of them lack the data before `end`.
fn do_others_lack(core: &Core, counted_replicas: &BTreeSet<ReplId>, id: ReplId, end: Offset) -> bool {
    let others = counted_replicas.iter().filter(|other| **other != id).filter_map(|other| core.replica(*other));
    let most_acked = others.filter(|replica| replica.is_online).map(|replica| replica.acked).max();
    most_acked.is_some_and(|acked| acked < end)
}

impl Leader {
    /// Notes how long each member has lacked something.
    pub(super) fn watch_members(&mut self, core: &Core, now: Mono, observed_time: Duration) {
        let counted_replicas = self.counted_replicas(core);
        self.member_progress.retain(|id, _| counted_replicas.contains(id));
        for &id in &counted_replicas {
            let replica = core.replica(id);
            // A member that has just been promoted has no link either. It needs the time to stand for election.
            let is_away = self.is_overdue(id, now).unwrap_or(replica.is_none());
            let round_trip = self.round_trip(id);
            let silence_limit = if is_away { round_trip.absence_limit() } else { round_trip.silence_limit() };
            let progress =
                self.member_progress.entry(id).or_insert(Progress { counted_since: now, ..Progress::default() });
            progress.acked = match replica {
                Some(replica) if replica.is_online => replica.acked,
                // Acknowledgements count only as long as their link lasts.
                _ => progress.acked.min(core.report.committed),
            };
            progress.silence_limit = silence_limit;
            if progress.acked >= progress.goal_end {
                progress.goal_end = core.data_end();
                progress.silent_for = Duration::ZERO;
                progress.shared_delay = Duration::ZERO;
            } else if replica.is_none_or(|replica| replica.is_heard) {
                progress.silent_for += observed_time;
                if do_others_lack(core, &counted_replicas, id, progress.goal_end) {
                    progress.shared_delay += observed_time;
                }
            }
            // A leader that can go on alone doesn't wait for replicas that have failed together.
            let is_worth_waiting = core.needs_second_copy() || (!is_away && !progress.is_stalled());
            if !core.is_online(id) || !is_worth_waiting || core.bugs.has(Planted::BlamesSharedDelay) {
                progress.shared_delay = Duration::ZERO;
            }
        }
        let is_silent = |id: &ReplId| self.member_progress.get(id).is_some_and(Progress::is_silent);
        let may_join = |id: &ReplId| core.is_online(*id) && !is_silent(id) && !self.retired_until.contains_key(id);
        self.joining_replicas.retain(may_join);
        for id in counted_replicas {
            if self.is_too_slow(core, id) {
                self.joining_replicas.remove(&id);
            }
        }
    }
}
