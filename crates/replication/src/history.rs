//! The history that our dataset belongs to, and the history that it continues.
//!
//! A history is a stream of bytes, and its name is a replication id. Each write to a primary extends the primary's
//! history. A promoted replica leaves its old history and starts a new one. Both histories share their bytes up to the
//! promotion:
//!
//! ```text
//!   id A   ────────────────┬───────────►  the old primary went on alone
//!                          └───────────►  id B, previous = (A, limit)
//!                        limit
//! ```
//!
//! A server that holds `A` up to `limit` or less also holds a prefix of `B`, so it can continue with `B`. As on the
//! wire, only one previous history is remembered (`master_replid2`, `second_repl_offset`).
//!
//! The [`Lineage`] goes further back, and knows the last write. It is stored as of the last change of the history, so that
//! writes cost nothing. [`History::lineage`] adds the later ones.

use quorate_stdx::{Lineage, Offset, ReplId, TermRecord};

use crate::backlog::Backlog;

/// The driver's record of the writes to our dataset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Writes {
    /// The end of the last request in the log that changes data.
    pub written: Offset,
    /// Number of changes since the start of the process, also of those that are in no log.
    pub changes: u64,
}

/// The measure of our position in the present branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Count {
    /// Our dataset belongs to no stream, and doesn't change.
    Nothing,
    Offsets,
    /// There is no backlog. The branch has begun at this value of [`Writes::changes`].
    Changes(u64),
}

/// The id of our history, and the id of the previous one with the number of bytes that both share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    id: ReplId,
    previous: Option<(ReplId, Offset)>,
    lineage: Lineage,
    count: Count,
}

impl History {
    /// A history that continues no other.
    pub fn new(id: ReplId) -> History {
        History { id, previous: None, lineage: Lineage::default(), count: Count::Nothing }
    }

    /// The history `id`, which shares its first `limit` bytes with `previous`.
    pub fn continuing(id: ReplId, previous: ReplId, limit: Offset) -> History {
        History { previous: Some((previous, limit)), ..History::new(id) }
    }

    /// `master_replid`.
    pub fn id(&self) -> ReplId {
        self.id
    }

    /// `master_replid2`, and the number of its bytes that our history contains. `second_repl_offset` is one more.
    pub fn previous(&self) -> Option<(ReplId, Offset)> {
        self.previous
    }

    /// Changes the id from `limit` on, after our own promotion or after a promotion of our primary.
    pub(crate) fn shift(&mut self, id: ReplId, limit: Offset) {
        if id != self.id {
            self.previous = Some((self.id, limit));
            self.id = id;
        }
    }

    /// Takes an id from which no replica can continue.
    pub(crate) fn replace(&mut self, id: ReplId) {
        self.id = id;
        self.previous = None;
    }

    /// The present lineage of our dataset. `end` is the end of the log.
    pub fn lineage(&self, end: Offset, writes: Writes) -> Lineage {
        let mut lineage = self.lineage.clone();
        match self.count {
            Count::Nothing => {}
            Count::Offsets => lineage.advance(end, writes.written),
            Count::Changes(before) => {
                let changes = Offset(writes.changes.saturating_sub(before));
                lineage.advance(changes, changes);
            }
        }
        lineage
    }

    /// Our dataset has this lineage now. `is_logged` says whether the log continues it.
    pub(crate) fn set_lineage(&mut self, lineage: Lineage, is_logged: bool) {
        self.lineage = lineage;
        self.count = if is_logged { Count::Offsets } else { Count::Nothing };
    }

    pub(crate) fn record_term(&mut self, record: TermRecord) {
        self.lineage.record_term(record);
    }

    /// Begins a branch for our new id. Call it when the backlog is as that branch needs it.
    pub(crate) fn begin_branch(&mut self, backlog: &Backlog, writes: Writes) {
        self.lineage = self.lineage(backlog.end(), writes);
        if backlog.is_open() {
            self.lineage.begin(self.id, backlog.end());
            self.count = Count::Offsets;
        } else {
            self.lineage.begin(self.id, Offset(0));
            self.count = Count::Changes(writes.changes);
        }
    }

    /// This server has become a primary. Its new id is random, so it can also name a dataset that has no id yet.
    pub(crate) fn name_dataset(&mut self) {
        self.lineage.name_dataset(self.id);
    }

    /// Whether `id` is the id of this history or of the previous one.
    pub fn knows(&self, id: ReplId) -> bool {
        id == self.id || self.previous.is_some_and(|(previous, _)| previous == id)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn id(digit: u8) -> ReplId {
        ReplId::parse(&[digit; 40]).unwrap()
    }

    #[test]
    fn a_shift_remembers_only_the_last_name() {
        let mut history = History::new(id(b'a'));
        history.shift(id(b'b'), Offset(10));
        history.shift(id(b'c'), Offset(20));
        assert_eq!(history, History::continuing(id(b'c'), id(b'b'), Offset(20)));
        assert!(history.knows(id(b'b')) && !history.knows(id(b'a')));
    }

    #[test]
    fn a_shift_to_its_own_name_changes_nothing() {
        let mut history = History::continuing(id(b'b'), id(b'a'), Offset(5));
        history.shift(id(b'b'), Offset(9));
        assert_eq!(history.previous(), Some((id(b'a'), Offset(5))));
    }

    #[test]
    fn replacing_forgets_the_past() {
        let mut history = History::continuing(id(b'b'), id(b'a'), Offset(5));
        history.replace(id(b'c'));
        assert!(!history.knows(id(b'a')) && !history.knows(id(b'b')));
    }
}
