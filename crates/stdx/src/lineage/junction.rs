//! Finds the offset up to which two copies have the same replication stream, so that one can continue with the other's.
//!
//! That needs more than [`Lineage::compare`] does. From the common branch on, each branch of both copies must begin with exactly the
//! data at which the previous one has ended. A server that can't prove this gives its new branch a *detached* id.

use super::{Lineage, Written};
use crate::{Offset, ReplId};

/// The last digits of a detached id. The mark is part of the id, so that earlier releases store it and pass it on.
const DETACHED: &[u8] = b"00000000";

/// The proof that a dataset's files give for their stated position. A later variant is worse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Evidence {
    /// Checksums cover everything up to that position.
    #[default]
    Proven,
    /// A part has no checksum.
    Missing,
    /// The files were changed after they were written.
    Contradicted,
}

/// The end of the stream that two copies have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Junction {
    /// Their newest common branch.
    pub branch: ReplId,
    pub at: Offset,
}

impl ReplId {
    /// The id for a branch whose data may differ from those at the end of the previous branch.
    #[must_use]
    pub fn detached(self) -> ReplId {
        let digits = [&self.as_bytes()[DETACHED.len()..], DETACHED].concat();
        ReplId::parse(&digits).expect("the mark consists of digits")
    }
}

impl Lineage {
    /// `None` unless both streams lead without a gap from a common offset to their ends.
    pub fn junction(&self, theirs: &Lineage) -> Option<Junction> {
        let (own, other, at) = self.fork(theirs)?;
        let is_same_dataset = self.dataset.is_some() && self.dataset == theirs.dataset;
        let is_proven = is_same_dataset && self.is_stream_from(own, at) && theirs.is_stream_from(other, at);
        is_proven.then_some(Junction { branch: self.branches[own].id, at })
    }

    fn is_stream_from(&self, index: usize, at: Offset) -> bool {
        let is_detached = self.ids().skip(index + 1).any(|id| id.as_bytes().ends_with(DETACHED));
        !self.is_damaged && !is_detached && self.branches[index].start <= at && self.is_contiguous_from(index)
    }

    /// Forgets everything after a junction of this lineage. If the last write was later, the junction stands for the one before.
    pub fn return_to(&mut self, junction: Junction) {
        let Some(index) = self.branches.iter().position(|branch| branch.id == junction.branch) else { return };
        if matches!(self.written, Written::At(branch, end) if (branch, end) > (index, junction.at)) {
            self.written = Written::At(index, junction.at);
        }
        self.branches.truncate(index + 1);
        self.branches[index].end = junction.at;
        self.upcoming.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(digit: u8) -> ReplId {
        ReplId::parse(&[digit; 40]).unwrap()
    }

    /// Each branch has its id, its start and its end, and ends with a write unless it is empty.
    fn lineage(branches: &[(ReplId, u64, u64)]) -> Lineage {
        let mut lineage = Lineage::default();
        lineage.name_dataset(id(b'd'));
        for &(id, start, end) in branches {
            lineage.begin(id, Offset(start));
            lineage.advance(Offset(end), Offset(end));
        }
        lineage
    }

    #[test]
    fn a_junction_reaches_over_restarts_and_failovers_but_over_no_gap() {
        let [a, b, c, own] = b"abce".map(id);
        let primary = lineage(&[(a, 0, 60), (b, 60, 80), (c, 80, 99)]);
        for (ours, expected) in [
            (lineage(&[(a, 0, 50), (own, 50, 50)]), Some(50)),
            (lineage(&[(a, 0, 70), (own, 70, 70)]), Some(60)),
            (lineage(&[(a, 0, 50), (own, 50, 55)]), Some(50)),
            (lineage(&[(a, 0, 50), (own.detached(), 50, 50)]), None),
            (lineage(&[(a, 0, 50), (own, 0, 50)]), None),
            (lineage(&[(own, 0, 50)]), None),
        ] {
            assert_eq!(ours.junction(&primary).map(|junction| junction.at.0), expected, "{ours}");
            assert_eq!(primary.junction(&ours), ours.junction(&primary));
            if let Some(junction) = ours.junction(&primary) {
                let mut returned = ours;
                returned.return_to(junction);
                assert_eq!(returned, lineage(&[(a, 0, junction.at.0)]));
            }
        }
    }
}
