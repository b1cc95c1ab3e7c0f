//! A sorted map whose copies share their entries, for state that is published as a whole but changes by one entry.
//!
//! It is an AVL tree with path copying. A clone takes constant time. A change copies only the nodes from the root to its entry, so
//! it takes logarithmic time, and other copies don't see it. Keys and values should be cheap to clone.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

type Link<K, V> = Option<Arc<Node<K, V>>>;

#[derive(Clone)]
struct Node<K, V> {
    key: K,
    value: V,
    /// 1 for a leaf.
    height: u8,
    /// The smaller keys, and the greater ones.
    children: [Link<K, V>; 2],
}

#[derive(Clone)]
pub struct PersistentMap<K, V> {
    root: Link<K, V>,
    len: usize,
}

impl<K, V> Default for PersistentMap<K, V> {
    fn default() -> Self {
        PersistentMap { root: None, len: 0 }
    }
}

impl<K, V> PersistentMap<K, V> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let mut node = self.root.as_deref()?;
        while let Some(side) = side_of(key, node.key.borrow()) {
            node = node.children[side].as_deref()?;
        }
        Some(&node.value)
    }

    /// The entries in the order of their keys.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&K, &V)> {
        let mut above = Vec::new();
        let mut next = self.root.as_deref();
        (0..self.len).map(move |_| {
            while let Some(node) = next {
                above.push(node);
                next = node.children[0].as_deref();
            }
            let node = above.pop().expect("`len` counts the nodes");
            next = node.children[1].as_deref();
            (&node.key, &node.value)
        })
    }

    pub fn values(&self) -> impl ExactSizeIterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: Ord + Clone, V: Clone> PersistentMap<K, V> {
    /// Returns the value that the key had before.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let old = insert(&mut self.root, key, value);
        self.len += usize::from(old.is_none());
        old
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (_, value) = remove(&mut self.root, &|node| side_of(key, node.key.borrow()))?;
        self.len -= 1;
        Some(value)
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for PersistentMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for PersistentMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for PersistentMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// The child of the node with the key `here` below which `key` belongs; `None` if it is this node's key.
fn side_of<Q: Ord + ?Sized>(key: &Q, here: &Q) -> Option<usize> {
    match key.cmp(here) {
        Ordering::Less => Some(0),
        Ordering::Equal => None,
        Ordering::Greater => Some(1),
    }
}

fn height<K, V>(link: &Link<K, V>) -> u8 {
    link.as_ref().map_or(0, |node| node.height)
}

impl<K, V> Node<K, V> {
    fn heights(&self) -> [u8; 2] {
        self.children.each_ref().map(height)
    }

    fn measure(&mut self) {
        let [left, right] = self.heights();
        self.height = left.max(right) + 1;
    }
}

fn insert<K: Ord + Clone, V: Clone>(link: &mut Link<K, V>, key: K, value: V) -> Option<V> {
    let Some(node) = link.as_mut().map(Arc::make_mut) else {
        *link = Some(Arc::new(Node { key, value, height: 1, children: [None, None] }));
        return None;
    };
    let Some(side) = side_of(&key, &node.key) else { return Some(std::mem::replace(&mut node.value, value)) };
    let old = insert(&mut node.children[side], key, value);
    balance(node);
    old
}

/// Names the child in which to go on, or `None` at the node to remove.
type Search<'a, K, V> = dyn Fn(&Node<K, V>) -> Option<usize> + 'a;

fn remove<K: Clone, V: Clone>(link: &mut Link<K, V>, search: &Search<'_, K, V>) -> Option<(K, V)> {
    let node = Arc::make_mut(link.as_mut()?);
    let removed = if let Some(side) = search(node) {
        remove(&mut node.children[side], search)
    } else if let Some((key, value)) = remove(&mut node.children[1], &|node| node.children[0].as_ref().map(|_| 0)) {
        // The next greater entry takes the place of the removed one.
        Some((std::mem::replace(&mut node.key, key), std::mem::replace(&mut node.value, value)))
    } else {
        let Node { key, value, children: [smaller, _], .. } = Arc::unwrap_or_clone(link.take()?);
        *link = smaller;
        return Some((key, value));
    };
    balance(node);
    removed
}

/// Restores the rule that the heights of a node's children differ by at most 1.
fn balance<K: Clone, V: Clone>(node: &mut Node<K, V>) {
    node.measure();
    let [left, right] = node.heights();
    if left.abs_diff(right) < 2 {
        return;
    }
    let side = usize::from(right > left);
    let child = Arc::make_mut(node.children[side].as_mut().expect("the higher side has a node"));
    if child.heights()[1 - side] > child.heights()[side] {
        rotate(child, 1 - side);
    }
    rotate(node, side);
}

/// Lets the child on this side take the place of the node.
fn rotate<K: Clone, V: Clone>(node: &mut Node<K, V>, side: usize) {
    let mut link = node.children[side].take().expect("the higher side has a node");
    let child = Arc::make_mut(&mut link);
    node.children[side] = child.children[1 - side].take();
    node.measure();
    std::mem::swap(node, child);
    node.children[1 - side] = Some(link);
    node.measure();
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::Rng;

    fn checked_height(link: &Link<u64, u64>) -> u8 {
        let Some(node) = link else { return 0 };
        let [left, right] = node.children.each_ref().map(checked_height);
        assert!(left.abs_diff(right) <= 1 && node.height == left.max(right) + 1);
        node.height
    }

    #[test]
    fn it_behaves_like_a_sorted_map_stays_balanced_and_leaves_its_copies_alone() {
        let mut rng = Rng::new(7);
        let mut map = PersistentMap::default();
        let mut model = BTreeMap::new();
        let mut copies = Vec::new();
        for step in 0..20_000 {
            let key = rng.below(200);
            if rng.below(20_000) > step {
                assert_eq!(map.insert(key, step), model.insert(key, step));
            } else {
                assert_eq!(map.remove(&key), model.remove(&key));
            }
            assert_eq!((map.len(), map.get(&(key / 2))), (model.len(), model.get(&(key / 2))));
            if step % 20 == 0 {
                copies.push((map.clone(), model.clone()));
            }
        }
        for (map, model) in copies {
            checked_height(&map.root);
            assert!(map.iter().eq(model.iter()));
        }
    }
}
