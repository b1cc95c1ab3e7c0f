//! An ordered map that is one allocation while it is small.
//!
//! A B-tree node has room for eleven entries from the start. Most maps inside of values never hold that many: for
//! example, a stream has one group, or a group has one pending entry. So up to [`FEW`] entries are a sorted vector,
//! which grows by half. A larger map is a tree until it is empty again.

use std::borrow::Borrow;
use std::collections::BTreeMap;

/// The most entries in a vector, where an insertion moves all entries behind it.
const FEW: usize = 32;

#[derive(Debug, Clone)]
pub(crate) enum SmallMap<K, V> {
    /// Sorted by key.
    Few(Vec<(K, V)>),
    Many(BTreeMap<K, V>),
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> SmallMap<K, V> {
        SmallMap::Few(Vec::new())
    }
}

/// Makes room for half as many elements again, and for at least one. Most of these vectors never hold more than one.
pub(crate) fn make_room<T>(few: &mut Vec<T>) {
    if few.len() == few.capacity() {
        few.reserve_exact((few.len() / 2).max(1));
    }
}

fn search<K: Borrow<Q>, V, Q: Ord + ?Sized>(few: &[(K, V)], key: &Q) -> Result<usize, usize> {
    // Stream ids only rise, so most keys are found or inserted at the end.
    match few.last() {
        Some((last, _)) if last.borrow() < key => Err(few.len()),
        _ => few.binary_search_by(|(at, _)| at.borrow().cmp(key)),
    }
}

impl<K: Ord, V> SmallMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        match self {
            SmallMap::Few(few) => few.len(),
            SmallMap::Many(many) => many.len(),
        }
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        match self {
            SmallMap::Few(few) => {
                let index = search(few, key).ok()?;
                let (_, value) = &few[index];
                Some(value)
            }
            SmallMap::Many(many) => many.get(key),
        }
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        match self {
            SmallMap::Few(few) => {
                let index = search(few, key).ok()?;
                let (_, value) = &mut few[index];
                Some(value)
            }
            SmallMap::Many(many) => many.get_mut(key),
        }
    }

    /// Sets the value of `key`, and returns the previous value.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let few = match self {
            SmallMap::Few(few) => few,
            SmallMap::Many(many) => return many.insert(key, value),
        };
        match search(few, &key) {
            Ok(index) => {
                let (_, stored) = &mut few[index];
                Some(std::mem::replace(stored, value))
            }
            Err(index) if few.len() < FEW => {
                make_room(few);
                few.insert(index, (key, value));
                None
            }
            Err(_) => {
                let mut many: BTreeMap<K, V> = std::mem::take(few).into_iter().collect();
                many.insert(key, value);
                *self = SmallMap::Many(many);
                None
            }
        }
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        match self {
            SmallMap::Few(few) => {
                let index = search(few, key).ok()?;
                let (_, value) = few.remove(index);
                Some(value)
            }
            SmallMap::Many(many) => {
                let value = many.remove(key);
                if many.is_empty() {
                    *self = SmallMap::default();
                }
                value
            }
        }
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        let many = self.many().into_iter().flatten();
        self.few().iter().map(|(key, value)| (key, value)).chain(many)
    }

    /// The entries from `start` to `end`, both included. There are none if `end` is before `start`.
    pub(crate) fn range(&self, start: K, end: K) -> impl DoubleEndedIterator<Item = (&K, &V)>
    where
        K: Copy,
    {
        let few = self.few();
        let first = few.partition_point(|(key, _)| *key < start);
        let behind = few.partition_point(|(key, _)| *key <= end);
        let few = few.get(first..behind).unwrap_or_default();
        // `BTreeMap::range` panics if the start is behind the end.
        let many = self.many().filter(|_| start <= end).map(|many| many.range(start..=end));
        few.iter().map(|(key, value)| (key, value)).chain(many.into_iter().flatten())
    }

    fn few(&self) -> &[(K, V)] {
        if let SmallMap::Few(few) = self { few } else { &[] }
    }

    fn many(&self) -> Option<&BTreeMap<K, V>> {
        if let SmallMap::Many(many) = self { Some(many) } else { None }
    }

    /// Approximate bytes on the heap, with the assumption that the nodes of a tree are two thirds full.
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            SmallMap::Few(few) => few.capacity() * size_of::<(K, V)>(),
            SmallMap::Many(many) => many.len() * size_of::<(K, V)>() * 3 / 2,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn it_holds_what_a_tree_holds(
            steps in prop::collection::vec((0_u8..5, any::<u8>()), 0..300),
            start in any::<u8>(),
            end in any::<u8>(),
        ) {
            let mut map = SmallMap::default();
            let mut model = BTreeMap::new();
            for (index, (step, key)) in steps.into_iter().enumerate() {
                // The map grows at first, and then becomes empty.
                if usize::from(step) * 60 > index {
                    prop_assert_eq!(map.insert(key, index), model.insert(key, index));
                } else {
                    prop_assert_eq!(map.remove(&key), model.remove(&key));
                }
                prop_assert_eq!((map.len(), map.get(&key).copied()), (model.len(), model.get(&key).copied()));
                prop_assert_eq!(map.get_mut(&key).copied(), model.get(&key).copied());
            }
            prop_assert!(map.iter().eq(model.iter()) && map.iter().rev().eq(model.iter().rev()));
            prop_assert!(map.range(start, end).eq(model.iter().filter(|(key, _)| (start..=end).contains(key))));
        }
    }

    #[test]
    fn it_is_a_tree_only_while_it_is_large() {
        let mut map = SmallMap::default();
        for key in 0..=FEW {
            assert!(map.insert(key, ()).is_none());
        }
        assert!(matches!(map, SmallMap::Many(_)));
        for key in 0..=FEW {
            assert!(map.remove(&key).is_some());
        }
        assert!(matches!(map, SmallMap::Few(_)));
    }
}
