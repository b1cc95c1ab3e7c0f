//! Decides which node gets which slots. All functions are pure.

use quorate_cluster::{NodeId, Slots};

/// Slots that go from one node to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Move {
    /// The current owner.
    pub(crate) from: NodeId,
    /// The new owner.
    pub(crate) to: NodeId,
    pub(crate) slots: Slots,
}

/// A primary that takes part in the distribution of slots.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Share {
    pub(crate) id: NodeId,
    pub(crate) slots: Slots,
    /// Its share relative to the other weights; 0 empties it.
    pub(crate) weight: f64,
}

/// The number of slots for each node, by weight. The sum is the current number of slots.
pub(crate) fn targets(shares: &[Share]) -> Vec<usize> {
    let total: usize = shares.iter().map(|share| share.slots.len()).sum();
    let weights: f64 = shares.iter().map(|share| share.weight).sum();
    if weights <= 0.0 {
        return shares.iter().map(|share| share.slots.len()).collect();
    }
    let exact: Vec<f64> = shares.iter().map(|share| total as f64 * share.weight / weights).collect();
    let mut targets: Vec<usize> = exact.iter().map(|share| share.floor() as usize).collect();
    // The nodes with the largest fractions get the slots that are left. Of equals, the one with more slots does, so that fewer
    // move.
    let mut order: Vec<usize> = (0..shares.len()).filter(|index| shares[*index].weight > 0.0).collect();
    order.sort_by(|a, b| {
        let left = exact[*a] - exact[*a].floor();
        let right = exact[*b] - exact[*b].floor();
        right.total_cmp(&left).then(shares[*b].slots.len().cmp(&shares[*a].slots.len()))
    });
    let rest = total - targets.iter().sum::<usize>();
    for index in order.iter().cycle().take(rest) {
        targets[*index] += 1;
    }
    targets
}

/// Moves that give each node its share by weight. There are none if each share is within `threshold` percent of its target and the
/// nodes with weight 0 are empty.
pub(crate) fn rebalance(shares: &[Share], threshold: f64) -> Vec<Move> {
    let targets = targets(shares);
    let is_off = |(share, target): (&Share, &usize)| {
        let have = share.slots.len() as f64;
        let want = *target as f64;
        if want == 0.0 { have > 0.0 } else { (have - want).abs() * 100.0 / want > threshold }
    };
    if !shares.iter().zip(&targets).any(is_off) {
        return Vec::new();
    }
    let mut giving: Vec<(NodeId, Vec<u16>)> = Vec::new();
    let mut taking: Vec<(NodeId, usize)> = Vec::new();
    for (share, target) in shares.iter().zip(targets) {
        giving.push((share.id, share.slots.iter().skip(target).collect()));
        taking.push((share.id, target.saturating_sub(share.slots.len())));
    }
    pair(giving, taking)
}

/// Distributes the slots so that few pairs of nodes exchange any.
fn pair(mut giving: Vec<(NodeId, Vec<u16>)>, taking: Vec<(NodeId, usize)>) -> Vec<Move> {
    let mut moves = Vec::new();
    for (to, mut wanted) in taking {
        while wanted > 0 {
            giving.sort_by_key(|(_, slots)| std::cmp::Reverse(slots.len()));
            let Some((from, slots)) = giving.first_mut().filter(|(_, slots)| !slots.is_empty()) else { break };
            let count = wanted.min(slots.len());
            wanted -= count;
            moves.push(Move { from: *from, to, slots: slots.drain(..count).collect() });
        }
    }
    moves
}

/// Moves that give `to` another `count` slots. Each source gives in proportion to its slots.
pub(crate) fn reshard(sources: &[Share], to: NodeId, count: usize) -> Vec<Move> {
    let total: usize = sources.iter().map(|share| share.slots.len()).sum();
    let mut left = count.min(total);
    let mut moves = Vec::new();
    let mut ordered: Vec<&Share> = sources.iter().filter(|share| !share.slots.is_empty()).collect();
    ordered.sort_by_key(|share| std::cmp::Reverse(share.slots.len()));
    for share in ordered {
        let part = (count.min(total) * share.slots.len()).div_ceil(total).min(left).min(share.slots.len());
        left -= part;
        if part > 0 {
            moves.push(Move { from: share.id, to, slots: share.slots.iter().take(part).collect() });
        }
    }
    moves
}

/// Moves that empty `leaving`. The other nodes end with shares by their weights, of which at least one is above 0.
pub(crate) fn drain(leaving: &Share, others: &[Share]) -> Vec<Move> {
    let mut all = others.to_vec();
    all.push(Share { weight: 0.0, ..leaving.clone() });
    // The node furthest below its target gets the most. Nodes above their target keep their slots.
    let want = |(share, target): (&Share, usize)| (share.id, target.saturating_sub(share.slots.len()));
    let mut wants = Vec::from_iter(others.iter().zip(targets(&all)).map(want));
    wants.sort_by_key(|(_, wanted)| std::cmp::Reverse(*wanted));
    let mut moves = pair(vec![(leaving.id, leaving.slots.iter().collect())], wants);
    moves.sort_by_key(|step| step.to);
    moves
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn id(digit: char) -> NodeId {
        NodeId::parse(&[digit as u8; 40]).expect("forty digits")
    }

    pub(crate) fn share(digit: char, slots: std::ops::Range<u16>, weight: f64) -> Share {
        Share { id: id(digit), slots: slots.collect(), weight }
    }

    /// The slots of each node after the moves.
    pub(crate) fn slots_after(shares: &[Share], moves: &[Move]) -> Vec<Slots> {
        let mut owners: BTreeMap<NodeId, Slots> = shares.iter().map(|share| (share.id, share.slots.clone())).collect();
        for step in moves {
            for slot in step.slots.iter() {
                assert!(owners.get_mut(&step.from).is_some_and(|slots| slots.remove(slot)), "{slot} is not there");
                assert!(owners.entry(step.to).or_insert_with(Slots::none).insert(slot));
            }
        }
        shares.iter().map(|share| owners[&share.id].clone()).collect()
    }

    fn after(shares: &[Share], moves: &[Move]) -> Vec<usize> {
        slots_after(shares, moves).iter().map(Slots::len).collect()
    }

    #[test]
    fn a_new_node_gets_its_share_and_nobody_else_anything() {
        let shares = [share('a', 0..8192, 1.0), share('b', 8192..16384, 1.0), share('c', 0..0, 1.0)];
        let moves = rebalance(&shares, 2.0);
        assert!(moves.iter().all(|step| step.to == id('c')));
        let mut sizes = after(&shares, &moves);
        sizes.sort_unstable();
        assert_eq!(sizes, [5461, 5461, 5462]);
        assert!(rebalance(&[share('a', 0..8192, 1.0), share('b', 8192..16384, 1.0)], 2.0).is_empty());
    }

    #[test]
    fn weights_are_kept_and_zero_means_nothing() {
        let shares = [share('a', 0..8192, 2.0), share('b', 8192..16384, 0.0), share('c', 0..0, 1.0)];
        assert_eq!(after(&shares, &rebalance(&shares, 2.0)), [10923, 0, 5461]);
    }

    #[test]
    fn small_differences_are_left_alone() {
        let shares = [share('a', 0..8200, 1.0), share('b', 8200..16384, 1.0)];
        assert!(rebalance(&shares, 2.0).is_empty());
        assert!(!rebalance(&shares, 0.01).is_empty());
    }

    #[test]
    fn who_leaves_leaves_a_balanced_cluster() {
        let others = [share('a', 0..5461, 1.0), share('b', 5461..10922, 1.0)];
        let leaving = share('c', 10922..16384, 1.0);
        let moves = drain(&leaving, &others);
        let all = [others[0].clone(), others[1].clone(), leaving];
        assert_eq!(after(&all, &moves), [8192, 8192, 0]);
    }

    #[test]
    fn a_reshard_takes_from_each_what_it_can_give() {
        let sources = [share('a', 0..1000, 1.0), share('b', 1000..4000, 1.0)];
        let moves = reshard(&sources, id('c'), 400);
        let counts: BTreeMap<NodeId, usize> = moves.iter().map(|step| (step.from, step.slots.len())).collect();
        assert_eq!((counts[&id('a')], counts[&id('b')]), (100, 300));
        assert_eq!(reshard(&sources, id('c'), 9999).iter().map(|step| step.slots.len()).sum::<usize>(), 4000);
    }
}
