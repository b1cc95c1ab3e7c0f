//! Checks whether a history is linearizable. It is if each operation can take effect at one moment between its call and
//! its return. In the order of these moments, the model must give every reply.
//!
//! The search is that of Wing and Gong with Lowe's cache. It tries every operation that has been called and has no
//! place yet. It backtracks when an operation returns without a place. It never tries the same set of placed operations
//! with the same state twice.

use std::collections::{BTreeSet, HashSet};
use std::hash::Hash;
use std::ops::Bound::{Excluded, Unbounded};

/// An operation with the times of its call and its return, in any unit. No two times of a history may be equal.
#[derive(Debug)]
pub struct Record<O> {
    /// Before the request was sent.
    pub called: u64,
    /// After the reply was read.
    pub returned: u64,
    /// A request with its reply.
    pub operation: O,
}

/// Returns an order in which the operations can have taken effect, as indexes; if there is none, the longest prefix
/// found.
///
/// The object begins in its default state. `step` is its model: it returns the state after an operation, or `None` if the object
/// can't give that reply.
pub fn linearize<S: Clone + Default + Eq + Hash, O>(
    history: &[Record<O>],
    step: impl Fn(S, &O) -> Option<S>,
) -> Result<Vec<usize>, Vec<usize>> {
    assert!(history.iter().all(|record| record.called < record.returned), "an operation returns after its call");
    let events_of = |index: usize| [(history[index].called, index), (history[index].returned, index)];
    // The calls and returns of the operations that have no place, in the order of their times.
    let mut events: BTreeSet<(u64, usize)> = (0..history.len()).flat_map(events_of).collect();
    let mut placed = vec![0_u64; history.len().div_ceil(64)];
    let mut seen: HashSet<(Vec<u64>, S)> = HashSet::new();
    let mut order: Vec<(usize, S)> = Vec::new();
    let mut longest: Vec<usize> = Vec::new();
    let mut state = S::default();
    // The search goes on behind this event.
    let mut tried = Unbounded;
    while let Some(&(time, index)) = events.range((tried, Unbounded)).next() {
        if time == history[index].returned {
            // This operation has returned, and no operation that is left can take effect before: backtrack.
            let Some((last, before)) = order.pop() else { return Err(longest) };
            placed[last / 64] &= !(1 << (last % 64));
            state = before;
            events.extend(events_of(last));
            tried = Excluded((history[last].called, last));
            continue;
        }
        tried = Excluded((time, index));
        let Some(after) = step(state.clone(), &history[index].operation) else { continue };
        placed[index / 64] |= 1 << (index % 64);
        if !seen.insert((placed.clone(), after.clone())) {
            placed[index / 64] &= !(1 << (index % 64));
            continue;
        }
        order.push((index, std::mem::replace(&mut state, after)));
        for event in &events_of(index) {
            events.remove(event);
        }
        if order.len() > longest.len() {
            longest = order.iter().map(|(index, _)| *index).collect();
        }
        tried = Unbounded;
    }
    Ok(order.into_iter().map(|(index, _)| index).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    enum Access {
        Write(u8),
        Read(u8),
        /// Compare and swap: the expected value, the new value, and whether it was set.
        Swap(u8, u8, bool),
    }

    fn register(state: u8, operation: &Access) -> Option<u8> {
        match *operation {
            Write(value) => Some(value),
            Read(value) => (value == state).then_some(state),
            Swap(from, to, done) => (done == (from == state)).then_some(if done { to } else { state }),
        }
    }

    /// Also checks that the order found explains every reply.
    fn is_linearizable(history: Vec<(u64, u64, Access)>) -> bool {
        let record = |(called, returned, operation)| Record { called, returned, operation };
        let history: Vec<_> = history.into_iter().map(record).collect();
        let Ok(order) = linearize(&history, register) else { return false };
        let last = order.iter().map(|index| &history[*index].operation).try_fold(0, register);
        assert!(last.is_some() && order.len() == history.len(), "{order:?}");
        true
    }

    use Access::{Read, Swap, Write};

    #[test]
    fn what_overlaps_may_take_effect_in_either_order() {
        assert!(is_linearizable(vec![]));
        assert!(is_linearizable(vec![(1, 4, Write(1)), (2, 3, Read(0))]));
        assert!(is_linearizable(vec![(1, 4, Write(1)), (2, 3, Read(1))]));
        assert!(is_linearizable(vec![(1, 10, Write(1)), (2, 3, Read(0)), (4, 5, Read(1)), (6, 7, Read(1))]));
        assert!(is_linearizable(vec![(1, 8, Write(1)), (2, 7, Write(2)), (3, 6, Read(2)), (4, 5, Read(1))]));
    }

    #[test]
    fn a_stale_read_is_found() {
        assert!(!is_linearizable(vec![(1, 2, Write(1)), (3, 4, Read(0))]));
        assert!(!is_linearizable(vec![(1, 10, Write(1)), (2, 3, Read(1)), (4, 5, Read(0))]));
    }

    #[test]
    fn a_lost_update_is_found() {
        let both = |second| vec![(1, 4, Swap(0, 1, true)), (2, 3, Swap(0, 2, second))];
        assert!(is_linearizable(both(false)));
        assert!(!is_linearizable(both(true)));
    }

    #[test]
    fn two_readers_agree_on_the_order_of_two_writes() {
        let history =
            |last| vec![(1, 20, Write(1)), (2, 19, Write(2)), (3, 4, Read(1)), (5, 6, Read(2)), (7, 8, Read(last))];
        assert!(is_linearizable(history(2)));
        assert!(!is_linearizable(history(1)));
    }
}
