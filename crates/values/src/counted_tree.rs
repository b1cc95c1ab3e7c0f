//! A B+ tree that finds items by position. Its items have weights, and may be sorted by a key.
//!
//! A sorted set stores each member as an item of weight 1, sorted by score and member. A list stores its nodes, and the
//! weight of a node is the number of its elements. Both need the element that has a given number of elements in front.
//!
//! ```text
//!   branch   [ first key, weight, ● │ first key, weight, ● │ … ]        up to 63 children
//!                                ▼
//!   leaf     [ item │ item │ item │ … ]                                 up to 63 items
//! ```
//!
//! **Theory.** A node lists each child with its smallest key and the sum of its weights. So a search, by key or by
//! weight, reads one array per level. An edit of a leaf updates these arrays on the way back.
//!
//! A node that reaches [`FULL`] is split in the middle. At the two ends of the sequence, only one entry is split off,
//! so that items which arrive in order leave full nodes. A node below half is joined with a neighbour if both together
//! have at most [`COMFORTABLE`] entries. Nothing is moved only for balance. Arrays grow by the allocator's size
//! classes, so a half-full node takes half the memory.
//!
//! The tree does not know what the items own. It does not look for duplicates, and callers pass predicates that know
//! the order.

use crate::size_class::size_class;

/// A node with this many items or children is split.
const FULL: usize = 64;
/// Two neighbours are joined if they have at most this many items or children together.
const COMFORTABLE: usize = FULL * 7 / 8;

/// An item of a tree.
pub(crate) trait Weighed {
    /// The key by which the items are sorted; `()` if they are not.
    type Key: Copy;
    /// Whether every item weighs 1, so that weights are positions.
    const UNIT: bool;

    fn key(&self) -> Self::Key;

    /// Never 0 while the item is in a tree.
    fn weight(&self) -> usize;
}

pub(crate) struct CountedTree<T: Weighed> {
    root: Body<T>,
    weight: usize,
}

enum Body<T: Weighed> {
    Leaf(Vec<T>),
    Branch(Vec<Child<T>>),
}

/// A node, as its parent lists it.
struct Child<T: Weighed> {
    /// The smallest key below.
    first: T::Key,
    /// The sum of all weights below.
    weight: usize,
    body: Body<T>,
}

/// The place of an item in its leaf.
pub(crate) struct Place<'a, T> {
    /// All items of the leaf.
    pub(crate) items: &'a [T],
    /// The index of the item that was searched for.
    pub(crate) slot: usize,
    /// The distance from the start of that item to the weight that was searched for.
    pub(crate) offset: usize,
    /// The weight of everything in front of the leaf.
    pub(crate) start: usize,
}

/// A search that descends the tree.
trait Seek<T: Weighed> {
    /// The index of the child to enter. `children` is not empty.
    fn child(&mut self, children: &[Child<T>]) -> usize;
    /// The index of the result in its leaf.
    fn slot(&mut self, items: &[T]) -> usize;
}

/// Finds the last item for which `holds` is true if `back` is 1, and the place behind that item if `back` is 0.
struct ByKey<P> {
    holds: P,
    back: usize,
}

impl<T: Weighed, P: Fn(T::Key) -> bool> Seek<T> for ByKey<P> {
    #[inline]
    fn child(&mut self, children: &[Child<T>]) -> usize {
        children.partition_point(|child| (self.holds)(child.first)).saturating_sub(1)
    }

    #[inline]
    fn slot(&mut self, items: &[T]) -> usize {
        items.partition_point(|item| (self.holds)(item.key())).wrapping_sub(self.back)
    }
}

/// Finds the item that contains the weight `left`, which must be less than the tree's weight. Afterwards, `left` is the
/// offset in that item.
struct Inside {
    left: usize,
}

impl<T: Weighed> Seek<T> for Inside {
    #[inline]
    fn child(&mut self, children: &[Child<T>]) -> usize {
        skip(&mut self.left, children.iter().map(|child| child.weight), |left, weight| left < weight)
    }

    #[inline]
    fn slot(&mut self, items: &[T]) -> usize {
        if T::UNIT {
            return std::mem::take(&mut self.left);
        }
        skip(&mut self.left, items.iter().map(T::weight), |left, weight| left < weight)
    }
}

/// Finds the gap between two items that has the weight `left` in front of it.
struct Between {
    left: usize,
}

impl<T: Weighed> Seek<T> for Between {
    #[inline]
    fn child(&mut self, children: &[Child<T>]) -> usize {
        skip(&mut self.left, children.iter().map(|child| child.weight), |left, weight| left <= weight)
    }

    #[inline]
    fn slot(&mut self, items: &[T]) -> usize {
        if T::UNIT {
            return std::mem::take(&mut self.left);
        }
        let slot = skip(&mut self.left, items.iter().map(T::weight), |left, weight| left < weight);
        assert_eq!(self.left, 0, "an item is put between others and not into one");
        slot
    }
}

/// Subtracts weights from `left` until `stops` is true, and returns how many it subtracted.
#[inline]
fn skip(left: &mut usize, weights: impl Iterator<Item = usize>, stops: impl Fn(usize, usize) -> bool) -> usize {
    let mut skipped = 0;
    for weight in weights {
        if stops(*left, weight) {
            break;
        }
        *left -= weight;
        skipped += 1;
    }
    skipped
}

/// Whether a node is at the left or right end of the whole sequence.
#[derive(Clone, Copy)]
struct Edges {
    left: bool,
    right: bool,
}

impl Edges {
    /// The index at which to split a full node whose newest entry is at `newest`.
    fn cut(self, newest: usize, len: usize) -> usize {
        if self.right && newest + 1 == len {
            len - 1
        } else if self.left && newest <= 1 {
            1
        } else {
            len / 2
        }
    }
}

/// The result of an edit in a node, for the node's parent.
struct Edited<T: Weighed, R> {
    result: R,
    /// The change of the node's weight.
    gain: isize,
    /// Whether its first key may have changed.
    is_new_front: bool,
    /// The part that was split off behind the node.
    sibling: Option<Child<T>>,
}

impl<T: Weighed> Default for CountedTree<T> {
    /// An empty tree; allocates nothing.
    fn default() -> CountedTree<T> {
        CountedTree { root: Body::Leaf(Vec::new()), weight: 0 }
    }
}

impl<T: Weighed> CountedTree<T> {
    /// A tree of items that are in order already. Its nodes have [`COMFORTABLE`] entries.
    pub(crate) fn from_ordered(items: impl IntoIterator<Item = T>) -> CountedTree<T> {
        let mut items = items.into_iter();
        let mut level: Vec<Child<T>> = Vec::new();
        loop {
            let leaf = exact(items.by_ref().take(COMFORTABLE));
            if leaf.is_empty() {
                break;
            }
            level.push(Child::of(Body::Leaf(leaf)));
        }
        while level.len() > 1 {
            let mut below = level.into_iter();
            level = Vec::new();
            while below.len() > 0 {
                level.push(Child::of(Body::Branch(exact(below.by_ref().take(COMFORTABLE)))));
            }
        }
        level.pop().map_or_else(CountedTree::default, |root| CountedTree { root: root.body, weight: root.weight })
    }

    /// The sum of all weights.
    #[inline]
    pub(crate) fn weight(&self) -> usize {
        self.weight
    }

    /// The place of the item that contains the weight `at`; `None` from the end on.
    pub(crate) fn place(&self, at: usize) -> Option<Place<'_, T>> {
        if at >= self.weight {
            return None;
        }
        let mut seek = Inside { left: at };
        let mut body = &self.root;
        loop {
            match body {
                Body::Branch(children) => body = &children[Seek::<T>::child(&mut seek, children)].body,
                Body::Leaf(items) => {
                    let start = at - seek.left;
                    let slot = seek.slot(items);
                    return Some(Place { items, slot, offset: seek.left, start });
                }
            }
        }
    }

    /// The weight of all items for which `holds` is true. It must be true up to some key, and false behind that.
    pub(crate) fn weight_where(&self, holds: impl Fn(T::Key) -> bool) -> usize {
        let mut seek = ByKey { holds, back: 0 };
        let mut before = 0;
        let mut body = &self.root;
        loop {
            match body {
                Body::Branch(children) => {
                    let index = Seek::<T>::child(&mut seek, children);
                    before += children[..index].iter().map(|child| child.weight).sum::<usize>();
                    body = &children[index].body;
                }
                Body::Leaf(items) => {
                    let slot = seek.slot(items);
                    return before + if T::UNIT { slot } else { items[..slot].iter().map(T::weight).sum::<usize>() };
                }
            }
        }
    }

    /// Inserts an item behind those for which `holds` is true.
    pub(crate) fn insert_where(&mut self, holds: impl Fn(T::Key) -> bool, item: T) {
        self.edit(&mut ByKey { holds, back: 0 }, |items, slot| ((), put(items, slot, item)));
    }

    /// Inserts an item behind those that together have the weight `at`.
    pub(crate) fn insert_at(&mut self, at: usize, item: T) {
        assert!(at <= self.weight);
        self.edit(&mut Between { left: at }, |items, slot| ((), put(items, slot, item)));
    }

    /// Removes the last item for which `holds` is true.
    pub(crate) fn remove_where(&mut self, holds: impl Fn(T::Key) -> bool) -> Option<T> {
        self.edit(&mut ByKey { holds, back: 1 }, take)
    }

    /// Removes the item that contains the weight `at`.
    pub(crate) fn remove_at(&mut self, at: usize) -> Option<T> {
        if at >= self.weight {
            return None;
        }
        self.edit(&mut Inside { left: at }, take)
    }

    /// Removes the items between the weights `range.start` and `range.end`, and passes them to `taken`. Neither end may
    /// be inside an item. The cost is that of finding both ends, and one step per item.
    pub(crate) fn remove_range(&mut self, range: std::ops::Range<usize>, mut taken: impl FnMut(T)) {
        assert!(range.end <= self.weight, "the range ends at {} of {}", range.end, self.weight);
        if range.is_empty() {
            return;
        }
        self.weight -= range.len();
        if self.weight == 0 {
            return std::mem::replace(&mut self.root, Body::Leaf(Vec::new())).drain(&mut taken);
        }
        self.root.remove_range(range, &mut taken);
        self.lower();
    }

    /// Passes the last item for which `holds` is true to `adjust`, which may change it, but not its weight. `adjust`
    /// also gets the keys of both neighbours, as far as they are in the same leaf.
    pub(crate) fn adjust_where<R>(
        &mut self,
        holds: impl Fn(T::Key) -> bool,
        adjust: impl FnOnce(Option<T::Key>, &mut T, Option<T::Key>) -> R,
    ) -> Option<R> {
        self.edit(&mut ByKey { holds, back: 1 }, |items, slot| {
            let before = slot.checked_sub(1).and_then(|slot| items.get(slot)).map(T::key);
            let behind = items.get(slot.wrapping_add(1)).map(T::key);
            (items.get_mut(slot).map(|item| adjust(before, item, behind)), 0)
        })
    }

    /// Passes the item that contains the weight `at` to `change`, with the offset of `at` in the item. An item that
    /// weighs 0 afterwards is removed.
    pub(crate) fn update<R>(&mut self, at: usize, change: impl FnOnce(&mut T, usize) -> R) -> Option<R> {
        // `edit` computes the offset too late for `change`, so search for it first.
        let offset = self.place(at)?.offset;
        Some(self.edit(&mut Inside { left: at }, |items, slot| {
            let item = &mut items[slot];
            let before = item.weight();
            let result = change(item, offset);
            let after = item.weight();
            if after == 0 {
                items.remove(slot);
            }
            (result, after as isize - before as isize)
        }))
    }

    /// The items from the one that contains the weight `at` to the last.
    pub(crate) fn iter_from(&self, at: usize) -> Forward<'_, T> {
        Forward { tree: self, items: [].iter(), next: at }
    }

    /// The items from the one that contains the weight `end` - 1 back to the first.
    pub(crate) fn iter_rev_from(&self, end: usize) -> Backward<'_, T> {
        Backward { tree: self, items: [].iter(), end }
    }

    /// Bytes on the heap, without those that the items own.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.root.heap_bytes()
    }

    /// Finds a place in a leaf, lets `change` edit the leaf there, and updates the nodes on the way back. `change`
    /// returns its result and the change of the leaf's weight.
    #[inline]
    fn edit<R>(&mut self, seek: &mut impl Seek<T>, change: impl FnOnce(&mut Vec<T>, usize) -> (R, isize)) -> R {
        let edited = self.root.edit(seek, change, Edges { left: true, right: true });
        self.weight = self.weight.wrapping_add_signed(edited.gain);
        if let Some(sibling) = edited.sibling {
            let left = std::mem::replace(&mut self.root, Body::Leaf(Vec::new()));
            let left = Child { first: left.first(), weight: self.weight - sibling.weight, body: left };
            self.root = Body::Branch(exact([left, sibling]));
        }
        self.lower();
        edited.result
    }

    /// Removes roots with only one child.
    #[inline]
    fn lower(&mut self) {
        while let Body::Branch(children) = &mut self.root
            && children.len() <= 1
        {
            self.root = children.pop().map_or(Body::Leaf(Vec::new()), |child| child.body);
        }
    }
}

impl<T: Weighed> Child<T> {
    /// Lists a node, which must not be empty, with the data that its parent needs.
    fn of(body: Body<T>) -> Child<T> {
        let weight = match &body {
            Body::Leaf(items) if T::UNIT => items.len(),
            Body::Leaf(items) => items.iter().map(T::weight).sum(),
            Body::Branch(children) => children.iter().map(|child| child.weight).sum(),
        };
        Child { first: body.first(), weight, body }
    }
}

impl<T: Weighed> Body<T> {
    fn len(&self) -> usize {
        match self {
            Body::Leaf(items) => items.len(),
            Body::Branch(children) => children.len(),
        }
    }

    fn first(&self) -> T::Key {
        match self {
            Body::Leaf(items) => items[0].key(),
            Body::Branch(children) => children[0].first,
        }
    }

    fn edit<R>(
        &mut self,
        seek: &mut impl Seek<T>,
        change: impl FnOnce(&mut Vec<T>, usize) -> (R, isize),
        edges: Edges,
    ) -> Edited<T, R> {
        match self {
            Body::Leaf(items) => {
                let slot = seek.slot(items);
                let (result, gain) = change(items, slot);
                let sibling = (items.len() >= FULL).then(|| {
                    let cut = edges.cut(slot, items.len());
                    Child::of(Body::Leaf(split_off(items, cut)))
                });
                shrink(items);
                Edited { result, gain, is_new_front: slot == 0, sibling }
            }
            Body::Branch(children) => {
                let index = seek.child(children);
                let last = children.len() - 1;
                let below = Edges { left: edges.left && index == 0, right: edges.right && index == last };
                let edited = children[index].body.edit(seek, change, below);
                let is_new_front = edited.is_new_front && index == 0;
                mend(children, index, &edited);
                let newest = index + usize::from(edited.sibling.is_some());
                if let Some(sibling) = edited.sibling {
                    children[index].weight -= sibling.weight;
                    reserve(children);
                    children.insert(index + 1, sibling);
                }
                let sibling = (children.len() >= FULL).then(|| {
                    let cut = edges.cut(newest, children.len());
                    Child::of(Body::Branch(split_off(children, cut)))
                });
                shrink(children);
                Edited { result: edited.result, gain: edited.gain, is_new_front, sibling }
            }
        }
    }

    /// Removes the items of a range. The range must not cover the whole node, so that no node becomes empty.
    fn remove_range(&mut self, range: std::ops::Range<usize>, taken: &mut impl FnMut(T)) {
        match self {
            Body::Leaf(items) => {
                let slot = |left| Seek::<T>::slot(&mut Between { left }, items);
                let slots = slot(range.start)..slot(range.end);
                for item in items.drain(slots) {
                    taken(item);
                }
                shrink(items);
            }
            Body::Branch(children) => {
                let mut start = 0;
                // Of the children in the range, only the first and the last may keep items.
                let mut emptied = 0..0;
                let mut seam = 0;
                for (index, child) in children.iter_mut().enumerate() {
                    let end = start + child.weight;
                    let part = range.start.max(start)..range.end.min(end);
                    if part.len() == child.weight {
                        std::mem::replace(&mut child.body, Body::Leaf(Vec::new())).drain(taken);
                        emptied.start = if emptied.is_empty() { index } else { emptied.start };
                        emptied.end = index + 1;
                    } else if !part.is_empty() {
                        child.body.remove_range(part.start - start..part.end - start, taken);
                        child.weight -= part.len();
                        child.first = child.body.first();
                    }
                    if start <= range.start {
                        seam = index;
                    }
                    if end >= range.end {
                        break;
                    }
                    start = end;
                }
                children.drain(emptied);
                for index in [seam + 1, seam, seam.wrapping_sub(1)] {
                    join_if_small(children, index);
                }
                shrink(children);
            }
        }
    }

    /// Passes all items to `taken`.
    fn drain(self, taken: &mut impl FnMut(T)) {
        match self {
            Body::Leaf(items) => {
                for item in items {
                    taken(item);
                }
            }
            Body::Branch(children) => {
                for child in children {
                    child.body.drain(taken);
                }
            }
        }
    }

    fn heap_bytes(&self) -> usize {
        match self {
            Body::Leaf(items) => items.capacity() * size_of::<T>(),
            Body::Branch(children) => {
                let below: usize = children.iter().map(|child| child.body.heap_bytes()).sum();
                below + children.capacity() * size_of::<Child<T>>()
            }
        }
    }
}

/// Updates the parent after an edit below `children[index]`. A child that has become empty is removed, and a small one
/// is joined with a neighbour.
fn mend<T: Weighed, R>(children: &mut Vec<Child<T>>, index: usize, edited: &Edited<T, R>) {
    let child = &mut children[index];
    child.weight = child.weight.wrapping_add_signed(edited.gain);
    let len = child.body.len();
    if len == 0 {
        children.remove(index);
        return;
    }
    if edited.is_new_front {
        child.first = child.body.first();
    }
    if edited.gain < 0 {
        join_if_small(children, index);
    }
}

/// Joins the child at `index` with a neighbour that has room, if the child exists and is less than half full.
fn join_if_small<T: Weighed>(children: &mut Vec<Child<T>>, index: usize) {
    let Some(len) = children.get(index).map(|child| child.body.len()).filter(|&len| len < FULL / 2) else { return };
    let has_room = |neighbour: &Child<T>| len + neighbour.body.len() <= COMFORTABLE;
    if children.get(index + 1).is_some_and(has_room) {
        join(children, index);
    } else if children[..index].last().is_some_and(has_room) {
        join(children, index - 1);
    }
}

/// Moves the content of the child behind `index` to the end of the child at `index`.
fn join<T: Weighed>(children: &mut Vec<Child<T>>, index: usize) {
    let right = children.remove(index + 1);
    let left = &mut children[index];
    left.weight += right.weight;
    match (&mut left.body, right.body) {
        (Body::Leaf(left), Body::Leaf(right)) => append(left, right),
        (Body::Branch(left), Body::Branch(right)) => append(left, right),
        _ => unreachable!("all leaves lie equally deep"),
    }
}

fn append<E>(left: &mut Vec<E>, right: Vec<E>) {
    left.reserve_exact(classed::<E>(left.len() + right.len()) - left.len());
    left.extend(right);
}

#[inline]
fn put<T: Weighed>(items: &mut Vec<T>, slot: usize, item: T) -> isize {
    let weight = item.weight();
    debug_assert!(weight > 0);
    reserve(items);
    items.insert(slot, item);
    weight as isize
}

#[inline]
fn take<T: Weighed>(items: &mut Vec<T>, slot: usize) -> (Option<T>, isize) {
    if slot >= items.len() {
        return (None, 0);
    }
    let item = items.remove(slot);
    let weight = item.weight();
    (Some(item), -(weight as isize))
}

/// The number of elements that fit into the size class for `len` of them.
fn classed<E>(len: usize) -> usize {
    (size_class(len * size_of::<E>()) / size_of::<E>()).max(len)
}

/// Makes room for one more element.
#[inline]
fn reserve<E>(elements: &mut Vec<E>) {
    if elements.len() == elements.capacity() {
        elements.reserve_exact(classed::<E>(elements.len() + 1) - elements.len());
    }
}

/// Frees memory if more than half of it is unused.
#[inline]
fn shrink<E>(elements: &mut Vec<E>) {
    if elements.len() * 2 < elements.capacity() {
        elements.shrink_to(classed::<E>(elements.len()));
    }
}

fn exact<E>(elements: impl IntoIterator<Item = E>) -> Vec<E> {
    let mut vec: Vec<E> = elements.into_iter().collect();
    vec.shrink_to(classed::<E>(vec.len()));
    vec
}

/// Splits off the elements from `at` on. Both parts get arrays of fitting size.
fn split_off<E>(elements: &mut Vec<E>, at: usize) -> Vec<E> {
    let mut right = Vec::with_capacity(classed::<E>(elements.len() - at));
    right.extend(elements.drain(at..));
    elements.shrink_to(classed::<E>(elements.len()));
    right
}

/// The items from some place to the last.
#[derive(Clone)]
pub(crate) struct Forward<'a, T: Weighed> {
    tree: &'a CountedTree<T>,
    items: std::slice::Iter<'a, T>,
    /// The weight at which the walk continues after `items`.
    next: usize,
}

impl<'a, T: Weighed> Iterator for Forward<'a, T> {
    type Item = &'a T;

    #[inline]
    fn next(&mut self) -> Option<&'a T> {
        if let Some(item) = self.items.next() {
            return Some(item);
        }
        // The search for the next leaf costs little, because a leaf has about fifty items.
        let place = self.tree.place(self.next)?;
        let weight: usize = if T::UNIT { place.items.len() } else { place.items.iter().map(T::weight).sum() };
        self.next = place.start + weight;
        self.items = place.items[place.slot..].iter();
        self.items.next()
    }
}

/// The items from some place back to the first.
#[derive(Clone)]
pub(crate) struct Backward<'a, T: Weighed> {
    tree: &'a CountedTree<T>,
    items: std::slice::Iter<'a, T>,
    /// The weight in front of `items`, at which the walk continues.
    end: usize,
}

impl<'a, T: Weighed> Iterator for Backward<'a, T> {
    type Item = &'a T;

    #[inline]
    fn next(&mut self) -> Option<&'a T> {
        if let Some(item) = self.items.next_back() {
            return Some(item);
        }
        let place = self.tree.place(self.end.checked_sub(1)?)?;
        self.end = place.start;
        self.items = place.items[..=place.slot].iter();
        self.items.next_back()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// An item that is its own weight.
    impl Weighed for usize {
        type Key = ();
        const UNIT: bool = false;
        fn key(&self) {}
        fn weight(&self) -> usize {
            *self
        }
    }

    /// An item that is sorted by its number.
    impl Weighed for u32 {
        type Key = u32;
        const UNIT: bool = true;
        fn key(&self) -> u32 {
            *self
        }
        fn weight(&self) -> usize {
            1
        }
    }

    /// The number of levels below `body`. Checks weights and first keys, and that no node is empty or overfull.
    fn depth<T: Weighed<Key: PartialEq + std::fmt::Debug>>(body: &Body<T>) -> usize {
        assert!(body.len() < FULL);
        let Body::Branch(children) = body else { return 0 };
        let depths = children.iter().map(|child| {
            assert!(child.body.len() > 0);
            assert_eq!(child.first, child.body.first());
            let weight: usize = match &child.body {
                Body::Leaf(items) => items.iter().map(T::weight).sum(),
                Body::Branch(children) => children.iter().map(|child| child.weight).sum(),
            };
            assert_eq!(child.weight, weight);
            depth(&child.body)
        });
        let depths: Vec<usize> = depths.collect();
        assert!(depths.windows(2).all(|pair| pair[0] == pair[1]), "all leaves lie equally deep");
        depths[0] + 1
    }

    fn check<T: Weighed<Key: PartialEq + std::fmt::Debug>>(tree: &CountedTree<T>) {
        depth(&tree.root);
        assert_eq!(tree.iter_from(0).map(T::weight).sum::<usize>(), tree.weight());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]
        #[test]
        fn ranges_are_removed_as_from_a_vector(
            len in 0usize..12_000, cuts in prop::collection::vec((any::<usize>(), 0usize..5000), 0..12), adds in 0u32..3,
        ) {
            let mut model: Vec<u32> = (0..len as u32).map(|number| number * 2).collect();
            let mut tree = CountedTree::from_ordered(model.iter().copied());
            for (start, count) in cuts {
                let start = start % (model.len() + 1);
                let end = (start + count).min(model.len());
                let mut taken = Vec::new();
                tree.remove_range(start..end, |number| taken.push(number));
                prop_assert_eq!(taken, model.drain(start..end).collect::<Vec<_>>());
                check(&tree);
                for add in 0..adds {
                    let number = start as u32 * 2 + add * 700 + 1;
                    if let Err(at) = model.binary_search(&number) {
                        model.insert(at, number);
                        tree.insert_where(|key| key < number, number);
                    }
                }
                check(&tree);
                prop_assert_eq!(tree.iter_from(0).copied().collect::<Vec<_>>(), model.clone());
            }
        }

        #[test]
        fn weights_say_where_an_item_is(mut loads in prop::collection::vec(1usize..9, 1..3000), at in any::<usize>()) {
            let mut tree = CountedTree::default();
            for load in &loads {
                tree.insert_at(tree.weight(), *load);
            }
            check(&tree);
            let at = at % tree.weight();
            let mut index = 0;
            let mut before = 0;
            while before + loads[index] <= at {
                before += loads[index];
                index += 1;
            }
            let place = tree.place(at).unwrap();
            prop_assert_eq!((place.items[place.slot], place.offset), (loads[index], at - before));
            let end: usize = loads[..=index].iter().sum();
            tree.remove_range(before..end, |_| {});
            check(&tree);
            loads.remove(index);
            prop_assert!(tree.iter_from(0).eq(&loads));
            prop_assert!(tree.iter_rev_from(tree.weight()).eq(loads.iter().rev()));
        }
    }
}
