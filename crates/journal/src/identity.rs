//! Decides whether a server continues the history that a journal has recorded. Anything else is a *break*.
//!
//! The journal remembers the last write of each shard, as of its last whole batch. Only such writes were acknowledged for certain.
//! A server continues a slot if one of these holds:
//!
//! 1. Its own past includes that write.
//! 2. It has got the slot by a migration, from a server whose past included that write.
//! 3. Another primary of its cluster has that write, and has given the slot away in a manner that leaves no such trace, as Redis does.

use quorate_stdx::{Holding, Lineage, Offset, Order, ReplId, Slots, wire};

use crate::mistake::Mistake;

/// Most replication IDs under which one write is remembered.
const MAX_MARKS: usize = 4;

/// An offset in the stream with this replication ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    pub history: ReplId,
    pub offset: Offset,
}

wire!(struct Mark { history, offset });

impl Mark {
    /// The ends of all branches of a lineage, the oldest first.
    pub fn ends_of(lineage: &Lineage) -> Vec<Mark> {
        lineage.branch_ends().map(|(history, offset)| Mark { history, offset }).collect()
    }

    fn order(self, other: Mark) -> Order {
        Holding::at(self.history, self.offset).order(&Holding::at(other.history, other.offset))
    }

    pub(crate) fn includes(self, write: Mark) -> bool {
        let order = self.order(write);
        order.covers() || (order == Order::Behind && Mistake::AnyOffset.is_planted())
    }
}

/// Slots that have come from a shard whose past reached up to `end`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inheritance {
    pub end: Mark,
    pub slots: Slots,
}

wire!(struct Inheritance { end, slots });

/// The slots of a primary, and the ends of its branches.
#[derive(Debug, Clone, Default)]
pub struct Primary {
    pub slots: Slots,
    pub branches: Vec<Mark>,
}

/// A primary that a recorder may follow.
#[derive(Debug, Clone, Default)]
pub struct Candidate {
    pub primary: Primary,
    /// It is handing these slots over, and their new owner may have later writes.
    pub leaving_slots: Slots,
    pub inherited: Vec<Inheritance>,
    /// The `run_id` of a Redis that has never been a replica. It forgets its replication ID with its backlog, but keeps its data.
    pub process: Option<ReplId>,
    /// The other primaries of its cluster.
    pub neighbours: Vec<Primary>,
    /// The migrations of whole slots that they have taken part in. Each has left a proof at its target.
    pub migrations: Vec<Inheritance>,
}

/// The slots that a candidate doesn't continue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Break {
    pub slots: Slots,
    /// Whether it has an older state of the same history.
    pub is_rollback: bool,
}

/// The last write of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct LastWrite {
    /// A past that includes one of these has the write. The last one is of the stream's present history.
    marks: Vec<Mark>,
    /// The end of the previous history. Earlier writes belong to both.
    fork: Option<Mark>,
    process: Option<ReplId>,
}

wire!(struct LastWrite { marks, fork, process });

impl LastWrite {
    /// For a stream that begins at `start`. `stated` is the last write before that, if its snapshot names one.
    pub(crate) fn before(start: Mark, stated: Option<Mark>, process: Option<ReplId>) -> LastWrite {
        LastWrite { marks: stated.into_iter().chain([start]).collect(), fork: None, process }
    }

    pub(crate) fn on_write(&mut self, write: Mark) {
        self.marks.clear();
        self.fork = self.fork.filter(|fork| write.offset <= fork.offset);
        if let Some(fork) = self.fork {
            self.marks.push(Mark { history: fork.history, offset: write.offset });
        }
        self.marks.push(write);
    }

    /// The stream goes on under the ID `history`.
    pub(crate) fn on_fork(&mut self, fork: Mark, history: ReplId) {
        let offset = self.marks.last().map_or(fork.offset, |mark| mark.offset);
        if self.marks.len() >= MAX_MARKS {
            // Every lineage with the write has the first mark, and Redis remembers only the last ones.
            self.marks.remove(1);
        }
        self.marks.push(Mark { history, offset });
        self.fork = Some(fork);
        self.process = None;
    }

    fn is_in(&self, branches: &[Mark]) -> bool {
        branches.iter().any(|end| self.marks.iter().any(|write| end.includes(*write)))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Shard {
    slots: Slots,
    last_write: LastWrite,
}

wire!(struct Shard { slots, last_write });

impl Shard {
    fn unproven_slots(&self, candidate: &Candidate) -> Slots {
        let is_same_process = candidate.process.is_some() && candidate.process == self.last_write.process;
        if is_same_process || self.last_write.is_in(&candidate.primary.branches) {
            return Slots::none();
        }
        let mut unproven = self.slots.intersection(&candidate.primary.slots).without(&candidate.leaving_slots);
        for inheritance in &candidate.inherited {
            if self.last_write.is_in(&[inheritance.end]) {
                unproven = unproven.without(&inheritance.slots);
            }
        }
        let later_migrations = candidate.migrations.iter().filter(|moved| self.last_write.is_in(&[moved.end]));
        let moved_whole: Slots = later_migrations.map(|moved| &moved.slots).sum();
        for neighbour in &candidate.neighbours {
            if self.last_write.is_in(&neighbour.branches) {
                unproven = unproven.intersection(&neighbour.slots.union(&moved_whole));
            }
        }
        unproven
    }
}

/// The history that a journal has recorded. The default is that of a new journal, which any server continues.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Identity {
    shards: Vec<Shard>,
}

wire!(struct Identity { shards });

impl Identity {
    /// For data of which nothing is known. No server continues them.
    pub fn unknown() -> Identity {
        Identity { shards: vec![Shard { slots: Slots::all(), last_write: LastWrite::default() }] }
    }

    pub(crate) fn add(&mut self, slots: Slots, last_write: LastWrite) {
        self.shards.push(Shard { slots, last_write });
    }

    /// Lets any server continue these slots.
    pub(crate) fn release(&mut self, slots: &Slots) {
        for shard in &mut self.shards {
            shard.slots = shard.slots.without(slots);
        }
        self.shards.retain(|shard| !shard.slots.is_empty());
    }

    pub(crate) fn find_break(&self, candidate: &Candidate) -> Option<Break> {
        let mut found = Break { slots: Slots::none(), is_rollback: false };
        let is_known = |mark: &Mark| candidate.primary.branches.iter().any(|end| end.history == mark.history);
        for shard in &self.shards {
            let unproven = shard.unproven_slots(candidate);
            if !unproven.is_empty() {
                found.slots = found.slots.union(&unproven);
                found.is_rollback |= shard.last_write.marks.iter().any(is_known);
            }
        }
        (!found.slots.is_empty()).then_some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(digit: u8, offset: u64) -> Mark {
        Mark { history: ReplId::parse(&[digit; 40]).unwrap(), offset: Offset(offset) }
    }

    fn primary(first: u16, last: u16, end: Mark) -> Primary {
        Primary { slots: Slots::of_range(first, last), branches: vec![end] }
    }

    #[test]
    fn slots_at_another_shard_continue_only_if_their_owner_has_given_them_away() {
        let mut identity = Identity::default();
        identity.add(Slots::of_range(0, 9), LastWrite::before(mark(b'a', 50), None, None));
        let inheritance = |last, offset| vec![Inheritance { end: mark(b'a', offset), slots: Slots::of_range(0, last) }];
        for (inherited, neighbours, broken_count) in [
            (vec![], vec![], 5),
            (inheritance(4, 50), vec![], 0),
            (inheritance(4, 49), vec![], 5),
            (inheritance(2, 50), vec![], 2),
            (vec![], vec![primary(5, 9, mark(b'a', 50))], 0),
            (vec![], vec![primary(5, 9, mark(b'a', 49))], 5),
            (vec![], vec![primary(0, 9, mark(b'a', 50))], 5),
        ] {
            let candidate =
                Candidate { primary: primary(0, 4, mark(b'b', 99)), inherited, neighbours, ..Candidate::default() };
            assert_eq!(identity.find_break(&candidate).map_or(0, |found| found.slots.len()), broken_count);
        }
    }

    #[test]
    fn a_shard_that_has_lost_the_proof_of_its_migration_has_lost_the_keys() {
        let mut identity = Identity::default();
        identity.add(Slots::of_range(0, 9), LastWrite::before(mark(b'a', 50), None, None));
        let mut candidate = Candidate {
            primary: primary(0, 4, mark(b'b', 99)),
            neighbours: vec![primary(5, 9, mark(b'a', 70))],
            migrations: vec![Inheritance { end: mark(b'a', 60), slots: Slots::of_range(0, 4) }],
            ..Candidate::default()
        };
        assert!(identity.find_break(&candidate).is_some());
        candidate.inherited = candidate.migrations.clone();
        assert_eq!(identity.find_break(&candidate), None);
    }

    #[test]
    fn a_write_before_a_fork_belongs_to_both_histories() {
        let mut last_write = LastWrite::before(mark(b'a', 10), None, None);
        last_write.on_fork(mark(b'a', 30), mark(b'b', 0).history);
        last_write.on_write(mark(b'b', 30));
        assert!(last_write.is_in(&[mark(b'a', 30)]) && last_write.is_in(&[mark(b'b', 30)]));
        last_write.on_write(mark(b'b', 31));
        assert!(!last_write.is_in(&[mark(b'a', 99)]));
    }
}
