//! The lines of the list of nodes. In the order of the topology, each group has a title.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_topology::{Address, Group, Node, Topology};

use super::ui_state::Sort;
use crate::report::ranges;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Row {
    /// The title of the group that follows.
    Title(String),
    Node {
        address: Address,
        /// The number of replication links between it and its primary.
        depth: usize,
    },
}

impl Row {
    pub(super) fn address(&self) -> Option<&Address> {
        match self {
            Row::Title(_) => None,
            Row::Node { address, .. } => Some(address),
        }
    }
}

/// The lines of all nodes that match the filter.
pub(super) fn rows(topology: &Topology, sort: Sort, is_reversed: bool, filter: &str) -> Vec<Row> {
    let fits = |address: &Address| filter.is_empty() || text(topology, address).contains(&filter.to_lowercase());
    if sort == Sort::Topology {
        let mut rows = Vec::new();
        for Section { title, mut nodes } in sections(topology) {
            nodes.retain(|row| row.address().is_some_and(fits));
            if !nodes.is_empty() {
                rows.push(Row::Title(title));
                rows.append(&mut nodes);
            }
        }
        return rows;
    }
    let mut nodes: Vec<&Node> = topology.nodes.values().filter(|node| fits(&node.address)).collect();
    // The key ends with the address, which orders equal nodes.
    nodes.sort_by_cached_key(|node| key(topology, node, sort));
    if is_reversed {
        nodes.reverse();
    }
    nodes.into_iter().map(|node| Row::Node { address: node.address.clone(), depth: 0 }).collect()
}

/// The text that the filter is compared with.
fn text(topology: &Topology, address: &Address) -> String {
    let role = topology.node(address).map_or("", role);
    let state = if topology.facts_of(address).is_some() { "up" } else { "down" };
    format!("{} {role} {state}", topology.label(address)).to_lowercase()
}

pub(super) fn role(node: &Node) -> &'static str {
    node.facts.as_ref().map_or("unknown", |facts| facts.role.word())
}

/// The sort key. The largest figure comes first.
fn key(topology: &Topology, node: &Node, sort: Sort) -> (Reverse<u64>, Address) {
    let load = node.live().filter(|facts| facts.holds_data()).map(|facts| facts.load);
    let figure = match sort {
        Sort::Topology | Sort::Node => 0,
        Sort::Ops => load.map_or(0, |load| load.ops + 1),
        Sort::Lag => topology.lag(&node.address).map_or(0, |(bytes, _)| bytes + 1),
        Sort::Keys => load.map_or(0, |load| load.keys + 1),
        Sort::Memory => load.map_or(0, |load| load.memory + 1),
        Sort::Clients => load.map_or(0, |load| load.clients + 1),
    };
    (Reverse(figure), node.address.clone())
}

/// A group of nodes under its title.
struct Section {
    title: String,
    nodes: Vec<Row>,
}

fn sections(topology: &Topology) -> Vec<Section> {
    let outer = |address| Row::Node { address, depth: 0 };
    let indented = |address| Row::Node { address, depth: 1 };
    let mut sections = Vec::new();
    for group in topology.groups() {
        match group {
            Group::Tree { name, branches, sentinels } => {
                let title = name.unwrap_or_else(|| "replication".to_owned());
                let servers =
                    branches.into_iter().map(|branch| Row::Node { address: branch.address, depth: branch.depth });
                let sentinels = sentinels.into_iter().map(outer);
                sections.push(Section { title, nodes: servers.chain(sentinels).collect() });
            }
            Group::Independent { nodes } => {
                let title = format!("independent, {} grant a lock", nodes.len() / 2 + 1);
                sections.push(Section { title, nodes: nodes.into_iter().map(outer).collect() });
            }
            Group::Cluster { shards } => {
                for shard in shards {
                    let primary = shard.primary.into_iter().map(outer);
                    let replicas = shard.replicas.into_iter().map(indented);
                    sections.push(Section { title: ranges(&shard.slots), nodes: primary.chain(replicas).collect() });
                }
            }
        }
    }
    let placed = BTreeSet::from_iter(sections.iter().flat_map(|section| &section.nodes).filter_map(Row::address));
    let unknown = topology.nodes.values().filter(|node| node.facts.is_none() && !placed.contains(&node.address));
    let unknown: Vec<Row> = unknown.map(|node| outer(node.address.clone())).collect();
    if !unknown.is_empty() {
        sections.push(Section { title: "unknown".to_owned(), nodes: unknown });
    }
    sections
}

#[cfg(test)]
mod tests {
    use quorate_resp::Reply;
    use quorate_topology::{Facts, Question, State};

    use super::*;

    #[test]
    fn a_node_that_has_never_answered_is_listed_once() {
        let members = "a a:1@2 myself,master - 0 0 1 connected 0-16383\nb b:1@2 slave a 0 0 1 disconnected\n";
        let reply = |question: &Question| match question {
            Question::ClusterNodes => Reply::Bulk(members.into()),
            _ => Reply::Bulk("redis_mode:cluster\r\nrole:master\r\n".into()),
        };
        let (_, facts) = Facts::ask(|questions| Some(questions.iter().map(reply).collect())).unwrap();
        let mut topology = Topology::default();
        for (address, facts) in [("a:1", Some(facts)), ("b:1", None), ("stranger:1", None)] {
            let address = Address::parse(address).unwrap();
            let state = if facts.is_some() { State::Up } else { State::Unknown };
            topology.nodes.insert(address.clone(), Node { address, state, facts, is_seed: false });
        }
        let rows = rows(&topology, Sort::Topology, false, "");
        assert_eq!(Vec::from_iter(rows.iter().filter_map(Row::address)), Vec::from_iter(topology.nodes.keys()));
    }
}
