//! Decides which node the user means by an address, and under which name to show it.
//!
//! A node that answers proves its identity by its run ID. One that doesn't is looked up among those that the others report.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quorate_stdx::Now;

use super::{Explorer, Output};
use crate::address::Address;
use crate::cluster::Member;
use crate::node::Fault;

impl Explorer {
    pub(super) fn on_redirected(&mut self, now: Now, from: &Address, to: &Address) {
        self.meet(now, to, true);
        let kept = self.topology.known_as(to).clone();
        if kept == *from {
            // The two were taken for one node while both were silent.
            self.topology.aliases.remove(to);
            self.on_failed(now, from, Fault::Closed);
        } else {
            self.make_alias(from, &kept);
        }
    }

    /// Merges each seed that doesn't answer with the node that it stands for.
    pub(super) fn place_silent_seeds(&mut self) {
        let silent = self.topology.nodes.values().filter(|node| node.is_seed && node.fault().is_some());
        let silent = Vec::from_iter(silent.map(|node| node.address.clone()));
        if silent.is_empty() {
            return;
        }
        let reported = self.topology.live().flat_map(|(_, facts)| facts.named());
        let reported = BTreeSet::from_iter(reported.map(|address| self.topology.known_as(address).clone()));
        let knows_members = self.members().any(|member| !member.slots.is_empty());
        for seed in silent.iter().filter(|seed| !reported.contains(seed)) {
            if let Some(node) = self.meant_by(seed, &reported) {
                self.make_alias(seed, &node);
            } else if self.are_seeds_listed && knows_members {
                self.tracks.forget(seed);
                self.topology.nodes.remove(seed);
                self.topology.aliases.retain(|_, to| to != seed);
                self.outputs.push_back(Output::Leave(seed.clone()));
            }
        }
    }

    /// The only reported node with the host of `seed`, and with its port among its own.
    fn meant_by(&self, seed: &Address, reported: &BTreeSet<Address>) -> Option<Address> {
        let mut hosts = BTreeSet::from([&seed.host]);
        hosts.extend(self.resolved.get(&seed.host).into_iter().flatten());
        let has_name =
            |member: &&Member| member.hostname.as_ref().is_some_and(|it| it.eq_ignore_ascii_case(&seed.host));
        hosts.extend(self.members().filter(has_name).filter_map(|member| Some(&member.address.as_ref()?.host)));
        // Nodes don't report each other's plain ports, but those are the same on all hosts.
        let is_further_port = self.topology.live().any(|(_, facts)| facts.plain_ports.contains(&seed.port))
            || self.members().any(|member| member.bus == Some(seed.port));
        let fits = |node: &&Address| hosts.contains(&node.host) && (node.port == seed.port || is_further_port);
        match Vec::from_iter(reported.iter().filter(fits))[..] {
            [only] => Some(only.clone()),
            _ => None,
        }
    }

    /// A node that is alone on its host gets the name of that host.
    pub(super) fn name_nodes(&mut self) {
        let topology = &self.topology;
        let mut names: BTreeMap<&Address, &String> = BTreeMap::new();
        for (alias, node) in &topology.aliases {
            if alias.host.parse::<IpAddr>().is_err() {
                names.insert(node, &alias.host);
            }
        }
        let widest_view = topology.views().map(|(_, view)| &view.members).max_by_key(|members| members.len());
        for member in widest_view.into_iter().flatten() {
            if let (Some(address), Some(name)) = (&member.address, &member.hostname) {
                names.insert(topology.known_as(address), name);
            }
        }
        let mut uses: BTreeMap<&String, usize> = BTreeMap::new();
        for host in topology.nodes.keys().map(|node| &node.host).chain(names.values().copied()) {
            *uses.entry(host).or_default() += 1;
        }
        let mut shown = self.given_names.clone();
        for (node, name) in names {
            if uses.get(&node.host) == Some(&1) && uses[name] == 1 {
                shown.entry(node.clone()).or_insert_with(|| name.clone());
            }
        }
        self.topology.names = shown;
    }

    fn members(&self) -> impl Iterator<Item = &Member> {
        self.topology.views().flat_map(|(_, view)| &view.members)
    }
}
