//! Where the nodes of a new cluster stand: which of them lead, what they lead, and which primary each replica follows.
//!
//! `quorate cluster create` and nodes that form a cluster by themselves use the same rules.

use std::collections::{BTreeMap, VecDeque};

use crate::SLOTS;
use crate::zones::spread;

/// Equal slot ranges (first and last slot) for the primaries of a new cluster.
pub fn shares(count: usize) -> Vec<(u16, u16)> {
    let bound = |index: usize| (index * usize::from(SLOTS) / count) as u16;
    (0..count).map(|index| (bound(index), bound(index + 1) - 1)).collect()
}

/// The roles of new nodes, which are given by index.
pub struct Roles {
    /// The primaries.
    pub leading: Vec<usize>,
    /// Each replica, with its primary.
    pub following: Vec<(usize, usize)>,
}

/// Chooses the primaries among new nodes, and a primary for each other node. Nodes are given by the machine they run
/// on, and returned by index. The copies of a shard are on different machines if there are enough.
pub fn roles(machines: &[String], primaries: usize) -> Roles {
    roles_of_some(machines, primaries, machines.len())
}

/// The same for at most `count` of the nodes.
pub(crate) fn roles_of_some(machines: &[String], primaries: usize, count: usize) -> Roles {
    let mut by_machine: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, machine) in machines.iter().enumerate() {
        by_machine.entry(machine).or_default().push(index);
    }
    // Take one node from each machine in turn.
    let mut order = Vec::new();
    let longest = by_machine.values().map(Vec::len).max().unwrap_or(0);
    for round in 0..longest {
        order.extend(by_machine.values().filter_map(|nodes| nodes.get(round)));
    }
    order.truncate(count);
    let leading: Vec<usize> = order[..primaries.min(order.len())].to_vec();
    let mut following = Vec::new();
    // Each primary gets one replica before any gets a second.
    let replicas: Vec<usize> = order.iter().skip(primaries).copied().collect();
    for round in replicas.chunks(leading.len().max(1)) {
        let mut chosen = vec![None; leading.len()];
        let mut unplaced = VecDeque::new();
        for &node in round {
            let mut seen = vec![false; leading.len()];
            if !place(node, machines, &leading, &mut chosen, &mut seen) {
                unplaced.push_back(node);
            }
        }
        for (replica, &primary) in chosen.into_iter().zip(&leading) {
            if let Some(replica) = replica {
                following.push((replica, primary));
            } else if let Some(replica) = unplaced.pop_front() {
                following.push((replica, primary));
            }
        }
    }
    while let Some([one, other]) = better_exchange(machines, &following) {
        let [(first, first_primary), (second, second_primary)] = [following[one], following[other]];
        following[one] = (second, first_primary);
        following[other] = (first, second_primary);
    }
    Roles { leading, following }
}

/// Two entries of `following` whose shards get a better spread by exchanging these replicas.
fn better_exchange(machines: &[String], following: &[(usize, usize)]) -> Option<[usize; 2]> {
    let mut shards: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for &(replica, primary) in following {
        shards.entry(primary).or_insert_with(|| vec![primary]).push(replica);
    }
    let spread_with = |primary: usize, leaving: usize, coming: usize| {
        let nodes = shards[&primary].iter().map(|node| if *node == leaving { coming } else { *node });
        spread(&Vec::from_iter(nodes.map(|node| machines[node].as_str())), shards[&primary].len())
    };
    for (one, &(first, first_primary)) in following.iter().enumerate() {
        let first_spread = spread_with(first_primary, first, first);
        if first_spread == shards[&first_primary].len() {
            continue;
        }
        for (other, &(second, second_primary)) in following.iter().enumerate() {
            if second_primary == first_primary || machines[second] == machines[first] {
                continue;
            }
            let before = first_spread + spread_with(second_primary, second, second);
            if spread_with(first_primary, first, second) + spread_with(second_primary, second, first) > before {
                return Some([one, other]);
            }
        }
    }
    None
}

/// Finds a primary on another machine for `node`. Nodes placed earlier may change their primary for that: this is an
/// augmenting path (H. W. Kuhn, 1955). False if there is none.
fn place(node: usize, machines: &[String], leading: &[usize], chosen: &mut [Option<usize>], seen: &mut [bool]) -> bool {
    for index in 0..leading.len() {
        if seen[index] || machines[leading[index]] == machines[node] {
            continue;
        }
        seen[index] = true;
        if chosen[index].is_none_or(|other| place(other, machines, leading, chosen, seen)) {
            chosen[index] = Some(node);
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_shares_of_a_new_cluster_are_all_there_is_and_nearly_equal() {
        for count in 1..=1000 {
            let shares = shares(count);
            assert_eq!((shares[0].0, shares[count - 1].1), (0, SLOTS - 1));
            assert!(shares.windows(2).all(|pair| pair[0].1 + 1 == pair[1].0));
            let sizes: Vec<u16> = shares.iter().map(|(first, last)| last - first + 1).collect();
            assert!(sizes.iter().max().zip(sizes.iter().min()).is_some_and(|(most, least)| most - least <= 1));
        }
    }

    #[test]
    fn three_copies_are_in_three_zones_unless_a_zone_has_more_nodes_than_there_are_shards() {
        for seed in quorate_stdx::seeds(1000) {
            let mut rng = quorate_stdx::Rng::new(seed);
            let shards = 2 + rng.below(11) as usize;
            let mut room = Vec::from_iter((0..3 + rng.below(3)).flat_map(|zone| vec![zone.to_string(); shards]));
            let zones =
                Vec::from_iter((0..3 * shards).map(|_| room.swap_remove(rng.below(room.len() as u64) as usize)));
            let Roles { leading, following } = roles(&zones, shards);
            for primary in leading {
                let replicas = following.iter().filter(|(_, of)| *of == primary).map(|(node, _)| *node);
                let used = BTreeSet::from_iter(replicas.chain([primary]).map(|node| &zones[node]));
                assert_eq!(used.len(), 3, "seed {seed}: {zones:?} {following:?}");
            }
        }
    }

    #[test]
    fn replicas_are_on_other_machines_than_their_primaries() {
        let machines: Vec<String> = ["x", "x", "y", "y", "z", "z"].map(str::to_owned).to_vec();
        let Roles { leading, following } = roles(&machines, 3);
        assert_eq!(leading.len(), 3);
        let distinct: BTreeSet<&String> = leading.iter().map(|index| &machines[*index]).collect();
        assert_eq!(distinct.len(), 3);
        assert!(following.iter().all(|(node, primary)| machines[*node] != machines[*primary]), "{following:?}");
        let followed: BTreeSet<usize> = following.iter().map(|(_, primary)| *primary).collect();
        assert_eq!(followed.len(), 3);
    }
}
