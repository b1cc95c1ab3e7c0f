//! The lineage of a dataset, which tells whether one copy contains all writes of another.
//!
//! Each replication id names one sequence of writes, a *branch*. A lineage lists the branches that a copy has passed,
//! and the place of its last write:
//!
//! ```text
//!   branch A   ──────────────┬────x───►   the old primary: A up to 90, last write at 80
//!                            └──x─────►   the new one: A up to 60, then B
//!                          fork = 60
//! ```
//!
//! Two copies have the same writes up to their *fork*. So [`Lineage::compare`] only asks which of them has written after it.
//! Where a fact is missing, it errs towards "not covered".

mod junction;
mod term;
mod text;

use crate::{Offset, Order, ReplId};
pub use junction::{Evidence, Junction};
pub use term::TermRecord;

/// Number of branches that a lineage keeps.
const BRANCHES_MAX: usize = 32;

/// The part of a copy's past that had one replication id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Branch {
    id: ReplId,
    /// An offset of the replication stream. Without a backlog offsets stand still, so the branch counts changes from 0.
    start: Offset,
    end: Offset,
}

/// The place of a copy's last write. Requests that change no data, such as PING and PUBLISH, don't count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Written {
    #[default]
    Never,
    /// Before the oldest branch in the list.
    Earlier,
    /// The index of the branch, and the end of the write.
    At(usize, Offset),
}

/// The past of one copy of a dataset. The default is that of a server without data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Lineage {
    /// Chosen by the first primary. `None` for data of Redis, of Valkey, and of releases without lineages.
    dataset: Option<ReplId>,
    /// The oldest first. The copy stands at the end of the last one.
    branches: Vec<Branch>,
    /// The later branches of our primary, with their starts. A replica that lags has not reached them yet.
    upcoming: Vec<(ReplId, Offset)>,
    written: Written,
    /// The copy also has a part of a transaction, so it is no state of any branch.
    is_damaged: bool,
    term_record: Option<Box<TermRecord>>,
}

/// How our copy stands to another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// The other copy has all our writes.
    Covered,
    /// We have all its writes, and more.
    Ahead,
    /// Each has writes that the other lacks.
    Diverged,
    /// It belongs to another dataset.
    Foreign,
    /// There is no common branch, and one of the two has no dataset id.
    Unknown,
}

impl Lineage {
    /// The lineage of a server that reports only its replication ids. `previous` has the end of the previous branch.
    pub(crate) fn inferred(id: ReplId, previous: Option<(ReplId, Offset)>, end: Offset) -> Lineage {
        let previous = previous.map(|(id, limit)| Branch { id, start: Offset(0), end: limit.min(end) });
        let last = Branch { id, start: previous.map_or(Offset(0), |branch| branch.end), end };
        let mut lineage = Lineage { branches: previous.into_iter().chain([last]).collect(), ..Lineage::default() };
        lineage.mark_write(end);
        lineage
    }

    /// The lineage of a snapshot or an append-only file. `stored` is the one that it states, and `position` its replication id
    /// and offset.
    pub fn of_file(stored: Option<Lineage>, position: Option<(ReplId, Offset)>, has_keys: bool) -> Lineage {
        let fits =
            |stored: &Lineage| position.is_none_or(|(id, end)| stored.latest() == Some(id) && stored.end() == end);
        let lineage = match (stored.filter(fits), position) {
            (Some(stored), _) => stored,
            (None, Some((id, Offset(0)))) => {
                Lineage { written: Written::Never, ..Lineage::inferred(id, None, Offset(0)) }
            }
            (None, Some((id, end))) => Lineage::inferred(id, None, end),
            (None, None) => Lineage::default(),
        };
        lineage.holding(has_keys)
    }

    /// Corrects the lineage of a copy that has got keys without a write, for example from DEBUG POPULATE.
    #[must_use]
    pub fn holding(mut self, has_keys: bool) -> Lineage {
        if has_keys && self.is_blank() {
            self.written = Written::Earlier;
        }
        self
    }

    pub fn dataset(&self) -> Option<ReplId> {
        self.dataset
    }

    /// Whether the copy was never written. One that was flushed is not blank.
    pub fn is_blank(&self) -> bool {
        self.written == Written::Never
    }

    /// The newest replication id, also if the copy has not reached that branch yet.
    pub fn latest(&self) -> Option<ReplId> {
        self.ids().next_back()
    }

    /// Whether `id` names a branch of this copy, or an upcoming one.
    pub fn contains(&self, id: ReplId) -> bool {
        self.ids().any(|known| known == id)
    }

    fn ids(&self) -> impl DoubleEndedIterator<Item = ReplId> {
        self.branches.iter().map(|branch| branch.id).chain(self.upcoming.iter().map(|(id, _)| *id))
    }

    /// The id of each branch that the copy has passed, with the offset up to which it has that branch. The oldest comes first.
    pub fn branch_ends(&self) -> impl Iterator<Item = (ReplId, Offset)> {
        self.branches.iter().map(|branch| (branch.id, branch.end))
    }

    /// The position of the copy in its last branch.
    pub fn end(&self) -> Offset {
        self.branches.last().map_or(Offset(0), |branch| branch.end)
    }

    /// The branch and the end of the last write; `None` if that is before the oldest known branch.
    pub fn last_write(&self) -> Option<(ReplId, Offset)> {
        let Written::At(index, end) = self.written else { return None };
        Some((self.branches[index].id, end))
    }

    // ---- changes ----------------------------------------------------------------------------------------

    /// Gives the dataset an id, unless it has one. Only a primary does that.
    pub fn name_dataset(&mut self, id: ReplId) {
        self.dataset.get_or_insert(id);
    }

    /// Leaves the present branch, and begins the branch `id` at `start`.
    pub fn begin(&mut self, id: ReplId, start: Offset) {
        self.upcoming.clear();
        self.enter(id, start);
        // The partial transaction is a write of the new branch.
        if std::mem::take(&mut self.is_damaged) {
            self.written = Written::At(self.branches.len() - 1, start);
        }
    }

    fn enter(&mut self, id: ReplId, start: Offset) {
        self.branches.push(Branch { id, start, end: start });
        if self.branches.len() > BRANCHES_MAX {
            self.branches.remove(0);
            if let Written::At(index, end) = self.written {
                self.written = index.checked_sub(1).map_or(Written::Earlier, |index| Written::At(index, end));
            }
        }
    }

    /// Moves the copy on to `end`. `written` is the end of the last write; it is ignored if the copy has passed it before.
    pub fn advance(&mut self, end: Offset, written: Offset) {
        let before = self.end();
        let end = end.max(written);
        while let Some(last) = self.branches.last_mut() {
            let next = self.upcoming.first().copied().filter(|(_, start)| *start <= end);
            last.end = last.end.max(next.map_or(end, |(_, start)| start));
            let Some((id, start)) = next else { break };
            self.upcoming.remove(0);
            self.enter(id, start);
        }
        if written > before {
            self.mark_write(written);
        }
    }

    fn mark_write(&mut self, end: Offset) {
        let index = self.branches.iter().rposition(|branch| branch.start < end).unwrap_or(0);
        self.written = if self.branches.is_empty() { Written::Earlier } else { Written::At(index, end) };
    }

    /// Corrects a lineage that only seems blank. Its last write may be anywhere, so it counts as being at the end.
    pub fn assume_written(&mut self) {
        self.mark_write(self.end());
    }

    /// Our primary lets us continue, and its replication id is `id`. Its lineage, if known, says where its branches begin.
    pub fn continue_with(&mut self, id: ReplId, theirs: Option<&Lineage>) {
        let theirs = theirs.filter(|theirs| theirs.latest() == Some(id));
        self.dataset = theirs.and_then(Lineage::dataset).or(self.dataset);
        let end = self.end();
        match theirs.and_then(|theirs| theirs.branches_after(self.branches.last()?)) {
            Some(later) => self.upcoming = later,
            None if self.latest() == Some(id) => {}
            None => self.begin(id, end),
        }
        self.advance(end, end);
    }

    /// The ids and starts of our branches after `known`, if they continue it without a gap.
    fn branches_after(&self, known: &Branch) -> Option<Vec<(ReplId, Offset)>> {
        let index = self.branches.iter().position(|branch| branch.id == known.id)?;
        let later = self.branches[index + 1..].iter().map(|branch| (branch.id, branch.start));
        let later: Vec<_> = later.chain(self.upcoming.iter().copied()).collect();
        let is_ahead = later.first().is_none_or(|(_, start)| *start >= known.end);
        (is_ahead && self.is_contiguous_from(index) && later.len() <= BRANCHES_MAX).then_some(later)
    }

    fn is_contiguous_from(&self, index: usize) -> bool {
        self.branches[index..].windows(2).all(|pair| pair[0].end == pair[1].start)
    }

    /// The copy has taken a part of a transaction.
    pub fn damage(&mut self) {
        self.is_damaged = true;
    }

    // ---- comparison -------------------------------------------------------------------------------------

    /// Whether `theirs` has our writes. To choose between two copies, use [`Lineage::order`], which asks in both directions.
    pub fn compare(&self, theirs: &Lineage) -> Relation {
        if self.is_blank() {
            return Relation::Covered;
        }
        let Some((own, other, fork)) = self.fork(theirs) else {
            return match self.dataset.zip(theirs.dataset) {
                Some((ours, theirs)) if ours == theirs => Relation::Diverged,
                Some(_) => Relation::Foreign,
                None => Relation::Unknown,
            };
        };
        match (self.has_written_after(own, fork) || theirs.is_blank(), theirs.has_written_after(other, fork)) {
            (false, _) if !theirs.is_damaged => Relation::Covered,
            (true, false) if !self.is_damaged && !theirs.is_damaged => Relation::Ahead,
            _ => Relation::Diverged,
        }
    }

    /// Whether this copy has all writes of `theirs`, and more.
    pub fn exceeds(&self, theirs: &Lineage) -> bool {
        self.order(theirs) == Order::Ahead
    }

    /// Whether both copies have a branch or their dataset id in common.
    pub fn is_related_to(&self, theirs: &Lineage) -> bool {
        self.fork(theirs).is_some() || (self.dataset.is_some() && self.dataset == theirs.dataset)
    }

    /// The offset after which our replication stream has all writes that `theirs` lacks. `None` if some have no offset.
    pub fn tail_start(&self, theirs: &Lineage) -> Option<Offset> {
        let (mut index, _, mut from) = self.fork(theirs).filter(|_| !self.is_damaged && !theirs.is_damaged)?;
        index = self.branch_of(index, from);
        while let Some(next) = self.branches.get(index + 1).filter(|_| from == self.branches[index].end) {
            index += 1;
            from = next.start;
        }
        let lacks_older_keys = theirs.is_blank() && self.written == Written::Earlier;
        (from >= self.branches[index].start && self.is_contiguous_from(index) && !lacks_older_keys).then_some(from)
    }

    /// The newest common branch, by its index here and in `theirs`, and the smaller of its two ends.
    fn fork(&self, theirs: &Lineage) -> Option<(usize, usize, Offset)> {
        self.branches.iter().enumerate().rev().find_map(|(own, branch)| {
            let other = theirs.branches.iter().position(|known| known.id == branch.id)?;
            Some((own, other, branch.end.min(theirs.branches[other].end)))
        })
    }

    /// The branch that has the position `fork` of the branch `index`. That is an earlier one if the other copy has taken the id
    /// before it reached the branch, as replicas of Redis do.
    fn branch_of(&self, index: usize, fork: Offset) -> usize {
        self.branches[..=index].iter().rposition(|branch| branch.start <= fork).unwrap_or(0)
    }

    fn has_written_after(&self, index: usize, fork: Offset) -> bool {
        let index = self.branch_of(index, fork);
        match self.written {
            Written::Never => false,
            Written::Earlier => fork < self.branches[index].start,
            Written::At(branch, end) => (branch, end) > (index, fork) || fork < self.branches[index].start,
        }
    }
}

#[cfg(test)]
mod tests;
