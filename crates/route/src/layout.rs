//! The nodes of a cluster and their slots, as hosts tell them to a proxy, and the proxy's choice among these reports.
//!
//! A wrong choice costs only time: a node that doesn't lead hands each request back.

use std::collections::BTreeMap;

use quorate_stdx::{Slots, wire};

use crate::message::Address;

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
pub struct OtherDeployment;

/// The layouts of a proxy's open links. The first one with slots decides which deployment the proxy serves.
#[derive(Debug, Default)]
pub struct Directory {
    by_link: BTreeMap<usize, Report>,
    report_count: u64,
    /// It outlasts all links, so that the proxy finds its hosts again.
    chosen: Layout,
}

#[derive(Debug)]
struct Report {
    layout: Layout,
    /// A later report has a greater one.
    number: u64,
}

impl Directory {
    pub fn layout(&self) -> &Layout {
        &self.chosen
    }

    /// # Errors
    /// The link must be closed.
    pub fn on_layout(&mut self, link: usize, layout: Layout) -> Result<(), OtherDeployment> {
        if !self.chosen.nodes.is_empty() && !layout.shares_node_with(&self.chosen) {
            return Err(OtherDeployment);
        }
        self.report_count += 1;
        self.by_link.insert(link, Report { layout, number: self.report_count });
        self.choose();
        Ok(())
    }

    pub fn on_link_down(&mut self, link: usize) {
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
