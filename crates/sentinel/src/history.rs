//! Remembers how the branches of a deployment connect, and which of them a primary has served.
//!
//! Redis names only its last two replication ids. The remembered forks complete such a lineage, so that it compares like one of ours.
//!
//! A copy's *share* of a lineage is the length of their common past. Writes that the copy has taken elsewhere don't count.

use std::cmp::Ordering;
use std::collections::VecDeque;

use quorate_stdx::{Lineage, Offset, ReplId};

/// Maximum number of branches that are remembered.
const BRANCHES_MAX: usize = 256;
/// Maximum number of served lineages that are remembered.
const SERVED_MAX: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct History {
    /// The one that was last heard of comes first.
    branches: VecDeque<Branch>,
    /// The lineages of the data that the primaries have served, the latest first.
    served: Vec<Lineage>,
    /// The number of these that the present primary has served.
    served_since_failover: usize,
}

#[derive(Debug, Clone, Copy)]
struct Branch {
    id: ReplId,
    origin: Origin,
    /// The greatest offset at which its dataset was seen before its first key.
    empty_until: Option<Offset>,
    /// A server has led it while another one was the primary.
    is_stray: bool,
}

/// The beginning of a branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Unknown,
    /// A primary has begun it without an earlier id.
    Root,
    Reported(Fork),
    /// Only the offsets suggest it. A report replaces it.
    Presumed(Fork),
}

/// The place at which a branch has left another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fork {
    pub(crate) parent: ReplId,
    pub(crate) offset: Offset,
}

impl History {
    fn branch(&self, id: ReplId) -> Option<&Branch> {
        self.branches.iter().find(|branch| branch.id == id)
    }

    fn branch_mut(&mut self, id: ReplId) -> &mut Branch {
        let known = match self.branches.iter().position(|branch| branch.id == id) {
            Some(index) => self.branches.remove(index),
            None => None,
        };
        self.branches.push_front(known.unwrap_or(Branch {
            id,
            origin: Origin::Unknown,
            empty_until: None,
            is_stray: false,
        }));
        self.branches.truncate(BRANCHES_MAX);
        &mut self.branches[0]
    }

    /// Whether a server has reported this branch.
    pub(crate) fn knows(&self, id: ReplId) -> bool {
        self.branch(id).is_some()
    }

    /// Records the branches and forks in a lineage as a server has reported it.
    pub(crate) fn record_forks(&mut self, lineage: &Lineage) {
        let mut previous: Option<Fork> = None;
        for (id, end) in lineage.branch_ends() {
            let branch = self.branch_mut(id);
            match (previous, branch.origin) {
                // A replica of Redis reports the offset at which it has taken the id, and that may be before the fork.
                (Some(fork), Origin::Reported(known)) if fork.offset <= known.offset => {}
                (Some(fork), Origin::Presumed(earlier)) if fork.parent != earlier.parent => {
                    branch.origin = Origin::Reported(fork);
                    self.presume(fork.parent, earlier);
                }
                (Some(fork), _) => branch.origin = Origin::Reported(fork),
                (None, _) => {}
            }
            previous = Some(Fork { parent: id, offset: end });
        }
    }

    /// Records that a primary has no id before `id`.
    pub(crate) fn record_root(&mut self, id: ReplId) {
        let branch = self.branch_mut(id);
        if !matches!(branch.origin, Origin::Reported(_)) {
            branch.origin = Origin::Root;
        }
    }

    /// Connects a branch to an earlier one, unless its origin is known.
    pub(crate) fn presume(&mut self, id: ReplId, fork: Fork) {
        let branch = self.branch_mut(id);
        if branch.origin == Origin::Unknown {
            branch.origin = Origin::Presumed(fork);
        }
    }

    /// Records that a copy with this lineage has no keys yet.
    pub(crate) fn record_empty(&mut self, lineage: &Lineage) {
        for (id, end) in lineage.branch_ends() {
            let branch = self.branch_mut(id);
            branch.empty_until = branch.empty_until.max(Some(end));
        }
    }

    /// Records that a server leads this branch beside the primary.
    pub(crate) fn record_stray(&mut self, id: ReplId) {
        self.branch_mut(id).is_stray = true;
    }

    /// Whether a server has led the last branch of the lineage beside the primary.
    pub(crate) fn is_stray(&self, lineage: &Lineage) -> bool {
        lineage.latest().and_then(|id| self.branch(id)).is_some_and(|branch| branch.is_stray)
    }

    pub(crate) fn record_served(&mut self, lineage: &Lineage) {
        let is_replaced = |earlier: &Lineage| earlier.latest() == lineage.latest();
        if !self.served.iter().take(self.served_since_failover).any(is_replaced) {
            self.served_since_failover += 1;
        }
        self.served.retain(|earlier| !is_replaced(earlier));
        self.served.insert(0, lineage.clone());
        self.served.truncate(SERVED_MAX);
    }

    pub(crate) fn record_failover(&mut self) {
        self.served_since_failover = 0;
    }

    /// Whether only earlier primaries have served the dataset of this lineage.
    pub(crate) fn is_abandoned(&self, lineage: &Lineage) -> bool {
        let latest = self.served.iter().position(|served| served.is_related_to(lineage));
        latest.is_some_and(|index| index >= self.served_since_failover)
    }

    /// The lineage with all the earlier branches that are known.
    pub(crate) fn completed(&self, lineage: &Lineage) -> Lineage {
        let mut lineage = lineage.clone();
        while let Some(fork) = self.fork_before(&lineage) {
            let is_added = lineage.prepend(fork.parent, fork.offset);
            if !is_added {
                break;
            }
        }
        lineage
    }

    fn fork_before(&self, lineage: &Lineage) -> Option<Fork> {
        let (oldest, _) = lineage.branch_ends().next()?;
        match self.branch(oldest)?.origin {
            Origin::Reported(fork) | Origin::Presumed(fork) => Some(fork),
            Origin::Unknown | Origin::Root => None,
        }
    }

    pub(crate) fn served(&self) -> &[Lineage] {
        &self.served
    }

    /// Whether a primary has served the dataset of this lineage.
    pub(crate) fn was_served(&self, lineage: &Lineage) -> bool {
        self.served.iter().any(|served| served.is_related_to(lineage))
    }

    /// Whether the copy has a share of any data that a primary has served.
    pub(crate) fn has_any_share(&self, copy: &Lineage) -> bool {
        self.served.iter().any(|served| self.share(served, copy).is_some())
    }

    /// Whether `ours` has a branch that the copy lacks, and whose fork no server has reported.
    pub(crate) fn has_gap(&self, ours: &Lineage, copy: &Lineage) -> bool {
        let is_presumed = |id| self.branch(id).is_some_and(|branch| matches!(branch.origin, Origin::Presumed(_)));
        ours.branch_ends().any(|(id, _)| is_presumed(id) && !copy.contains(id))
    }

    /// Compares the shares that a copy and a restarted primary have of the data before that restart.
    pub(crate) fn compare_shares(&self, copy: &Lineage, primary: &Lineage) -> Ordering {
        let is_earlier = |served: &&Lineage| !primary.latest().is_some_and(|id| served.contains(id));
        if let Some(before) = self.served.iter().filter(is_earlier).find(|served| served.is_related_to(primary)) {
            return self.share(before, copy).cmp(&self.share(before, primary));
        }
        // Without a memory of those data, the last branch that both have stands for them.
        let Some((common, _)) = primary.last_shared(copy) else { return Ordering::Equal };
        let end_of = |lineage: &Lineage| lineage.branch_ends().find(|(id, _)| *id == common).map(|(_, end)| end);
        end_of(copy).cmp(&end_of(primary))
    }

    /// The share that `copy` has of `ours`, in bytes of the replication stream. `None` if it has none of these data.
    pub(crate) fn share(&self, ours: &Lineage, copy: &Lineage) -> Option<u64> {
        let ours = self.completed(ours);
        let Some((id, offset)) = ours.last_shared(&self.completed(copy)) else {
            // A copy of the same dataset may be older than all known branches.
            return ours.is_related_to(copy).then_some(0);
        };
        let is_before_first_key = self.branch(id).is_some_and(|branch| Some(offset) <= branch.empty_until);
        if is_before_first_key && self.was_served(&ours) {
            return None;
        }
        ours.length_at(id, offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> ReplId {
        ReplId::parse(format!("{number:040}").as_bytes()).unwrap()
    }

    /// The lineage of a server of Redis that has left the branch `parent` at `fork`.
    fn reported(parent: usize, fork: u64, branch: usize, end: u64) -> Lineage {
        let text = format!("none,{}/0/{fork},{}/{fork}/{end},1@{end}", id(parent), id(branch));
        Lineage::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn remembered_forks_connect_copies_without_a_common_id() {
        let stray = reported(1, 15, 9, 500);
        let primary = reported(3, 30, 4, 40);
        let mut history = History::default();
        history.record_forks(&reported(2, 20, 3, 25));
        assert_eq!(history.share(&primary, &stray), None);
        history.record_forks(&reported(1, 10, 2, 12));
        // This replica has taken the id before it reached the fork.
        history.record_forks(&reported(1, 7, 2, 12));
        assert_eq!(history.share(&primary, &stray), Some(10));
        assert_eq!(history.share(&primary, &reported(3, 30, 4, 45)), Some(45));
    }

    #[test]
    fn a_copy_that_has_left_before_the_first_key_has_no_share() {
        let primary = reported(1, 0, 2, 40);
        let mut history = History::default();
        history.record_empty(&reported(1, 0, 2, 5));
        history.record_served(&primary);
        assert_eq!(history.share(&primary, &reported(2, 5, 3, 90)), None);
        assert_eq!(history.share(&primary, &reported(2, 6, 3, 90)), Some(6));
    }

    #[test]
    fn a_share_keeps_growing_when_the_offsets_begin_anew() {
        let text = |end| format!("none,{}/0/1000,{}/0/{end},1@{end}", id(1), id(2));
        let restarted = |end| Lineage::parse(text(end).as_bytes()).unwrap();
        let history = History::default();
        assert_eq!(history.share(&restarted(50), &restarted(40)), Some(1040));
        assert_eq!(history.share(&restarted(50), &reported(1, 900, 3, 5000)), Some(900));
    }

    #[test]
    fn the_memory_is_bounded_and_forks_in_a_circle_end() {
        let mut history = History::default();
        for number in 1..1000 {
            let lineage = reported(number, 5, number + 1, 5);
            history.record_forks(&lineage);
            history.record_served(&lineage);
        }
        assert_eq!(history.branches.len(), BRANCHES_MAX);
        assert_eq!(history.served.len(), SERVED_MAX);
        history.record_forks(&reported(1, 5, 2, 9));
        history.record_forks(&reported(2, 5, 1, 9));
        assert_eq!(history.completed(&reported(2, 5, 3, 9)).branch_ends().count(), 3);
    }
}
