//! Decides from the answers of all servers which of them are the primaries, and which addresses still matter.
//!
//! A cluster or the Sentinels name the primary. Without them, only an *heir* replaces it: a server that was its replica for as long as
//! it was seen to lead, or one that such a server follows. Any other may have taken the writes of a test, so the operator must name it.
//!
//! `A` is an address. `D` is the rest of an answer, which only the driver reads.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use quorate_stdx::{Mono, Offset, ReplId, Slots};
use quorate_topology::Discovery;

use crate::Mark;
use crate::mistake::Mistake;
use crate::timers::{ADDRESS_MEMORY, SIGHTING_LIFE};

/// Most addresses that get a thread.
const MAX_ADDRESSES: usize = 2000;
/// Most replication IDs by which the servers of a deployment are recognized.
const MAX_HISTORIES: usize = 16;

/// The answer of a server or a Sentinel.
pub struct Sighting<A, D> {
    pub asked_at: Mono,
    pub address: A,
    pub run_id: String,
    pub duty: Duty<A>,
    pub history: ReplId,
    pub branches: Vec<Mark>,
    pub offset: Offset,
    pub slots: Slots,
    pub has_replicas: bool,
    /// It waits for the confirmation of Sentinels.
    pub is_held: bool,
    /// It knows our name, or it keeps no names.
    pub may_expect_us: bool,
    pub cluster: Option<Membership>,
    pub known_addresses: Vec<A>,
    pub details: D,
}

#[derive(PartialEq, Eq)]
pub enum Duty<A> {
    Primary,
    LoadingPrimary,
    Replica { primary: Option<A> },
    Sentinel { primary: A, epoch: u64 },
}

pub struct Membership {
    pub node_id: String,
    pub epoch: u64,
    pub member_ids: Vec<String>,
}

impl<A, D> Sighting<A, D> {
    fn is_primary(&self) -> bool {
        matches!(self.duty, Duty::Primary)
    }

    fn is_sentinel(&self) -> bool {
        matches!(self.duty, Duty::Sentinel { .. })
    }

    fn named_primary(&self) -> Option<&A> {
        match &self.duty {
            Duty::Replica { primary } => primary.as_ref(),
            Duty::Sentinel { primary, .. } => Some(primary),
            Duty::Primary | Duty::LoadingPrimary => None,
        }
    }
}

/// The part of a picture that outlasts a restart.
pub struct Remembered<A> {
    pub seeds: Vec<A>,
    pub addresses: Vec<A>,
    pub member_ids: BTreeSet<String>,
    pub chosen_address: Option<A>,
    pub histories: Vec<ReplId>,
}

struct Node<A, D> {
    /// Its last answer, even if it has failed since.
    seen: Option<Arc<Sighting<A, D>>>,
    failure: Option<String>,
    /// The chosen primary is one itself. After a start, so are the addresses that the operator has named.
    is_heir: bool,
}

impl<A, D> Default for Node<A, D> {
    fn default() -> Self {
        Node { seen: None, failure: None, is_heir: false }
    }
}

impl<A, D> Node<A, D> {
    fn fresh_sighting(&self, now: Mono) -> Option<&Arc<Sighting<A, D>>> {
        self.seen.as_ref().filter(|seen| self.failure.is_none() && now.since(seen.asked_at) < SIGHTING_LIFE)
    }
}

pub struct Picture<A, D> {
    seeds: Vec<A>,
    nodes: Discovery<A, Node<A, D>>,
    /// The IDs of the cluster's nodes. Another cluster may get the address of one that is gone.
    member_ids: BTreeSet<String>,
    /// Outside of a cluster: the process that was last taken for the primary.
    chosen_run_id: Option<String>,
    chosen_address: Option<A>,
    /// The replication IDs of the chosen primaries, the oldest first.
    histories: Vec<ReplId>,
    /// Primaries that don't continue a journal. They count only while no other server claims their slots.
    doubted_run_ids: BTreeSet<String>,
}

/// Leaves out each node whose slots another one claims with a higher epoch.
fn primaries_of_cluster<A, D>(claimants: &[Arc<Sighting<A, D>>]) -> Vec<Arc<Sighting<A, D>>> {
    let epoch = |seen: &Sighting<A, D>| seen.cluster.as_ref().map(|cluster| cluster.epoch);
    let replaces = |new: &Sighting<A, D>, old: &Sighting<A, D>| {
        epoch(new) > epoch(old) && old.slots.are_in(&new.slots) && !Mistake::AnyEpoch.is_planted()
    };
    let is_replaced = |old: &Sighting<A, D>| !old.slots.is_empty() && claimants.iter().any(|new| replaces(new, old));
    claimants.iter().filter(|seen| seen.cluster.is_some() && !is_replaced(seen)).cloned().collect()
}

impl<A: Ord + Clone + Display, D> Picture<A, D> {
    pub fn new(now: Mono, remembered: Remembered<A>) -> Self {
        let Remembered { seeds, addresses, member_ids, chosen_address, histories } = remembered;
        let addresses = addresses.into_iter().take(MAX_ADDRESSES).chain(seeds.clone());
        let mut nodes = Discovery::<A, Node<A, D>>::with_limit(MAX_ADDRESSES);
        for address in addresses {
            let is_heir = seeds.contains(&address) || chosen_address.as_ref() == Some(&address);
            nodes.keep(now, &address).is_heir = is_heir;
        }
        Picture {
            seeds,
            nodes,
            member_ids,
            chosen_run_id: None,
            chosen_address,
            histories,
            doubted_run_ids: BTreeSet::new(),
        }
    }

    pub fn remembered(&self) -> Remembered<A> {
        Remembered {
            seeds: self.seeds.clone(),
            addresses: self.addresses(),
            member_ids: self.member_ids.clone(),
            chosen_address: self.chosen_address.clone(),
            histories: self.histories.clone(),
        }
    }

    pub fn knows_cluster(&self) -> bool {
        !self.member_ids.is_empty()
    }

    /// Also counts those that no longer answer.
    pub fn knows_sentinel(&self) -> bool {
        self.nodes.values().any(|node| node.seen.as_ref().is_some_and(|seen| seen.is_sentinel()))
    }

    pub fn set_doubted(&mut self, run_id: &str, is_doubted: bool) {
        if is_doubted && !Mistake::NoDoubt.is_planted() {
            self.doubted_run_ids.insert(run_id.to_owned());
        } else {
            self.doubted_run_ids.remove(run_id);
        }
    }

    pub fn addresses(&self) -> Vec<A> {
        self.nodes.iter().map(|(address, _)| address.clone()).collect()
    }

    /// Adds or keeps an address that no server names. Returns whether it is new.
    pub fn mention(&mut self, now: Mono, address: &A) -> bool {
        !self.nodes.follow(now, [address.clone()]).is_empty()
    }

    /// The fresh answer at an address, if it comes from a member of the deployment.
    pub fn answer_of(&self, now: Mono, address: &A) -> Option<&Arc<Sighting<A, D>>> {
        self.nodes.get(address)?.fresh_sighting(now)
    }

    /// Takes an answer. Returns the addresses that are new.
    pub fn note_answer(&mut self, now: Mono, address: &A, answer: Result<Sighting<A, D>, String>) -> Vec<A> {
        let answer = match answer {
            Ok(seen) if self.is_member(now, address, &seen) || Mistake::AnyMember.is_planted() => Ok(Arc::new(seen)),
            Ok(_) => Err(format!("{address} belongs to another deployment")),
            Err(failure) => Err(failure),
        };
        let node = match self.nodes.get_mut(address) {
            Some(node) => node,
            None => self.nodes.keep(now, address),
        };
        node.failure = answer.as_ref().err().cloned();
        let Ok(seen) = answer else { return Vec::new() };
        node.seen = Some(Arc::clone(&seen));
        self.update_heirs(&seen);
        if !seen.is_primary() {
            self.doubted_run_ids.remove(&seen.run_id);
        }
        if seen.cluster.is_none() {
            self.member_ids.clear();
        }
        if let Some(cluster) = &seen.cluster {
            self.member_ids.extend(cluster.member_ids.iter().cloned());
        }
        self.nodes.follow(seen.asked_at, seen.known_addresses.iter().filter(|other| *other != address).cloned())
    }

    /// Takes the newest answer.
    fn update_heirs(&mut self, newest: &Sighting<A, D>) {
        let still_leads = self.chosen_run_id.as_ref() == Some(&newest.run_id) && self.leads(newest);
        for (_, node) in self.nodes.iter_mut() {
            let Some(seen) = &node.seen else { continue };
            let has_same_past = |end: &Mark| newest.branches.iter().any(|other| other.history == end.history);
            if matches!(seen.duty, Duty::Replica { .. }) {
                node.is_heir |= self.histories.last() == Some(&seen.history);
            } else if still_leads && seen.asked_at <= newest.asked_at && seen.branches.iter().any(has_same_past) {
                node.is_heir = seen.run_id == newest.run_id;
            }
        }
    }

    fn leads(&self, seen: &Sighting<A, D>) -> bool {
        seen.is_primary() && !seen.is_held && !self.doubted_run_ids.contains(&seen.run_id)
    }

    fn is_chosen(&self, seen: &Sighting<A, D>) -> bool {
        match &self.chosen_run_id {
            Some(run_id) => *run_id == seen.run_id,
            None => self.chosen_address.as_ref() == Some(&seen.address),
        }
    }

    /// Whether a server that nobody names may be the primary.
    fn may_lead(&self, now: Mono, claimant: &Sighting<A, D>) -> bool {
        let Some(chosen_address) = &self.chosen_address else { return true };
        if *chosen_address == claimant.address || self.is_chosen(claimant) || Mistake::AnyHeir.is_planted() {
            return true;
        }
        let is_unasked =
            self.nodes.get(chosen_address).is_some_and(|node| node.seen.is_none() && node.failure.is_none());
        let is_vacant = !is_unasked && !self.fresh_sightings(now).any(|seen| self.is_chosen(seen) && self.leads(seen));
        let mut heirs = self.nodes.values().filter(|node| node.is_heir).filter_map(|node| node.fresh_sighting(now));
        heirs.any(|heir| match &heir.duty {
            Duty::Replica { primary } => {
                primary.as_ref() == Some(&claimant.address) || heir.history == claimant.history
            }
            _ => is_vacant && heir.run_id == claimant.run_id,
        })
    }

    /// Another deployment may get any address that was ours.
    fn is_member(&self, now: Mono, address: &A, seen: &Sighting<A, D>) -> bool {
        let is_seed = self.seeds.contains(address);
        if !self.member_ids.is_empty() {
            let is_known = seen.cluster.as_ref().is_some_and(|cluster| self.member_ids.contains(&cluster.node_id));
            return is_known || (is_seed && self.is_cluster_gone(address));
        }
        if seen.cluster.is_some() {
            let has_known_other = !self.histories.is_empty();
            return is_seed || (!has_known_other && seen.may_expect_us);
        }
        let have_seeds_failed = self.seeds.iter().all(|seed| self.failure_of(seed).is_some());
        self.is_recognized(address, seen)
            || self.is_vouched_for(now, address, seen)
            || (self.histories.is_empty() && have_seeds_failed)
    }

    /// Whether all addresses but this one were tried, and none has a primary with slots.
    fn is_cluster_gone(&self, address: &A) -> bool {
        let may_serve =
            |node: &Node<A, D>| node.failure.is_none() && node.seen.as_ref().is_none_or(|seen| !seen.slots.is_empty());
        !self.nodes.iter().any(|(other, node)| other != address && may_serve(node))
    }

    /// Outside of a cluster: whether a server needs no other one to vouch for it.
    fn is_recognized(&self, address: &A, seen: &Sighting<A, D>) -> bool {
        let is_expected = self.seeds.contains(address) || self.chosen_address.as_ref() == Some(address);
        is_expected || seen.is_sentinel() || seen.branches.iter().any(|end| self.histories.contains(&end.history))
    }

    /// Whether a recognized server has its history, or names it in its present role.
    fn is_vouched_for(&self, now: Mono, address: &A, seen: &Sighting<A, D>) -> bool {
        self.nodes.iter().any(|(at, node)| {
            let Some(other) = node.fresh_sighting(now).filter(|other| self.is_recognized(at, other)) else {
                return false;
            };
            let is_its_replica = matches!(seen.duty, Duty::Replica { .. }) && other.known_addresses.contains(address);
            other.named_primary() == Some(address) || is_its_replica || other.history == seen.history
        })
    }

    /// Forgets an address that a working deployment has not named for a while. Returns whether it stays.
    pub fn retain_if_needed(&mut self, now: Mono, address: &A) -> bool {
        if self.seeds.contains(address) || self.nodes.was_named_within(now, address, ADDRESS_MEMORY) {
            return true;
        }
        let others = self.primaries(now).into_iter().filter(|primary| primary.address != *address);
        let served_by_others = others.fold(Slots::none(), |slots, primary| slots.union(&primary.slots));
        if served_by_others != Slots::all() {
            return true;
        }
        self.nodes.forget(address);
        false
    }

    pub fn servers(&self, now: Mono) -> Vec<Arc<Sighting<A, D>>> {
        let mut servers = Vec::from_iter(self.fresh_sightings(now).filter(|seen| !seen.is_sentinel()).cloned());
        // A server may have several addresses. Its newest answer counts.
        servers.sort_by(|left, right| left.run_id.cmp(&right.run_id).then(right.asked_at.cmp(&left.asked_at)));
        servers.dedup_by(|left, right| left.run_id == right.run_id);
        servers
    }

    pub fn primaries(&mut self, now: Mono) -> Vec<Arc<Sighting<A, D>>> {
        let mut claimants = self.servers(now);
        claimants.retain(|seen| seen.is_primary());
        let is_trusted = |seen: &Sighting<A, D>| !self.doubted_run_ids.contains(&seen.run_id);
        let trusted_slots: Slots = claimants.iter().filter(|seen| is_trusted(seen)).map(|seen| &seen.slots).sum();
        claimants.retain(|seen| is_trusted(seen) || seen.slots.intersection(&trusted_slots).is_empty());
        if !self.member_ids.is_empty() {
            return primaries_of_cluster(&claimants);
        }
        self.choose_primary(now, claimants).into_iter().collect()
    }

    /// Outside of a cluster, only one of the servers that call themselves a primary counts.
    fn choose_primary(&mut self, now: Mono, mut claimants: Vec<Arc<Sighting<A, D>>>) -> Option<Arc<Sighting<A, D>>> {
        let votes = self.fresh_sightings(now).filter_map(|seen| match &seen.duty {
            Duty::Sentinel { primary, epoch } => Some((epoch, primary)),
            _ => None,
        });
        if let Some((_, primary)) = votes.max_by_key(|(epoch, _)| **epoch) {
            let named = self.nodes.get(primary).and_then(|node| node.fresh_sighting(now));
            claimants.retain(|seen| named.is_some_and(|named| named.run_id == seen.run_id));
        } else {
            claimants.retain(|seen| self.may_lead(now, seen));
        }
        // A primary that waits for the confirmation of Sentinels may be a former one.
        claimants.retain(|seen| !seen.is_held);
        let is_continued = |seen: &Sighting<A, D>| {
            let end = Mark { history: seen.history, offset: seen.offset };
            let rivals = claimants.iter().filter(|rival| rival.run_id != seen.run_id);
            rivals.flat_map(|rival| &rival.branches).any(|branch| branch.includes(end))
        };
        // Where the order names no winner, the offset decides, as in Redis.
        let best = claimants
            .iter()
            .cloned()
            .max_by_key(|seen| (seen.has_replicas, self.is_chosen(seen), !is_continued(seen), seen.offset))?;
        // No server names a primary without replicas. A stranger may replace it for a moment, and it must still be known then.
        if self.nodes.get(&best.address).is_some() && !Mistake::ForgottenPrimary.is_planted() {
            self.nodes.keep(now, &best.address).is_heir = true;
        }
        self.chosen_run_id = Some(best.run_id.clone());
        self.chosen_address = Some(best.address.clone());
        self.histories.retain(|history| *history != best.history);
        self.histories.push(best.history);
        if self.histories.len() > MAX_HISTORIES {
            self.histories.remove(0);
        }
        Some(best)
    }

    /// The error of the first seed, if every address has failed.
    pub fn refusal(&self) -> Option<String> {
        let have_all_failed = self.nodes.values().all(|node| node.failure.is_some());
        if !have_all_failed {
            return None;
        }
        self.failure_of(self.seeds.first()?).cloned()
    }

    fn failure_of(&self, address: &A) -> Option<&String> {
        self.nodes.get(address)?.failure.as_ref()
    }

    /// The error of a server that may have these slots.
    pub fn failure_for_slots(&self, slots: &Slots) -> Option<String> {
        let may_have = |seen: &Arc<Sighting<A, D>>| seen.is_primary() && !seen.slots.intersection(slots).is_empty();
        let mut owners = self.nodes.values().filter(|node| node.seen.as_ref().is_none_or(may_have));
        let failure = owners.find_map(|node| node.failure.clone())?;
        let is_in_doubt = |node: &Node<A, D>| {
            !node.is_heir && node.failure.is_none() && node.seen.as_ref().is_some_and(|seen| seen.is_primary())
        };
        match self.nodes.iter().find(|(_, node)| !self.knows_cluster() && is_in_doubt(node)) {
            Some((address, _)) => {
                Some(format!("{failure}. If {address} has replaced it, restart this command with that address"))
            }
            None => Some(failure),
        }
    }

    fn fresh_sightings(&self, now: Mono) -> impl Iterator<Item = &Arc<Sighting<A, D>>> {
        self.nodes.values().filter_map(move |node| node.fresh_sighting(now))
    }
}
