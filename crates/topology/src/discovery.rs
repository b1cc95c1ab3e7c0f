//! The discovery of all tools: it collects the nodes that others name, hands each out once for a visit, and knows which are no longer
//! named. `neighbours.rs` finds the names in an answer.
//!
//! The caller decides whose answers it believes, and how it visits: once, or again and again.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_stdx::Mono;

/// The default limit on nodes. A server can name any number of them, and each costs a connection.
pub(crate) const MOST_NODES: usize = 1000;

#[derive(Debug)]
struct Found<N> {
    named_at: Mono,
    notes: N,
}

/// `A` is the address or the ID of a node. `N` has the caller's notes about it.
#[derive(Debug)]
pub struct Discovery<A, N> {
    nodes: BTreeMap<A, Found<N>>,
    limit: usize,
    is_full: bool,
}

impl<A: Ord + Clone, N: Default> Default for Discovery<A, N> {
    fn default() -> Self {
        Discovery::with_limit(MOST_NODES)
    }
}

impl<A: Ord + Clone, N: Default> Discovery<A, N> {
    pub fn with_limit(limit: usize) -> Self {
        Discovery { nodes: BTreeMap::new(), limit, is_full: false }
    }

    /// Takes the nodes that an answer names. Returns the new ones, which the caller must visit.
    pub fn follow(&mut self, now: Mono, named: impl IntoIterator<Item = A>) -> Vec<A> {
        let mut new = Vec::new();
        for node in named {
            let is_new = !self.nodes.contains_key(&node);
            if is_new && self.nodes.len() >= self.limit {
                self.is_full = true;
                continue;
            }
            self.keep(now, &node);
            if is_new {
                new.push(node);
            }
        }
        new
    }

    /// Takes a node that the caller itself names, even beyond the limit.
    pub fn keep(&mut self, now: Mono, node: &A) -> &mut N {
        let found = self.nodes.entry(node.clone()).or_insert_with(|| Found { named_at: now, notes: N::default() });
        found.named_at = found.named_at.max(now);
        &mut found.notes
    }

    pub fn was_named_within(&self, now: Mono, node: &A, time: Duration) -> bool {
        self.nodes.get(node).is_some_and(|found| now.since(found.named_at) < time)
    }

    /// The node counts as new when it is named again.
    pub fn forget(&mut self, node: &A) -> Option<N> {
        self.nodes.remove(node).map(|found| found.notes)
    }

    /// Whether nodes were left out because of the limit.
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    pub fn get(&self, node: &A) -> Option<&N> {
        self.nodes.get(node).map(|found| &found.notes)
    }

    pub fn get_mut(&mut self, node: &A) -> Option<&mut N> {
        self.nodes.get_mut(node).map(|found| &mut found.notes)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&A, &N)> {
        self.nodes.iter().map(|(node, found)| (node, &found.notes))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&A, &mut N)> {
        self.nodes.iter_mut().map(|(node, found)| (node, &mut found.notes))
    }

    pub fn values(&self) -> impl Iterator<Item = &N> {
        self.nodes.values().map(|found| &found.notes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_is_handed_out_once_and_a_full_discovery_still_notes_the_known_ones() {
        let mut discovery = Discovery::<char, ()>::with_limit(2);
        assert_eq!(discovery.follow(Mono(0), "aba".chars()), ['a', 'b']);
        assert_eq!(discovery.follow(Mono(9), "cb".chars()), []);
        assert!(discovery.is_full());
        let is_named = |node| discovery.was_named_within(Mono(10), &node, Duration::from_micros(5));
        assert_eq!(['a', 'b', 'c'].map(is_named), [false, true, false]);
        discovery.forget(&'a');
        assert_eq!(discovery.follow(Mono(10), "bc".chars()), ['c']);
    }
}
