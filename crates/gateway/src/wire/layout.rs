//! The nodes of a cluster and their slots, as hosts tell them to a proxy, and the proxy's choice among these reports.
//!
//! A wrong choice costs only time: a node that doesn't lead hands each request back.
//!
//! The slots come from the newest report, and the addresses from all. Behind NAT or after a move, a host may not know its own.

use std::collections::BTreeMap;

use quorate_stdx::{Slots, wire};

use crate::wire::message::Address;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Layout {
    pub nodes: Vec<LayoutNode>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayoutNode {
    pub id: String,
    pub host: String,
    /// Its data port.
    pub port: u16,
    pub slots: Slots,
    /// The epoch of its claim to the slots.
    pub epoch: u64,
    pub has_failed: bool,
}

wire!(struct Layout { nodes });
wire!(struct LayoutNode { id, host, port, slots, epoch, has_failed });

impl LayoutNode {
    pub fn address(&self) -> Address {
        Address { host: self.host.as_str().into(), port: self.port }
    }
}

impl Layout {
    /// A slot changes its owner only with a higher epoch, so this sum grows with each failover and move. It is 0 without slots.
    fn version(&self) -> u128 {
        self.nodes.iter().map(|node| node.slots.len() as u128 * (u128::from(node.epoch) + 1)).sum()
    }

    fn shares_node_with(&self, other: &Layout) -> bool {
        self.nodes.iter().any(|node| other.nodes.iter().any(|known| known.id == node.id))
    }
}

/// A host knows none of the nodes that the proxy knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OtherDeployment;

/// The layouts of a proxy's open links. The first one with slots decides which deployment the proxy serves.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    by_link: BTreeMap<usize, Report>,
    report_count: u64,
    /// It outlasts all links, so that the proxy finds its hosts again.
    chosen: Layout,
    /// By their IDs, the nodes about whose address the reports disagree.
    disputes: BTreeMap<String, Vec<Candidate>>,
}

/// One of the addresses that are reported for a node.
#[derive(Debug)]
struct Candidate {
    address: Address,
    votes: usize,
    /// The number of the latest report with it.
    latest: u64,
    /// It is also reported for another node, so an answer there proves nothing.
    is_shared: bool,
}

#[derive(Debug)]
struct Report {
    layout: Layout,
    /// A later report has a greater one.
    number: u64,
}

impl Directory {
    pub(crate) fn layout(&self) -> &Layout {
        &self.chosen
    }

    /// # Errors
    /// The link must be closed.
    pub(crate) fn on_layout(&mut self, link: usize, layout: Layout) -> Result<(), OtherDeployment> {
        if !self.chosen.nodes.is_empty() && !layout.shares_node_with(&self.chosen) {
            return Err(OtherDeployment);
        }
        self.report_count += 1;
        self.by_link.insert(link, Report { layout, number: self.report_count });
        self.choose();
        Ok(())
    }

    pub(crate) fn on_link_down(&mut self, link: usize) {
        let had_report = self.by_link.remove(&link).is_some();
        if had_report {
            self.choose();
        }
    }

    fn choose(&mut self) {
        let newest = self.by_link.values().max_by_key(|report| (report.layout.version(), report.number));
        if let Some(report) = newest
            && report.layout.version() > 0
        {
            self.chosen.clone_from(&report.layout);
        }
        self.find_disputes();
    }

    fn find_disputes(&mut self) {
        let mut by_node: BTreeMap<&str, Vec<Candidate>> = BTreeMap::new();
        let mut node_counts: BTreeMap<Address, usize> = BTreeMap::new();
        for report in self.by_link.values() {
            for node in &report.layout.nodes {
                let address = node.address();
                let candidates = by_node.entry(&node.id).or_default();
                if let Some(known) = candidates.iter_mut().find(|known| known.address == address) {
                    known.votes += 1;
                    known.latest = known.latest.max(report.number);
                } else {
                    *node_counts.entry(address.clone()).or_default() += 1;
                    candidates.push(Candidate { address, votes: 1, latest: report.number, is_shared: false });
                }
            }
        }
        self.disputes.clear();
        for (id, mut candidates) in by_node.into_iter().filter(|(_, candidates)| candidates.len() > 1) {
            for candidate in &mut candidates {
                candidate.is_shared = node_counts[&candidate.address] > 1;
            }
            self.disputes.insert(id.to_owned(), candidates);
        }
    }

    /// Gives each node the reported address that answers, or else the one that most hosts report.
    pub(crate) fn choose_addresses(&mut self, answers: impl Fn(&Address) -> bool) {
        let rank = |candidate: &&Candidate| {
            let works = !candidate.is_shared && answers(&candidate.address);
            (works, candidate.votes, !candidate.is_shared, candidate.latest)
        };
        for node in &mut self.chosen.nodes {
            if let Some(best) = self.disputes.get(&node.id).and_then(|candidates| candidates.iter().max_by_key(rank)) {
                node.host = best.address.host.to_string();
                node.port = best.address.port;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    /// Each letter is a node.
    fn layout(names: &str, primary: char, epoch: u64) -> Layout {
        let node = |name: char| LayoutNode {
            id: name.to_string(),
            host: name.to_string(),
            port: 6380,
            slots: if name == primary { Slots::all() } else { Slots::none() },
            epoch,
            has_failed: false,
        };
        Layout { nodes: names.chars().map(node).collect() }
    }

    #[test]
    fn the_last_failover_that_any_host_has_reported_counts_in_each_order_of_the_reports() {
        let history = Vec::from_iter("abcbacab".chars().zip(0..).map(|(primary, epoch)| layout("abc", primary, epoch)));
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let mut directory = Directory::default();
            let mut known = [0; 3];
            for _ in 0..20 {
                let link = rng.below(3) as usize;
                known[link] = (known[link] + rng.below(3) as usize).min(history.len() - 1);
                directory.on_layout(link, history[known[link]].clone()).unwrap();
                assert_eq!(directory.layout(), &history[known.into_iter().max().unwrap()], "seed {seed}");
            }
        }
    }

    #[test]
    fn an_address_that_works_outranks_one_that_is_reported() {
        for (own_hosts, answering, expected, story) in [
            ("xxx", "", "abc", "each host reports the address of its container"),
            ("xxx", "x", "abc", "the proxy runs beside one of these containers"),
            ("xb", "a", "abc", "the primary has moved, and one host is down"),
            ("xbc", "x", "xbc", "only the primary's own address answers"),
            ("bbc", "b", "abc", "another host has got the primary's former address"),
        ] {
            let mut directory = Directory::default();
            for (link, own_host) in own_hosts.char_indices().rev() {
                let mut report = layout("abc", 'a', 1);
                report.nodes[link].host = own_host.to_string();
                directory.on_layout(link, report).unwrap();
            }
            directory.choose_addresses(|address| answering.contains(&*address.host));
            let hosts = String::from_iter(directory.layout().nodes.iter().map(|node| node.host.as_str()));
            assert_eq!(hosts, expected, "{story}");
        }
    }

    #[test]
    fn another_deployment_is_refused_also_after_all_links_have_failed() {
        let mut directory = Directory::default();
        directory.on_layout(0, layout("x", '-', 0)).unwrap();
        directory.on_layout(1, layout("abc", 'a', 1)).unwrap();
        directory.on_link_down(1);
        assert_eq!(directory.on_layout(1, layout("xyz", 'x', 9)), Err(OtherDeployment));
        assert_eq!(directory.layout(), &layout("abc", 'a', 1));
    }

    #[test]
    fn hosts_are_replaced_one_by_one_and_restored_ones_may_have_lower_epochs() {
        let mut directory = Directory::default();
        for next in [layout("abc", 'a', 1), layout("bcd", 'd', 2), layout("def", 'e', 3)] {
            directory.on_layout(0, next).unwrap();
        }
        directory.on_link_down(0);
        directory.on_layout(1, layout("def", 'd', 2)).unwrap();
        assert_eq!(directory.layout(), &layout("def", 'd', 2));
    }
}
