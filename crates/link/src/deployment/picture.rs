//! Decides from the answers of all servers which of them are the primaries, and which addresses still matter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use quorate_stdx::{ReplId, Slots};
use quorate_topology::Address;

use super::Facts;
use crate::timing::{PATIENCE, SILENCE_LIMIT};

/// Most addresses that get a thread.
const MAX_ADDRESSES: usize = 2000;
/// Most replication IDs by which the servers of a deployment are recognized.
const MAX_HISTORIES: usize = 16;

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
    chosen_address: Option<Address>,
    /// The replication IDs of the chosen primaries, the oldest first.
    histories: Vec<ReplId>,
    /// Primaries that don't continue a journal. They count only while no other server claims their slots.
    doubted_run_ids: BTreeSet<String>,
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
        let mut lines = Vec::from_iter(remembered.lines());
        if lines.first() != Some(&address_line(seeds).as_str()) {
            lines.clear();
        }
        let words = |line: usize| lines.get(line).copied().unwrap_or_default().split_whitespace().take(MAX_ADDRESSES);
        let addresses = words(1).filter_map(Address::parse).chain(seeds.to_vec());
        Picture {
            seeds: seeds.to_vec(),
            nodes: addresses.map(|address| (address, Node::new())).collect(),
            member_ids: words(2).map(str::to_owned).collect(),
            chosen_run_id: None,
            chosen_address: words(3).find_map(Address::parse),
            histories: words(4).filter_map(|id| ReplId::parse(id.as_bytes())).collect(),
            doubted_run_ids: BTreeSet::new(),
        }
    }

    /// Whether a file may be an earlier [`Picture::to_text`].
    pub(super) fn is_text(text: &str) -> bool {
        let is_ours = |word: &str| Address::parse(word).is_some() || ReplId::parse(word.as_bytes()).is_some();
        text.split_whitespace().all(is_ours)
    }

    pub(super) fn to_text(&self) -> String {
        let lines = [
            address_line(&self.seeds),
            address_line(self.nodes.keys()),
            Vec::from_iter(self.member_ids.iter().map(String::as_str)).join(" "),
            address_line(&self.chosen_address),
            Vec::from_iter(self.histories.iter().map(ReplId::as_str)).join(" "),
        ];
        lines.join("\n") + "\n"
    }

    pub(super) fn knows_cluster(&self) -> bool {
        !self.member_ids.is_empty()
    }

    pub(super) fn set_doubted(&mut self, run_id: &str, is_doubted: bool) {
        if is_doubted {
            self.doubted_run_ids.insert(run_id.to_owned());
        } else {
            self.doubted_run_ids.remove(run_id);
        }
    }

    pub(super) fn addresses(&self) -> Vec<Address> {
        self.nodes.keys().cloned().collect()
    }

    /// Takes an answer. Returns the addresses that are new.
    pub(super) fn note_answer(&mut self, address: &Address, answer: Result<Facts, String>) -> Vec<Address> {
        let answer = match answer {
            Ok(facts) if self.is_member(address, &facts) => Ok(Arc::new(facts)),
            Ok(_) => Err(format!("{address} belongs to another deployment")),
            Err(failure) => Err(failure),
        };
        let node = self.nodes.entry(address.clone()).or_insert_with(Node::new);
        node.failure = answer.as_ref().err().cloned();
        let Ok(facts) = answer else { return Vec::new() };
        node.facts = Some(Arc::clone(&facts));
        if !facts.is_primary {
            self.doubted_run_ids.remove(&facts.run_id);
        }
        if facts.cluster.is_none() {
            self.member_ids.clear();
        }
        if let Some(cluster) = &facts.cluster {
            let members = cluster.members.iter().filter(|member| !member.has("handshake"));
            self.member_ids.extend(members.map(|member| member.id.clone()));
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

    /// Another deployment may get any address that was ours.
    fn is_member(&self, address: &Address, facts: &Facts) -> bool {
        let is_seed = self.seeds.contains(address);
        if !self.member_ids.is_empty() {
            let is_known = facts.node_id().is_some_and(|id| self.member_ids.contains(id));
            return is_known || (is_seed && self.is_cluster_gone(address));
        }
        if facts.cluster.is_some() {
            let has_known_other = !self.histories.is_empty();
            return is_seed || (!has_known_other && (facts.registration.is_some() || !facts.has_journal_command));
        }
        let have_seeds_failed = self.seeds.iter().all(|seed| self.nodes[seed].failure.is_some());
        self.is_recognized(address, facts)
            || self.is_vouched_for(address, facts)
            || (self.histories.is_empty() && have_seeds_failed)
    }

    /// Whether all addresses but this one were tried, and none has a primary with slots.
    fn is_cluster_gone(&self, address: &Address) -> bool {
        let may_serve =
            |node: &Node| node.failure.is_none() && node.facts.as_ref().is_none_or(|facts| !facts.slots.is_empty());
        !self.nodes.iter().any(|(other, node)| other != address && may_serve(node))
    }

    /// Outside of a cluster: whether a server needs no other one to vouch for it.
    fn is_recognized(&self, address: &Address, facts: &Facts) -> bool {
        let is_expected = self.seeds.contains(address) || self.chosen_address.as_ref() == Some(address);
        is_expected || facts.watched.is_some() || facts.branches.iter().any(|end| self.histories.contains(&end.history))
    }

    /// Whether a recognized server has its history, or names it in its present role.
    fn is_vouched_for(&self, address: &Address, facts: &Facts) -> bool {
        self.nodes.iter().any(|(at, node)| {
            let Some(other) = node.current_facts().filter(|other| self.is_recognized(at, other)) else { return false };
            let primary = other.watched.as_ref().map(|watched| watched.primary.clone()).or(other.info.primary());
            let is_its_replica = !facts.info.is_primary() && other.known_addresses.contains(address);
            primary.as_ref() == Some(address) || is_its_replica || other.history() == facts.history()
        })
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
        let is_trusted = |facts: &Facts| !self.doubted_run_ids.contains(&facts.run_id);
        let trusted_slots: Slots = claimants.iter().filter(|facts| is_trusted(facts)).map(|facts| &facts.slots).sum();
        claimants.retain(|facts| is_trusted(facts) || facts.slots.intersection(&trusted_slots).is_empty());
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
        self.chosen_address = Some(best.address.clone());
        if !self.histories.contains(&best.history()) {
            self.histories.push(best.history());
        }
        if self.histories.len() > MAX_HISTORIES {
            self.histories.remove(0);
        }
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
