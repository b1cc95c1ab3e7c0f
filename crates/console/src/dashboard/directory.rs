//! The nodes about which the page may ask. A request names a node, but it can't lead the dashboard to any other address.

use std::collections::BTreeMap;

use quorate_topology::{Address, Facts, Group, Part, Topology};

/// A node that answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Known {
    pub(super) part: Part,
    pub(super) is_primary: bool,
    /// The number of connected clients.
    pub(super) clients: u64,
}

#[derive(Debug, Default)]
pub(super) struct Directory {
    pub(super) nodes: BTreeMap<Address, Known>,
    /// Servers that grant locks: together if they are independent, otherwise each primary outside of a cluster for itself.
    pub(super) lock_servers: Vec<Vec<Address>>,
}

impl Directory {
    pub(super) fn of(topology: &Topology, groups: &[Group]) -> Directory {
        let known =
            |facts: &Facts| Known { part: facts.part, is_primary: facts.is_primary(), clients: facts.load.clients };
        let servers = |group: &Group| match group {
            Group::Independent { nodes } => Some(nodes.clone()),
            Group::Tree { branches, .. } => branches.first().map(|top| vec![top.address.clone()]),
            Group::Cluster { .. } => None,
        };
        Directory {
            nodes: topology.live().map(|(node, facts)| (node.address.clone(), known(facts))).collect(),
            lock_servers: groups.iter().filter_map(servers).collect(),
        }
    }

    /// The node with this address.
    ///
    /// # Errors
    /// It doesn't belong to the deployment, or doesn't answer.
    pub(super) fn find(&self, address: &Address) -> Result<Known, String> {
        self.nodes.get(address).copied().ok_or_else(|| format!("no node answers at {address}; choose another one"))
    }
}
