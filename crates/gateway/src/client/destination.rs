//! Decides which node runs a request about data.

/// The needs of a request, besides the slots that it names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Needs {
    /// It uses whole databases, or keys that only its patterns find.
    pub all_shards: bool,
    /// It runs a script or a command of the server. Only a primary has the present functions, and counts all subscribers.
    pub primary: bool,
    /// It runs a script, which takes a round trip for each call on another shard.
    pub script: bool,
}

/// Primaries are numbered from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// Any primary. It coordinates if the request needs that.
    Any,
    /// This primary has all named slots. It coordinates if the request turns out to need others.
    Owner(usize),
    /// This primary has most of them, and coordinates.
    Home(usize),
    /// The gateway coordinates, because that saves a round trip.
    Gateway,
    /// A slot has no known primary.
    Nowhere,
}

/// `owners` has the primary of each slot that the request names, and `primaries` is the number of all.
/// `draw` chooses among primaries with equally many slots.
pub fn destination(
    needs: Needs,
    owners: impl Iterator<Item = Option<usize>> + Clone,
    primaries: usize,
    draw: impl FnOnce() -> usize,
) -> Destination {
    let first = owners.clone().next().flatten();
    if owners.clone().any(|owner| owner.is_none()) {
        return Destination::Nowhere;
    }
    if owners.clone().all(|owner| owner == first) && (!needs.all_shards || primaries <= 1) {
        return first.map_or(Destination::Any, Destination::Owner);
    }
    if !needs.script {
        return if needs.primary { Destination::Any } else { Destination::Gateway };
    }
    let mut counts = vec![0usize; primaries];
    for owner in owners.flatten() {
        counts[owner] += 1;
    }
    if first.is_none() {
        return Destination::Any;
    }
    let most = counts.iter().copied().max();
    let homes = Vec::from_iter((0..primaries).filter(|owner| Some(counts[*owner]) == most));
    Destination::Home(homes[draw() % homes.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_that_needs_several_shards_is_coordinated() {
        use Destination::{Any, Gateway, Home, Nowhere, Owner};
        let [data, flush, script, both] = [(false, false), (true, false), (false, true), (true, true)]
            .map(|(all_shards, script)| Needs { all_shards, primary: script, script });
        for (needs, owners, primaries, expected) in [
            (data, &[][..], 3, Any),
            (script, &[Some(2), Some(2)], 3, Owner(2)),
            (data, &[Some(0), Some(2)], 3, Gateway),
            (script, &[Some(0), Some(2), Some(2)], 3, Home(2)),
            (Needs { primary: true, ..data }, &[Some(0), Some(2)], 3, Any),
            (data, &[Some(0), None], 3, Nowhere),
            (flush, &[], 3, Gateway),
            (both, &[], 3, Any),
            (both, &[Some(1)], 3, Home(1)),
            (flush, &[], 1, Any),
            (both, &[Some(0), Some(0)], 1, Owner(0)),
        ] {
            assert_eq!(destination(needs, owners.iter().copied(), primaries, || 0), expected, "{needs:?} {owners:?}");
        }
    }

    #[test]
    fn primaries_with_equally_many_slots_share_the_coordination() {
        let needs = Needs { script: true, ..Needs::default() };
        let homes = [0, 1, 2].map(|draw| destination(needs, [0, 2, 1, 2, 1].map(Some).into_iter(), 3, || draw));
        assert_eq!(homes, [1, 2, 1].map(Destination::Home));
    }
}
