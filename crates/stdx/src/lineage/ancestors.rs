//! Extends a lineage into the past, and measures how much of it another copy has.

use super::{BRANCHES_MAX, Branch, Lineage, Written};
use crate::{Offset, ReplId};

impl Lineage {
    /// Adds the branch `parent`, which the oldest known branch has left at `fork`. Returns false if it is known, or has no room.
    pub fn prepend(&mut self, parent: ReplId, fork: Offset) -> bool {
        if self.contains(parent) || self.branches.len() >= BRANCHES_MAX {
            return false;
        }
        let Some(oldest) = self.branches.first_mut() else { return false };
        // A replica of Redis takes an id before it has reached that branch.
        let fork = fork.min(oldest.end);
        oldest.start = fork;
        self.branches.insert(0, Branch { id: parent, start: Offset(0), end: fork });
        if let Written::At(index, end) = self.written {
            let is_in_parent = index == 0 && end <= fork;
            self.written = Written::At(if is_in_parent { 0 } else { index + 1 }, end);
        }
        true
    }

    /// Corrects a lineage that only seems blank. Its last write may be anywhere, so it counts as being at the end.
    pub fn assume_written(&mut self) {
        self.mark_write(self.end());
    }

    /// The newest branch that both copies have, and the offset up to which `theirs` has our part of it. Our last branch may have
    /// grown since this lineage was read, so all of it counts.
    pub fn last_shared(&self, theirs: &Lineage) -> Option<(ReplId, Offset)> {
        let (own, other, fork) = self.fork(theirs)?;
        let is_last = own + 1 == self.branches.len();
        let branch = theirs.branches[other];
        Some((branch.id, if is_last { branch.end } else { fork }))
    }

    /// The length of our past up to this offset of the branch `id`. It equals the offset, unless offsets have begun anew.
    pub fn length_at(&self, id: ReplId, offset: Offset) -> Option<u64> {
        let index = self.branches.iter().position(|branch| branch.id == id)?;
        let mut length = offset.0;
        for pair in self.branches[..=index].windows(2) {
            let step_back = pair[0].end.0.saturating_sub(pair[1].start.0);
            length = length.saturating_add(step_back);
        }
        Some(length)
    }
}
