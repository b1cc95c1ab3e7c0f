//! The nodes of a stream, sorted by the id of their first entry.
//!
//! The newest node lies apart from the others, because streams grow there and most readers read there. Most streams have
//! no other node.

use super::older::Older;
use super::{Rest, StreamId};
use crate::dict::{LINE, prefetch};
use crate::listpack::Listpack;

/// There are older nodes only if there is a newest one.
#[derive(Debug, Clone, Default)]
pub(super) struct Nodes {
    newest: Option<(StreamId, Listpack)>,
    /// The older nodes, and other data that only some streams have. `None` if there is neither.
    pub(super) rest: Option<Box<Rest>>,
}

impl Nodes {
    fn older(&self) -> &Older {
        static NONE: Older = Older::new();
        self.rest.as_ref().map_or(&NONE, |rest| &rest.older)
    }

    /// See [`super::Stream::prefetch`].
    #[inline]
    pub(super) fn prefetch(&self) {
        if let Some((_, pack)) = &self.newest {
            let bytes = pack.as_bytes();
            let end_mark = bytes.as_ptr().wrapping_add(bytes.len() - 1);
            prefetch(bytes.as_ptr());
            prefetch(end_mark);
            // The CPU completes writes in order. A write that waits for its cache line delays all writes after it.
            prefetch(end_mark.wrapping_add(LINE));
        }
    }

    pub(super) fn len(&self) -> usize {
        self.older().len() + usize::from(self.newest.is_some())
    }

    /// The id of the first node; 0-0 if there is none.
    pub(super) fn first_id(&self) -> StreamId {
        self.iter().next().map_or(StreamId::MIN, |(base, _)| base)
    }

    /// All nodes with their ids, in order.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (StreamId, &Listpack)> {
        let newest = self.newest.iter().map(|(base, pack)| (*base, pack));
        self.older().iter().map(|(base, pack)| (*base, pack)).chain(newest)
    }

    /// The nodes that may hold entries from `start` on.
    pub(super) fn from(&self, start: StreamId) -> impl Iterator<Item = (StreamId, &Listpack)> {
        let newest = self.newest.iter().map(|(base, pack)| (*base, pack));
        // Most readers ask for the newest entries.
        let is_newest = self.newest.as_ref().is_some_and(|(base, _)| *base <= start);
        let older = (!is_newest).then(|| self.older().from(start).map(|(base, pack)| (*base, pack)));
        older.into_iter().flatten().chain(newest)
    }

    /// The nodes that may hold entries up to `end`, from the last to the first.
    pub(super) fn back_from(&self, end: StreamId) -> impl Iterator<Item = (StreamId, &Listpack)> {
        let newest = self.newest.iter().filter(move |(base, _)| *base <= end).map(|(base, pack)| (*base, pack));
        newest.chain(self.older().back_from(end).map(|(base, pack)| (*base, pack)))
    }

    /// Adds a node behind all others.
    pub(super) fn push(&mut self, base: StreamId, pack: Listpack) {
        if let Some((before, mut older)) = self.newest.replace((base, pack)) {
            debug_assert!(before < base);
            older.shrink_to_fit();
            self.rest.get_or_insert_default().older.insert((before, older));
        }
    }

    pub(super) fn newest_mut(&mut self) -> Option<(StreamId, &mut Listpack)> {
        self.newest.as_mut().map(|(base, pack)| (*base, pack))
    }

    pub(super) fn oldest_mut(&mut self) -> Option<(StreamId, &mut Listpack)> {
        let newest = self.newest.as_mut().map(|(base, pack)| (*base, pack));
        let older = self.rest.as_mut().and_then(|rest| rest.older.first_mut());
        older.map(|(base, pack)| (*base, pack)).or(newest)
    }

    /// The node that holds the entry with this id, if any node does.
    pub(super) fn holding_mut(&mut self, id: StreamId) -> Option<(StreamId, &mut Listpack)> {
        match &mut self.newest {
            Some((base, pack)) if *base <= id => Some((*base, pack)),
            _ => self.rest.as_mut()?.older.holding_mut(id).map(|(base, pack)| (*base, pack)),
        }
    }

    /// Puts saved nodes back, of which the last was the newest. Nodes that were added since are removed.
    pub(super) fn restore(&mut self, saved: Vec<(StreamId, Listpack)>) {
        let older = &mut self.rest.get_or_insert_default().older;
        if let Some(node) = self.newest.take() {
            older.insert(node);
        }
        let newest = saved.last().map(|(base, _)| *base);
        while older.last_id() > newest {
            older.pop_last();
        }
        for node in saved {
            older.insert(node);
        }
        self.newest = older.pop_last();
    }

    pub(super) fn remove(&mut self, base: StreamId) {
        let older = self.rest.as_mut().map(|rest| &mut rest.older);
        if self.newest.as_ref().is_some_and(|(newest, _)| *newest == base) {
            self.newest = older.and_then(|older| older.pop_last());
        } else if let Some(older) = older {
            older.remove(base);
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.older().heap_bytes() + self.iter().map(|(_, pack)| pack.heap_bytes()).sum::<usize>()
    }
}
