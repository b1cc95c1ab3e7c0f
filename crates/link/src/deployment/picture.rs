//! Decides from the answers of all servers which of them are the primaries, and which addresses still matter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use quorate_stdx::Slots;
use quorate_topology::Address;

use super::Facts;
use crate::timing::{PATIENCE, SILENCE_LIMIT};

/// Most addresses that get a thread.
const MAX_ADDRESSES: usize = 2000;

struct Node {
    /// Its last answer, even if it has failed since.
    facts: Option<Arc<Facts>>,
    failure: Option<String>,
    /// When a server last named this address.
    last_mentioned_at: Instant,
}

impl Node {
    fn new() -> Node {
        Node { facts: None, failure: None, last_mentioned_at: Instant::now() }
    }

    fn current_facts(&self) -> Option<&Arc<Facts>> {
        self.facts.as_ref().filter(|facts| self.failure.is_none() && facts.asked_at.elapsed() < SILENCE_LIMIT)
    }
}

pub(super) struct Picture {
    seeds: Vec<Address>,
    nodes: BTreeMap<Address, Node>,
    /// The IDs of the cluster's nodes. Another cluster may get the address of one that is gone.
    member_ids: BTreeSet<String>,
    /// Outside of a cluster: the process that was last taken for the primary.
    chosen_run_id: Option<String>,
}

fn address_line<'a>(addresses: impl IntoIterator<Item = &'a Address>) -> String {
    Vec::from_iter(addresses.into_iter().map(Address::to_string)).join(" ")
}

/// Leaves out each node whose slots another one claims with a higher epoch.
fn primaries_of_cluster(claimants: &[Arc<Facts>]) -> Vec<Arc<Facts>> {
    let epoch = |facts: &Facts| facts.cluster.as_ref()?.myself().map(|myself| myself.epoch);
    let replaces = |new: &Facts, old: &Facts| epoch(new) > epoch(old) && old.slots.are_in(&new.slots);
    let is_replaced = |old: &Facts| !old.slots.is_empty() && claimants.iter().any(|new| replaces(new, old));
    claimants.iter().filter(|facts| facts.cluster.is_some() && !is_replaced(facts)).cloned().collect()
}

impl Picture {
    /// `remembered` is an earlier [`Picture::to_text`]. It counts only for the same seeds.
    pub(super) fn new(seeds: &[Address], remembered: &str) -> Picture {
        let others = match remembered.split_once('\n') {
            Some((old_seeds, others)) if old_seeds == address_line(seeds) => others,
            _ => "",
        };
        let addresses = others.split_whitespace().filter_map(Address::parse).take(MAX_ADDRESSES).chain(seeds.to_vec());
        let nodes = addresses.map(|address| (address, Node::new())).collect();
        Picture { seeds: seeds.to_vec(), nodes, member_ids: BTreeSet::new(), chosen_run_id: None }
    }

    pub(super) fn to_text(&self) -> String {
        format!("{}\n{}\n", address_line(&self.seeds), address_line(self.nodes.keys()))
    }

    pub(super) fn addresses(&self) -> Vec<Address> {
        self.nodes.keys().cloned().collect()
    }

    /// Takes an answer. Returns the addresses that are new.
    pub(super) fn note_answer(&mut self, address: &Address, answer: Result<Facts, String>) -> Vec<Address> {
        let answer = match answer {
            Ok(facts) if self.seeds.contains(address) || self.is_member(&facts) => Ok(Arc::new(facts)),
            Ok(_) => Err(format!("{address} belongs to another deployment")),
            Err(failure) => Err(failure),
        };
        let node = self.nodes.entry(address.clone()).or_insert_with(Node::new);
        node.failure = answer.as_ref().err().cloned();
        let Ok(facts) = answer else { return Vec::new() };
        node.facts = Some(Arc::clone(&facts));
        if let Some(cluster) = &facts.cluster {
            self.member_ids.extend(cluster.members.iter().map(|member| member.id.clone()));
        }
        let mut new_addresses = Vec::new();
        for other in facts.known_addresses.iter().filter(|other| *other != address) {
            if self.nodes.len() < MAX_ADDRESSES && !self.nodes.contains_key(other) {
                self.nodes.insert(other.clone(), Node::new());
                new_addresses.push(other.clone());
            }
            if let Some(node) = self.nodes.get_mut(other) {
                node.last_mentioned_at = facts.asked_at;
            }
        }
        new_addresses
    }

    fn is_member(&self, facts: &Facts) -> bool {
        match facts.cluster.as_ref().and_then(|cluster| cluster.myself()) {
            Some(_) if self.member_ids.is_empty() => facts.registration.is_some() || !facts.has_journal_command,
            Some(myself) => self.member_ids.contains(&myself.id),
            None => self.member_ids.is_empty(),
        }
    }

    /// Forgets an address that a working deployment has not named for a while. Returns whether it stays.
    pub(super) fn retain_if_needed(&mut self, address: &Address) -> bool {
        if self.seeds.contains(address) || self.nodes[address].last_mentioned_at.elapsed() < PATIENCE {
            return true;
        }
        let others = self.primaries().into_iter().filter(|primary| primary.address != *address);
        let served_by_others = others.fold(Slots::none(), |slots, primary| slots.union(&primary.slots));
        if served_by_others != Slots::all() {
            return true;
        }
        self.nodes.remove(address);
        false
    }

    pub(super) fn servers(&self) -> Vec<Arc<Facts>> {
        let mut servers = Vec::from_iter(self.current_facts().filter(|facts| facts.watched.is_none()).cloned());
        // A server may have several addresses. Its newest answer counts.
        servers.sort_by(|left, right| left.run_id.cmp(&right.run_id).then(right.asked_at.cmp(&left.asked_at)));
        servers.dedup_by(|left, right| left.run_id == right.run_id);
        servers
    }

    pub(super) fn primaries(&mut self) -> Vec<Arc<Facts>> {
        let mut claimants = self.servers();
        claimants.retain(|facts| facts.is_primary);
        if !self.member_ids.is_empty() {
            return primaries_of_cluster(&claimants);
        }
        self.choose_primary(claimants).into_iter().collect()
    }

    /// Outside of a cluster, only one of the servers that call themselves a primary counts.
    fn choose_primary(&mut self, mut claimants: Vec<Arc<Facts>>) -> Option<Arc<Facts>> {
        let sentinels = self.current_facts().filter_map(|facts| facts.watched.as_ref());
        if let Some(watched) = sentinels.max_by_key(|watched| watched.epoch) {
            let named = self.nodes.get(&watched.primary).and_then(Node::current_facts);
            claimants.retain(|facts| named.is_some_and(|named| named.run_id == facts.run_id));
        }
        // A primary that waits for the confirmation of Sentinels may be a former one.
        claimants.retain(|facts| facts.info.get("tenure") != Some("held"));
        let best = claimants.into_iter().max_by_key(|facts| {
            let is_chosen = self.chosen_run_id.as_ref() == Some(&facts.run_id);
            let has_replicas = facts.info.number("connected_slaves") > 0;
            let offset = facts.info.number("master_repl_offset");
            (has_replicas, is_chosen, offset)
        })?;
        self.chosen_run_id = Some(best.run_id.clone());
        Some(best)
    }

    /// The error of the first seed, if every address has failed.
    pub(super) fn refusal(&self) -> Option<String> {
        let have_all_failed = self.nodes.values().all(|node| node.failure.is_some());
        if !have_all_failed {
            return None;
        }
        self.nodes[self.seeds.first()?].failure.clone()
    }

    /// The error of a server that may have these slots.
    pub(super) fn failure_for_slots(&self, slots: &Slots) -> Option<String> {
        let may_have = |facts: &Arc<Facts>| facts.is_primary && !facts.slots.intersection(slots).is_empty();
        let mut owners = self.nodes.values().filter(|node| node.facts.as_ref().is_none_or(may_have));
        owners.find_map(|node| node.failure.clone())
    }

    fn current_facts(&self) -> impl Iterator<Item = &Arc<Facts>> {
        self.nodes.values().filter_map(Node::current_facts)
    }
}
