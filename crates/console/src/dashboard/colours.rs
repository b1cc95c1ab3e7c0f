//! Colours for the shards of a cluster. A node keeps its colour while slots move, and its replica inherits it in a failover.

use std::collections::{BTreeMap, BTreeSet};

use quorate_topology::{Address, Group, Shard};
use serde_json::{Value, json};

/// The number of colours in the style sheet of the page.
const COLOURS: u8 = 12;

#[derive(Debug, Default)]
pub(super) struct Colours(BTreeMap<Address, u8>);

impl Colours {
    /// Gives all nodes of the shards their colours.
    pub(super) fn update(&mut self, groups: &[Group]) {
        let shards: Vec<&Shard> = groups.iter().flat_map(shards).collect();
        let members =
            |shard: &Shard| -> Vec<Address> { shard.primary.iter().chain(&shard.replicas).cloned().collect() };
        let mut taken = BTreeSet::new();
        let mut chosen = Vec::with_capacity(shards.len());
        for shard in &shards {
            let known = members(shard).iter().find_map(|node| self.0.get(node).copied());
            // A primary without slots has usually been replaced by its replica, and shares its colour.
            chosen.push(known.filter(|colour| shard.slots.is_empty() || taken.insert(*colour)));
        }
        let mut nodes = BTreeMap::new();
        for (index, (shard, colour)) in shards.iter().zip(chosen).enumerate() {
            let free = (0..COLOURS).find(|colour| !taken.contains(colour));
            let colour = colour.or(free).unwrap_or((index % usize::from(COLOURS)) as u8);
            taken.insert(colour);
            nodes.extend(members(shard).into_iter().map(|node| (node, colour)));
        }
        self.0 = nodes;
    }

    /// The number of the colour of each node.
    pub(super) fn json(&self) -> Value {
        self.0.iter().map(|(node, colour)| (node.to_string(), json!(colour))).collect()
    }
}

fn shards(group: &Group) -> &[Shard] {
    match group {
        Group::Cluster { shards } => shards,
        Group::Tree { .. } | Group::Independent { .. } => &[],
    }
}

#[cfg(test)]
mod tests {
    use quorate_topology::SlotRange;

    use super::*;

    /// A shard with its nodes, the primary first, and its only slot.
    fn shard(nodes: &[&str], slot: Option<u16>) -> Shard {
        let mut nodes = nodes.iter().filter_map(|node| Address::parse(node));
        Shard {
            id: String::new(),
            primary: nodes.next(),
            replicas: nodes.collect(),
            slots: slot.map(|slot| SlotRange { first: slot, last: slot }).into_iter().collect(),
            has_failed: false,
        }
    }

    #[test]
    fn a_node_keeps_its_colour_while_slots_move_and_primaries_change() {
        let mut colours = Colours::default();
        let mut update = |shards: Vec<Shard>| {
            colours.update(&[Group::Cluster { shards }]);
            colours.json()
        };
        let first = json!({ "a:1": 0, "a:2": 0, "b:1": 1, "b:2": 1 });
        assert_eq!(update(vec![shard(&["a:1", "a:2"], Some(1)), shard(&["b:1", "b:2"], Some(9))]), first);
        // Slots moved, so the order of the shards is another one.
        assert_eq!(update(vec![shard(&["b:1", "b:2"], Some(1)), shard(&["a:1", "a:2"], Some(9))]), first);
        // A replica has taken over, and the old primary has no slots.
        let after = vec![shard(&["b:1", "b:2"], Some(1)), shard(&["a:2"], Some(9)), shard(&["a:1"], None)];
        assert_eq!(update(after), first);
        let added = vec![shard(&["c:1"], Some(1)), shard(&["b:1"], Some(2)), shard(&["a:1"], Some(9))];
        assert_eq!(update(added), json!({ "a:1": 0, "b:1": 1, "c:1": 2 }));
    }

    #[test]
    fn more_shards_than_colours_share_them() {
        let shards: Vec<Shard> = (1..=30).map(|port| shard(&[&format!("a:{port}")], Some(port))).collect();
        let mut colours = Colours::default();
        colours.update(&[Group::Cluster { shards }]);
        assert!(colours.0.len() == 30 && colours.0.values().all(|colour| *colour < COLOURS));
    }
}
