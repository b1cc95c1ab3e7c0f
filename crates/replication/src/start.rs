//! The history and the backlog with which a server begins.

use quorate_stdx::{Evidence, Lineage, Mono, Offset, ReplId};

use crate::backlog::Backlog;
use crate::{Addr, History, Writes};

/// The state of a server at its start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Start {
    /// The history and the offset of the loaded dataset; `None` if the dataset has none.
    pub saved: Option<(ReplId, Offset)>,
    /// Whether the files prove that position.
    pub evidence: Evidence,
    /// The lineage of that dataset, from [`Lineage::of_file`].
    pub lineage: Lineage,
    /// Number of bytes before that offset that the log holds when the first `OpenLog` is performed. They come from the
    /// end of an append-only file. Replicas that lack no more than these bytes can continue.
    pub held: u64,
    /// `replicaof`.
    pub follow: Option<Addr>,
}

impl Start {
    pub(crate) fn backlog(&self, now: Mono) -> Backlog {
        let mut backlog = Backlog::default();
        if let Some((_, at)) = self.saved {
            backlog.open_from(Offset(at.0.saturating_sub(self.held))..at);
            backlog.left_alone(now);
        }
        backlog
    }

    /// `fresh` is a random id.
    pub(crate) fn history(&self, fresh: ReplId, backlog: &Backlog) -> History {
        let is_changed = self.evidence == Evidence::Contradicted;
        let leads = self.follow.is_none();
        let fresh = if self.evidence == Evidence::Proven { fresh } else { fresh.detached() };
        let mut history = match self.saved {
            None => History::new(fresh),
            Some(_) if is_changed => History::new(fresh),
            // The primary may have lost writes that were not saved. So its next writes belong to a new history, which
            // shares the saved part.
            Some((id, at)) if leads => History::continuing(fresh, id, at),
            Some((id, _)) => History::new(id),
        };
        history.set_lineage(self.lineage.clone(), self.saved.is_some());
        if leads || is_changed {
            history.begin_branch(backlog, Writes::default());
        }
        if leads {
            history.name_dataset();
        }
        history
    }
}
