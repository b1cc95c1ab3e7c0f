//! Clients that wait for acknowledgements: WAIT and WAITAOF.
//!
//! They are ordered by their goals, so that an acknowledgement only looks at the goals that it reaches.

use std::collections::{BTreeMap, BTreeSet};

use quorate_stdx::{Mono, Offset};

use crate::WaitId;

/// The condition that ends a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Goal {
    /// The offset after the client's last write.
    pub offset: Offset,
    /// Number of replicas that must have the write.
    pub replicas: usize,
    /// WAITAOF: the replicas must have it on disk.
    pub durable: bool,
    /// WAITAOF: our own disk must have it too.
    pub local: bool,
}

impl Goal {
    pub(super) fn met(&self, local: bool, replicas: usize) -> bool {
        replicas >= self.replicas && (local || !self.local)
    }
}

/// The reason why a wait ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitEnd {
    Met,
    TimedOut,
    /// This server is not a primary.
    RoleChanged,
    /// The client waits for our append-only file, which was switched off.
    NoFile,
}

#[derive(Debug)]
pub(super) struct Wait {
    pub(super) goal: Goal,
    /// `None` waits forever.
    deadline: Option<Mono>,
}

#[derive(Debug, Default)]
pub(super) struct Waits {
    by_id: BTreeMap<WaitId, Wait>,
    by_goal: BTreeSet<(Offset, WaitId)>,
    by_deadline: BTreeSet<(Mono, WaitId)>,
    /// Acknowledgements up to this offset have already been requested.
    pub(super) asked: Offset,
}

impl Waits {
    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Adds a client, and replaces its earlier wait.
    pub(super) fn add(&mut self, id: WaitId, goal: Goal, deadline: Option<Mono>) {
        self.abandon(id);
        self.by_goal.insert((goal.offset, id));
        if let Some(deadline) = deadline {
            self.by_deadline.insert((deadline, id));
        }
        self.by_id.insert(id, Wait { goal, deadline });
    }

    pub(super) fn abandon(&mut self, id: WaitId) {
        if let Some(Wait { goal, deadline }) = self.by_id.remove(&id) {
            self.by_goal.remove(&(goal.offset, id));
            if let Some(deadline) = deadline {
                self.by_deadline.remove(&(deadline, id));
            }
        }
    }

    /// The waits whose goal is at most `upto`.
    pub(super) fn within(&self, upto: Offset) -> Vec<(WaitId, Goal)> {
        self.by_goal.range(..=(upto, WaitId(u64::MAX))).map(|(_, id)| (*id, self.by_id[id].goal)).collect()
    }

    pub(super) fn first_deadline(&self) -> Option<Mono> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// Removes and returns the waits whose deadline has passed.
    pub(super) fn overdue(&mut self, now: Mono) -> Vec<(WaitId, Goal)> {
        let due = self.by_deadline.range(..=(now, WaitId(u64::MAX)));
        let overdue: Vec<_> = due.map(|(_, id)| (*id, self.by_id[id].goal)).collect();
        for (id, _) in &overdue {
            self.abandon(*id);
        }
        overdue
    }

    pub(super) fn take(&mut self) -> BTreeMap<WaitId, Wait> {
        std::mem::take(self).by_id
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn goal(offset: u64) -> Goal {
        Goal { offset: Offset(offset), replicas: 1, durable: false, local: false }
    }

    fn ids(waits: Vec<(WaitId, Goal)>) -> Vec<u64> {
        waits.into_iter().map(|(id, _)| id.0).collect()
    }

    #[test]
    fn an_acknowledgement_looks_only_at_goals_that_it_reaches() {
        let mut waits = Waits::default();
        for (id, offset) in [(1, 30), (2, 10), (3, 20), (4, 31)] {
            waits.add(WaitId(id), goal(offset), None);
        }
        assert_eq!(ids(waits.within(Offset(30))), [2, 3, 1]);
        waits.abandon(WaitId(3));
        assert_eq!(ids(waits.within(Offset(30))), [2, 1]);
    }

    #[test]
    fn a_deadline_ends_a_wait_once() {
        let mut waits = Waits::default();
        waits.add(WaitId(1), goal(10), Some(Mono(5)));
        waits.add(WaitId(2), goal(10), Some(Mono(6)));
        assert_eq!(waits.first_deadline(), Some(Mono(5)));
        assert_eq!(ids(waits.overdue(Mono(5))), [1]);
        assert_eq!(ids(waits.overdue(Mono(5))), [0; 0]);
        assert_eq!(waits.first_deadline(), Some(Mono(6)));
    }

    #[test]
    fn a_client_that_waits_again_waits_for_the_new_goal_only() {
        let mut waits = Waits::default();
        waits.add(WaitId(1), goal(10), Some(Mono(5)));
        waits.add(WaitId(1), goal(20), None);
        assert_eq!(ids(waits.within(Offset(19))), [0; 0]);
        assert_eq!(waits.first_deadline(), None);
    }

    #[test]
    fn a_goal_needs_both_the_replicas_and_our_disk_if_it_asks_for_both() {
        let goal = Goal { offset: Offset(1), replicas: 2, durable: true, local: true };
        assert!(goal.met(true, 2) && !goal.met(false, 2) && !goal.met(true, 1));
        assert!(Goal { local: false, ..goal }.met(false, 3));
    }
}
