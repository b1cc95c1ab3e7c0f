//! The primaries and their slots, as one network thread of a gateway sees them.

use std::sync::Arc;

use quorate_cluster::{Map, NodeEndpoint, NodeId, SLOTS};

use crate::client::proxy::path::Target;
use crate::wire::layout::Layout;
use crate::wire::message::Address;

/// The entry of a slot without an owner.
const NOBODY: u16 = u16::MAX;

/// The facts from which a `Topology` is made.
#[derive(Clone, Copy)]
pub struct Basis<'a> {
    /// `None` outside of a cluster.
    pub map: Option<&'a Arc<Map>>,
    pub standing: Standing,
}

/// The role of this server, as far as it decides where requests go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Standing {
    Primary,
    #[default]
    Replica,
    /// It refuses the data of its primary, so clients must not get them either.
    Refusing,
}

#[derive(Default)]
pub(crate) struct Topology {
    /// The slot map from which it was made, and whether this node was a primary.
    map: Option<Arc<Map>>,
    standing: Standing,
    /// The primaries that have slots. Outside of a cluster there is one.
    pub(crate) primaries: Vec<Target>,
    /// The other nodes of a cluster, but for this one.
    pub(crate) replicas: Vec<Target>,
    /// The nodes that the cluster has found failed.
    failed: Vec<Target>,
    /// At a proxy: the layout from which it was made, and the primaries behind a detour.
    layout: Layout,
    detoured: Vec<Address>,
    /// For each slot, an index in `primaries`. Empty outside of a cluster.
    owners: Vec<u16>,
    /// Outside of a cluster: this node or the one that it follows, and then the primary of each, as far as known.
    chain: Vec<Target>,
    /// Some keys have a new primary since the thread last cleared this flag.
    pub(crate) have_keys_moved: bool,
    /// Since the last sweep, a primary was replaced or its link broke.
    pub(crate) has_lost_primary: bool,
    /// The same for any change of the slot map.
    pub(crate) has_new_map: bool,
}

/// The address at which other nodes reach a node of a cluster; `None` if it is unknown.
pub fn address_of(node: &NodeEndpoint) -> Option<Address> {
    let is_known = !node.ip.is_empty() && node.port > 0;
    is_known.then(|| Address { host: Arc::clone(&node.ip), port: node.port })
}

impl Topology {
    #[inline]
    pub(crate) fn is_made_from(&self, basis: Basis<'_>) -> bool {
        self.has_map(basis.map) && self.standing == basis.standing
    }

    #[inline]
    fn has_map(&self, map: Option<&Arc<Map>>) -> bool {
        self.map.as_ref().map(Arc::as_ptr) == map.map(Arc::as_ptr)
    }

    /// Without a slot map, `first_of_chain` gives this server or the one that it follows.
    pub(crate) fn follow(&mut self, basis: Basis<'_>, first_of_chain: impl FnOnce() -> Option<Target>) {
        let has_changed = !self.is_made_from(basis);
        self.map = basis.map.cloned();
        self.standing = basis.standing;
        match basis.map {
            Some(map) if has_changed => self.follow_map(map),
            Some(_) => {}
            None => self.begin_chain(first_of_chain()),
        }
    }

    fn begin_chain(&mut self, first: Option<Target>) {
        if first.as_ref() != self.chain.first() {
            self.chain = first.into_iter().collect();
            self.use_end_of_chain();
        }
    }

    fn follow_map(&mut self, map: &Map) {
        let mut primaries = Vec::new();
        let mut owners = Vec::with_capacity(SLOTS.into());
        // Neighbouring slots mostly have the same owner.
        let mut last_node: Option<&NodeEndpoint> = None;
        let mut index = NOBODY;
        for slot in 0..SLOTS {
            let is_refused = self.standing == Standing::Refusing && map.is_held_here(slot);
            let owner = if is_refused { None } else { map.owner(slot) };
            let Some(node) = owner else {
                owners.push(NOBODY);
                continue;
            };
            let is_same_node = last_node.is_some_and(|last| std::ptr::eq(last, node));
            if !is_same_node {
                let target = if map.is_ours(slot) { Some(Target::Own) } else { address_of(node).map(Target::At) };
                index = match target {
                    Some(target) => find_or_add(&mut primaries, target),
                    None => NOBODY,
                };
                last_node = Some(node);
            }
            owners.push(index);
        }
        let others = map.other_nodes().filter_map(address_of).map(Target::At);
        self.replicas = others.filter(|node| !primaries.contains(node)).collect();
        self.failed = map.failed_nodes().filter_map(address_of).map(Target::At).collect();
        self.has_new_map = true;
        self.set_owners(primaries, owners);
    }

    /// The same at a proxy.
    pub(crate) fn follow_layout(&mut self, layout: &Layout, detoured: &[Address]) {
        if *layout == self.layout && detoured == self.detoured {
            return;
        }
        self.layout.clone_from(layout);
        self.detoured = detoured.to_vec();
        self.replicas.clear();
        self.failed.clear();
        let mut primaries = Vec::new();
        let mut owners = vec![NOBODY; SLOTS.into()];
        // The order of the primaries must not depend on the host that has reported them.
        let mut nodes = Vec::from_iter(&layout.nodes);
        nodes.sort_by_key(|node| node.slots.iter().next());
        for node in nodes {
            let address = node.address();
            let target = if detoured.contains(&address) { Target::Detour(address) } else { Target::At(address) };
            if node.has_failed {
                self.failed.push(target.clone());
            }
            if node.slots.is_empty() {
                self.replicas.push(target);
                continue;
            }
            let index = find_or_add(&mut primaries, target);
            for slot in node.slots.iter() {
                owners[usize::from(slot)] = index;
            }
        }
        // A forgotten node may have had the address of a primary.
        self.replicas.retain(|node| !primaries.contains(node));
        self.set_owners(primaries, owners);
    }

    fn set_owners(&mut self, primaries: Vec<Target>, owners: Vec<u16>) {
        self.have_keys_moved |= primaries != self.primaries || owners != self.owners;
        self.has_lost_primary |= self.primaries.iter().any(|primary| !primaries.contains(primary));
        self.primaries = primaries;
        self.owners = owners;
    }

    /// A server of the chain is a replica itself, so requests go further up.
    pub(crate) fn on_follows(&mut self, replica: &Target, primary: Address) {
        if *replica == Target::Own {
            return;
        }
        let Some(at) = self.place_in_chain(replica) else { return };
        let primary = Target::At(primary);
        if self.chain.get(at + 1) != Some(&primary) {
            self.chain.truncate(at + 1);
            // Two servers follow each other for a moment while they exchange their roles.
            if let Some(loop_start) = self.place_in_chain(&primary) {
                self.chain.truncate(loop_start);
            }
            self.chain.push(primary);
            self.use_end_of_chain();
        }
    }

    /// A server is a primary, so the chain ends there.
    pub(crate) fn on_leads(&mut self, primary: &Target) {
        if let Some(at) = self.place_in_chain(primary) {
            self.chain.truncate(at + 1);
            self.use_end_of_chain();
        }
    }

    /// Begins again with the server that this one follows.
    pub(crate) fn forget_chain(&mut self) {
        self.chain.truncate(1);
        self.use_end_of_chain();
    }

    fn place_in_chain(&self, server: &Target) -> Option<usize> {
        self.chain.iter().position(|known| known == server)
    }

    fn use_end_of_chain(&mut self) {
        if self.owners.is_empty() && self.primaries.first() != self.chain.last() {
            self.primaries = self.chain.last().into_iter().cloned().collect();
            self.have_keys_moved = true;
        }
    }

    #[inline]
    pub(crate) fn owner(&self, slot: u16) -> Option<&Target> {
        self.number_of_owner(slot).map(|number| &self.primaries[number])
    }

    /// The index of a slot's owner in `primaries`.
    #[inline]
    pub(crate) fn number_of_owner(&self, slot: u16) -> Option<usize> {
        // Outside of a cluster, the only primary has all slots.
        let number = self.owners.get(usize::from(slot)).map_or(0, |index| usize::from(*index));
        (number < self.primaries.len()).then_some(number)
    }

    /// Whether each slot has an owner.
    pub(crate) fn is_complete(&self) -> bool {
        !self.primaries.is_empty() && !self.owners.contains(&NOBODY)
    }

    /// Whether the cluster has found a node failed.
    pub(crate) fn has_failed(&self, node: &Target) -> bool {
        self.failed.contains(node)
    }

    pub(crate) fn address_of_node(&self, id: NodeId) -> Option<Address> {
        address_of(self.map.as_ref()?.node(id)?)
    }

    /// All nodes of the cluster but this one.
    pub(crate) fn other_nodes(&self) -> Vec<Address> {
        let Some(map) = &self.map else { return Vec::new() };
        map.other_nodes().filter_map(address_of).collect()
    }
}

/// Returns the index of `target`.
fn find_or_add(targets: &mut Vec<Target>, target: Target) -> u16 {
    let index = targets.iter().position(|known| *known == target).unwrap_or(targets.len());
    if index == targets.len() {
        targets.push(target);
    }
    index as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_go_to_the_end_of_the_chain_whichever_server_changes() {
        let address = |port| Address { host: "h".into(), port };
        let at = |port| Target::At(address(port));
        let mut topology = Topology { chain: vec![at(1)], ..Topology::default() };
        for (server, follows, expected, event) in [
            (1, Some(2), 2, "the first step"),
            (2, Some(3), 3, "the second step"),
            (1, Some(2), 3, "a repeated answer"),
            (9, None, 3, "a server outside of the chain"),
            (2, None, 2, "a promotion in the middle"),
            (2, Some(1), 1, "a loop"),
            (1, Some(2), 2, "the way out of the loop"),
            (1, Some(4), 4, "another primary"),
        ] {
            match follows {
                Some(primary) => topology.on_follows(&at(server), address(primary)),
                None => topology.on_leads(&at(server)),
            }
            assert_eq!(topology.primaries, [at(expected)], "{event}");
        }
    }
}
