//! The figures of the last 5 minutes, for pages that are opened later, and the last known number of keys.

use std::collections::{BTreeMap, VecDeque};

use quorate_stdx::UnixMs;
use quorate_topology::{Address, Group, Topology};
use serde_json::{Value, json};

/// The number of samples to keep, one per second.
const SAMPLES: usize = 300;

/// The figures of a node at one moment.
#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    ops: u64,
    lag: Option<u64>,
}

/// The keys of a deployment, without their copies.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyCount {
    pub(crate) count: u64,
    /// Otherwise a primary is missing or can't serve, and the count is the last known one.
    pub(crate) is_current: bool,
}

impl KeyCount {
    /// The largest copy stands in for a primary. `None` if no server has ever answered.
    fn of(topology: &Topology) -> Option<KeyCount> {
        let mut total = None;
        let mut is_current = true;
        for copies in topology.groups().into_iter().flat_map(datasets) {
            let first = copies.first().and_then(|primary| topology.facts_of(primary));
            let primary = first.filter(|facts| facts.is_primary() && facts.refusal.is_none());
            is_current &= primary.is_some();
            let known = copies.iter().filter_map(|copy| topology.node(copy)?.facts.as_ref());
            if let Some(facts) = primary.or_else(|| known.max_by_key(|facts| facts.load.keys)) {
                total = Some(facts.load.keys.saturating_add(total.unwrap_or(0)));
            }
        }
        total.map(|count| KeyCount { count, is_current })
    }
}

/// The copies of each dataset of a group, the primary first.
fn datasets(group: Group) -> Vec<Vec<Address>> {
    match group {
        Group::Tree { branches, .. } => vec![branches.into_iter().map(|branch| branch.address).collect()],
        Group::Independent { nodes } => nodes.into_iter().map(|node| vec![node]).collect(),
        Group::Cluster { shards } => {
            let serving = shards.into_iter().filter(|shard| !shard.slots.is_empty());
            serving.map(|shard| shard.primary.into_iter().chain(shard.replicas).collect()).collect()
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct History {
    /// The count of the last sample in which it was current.
    keys: Option<u64>,
    times: VecDeque<UnixMs>,
    /// Each node has as many samples as `times` has entries.
    nodes: BTreeMap<Address, VecDeque<Sample>>,
}

impl History {
    pub(crate) fn add(&mut self, at: UnixMs, topology: &Topology) {
        if let Some(KeyCount { count, is_current: true }) = KeyCount::of(topology) {
            self.keys = Some(count);
        }
        self.times.push_back(at);
        self.nodes.retain(|address, _| topology.nodes.contains_key(address));
        for node in topology.nodes.values() {
            let sample = Sample {
                ops: node.live().map_or(0, |facts| if facts.holds_data() { facts.load.ops } else { 0 }),
                lag: topology.lag(&node.address).map(|(bytes, _)| bytes),
            };
            let samples = self.nodes.entry(node.address.clone()).or_default();
            // A node that was found later has empty samples for the time before.
            samples.resize(self.times.len() - 1, Sample::default());
            samples.push_back(sample);
        }
        if self.times.len() > SAMPLES {
            self.times.pop_front();
            for samples in self.nodes.values_mut() {
                samples.pop_front();
            }
        }
    }

    /// In an outage, servers forget their counts when they restart, so an earlier sample knows better.
    pub(crate) fn keys(&self, topology: &Topology) -> Option<KeyCount> {
        match (KeyCount::of(topology), self.keys) {
            (Some(KeyCount { is_current: false, .. }) | None, Some(count)) => {
                Some(KeyCount { count, is_current: false })
            }
            (present, _) => present,
        }
    }

    /// Commands per second of one node, or of all together, oldest first.
    pub(crate) fn ops(&self, node: Option<&Address>) -> Vec<u64> {
        self.series(node, |sample| sample.ops, |all, one| all + one)
    }

    /// The replication lag of one node, or the largest of all, in bytes, oldest first. It is 0 for a node that is no replica.
    pub(crate) fn lag(&self, node: Option<&Address>) -> Vec<u64> {
        self.series(node, |sample| sample.lag.unwrap_or(0), u64::max)
    }

    fn series(&self, node: Option<&Address>, of: fn(&Sample) -> u64, join: fn(u64, u64) -> u64) -> Vec<u64> {
        let mut series = vec![0; self.times.len()];
        let chosen = self.nodes.iter().filter(|(address, _)| node.is_none_or(|node| node == *address));
        for (_, samples) in chosen {
            for (all, sample) in series.iter_mut().zip(samples) {
                *all = join(*all, of(sample));
            }
        }
        series
    }

    pub(crate) fn json(&self) -> Value {
        let mut nodes = json!({});
        for (address, samples) in &self.nodes {
            let (ops, lag): (Vec<_>, Vec<_>) = samples.iter().map(|sample| (sample.ops, sample.lag)).unzip();
            nodes[address.to_string()] = json!({ "ops": ops, "lag": lag });
        }
        json!({ "times": self.times.iter().map(|at| at.0).collect::<Vec<_>>(), "nodes": nodes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_topology::{Node, State};

    #[test]
    fn every_series_is_as_long_as_the_time_and_bounded() {
        let mut history = History::default();
        let mut topology = Topology::default();
        for at in 0..SAMPLES as i64 + 50 {
            if at == 20 {
                let address = Address::parse("h:1").unwrap();
                let node = Node { address: address.clone(), state: State::Unknown, facts: None, is_seed: true };
                topology.nodes.insert(address, node);
            }
            history.add(UnixMs(at), &topology);
        }
        let json = history.json();
        assert_eq!(json["times"].as_array().unwrap().len(), SAMPLES);
        assert_eq!(json["nodes"]["h:1"]["ops"].as_array().unwrap().len(), SAMPLES);
    }
}
