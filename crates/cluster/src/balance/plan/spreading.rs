//! The plan's rules for zones: which replica a shard gets, and how a *crowded* shard is repaired. Such a shard has too many of its
//! copies in one zone (`crate::zones`), although the cluster has enough zones.
//!
//! | repair | first step | second step |
//! | --- | --- | --- |
//! | a spare node is in the right zone | it joins the crowded shard | the surplus replica goes elsewhere, or becomes a spare |
//! | only another shard has such a node | a spare node joins that shard | that node joins the crowded shard |
//! | there is no spare node | the crowded shard lends its surplus replica to the other one | the same |
//!
//! Only the last repair lowers the number of copies, for the time of two syncs. It leaves at least two.
//!
//! **It ends.** No step lowers the spread of a shard with slots, and each repair raises one.

use super::{PlannedNode, Presence, Table};
use crate::balance::change::Change;
use crate::zones::{is_spread, spread};

/// With fewer copies, one zone always has half of them.
const FEWEST_COPIES: usize = 3;

impl Table<'_> {
    /// The nodes of a shard that neither leave nor are lost.
    fn copies_of(&self, lead: usize) -> Vec<usize> {
        let mut copies = self.attached[lead].clone();
        if !self.planned[lead].leaves {
            copies.push(lead);
        }
        copies
    }

    fn zones_of(&self, nodes: &[usize]) -> Vec<&str> {
        nodes.iter().map(|node| &*self.planned[*node].zone).collect()
    }

    fn spread_of(&self, nodes: &[usize]) -> usize {
        spread(&self.zones_of(nodes), 1 + self.wanted)
    }

    /// Whether `node` would raise the spread of these copies.
    fn improves(&self, copies: &[usize], node: usize) -> bool {
        self.spread_of(&with(copies, node)) > self.spread_of(copies)
    }

    /// Whether the other copies have the same spread without `node`.
    fn is_surplus(&self, copies: &[usize], node: usize) -> bool {
        !self.improves(&without(copies, node), node)
    }

    /// Whether a shard with slots needs the zone of this replica.
    pub(super) fn is_missed(&self, node: usize) -> bool {
        let lead = self.lead_of(&self.planned[node]).filter(|lead| self.planned[*lead].slots > 0);
        lead.is_some_and(|lead| !self.is_surplus(&self.copies_of(lead), node))
    }

    /// Whether all copies of a shard work and stay, and are enough.
    fn is_calm(&self, lead: usize) -> bool {
        let them = &self.replicas[lead];
        let are_ready = self.copies_of(lead).iter().all(|node| self.planned[*node].is_ready());
        are_ready && !self.planned[lead].leaves && them.copies == them.attached && them.copies >= self.wanted
    }

    /// The spare node that suits the shard of `lead` best.
    pub(super) fn best_spare(&self, lead: usize) -> Option<usize> {
        let copies = self.copies_of(lead);
        let zones = self.zones_of(&copies);
        // Only a node without a primary can found a shard, and this may be the last one.
        let new = self.newcomer();
        let may_come = |node: &usize| *node != lead && !copies.contains(node) && self.is_spare(*node);
        (0..self.planned.len()).filter(may_come).min_by_key(|node| {
            let entry = &self.planned[*node];
            let neighbours = zones.iter().filter(|zone| **zone == &*entry.zone).count();
            (self.is_missed(*node), neighbours, Some(*node) == new, entry.of.is_some(), entry.id)
        })
    }

    /// The shards that have all their replicas, and could have a better spread. The new one comes last.
    fn crowded_shards(&self, new: Option<usize>) -> Vec<usize> {
        let useful = Vec::from_iter((0..self.planned.len()).filter(|node| self.is_useful(&self.planned[*node])));
        let best_spread = self.spread_of(&useful);
        let is_crowded = |lead: &usize| {
            self.replicas[*lead].attached >= self.wanted && self.spread_of(&self.copies_of(*lead)) < best_spread
        };
        self.lasting_shards().chain(new).filter(is_crowded).collect()
    }

    /// The nodes that no shard misses, one of each zone. Those without a primary are preferred.
    fn spares_by_zone(&self, may_go: impl Fn(usize) -> bool) -> Vec<usize> {
        let is_available = |node: &usize| may_go(*node) && self.is_spare(*node) && !self.is_missed(*node);
        let mut spares = Vec::from_iter((0..self.planned.len()).filter(is_available));
        spares.sort_by_key(|node| (&self.planned[*node].zone, self.planned[*node].of.is_some()));
        spares.dedup_by_key(|node| &self.planned[*node].zone);
        spares
    }

    /// Gives a crowded shard a spare node from a zone that it lacks.
    pub(super) fn separate(&self, new: Option<usize>) -> Option<Change> {
        self.crowded_shards(new).into_iter().find_map(|lead| {
            let copies = self.copies_of(lead);
            let spares = self.spares_by_zone(|node| Some(node) != new && !copies.contains(&node));
            let node = spares.iter().find(|node| self.improves(&copies, **node))?;
            self.attach(*node, lead)
        })
    }

    /// Gives a shard another replica, so that it can spare one that a crowded shard needs.
    pub(super) fn exchange(&self, new: Option<usize>) -> Option<Change> {
        let crowded = self.crowded_shards(new);
        if crowded.is_empty() {
            return None;
        }
        let new_copies = new.map(|new| self.copies_of(new)).unwrap_or_default();
        let is_needed = |node: usize| new_copies.contains(&node) && !self.is_surplus(&new_copies, node);
        // A node that doesn't get the data sets no replica free.
        let spares = self.spares_by_zone(|node| Some(node) != new && !is_needed(node) && self.planned[node].is_synced);
        let by_spare = |lead: &usize| spares.iter().find_map(|node| self.offer(*node, *lead));
        let by_loan = |lead: &usize| self.offer(self.lendable_replica(*lead)?, *lead);
        crowded.iter().find_map(by_spare).or_else(|| crowded.iter().find_map(by_loan))
    }

    /// A replica that a crowded shard can do without until its substitute has the data.
    fn lendable_replica(&self, lead: usize) -> Option<usize> {
        // Otherwise the loan itself would lower the number of replicas that are wanted.
        let is_number_fixed = self.wishes.replicas.is_some();
        // Another shard that lacks a replica would take the substitute.
        let are_all_full = || self.shards().all(|other| self.replicas[other].attached >= self.wanted);
        if !is_number_fixed || 1 + self.wanted < FEWEST_COPIES || !self.is_calm(lead) || !are_all_full() {
            return None;
        }
        let copies = self.copies_of(lead);
        self.attached[lead].iter().copied().find(|node| self.is_movable(*node) && self.is_surplus(&copies, *node))
    }

    fn is_movable(&self, node: usize) -> bool {
        !self.planned[node].lacks_durability
    }

    /// Makes `node` a replica of a shard that then has a surplus replica for the shard of `crowded`.
    fn offer(&self, node: usize, crowded: usize) -> Option<Change> {
        let remaining = without(&self.copies_of(crowded), node);
        let can_give = |giver: &usize| {
            let copies = with(&self.copies_of(*giver), node);
            let is_substitute = |other: &usize| {
                self.is_movable(*other) && self.improves(&remaining, *other) && self.is_surplus(&copies, *other)
            };
            self.attached[*giver].iter().any(is_substitute) && self.is_calm(*giver)
        };
        let is_other = |giver: &usize| *giver != crowded && !self.attached[*giver].contains(&node);
        self.attach(node, self.lasting_shards().filter(is_other).find(can_give)?)
    }

    // ---- more replicas than wanted ----------------------------------------------------------------------

    /// Whether each copy votes, and the wanted ones obey the rule. A further copy must not end that.
    fn is_guarded(&self, copies: &[usize]) -> bool {
        let count = 1 + self.wanted;
        self.wishes.replicas_vote && count >= FEWEST_COPIES && self.spread_of(copies) == count
    }

    /// Whether the shard of `lead` may get an idle node as an additional replica. It may take a second one to restore the rule.
    pub(super) fn may_employ(&self, node: usize, lead: usize) -> bool {
        let copies = self.copies_of(lead);
        if !self.is_guarded(&copies) {
            return !self.would_tie_vote(node);
        }
        let copies = with(&copies, node);
        let mut others = (0..self.planned.len()).filter(|other| *other != node && self.is_idle(*other));
        is_spread(&self.zones_of(&copies)) || others.any(|other| is_spread(&self.zones_of(&with(&copies, other))))
    }

    /// Whether the shard of `lead` breaks the rule only because it has additional replicas.
    pub(super) fn is_lopsided(&self, lead: usize) -> bool {
        let copies = self.copies_of(lead);
        self.is_guarded(&copies) && !is_spread(&self.zones_of(&copies))
    }

    /// Makes a replica a spare again, if its zone has half of its shard's copies.
    pub(super) fn detach(&self) -> Option<Change> {
        let mut lopsided = self.lasting_shards().filter(|lead| self.is_lopsided(*lead) && self.is_calm(*lead));
        let node = lopsided.find_map(|lead| {
            let copies = self.copies_of(lead);
            let has_half = |entry: &PlannedNode| {
                2 * copies.iter().filter(|other| self.planned[**other].zone == entry.zone).count() >= copies.len()
            };
            let may_go = |node: &usize| {
                let entry = &self.planned[*node];
                entry.can_detach && has_half(entry) && self.is_surplus(&copies, *node)
            };
            self.attached[lead].iter().copied().find(may_go)
        })?;
        self.wishes.may_place.then_some(Change::Detach { node: self.planned[node].id })
    }

    /// Whether a node without a vote must not get one, because its zone would then have half of the cluster's voters. Idle nodes of
    /// other zones count, because they will vote, too.
    fn would_tie_vote(&self, node: usize) -> bool {
        let entry = &self.planned[node];
        if !self.wishes.replicas_vote || entry.of.is_some() || entry.zone.is_empty() {
            return false;
        }
        let mut inside = 0;
        let mut outside = Vec::new();
        for (index, peer) in self.planned.iter().enumerate() {
            let has_work = peer.slots > 0 || peer.of.is_some();
            let votes = has_work && !peer.leaves && peer.presence != Presence::Lost;
            if peer.zone == entry.zone {
                inside += usize::from(votes);
            } else if votes || self.is_spare(index) {
                outside.push(&peer.zone);
            }
        }
        // With two zones, one has half of the voters in any case.
        let has_third_zone = outside.iter().any(|zone| *zone != outside[0]);
        has_third_zone && inside + 1 == outside.len()
    }

    /// What the zones lack, in sentences without a full stop.
    pub(super) fn lacks_of_zones(&self) -> Vec<String> {
        let remedy = "Add a node in another zone";
        let mut lacks = Vec::new();
        for lead in self.crowded_shards(None) {
            let copies = self.copies_of(lead);
            let Some(node) = copies.iter().find(|node| self.is_surplus(&copies, **node)) else { continue };
            let id = self.planned[lead].id;
            let zone = &self.planned[*node].zone;
            lacks.push(format!("{id} has too many of its copies in the zone {zone}. {remedy}"));
        }
        for node in (0..self.planned.len()).filter(|node| self.wanted > 0 && self.is_free(*node)) {
            if self.shards > 0 && !self.lasting_shards().any(|lead| self.may_employ(node, lead)) {
                let PlannedNode { id, zone, .. } = &self.planned[node];
                lacks.push(format!("{id} is a spare, because its zone {zone} would have half of the votes. {remedy}"));
            }
        }
        lacks
    }
}

fn with(nodes: &[usize], node: usize) -> Vec<usize> {
    [nodes, &[node]].concat()
}

fn without(nodes: &[usize], node: usize) -> Vec<usize> {
    nodes.iter().copied().filter(|other| *other != node).collect()
}
