//! The queue of planned events.

use std::collections::BTreeMap;

/// Events with the same time happen in the order in which they were planned.
pub struct Queue<E> {
    events: BTreeMap<Turn, E>,
    planned: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    at: u64,
    /// Counts the events in the order in which they were planned.
    serial: u64,
}

impl<E> Default for Queue<E> {
    fn default() -> Queue<E> {
        Queue { events: BTreeMap::new(), planned: 0 }
    }
}

impl<E> Queue<E> {
    pub fn put(&mut self, at: u64, event: E) {
        self.planned += 1;
        self.events.insert(Turn { at, serial: self.planned }, event);
    }

    /// Takes the next event and its time, unless that is after `until`.
    pub fn pop(&mut self, until: u64) -> Option<(u64, E)> {
        let (turn, event) = self.events.first_entry().filter(|next| next.key().at <= until)?.remove_entry();
        Some((turn.at, event))
    }

    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Visits the events in their order.
    pub fn retain(&mut self, mut keeps: impl FnMut(&E) -> bool) {
        self.events.retain(|_, event| keeps(event));
    }
}
