//! Searches among the prefixes of CLIENT TRACKING. Each search takes logarithmic time for each prefix that it finds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

/// The prefixes of one client. None of them begins with another.
#[derive(Debug, Default)]
pub struct Prefixes {
    sorted: BTreeSet<Box<[u8]>>,
    bytes: usize,
}

impl Prefixes {
    /// A prefix that begins with `new`, or with which `new` begins. Only its two neighbours can be one.
    pub fn overlap(&self, new: &[u8]) -> Option<&[u8]> {
        let before = self.sorted.range::<[u8], _>((Unbounded, Included(new))).next_back();
        let after = self.sorted.range::<[u8], _>((Included(new), Unbounded)).next();
        let shorter = before.filter(|known| new.starts_with(known));
        let longer = after.filter(|known| known.starts_with(new));
        shorter.or(longer).map(|known| &**known)
    }

    /// Adds a prefix that has no [`Prefixes::overlap`].
    pub fn insert(&mut self, new: &[u8]) {
        self.bytes += size_of::<Box<[u8]>>() + new.len();
        self.sorted.insert(new.into());
    }

    pub fn contains(&self, prefix: &[u8]) -> bool {
        self.sorted.contains(prefix)
    }

    pub fn is_empty(&self) -> bool {
        self.sorted.is_empty()
    }

    /// The prefixes in ascending order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.sorted.iter().map(|prefix| &**prefix)
    }

    pub fn heap_bytes(&self) -> usize {
        self.bytes
    }
}

/// The entries of `map` with whose names `key` begins, the longest first.
pub fn matching<'m, V>(map: &'m BTreeMap<Box<[u8]>, V>, key: &[u8]) -> impl Iterator<Item = (&'m [u8], &'m V)> {
    // The prefixes that are still to be found have at most this length.
    let mut longest = Some(key.len());
    std::iter::from_fn(move || {
        loop {
            let start_of_key = &key[..longest?];
            let (name, value) = map.range::<[u8], _>((Unbounded, Included(start_of_key))).next_back()?;
            let common = name.iter().zip(key).take_while(|(a, b)| a == b).count();
            if common == name.len() {
                longest = common.checked_sub(1);
                return Some((&**name, value));
            }
            longest = Some(common);
        }
    })
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    #[test]
    fn the_searches_find_the_same_as_a_comparison_with_every_prefix() {
        let mut rng = Rng::new(3);
        let mut word = || (0..rng.below(6)).map(|_| rng.below(3) as u8).collect::<Box<[u8]>>();
        for _ in 0..300 {
            let mut all = BTreeMap::<Box<[u8]>, ()>::new();
            let mut own = Prefixes::default();
            for _ in 0..20 {
                let new = word();
                let expected = all.keys().rev().filter(|known| new.starts_with(known)).map(|known| &**known);
                assert!(matching(&all, &new).map(|(name, ())| name).eq(expected));
                let overlap = own.iter().find(|known| known.starts_with(&new) || new.starts_with(known));
                assert_eq!(own.overlap(&new), overlap);
                if overlap.is_none() {
                    own.insert(&new);
                }
                all.insert(new, ());
            }
        }
    }
}
