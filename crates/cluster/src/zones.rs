//! The zone of each node, and the rule for zones: no zone has half of a shard's copies.
//!
//! The founding and the balancer place copies by [`spread`]. The leader of a sync set applies the same limit to its voters.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::node::Node;
use crate::{Cluster, NodeId};

/// How many of a shard's `count` copies nodes in these zones can hold. Each zone holds fewer than half, but at least one.
pub(crate) fn spread(zones: &[&str], count: usize) -> usize {
    let limit = (count.saturating_sub(1) / 2).max(1);
    let mut sorted = zones.to_vec();
    sorted.sort_unstable();
    let held: usize = sorted.chunk_by(|one, other| one == other).map(|nodes| nodes.len().min(limit)).sum();
    held.min(count)
}

/// Whether copies in these zones obey the rule.
pub(crate) fn is_spread(zones: &[&str]) -> bool {
    spread(zones, zones.len()) == zones.len()
}

/// The name of a zone or a machine as the bus can carry it.
pub(crate) fn bus_name(name: &str) -> String {
    let mut word = String::new();
    for letter in name.chars().map(String::from) {
        if crate::text::node_name(letter.as_bytes()).is_some() {
            word += &letter;
        } else {
            word.extend(letter.bytes().map(|byte| format!("`{byte:02x}")));
        }
    }
    word
}

impl Cluster {
    /// The zone of each node. A machine is a zone if its nodes name none, or if all nodes name the same one.
    pub fn zones(&self) -> BTreeMap<NodeId, Arc<str>> {
        let mut heard = self.nodes.iter().filter(|node| node.identity.is_some());
        let has_one_zone = heard.all(|node| node.zone == self.myself().zone);
        let zone_of = |node: &Node| {
            if !node.zone.is_empty() && !has_one_zone {
                node.zone.as_str().into()
            } else if !node.machine.is_empty() {
                node.machine.as_str().into()
            } else {
                node.address.ip.clone().unwrap_or_default()
            }
        };
        self.nodes.iter().map(|node| (node.id, zone_of(node))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;
    use crate::fixture::{empty_primary, id, started};

    #[test]
    fn no_zone_may_have_half_of_the_copies() {
        for (zones, obeys) in [("ab", true), ("aa", false), ("abc", true), ("aab", false), ("aabc", false)] {
            assert_eq!(is_spread(&Vec::from_iter(zones.split_inclusive(|_| true))), obeys, "{zones}");
        }
        assert!(is_spread(&["a", "a", "b", "b", "c"]));
        assert!(!is_spread(&["a", "a", "a", "b", "c"]));
    }

    #[test]
    fn the_machines_count_if_all_nodes_are_in_one_zone() {
        let mut cluster = started(Config::default(), vec![empty_primary(1), empty_primary(2)]);
        for (number, machine) in [(1, "m1"), (2, "m2")] {
            let node = cluster.node_mut(id(number));
            node.identity = Some(Default::default());
            node.zone = bus_name("rack 1");
            node.machine = machine.into();
        }
        assert_eq!(Vec::from_iter(cluster.zones().into_values()), ["m1".into(), "m2".into()]);
        cluster.node_mut(id(2)).zone = bus_name("rack 2");
        assert_eq!(Vec::from_iter(cluster.zones().into_values()), ["rack`201".into(), "rack`202".into()]);
    }
}
