//! Chooses the voters of a shard so that no zone has half of them. The shard then keeps its majority when any one zone fails.

use crate::{Addr, Zones};

/// Five voters survive the loss of a machine that runs both a server and a witness. Four survive no more failures than three.
const MANY_VOTERS: usize = 5;
const FEW_VOTERS: usize = 3;

/// `None` is a zone of its own.
pub(super) type Zone<'z> = Option<&'z str>;

impl Zones {
    pub(super) fn of(&self, addr: &Addr) -> Zone<'_> {
        self.others.get(addr).map(|zone| &**zone)
    }
}

/// The voters that a shard should have besides its members.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Choice {
    /// The number of voters, with the members. There may be too few candidates for it.
    pub(super) voter_count: usize,
    /// Indexes of candidates, the preferred ones first.
    pub(super) chosen: Vec<usize>,
    is_spread: bool,
}

/// Takes five voters if there are enough, unless only three can be spread. The preferred `candidates` come first.
pub(super) fn choose(members: &[Zone<'_>], candidates: &[Zone<'_>]) -> Choice {
    let few = fill(members, candidates, FEW_VOTERS);
    if members.len() + candidates.len() < MANY_VOTERS {
        return few;
    }
    let many = fill(members, candidates, MANY_VOTERS);
    if few.is_spread && !many.is_spread { few } else { many }
}

/// Adds candidates until there are `count` voters. Those that would give their zone half come last.
fn fill(members: &[Zone<'_>], candidates: &[Zone<'_>], count: usize) -> Choice {
    let voter_count = count.max(members.len());
    let has_half = |voters: &[Zone<'_>], zone: Zone<'_>| {
        zone.is_some() && 2 * voters.iter().filter(|other| **other == zone).count() >= voter_count
    };
    let mut voters = members.to_vec();
    let mut chosen = Vec::new();
    let mut passed_over = Vec::new();
    for (index, zone) in candidates.iter().enumerate() {
        if voters.len() == voter_count {
            break;
        }
        voters.push(*zone);
        if has_half(&voters, *zone) {
            voters.pop();
            passed_over.push(index);
        } else {
            chosen.push(index);
        }
    }
    let is_spread = voters.len() == voter_count && !members.iter().any(|zone| has_half(&voters, *zone));
    passed_over.truncate(voter_count - voters.len());
    chosen.extend(passed_over);
    Choice { voter_count, chosen, is_spread }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    fn survive_each_zone(voters: &[Zone<'_>]) -> bool {
        voters.iter().all(|lost| voters.iter().filter(|zone| *zone != lost).count() > voters.len() / 2)
    }

    #[test]
    fn the_voters_survive_each_zone_if_any_three_or_five_would() {
        for seed in quorate_stdx::seeds(3000) {
            let mut rng = Rng::new(seed);
            let zone_count = 1 + rng.below(5);
            let sizes = [1 + rng.below(5), rng.below(7)];
            let mut zone = || Some(["a", "b", "c", "d", "e"][rng.below(zone_count) as usize]);
            let [members, candidates] = sizes.map(|size| Vec::from_iter((0..size).map(|_| zone())));
            let with = |chosen: Vec<usize>| {
                Vec::from_iter(members.iter().copied().chain(chosen.into_iter().map(|index| candidates[index])))
            };
            let subset = |bits: usize| with((0..candidates.len()).filter(|index| bits >> index & 1 == 1).collect());
            let good = (0..1 << candidates.len()).map(subset).filter(|voters| survive_each_zone(voters));
            let best_count = good.map(|voters| voters.len()).filter(|count| [3, 5].contains(count)).max();
            let voters = with(choose(&members, &candidates).chosen);
            if let Some(count) = best_count {
                assert!(voters.len() == count && survive_each_zone(&voters), "seed {seed}: {voters:?}");
            }
        }
    }

    #[test]
    fn without_a_better_choice_the_preferred_candidates_vote() {
        assert_eq!(choose(&[Some("a"); 3], &[Some("a"); 4]).chosen, [0, 1]);
        assert_eq!(choose(&[None; 2], &[None; 4]).chosen, [0, 1, 2]);
        assert_eq!(choose(&[None; 2], &[None; 2]).chosen, [0]);
    }
}
