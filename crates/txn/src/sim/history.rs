//! The simulated clients' requests, and the check of their outcomes against the final lists.

use std::collections::{BTreeMap, BTreeSet};

use quorate_stdx::codec::Wire;

use crate::timers::{CONFIRMATIONS, STALLED};
use crate::{Outcome, Peer, Query, Ran, RequestId, Slot};

pub(super) struct Operation {
    peer: Peer,
    /// The slots that it reads, each with whether it appends there.
    slots: BTreeMap<Slot, bool>,
    /// Number of further slots that a run names, as a script that computes its keys.
    per_run: usize,
    /// The lists that its last attempt has read.
    seen: BTreeMap<Slot, Vec<u64>>,
    began: u64,
    end: Option<(Outcome, u64)>,
}

impl Operation {
    pub(super) fn spanning(peer: Peer, slots: BTreeMap<Slot, bool>, per_run: usize, began: u64) -> Operation {
        Operation { peer, slots, per_run, seen: BTreeMap::new(), began, end: None }
    }

    /// A blind append to one slot.
    pub(super) fn ordinary(peer: Peer, slot: Slot, began: u64) -> Operation {
        Operation::spanning(peer, [(slot, true)].into(), 0, began)
    }

    fn written(&self) -> impl Iterator<Item = Slot> {
        self.slots.iter().filter(|(_, writes)| **writes).map(|(slot, _)| *slot)
    }
}

#[derive(Default)]
pub(super) struct History(Vec<Operation>);

impl History {
    pub(super) fn add(&mut self, operation: Operation) -> RequestId {
        self.0.push(operation);
        RequestId(self.0.len() as u64 - 1)
    }

    pub(super) fn first_slot(&self, request: RequestId) -> Slot {
        self.0[request.0 as usize].written().next().unwrap()
    }

    pub(super) fn read_slots(&self, request: RequestId) -> impl Iterator<Item = Slot> {
        self.0[request.0 as usize].slots.iter().filter(|(_, writes)| !**writes).map(|(slot, _)| *slot)
    }

    pub(super) fn only_reads(&self, request: RequestId) -> bool {
        self.0[request.0 as usize].written().next().is_none()
    }

    pub(super) fn run(&mut self, request: RequestId, answers: Option<Vec<Vec<u8>>>) -> Ran {
        let Operation { slots, seen, per_run, .. } = &mut self.0[request.0 as usize];
        // The order differs between requests, so that they can wait for each other.
        let mut order = Vec::from_iter(slots.iter().map(|(slot, writes)| (*slot, *writes)));
        order.rotate_left(request.0 as usize % slots.len());
        match answers {
            Some(answers) => {
                let asked = order[seen.len()..].iter().map(|(slot, _)| *slot);
                seen.extend(asked.zip(answers.iter().map(|answer| Vec::decode(answer).unwrap())));
            }
            None => seen.clear(),
        }
        let query = |&(slot, writes): &(Slot, bool)| Query {
            slots: vec![slot],
            bytes: if writes { request.0.encode() } else { Vec::new() },
        };
        let queries = Vec::from_iter(order[seen.len()..].iter().take(*per_run).map(query));
        // A script doesn't know which round is its last.
        let is_last = seen.len() + queries.len() == order.len() && !request.0.is_multiple_of(4);
        match queries.is_empty() {
            true => Ran::Complete,
            false if is_last => Ran::NeedsLast(queries),
            false => Ran::Needs(queries),
        }
    }

    pub(super) fn finish(&mut self, request: RequestId, outcome: Outcome, now: u64) {
        self.0[request.0 as usize].end = Some((outcome, now));
    }

    /// The clients of a dead process learn no outcome.
    pub(super) fn abandon(&mut self, peer: Peer) {
        let open = self.0.iter_mut().filter(|operation| operation.peer == peer && operation.end.is_none());
        for operation in open {
            operation.end = Some((Outcome::Unknown, 0));
        }
    }

    pub(super) fn committed_count(&self) -> usize {
        self.0.iter().filter(|operation| matches!(operation.end, Some((Outcome::Committed, _)))).count()
    }

    /// Checks a scan of one slot: it shows each commit whose client had its reply before `before`.
    pub(super) fn check_scan(&self, slot: Slot, list: &[u64], before: u64) -> Result<(), String> {
        for (number, operation) in (0..).zip(&self.0) {
            let Some((Outcome::Committed, ended)) = operation.end else { continue };
            // A later reply has not waited for a shard that is down.
            let is_promised = ended < before && ended - operation.began < CONFIRMATIONS.as_micros() as u64;
            if is_promised && operation.written().any(|written| written == slot) && !list.contains(&number) {
                return Err(format!("isolation: a scan misses request {number}"));
            }
        }
        Ok(())
    }

    /// `lists` are the final values by slot. Requests that began at `calm` or later met no fault.
    pub(super) fn check(&self, lists: &[Vec<u64>], calm: u64) -> Result<(), String> {
        let mut effective = Vec::new();
        for (number, operation) in (0..).zip(&self.0) {
            let Some((outcome, ended)) = &operation.end else {
                return Err(format!("stuck: request {number} never ends"));
            };
            let count = |slot: Slot| lists[usize::from(slot.0)].iter().filter(|other| **other == number).count();
            let counts: BTreeSet<usize> = operation.written().map(count).collect();
            let allowed = match outcome {
                Outcome::Committed => 1..=1,
                Outcome::Unknown => 0..=1,
                Outcome::Refused(_) | Outcome::TimedOut => 0..=0,
            };
            if counts.len() > 1 || counts.iter().any(|count| !allowed.contains(count)) {
                return Err(format!(
                    "atomicity: request {number} is {outcome:?}, and its writes occur {counts:?} times"
                ));
            }
            if operation.began >= calm && operation.per_run > 0 && *outcome != Outcome::Committed {
                return Err(format!("stuck: request {number} is {outcome:?} without a fault"));
            }
            if operation.began >= calm && ended - operation.began >= STALLED.as_micros() as u64 {
                return Err(format!("stuck: request {number} has stalled without a fault"));
            }
            if *outcome == Outcome::Committed || counts.contains(&1) {
                effective.push(number);
            }
        }
        self.check_order(lists, &effective)
    }

    /// Looks for an order of the effective requests that agrees with the lists, with their reads, and with real time.
    fn check_order(&self, lists: &[Vec<u64>], effective: &[u64]) -> Result<(), String> {
        let mut edges: Vec<(u64, u64)> =
            lists.iter().flat_map(|list| list.windows(2)).map(|pair| (pair[0], pair[1])).collect();
        for &number in effective {
            let operation = &self.0[number as usize];
            for (slot, seen) in &operation.seen {
                let list = &lists[usize::from(slot.0)];
                if !list.starts_with(seen) {
                    return Err(format!("isolation: request {number} has read {seen:?}, which was lost"));
                }
                edges.extend(seen.last().map(|writer| (*writer, number)));
                edges.extend(list.get(seen.len()).filter(|next| **next != number).map(|next| (number, *next)));
            }
            if let Some((Outcome::Committed, ended)) = operation.end {
                let later = effective.iter().filter(|other| self.0[**other as usize].began > ended);
                edges.extend(later.map(|other| (number, *other)));
            }
        }
        while !edges.is_empty() {
            let before = edges.len();
            let blocked = BTreeSet::from_iter(edges.iter().map(|(_, to)| *to));
            edges.retain(|(from, _)| blocked.contains(from));
            if edges.len() == before {
                return Err(format!("isolation: the requests {blocked:?} have no serial order"));
            }
        }
        Ok(())
    }
}
