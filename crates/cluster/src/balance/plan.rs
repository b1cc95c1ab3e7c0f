//! The plan: which change the cluster needs next. It is a pure function of the state of all nodes.
//!
//! A *shard* is a primary with slots, together with its replicas. The first rule that finds something to do decides:
//!
//! 1. Forget nodes that have left.
//! 2. Give a replica to a shard that lacks one: from the nodes without work, or from a shard with more replicas than it needs.
//! 3. Empty a node that leaves. A replica takes over from it. If the cluster has no replicas, or the other nodes are too few for as
//!    many shards, its slots move.
//! 4. Spread the copies of each shard over the zones (`spreading.rs`).
//! 5. Found a new shard if there are enough nodes. Its replicas come first, so that its slots never have fewer copies than before.
//! 6. Make other nodes without work additional replicas. A node stays or becomes a spare if its zone would have half of the votes.
//! 7. Bring the slots of a group, which requests use together, to the primary with its largest share.
//! 8. Move slots outside of groups from the primary with the greatest weight to the one with the smallest.
//!
//! Slots move only to a primary with room for their keys. A shard is emptied only if the others have room for all of it.
//!
//! **It ends.** No rule undoes what an earlier one has done. Rules 2 and 5 only take replicas that no shard misses. A new shard gets
//! replicas only once there are enough for it. Each change of rule 7 leaves a group with one share less. Rule 8 moves at most the
//! difference from the average, so the sum of the squared weights falls.

mod spreading;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::affinity::{LARGE, Share};
use super::change::{Amount, Change, Measure};
use crate::NodeId;

/// With fewer shards, the loss of one primary leaves no majority. So a cluster with replicas keeps this many, unless they vote.
const FEWEST_SHARDS: usize = 3;
/// Most changes of an outlook.
const LONGEST_OUTLOOK: usize = 12;
/// The whole of [`Wishes::pace`].
pub(super) const WHOLE: u64 = 1024;

/// A node as the planner sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct PlannedNode {
    pub(crate) id: NodeId,
    /// Its primary; `None` for a primary.
    pub(crate) of: Option<NodeId>,
    /// Number of slots.
    pub(crate) slots: u64,
    /// The weight of its slots in the plan's measure; each slot adds at least 1.
    pub(crate) weight: u64,
    /// The weight of its lightest slot outside of groups; 0 if it has no slots, and the greatest number if all are in groups.
    pub(crate) lightest: u64,
    /// Bytes of its dataset.
    pub(crate) bytes: u64,
    /// Bytes that it can take in addition; the greatest number if there is no limit.
    pub(crate) room: u64,
    pub(crate) presence: Presence,
    /// It answers the coordinator. Redis and Valkey nodes don't, and neither do nodes with `cluster-balance no`.
    pub(crate) takes_part: bool,
    /// It has answered for long enough to get work.
    pub(crate) is_settled: bool,
    /// For a replica: it has all data of its primary.
    pub(crate) is_synced: bool,
    /// It holds no keys, and could serve slots at once.
    pub(crate) is_empty: bool,
    /// It moves slots by an order that did not come from the coordinator.
    pub(crate) is_busy: bool,
    /// It has announced its departure.
    pub(crate) leaves: bool,
    /// A majority has not reached it for some seconds, and it does not answer the coordinator.
    pub(crate) is_gone: bool,
    /// See [`crate::Cluster::zones`].
    pub(crate) zone: Arc<str>,
    /// It understands [`Change::Detach`].
    pub(crate) can_detach: bool,
    /// It has no `sync-replication`, although a primary has. Keys would lose their promise there.
    pub(crate) lacks_durability: bool,
    /// Its parts of the groups of slots.
    pub(crate) shares: Vec<Share>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Presence {
    #[default]
    Up,
    /// It does not answer, but may return soon.
    Away,
    /// Another node should do its work.
    Lost,
}

/// The settings and limits that the plan follows.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wishes {
    pub(crate) measure: Measure,
    /// Replicas of each primary. If `None`, as many as the primary with the fewest has, but at least one if any has one.
    pub(crate) replicas: Option<usize>,
    /// See [`BalanceSettings::fewest_shards`](super::BalanceSettings::fewest_shards).
    pub(crate) fewest_shards: Option<usize>,
    /// All nodes with work vote in failovers, and no witness does.
    pub(crate) replicas_vote: bool,
    /// The part of an average shard that may move at a time, of [`WHOLE`].
    pub(crate) pace: u64,
    pub(crate) may_move: bool,
    pub(crate) may_place: bool,
    #[cfg(test)]
    pub(crate) planted: Option<super::Planted>,
}

impl PlannedNode {
    /// Whether it is the primary of a shard that the balancer may change.
    fn is_shard(&self) -> bool {
        self.of.is_none() && self.slots > 0 && self.takes_part
    }

    /// Whether it may get or lose work now.
    fn is_ready(&self) -> bool {
        self.presence == Presence::Up && self.takes_part && self.is_settled
    }

    /// Whether it is a replica with all data.
    pub(super) fn is_copy(&self) -> bool {
        self.of.is_some() && self.presence == Presence::Up && self.is_synced
    }
}

/// The replicas of a primary.
#[derive(Debug, Clone, Copy, Default)]
struct Replicas {
    /// All, also those that leave or are down.
    known: usize,
    /// Those that don't leave.
    staying: usize,
    /// Those that neither leave nor are lost.
    attached: usize,
    /// Those that are not lost, also leaving ones.
    present: usize,
    /// Those with all data, also leaving ones.
    all_copies: usize,
    /// Those with all data that don't leave.
    copies: usize,
}

/// The nodes with the facts that several rules need.
pub(crate) struct Table<'s> {
    /// In the order of their IDs.
    planned: &'s [PlannedNode],
    wishes: &'s Wishes,
    /// The replicas of each node, by index.
    replicas: Vec<Replicas>,
    /// The indexes of those that neither leave nor are lost.
    attached: Vec<Vec<usize>>,
    /// Number of replicas that each primary should have.
    pub(super) wanted: usize,
    /// Number of shards.
    shards: usize,
    /// Number of shards that the staying nodes and the slots are enough for.
    possible: usize,
    /// Number of shards that the staying nodes are enough for, without those that are away.
    possible_now: usize,
}

fn place(planned: &[PlannedNode], id: NodeId) -> Option<usize> {
    planned.binary_search_by_key(&id, |entry| entry.id).ok()
}

impl<'s> Table<'s> {
    pub(crate) fn new(planned: &'s [PlannedNode], wishes: &'s Wishes) -> Table<'s> {
        let mut replicas = vec![Replicas::default(); planned.len()];
        let mut attached = vec![Vec::new(); planned.len()];
        for (node, entry) in planned.iter().enumerate() {
            let Some(lead) = entry.of.and_then(|of| place(planned, of)) else { continue };
            let them = &mut replicas[lead];
            let is_copy = entry.is_copy();
            them.known += 1;
            them.present += usize::from(entry.presence != Presence::Lost);
            them.all_copies += usize::from(is_copy);
            if !entry.leaves {
                let is_attached = entry.presence != Presence::Lost;
                them.staying += 1;
                them.attached += usize::from(is_attached);
                them.copies += usize::from(is_copy);
                if is_attached {
                    attached[lead].push(node);
                }
            }
        }
        let mut table =
            Table { planned, wishes, replicas, attached, wanted: 0, shards: 0, possible: 0, possible_now: 0 };
        table.shards = table.shards().count();
        table.wanted = wishes.replicas.unwrap_or_else(|| table.usual_replicas());
        let useful = || planned.iter().filter(|entry| table.is_useful(entry));
        let all = useful().count();
        let ready = useful().filter(|entry| entry.is_ready()).count();
        // Each shard needs a slot.
        let slots: u64 = table.shards().map(|lead| planned[lead].slots).sum();
        table.possible = (all / (1 + table.wanted)).min(slots as usize);
        table.possible_now = ready / (1 + table.wanted);
        table
    }

    /// The index of a replica's primary.
    fn lead_of(&self, entry: &PlannedNode) -> Option<usize> {
        place(self.planned, entry.of?)
    }

    /// Whether a node that stays is a part of a shard, or can become one.
    fn is_useful(&self, entry: &PlannedNode) -> bool {
        let can_serve = match self.lead_of(entry) {
            // The balancer does not touch the replicas of a primary that takes no part.
            Some(lead) => self.planned[lead].takes_part || self.planned[lead].slots == 0,
            None => entry.slots > 0 || entry.is_empty,
        };
        can_serve
            && entry.takes_part
            && (entry.slots > 0 || !entry.lacks_durability)
            && !entry.leaves
            && entry.presence != Presence::Lost
    }

    /// The number of replicas that the shards have now. A node that leaves changes it neither by itself nor by its replacement: it
    /// still counts, but no more replicas are wanted than the staying ones are enough for.
    fn usual_replicas(&self) -> usize {
        let replicas = || self.shards().map(|lead| self.replicas[lead]);
        let fewest = replicas().map(|them| them.known).min().unwrap_or(0);
        let staying: usize = replicas().map(|them| them.staying).sum();
        let lasting = self.lasting_shards().count();
        let shards = if lasting > 0 { lasting } else { self.shards.max(1) };
        // Rounded, because a replacement may not have come yet.
        let most = (2 * staying + shards - 1) / (2 * shards);
        fewest.min(most.max(1)).max(usize::from(staying > 0))
    }

    fn shards(&self) -> impl Iterator<Item = usize> {
        (0..self.planned.len()).filter(move |place| self.planned[*place].is_shard())
    }

    fn lasting_shards(&self) -> impl Iterator<Item = usize> {
        self.shards().filter(move |lead| !self.planned[*lead].leaves)
    }

    /// The next change, if the cluster needs one.
    pub(crate) fn next_change(&self) -> Option<Change> {
        if self.hindrance().is_some() {
            return None;
        }
        let dissolved = self.dissolved();
        let new = self.newcomer();
        self.forget()
            .or_else(|| self.replace(dissolved))
            .or_else(|| self.relieve(dissolved))
            .or_else(|| self.separate(new))
            .or_else(|| self.fill(new?))
            .or_else(|| self.exchange(new).filter(|_| dissolved.is_none()))
            .or_else(|| match new {
                Some(new) => self.found(new),
                None => self.free_founder().or_else(|| self.employ()).or_else(|| self.detach()),
            })
            .or_else(|| self.join(dissolved))
            .or_else(|| self.level())
    }

    /// Why no change may begin now.
    pub(crate) fn hindrance(&self) -> Option<String> {
        if let Some(lead) = self.shards().find(|lead| !self.planned[*lead].is_ready()) {
            return Some(format!("{} does not answer, or not for long yet", self.planned[lead].id));
        }
        let busy = self.planned.iter().find(|entry| entry.is_busy)?;
        Some(format!("slots of {} are being moved by another order", busy.id))
    }

    /// Whether a node answers, but not for long yet. The plan may have work for it in a moment.
    pub(crate) fn has_settling_node(&self) -> bool {
        self.planned.iter().any(|entry| entry.presence == Presence::Up && entry.takes_part && !entry.is_settled)
    }

    fn forget(&self) -> Option<Change> {
        let is_gone = |id: &NodeId| place(self.planned, *id).is_some_and(|node| self.planned[node].is_gone);
        self.released().find(is_gone).map(|node| Change::Forget { node })
    }

    // ---- replicas ---------------------------------------------------------------------------------------

    /// Whether a node can get other work without harm.
    fn is_spare(&self, node: usize) -> bool {
        let entry = &self.planned[node];
        if !entry.is_ready() || entry.leaves || entry.lacks_durability {
            return false;
        }
        let Some(of) = entry.of else { return entry.slots == 0 && entry.is_empty };
        let Some(lead) = place(self.planned, of) else { return false };
        if self.planned[lead].slots == 0 {
            return true;
        }
        let left = self.replicas[lead].copies - usize::from(entry.is_copy());
        #[cfg(test)]
        let left = left + usize::from(self.wishes.planted == Some(super::Planted::TakesLastReplica));
        // One that leaves needs a successor.
        let needed = self.wanted.max(usize::from(self.planned[lead].leaves));
        self.planned[lead].takes_part && left >= needed
    }

    /// Whether a node can become the primary of a new shard.
    fn is_free(&self, node: usize) -> bool {
        self.planned[node].of.is_none() && self.is_spare(node)
    }

    /// Makes the best node that can be spared a replica of `lead`.
    fn follow(&self, lead: usize) -> Option<Change> {
        self.attach(self.best_spare(lead)?, lead)
    }

    fn attach(&self, node: usize, lead: usize) -> Option<Change> {
        self.wishes.may_place.then_some(Change::Follow { node: self.planned[node].id, of: self.planned[lead].id })
    }

    fn replace(&self, dissolved: Option<usize>) -> Option<Change> {
        let lacks = |lead: &usize| Some(*lead) != dissolved && self.replicas[*lead].attached < self.wanted;
        let lead = self.shards().filter(lacks).min_by_key(|lead| self.replicas[*lead].attached)?;
        self.follow(lead)
    }

    /// Whether a node can get work, and has none.
    fn is_idle(&self, node: usize) -> bool {
        let copies_slots = self.lead_of(&self.planned[node]).is_some_and(|lead| self.planned[lead].slots > 0);
        !copies_slots && self.is_spare(node)
    }

    /// Gives work to a node that has none.
    fn employ(&self) -> Option<Change> {
        let mut idle = (0..self.planned.len()).filter(|node| self.wanted > 0 && self.is_idle(*node));
        idle.find_map(|node| {
            let lead = self.lasting_shards().filter(|lead| self.may_employ(node, *lead)).min_by_key(|lead| {
                let them = &self.replicas[*lead];
                // A replica that is away may not return.
                (!self.is_lopsided(*lead), them.attached, them.copies, self.planned[*lead].id)
            })?;
            self.attach(node, lead)
        })
    }

    // ---- slots ------------------------------------------------------------------------------------------

    /// The shard whose slots must move to the others, because a node leaves and the rest is too small for all shards.
    fn dissolved(&self) -> Option<usize> {
        let kept = self.wishes.fewest_shards.map_or(FEWEST_SHARDS, |fewest| fewest.clamp(1, FEWEST_SHARDS));
        let fewest = if self.wanted > 0 { self.shards.min(kept) } else { 1 };
        if self.shards <= self.possible.max(fewest) {
            return None;
        }
        // A shard that is being emptied gets lighter, so it is chosen again.
        let leaving = self.shards().filter(|lead| self.planned[*lead].leaves).min_by_key(|lead| self.size(*lead));
        if leaving.is_some() || (0..self.planned.len()).any(|node| self.is_spare(node)) {
            return leaving;
        }
        let is_left_alone = |lead: &usize| {
            let them = &self.replicas[*lead];
            them.known > them.staying && them.attached < self.wanted
        };
        self.shards().filter(is_left_alone).min_by_key(|lead| self.size(*lead))
    }

    /// Puts the lightest shard first, and of equals the one with the smallest ID.
    fn size(&self, lead: usize) -> (u64, NodeId) {
        (self.planned[lead].weight, self.planned[lead].id)
    }

    /// Whether a primary can give away a slot of at most this weight, and keep another one.
    fn has_slot_of(&self, lead: usize, most: u64) -> bool {
        self.planned[lead].slots > 1 && self.planned[lead].lightest <= most
    }

    /// Takes the slots from a node that leaves.
    fn relieve(&self, dissolved: Option<usize>) -> Option<Change> {
        let leaving = || self.shards().filter(|lead| self.planned[*lead].leaves);
        dissolved.and_then(|from| self.empty(from)).or_else(|| leaving().find_map(|lead| self.succeed(lead)))
    }

    /// Lets another node take over from one that leaves.
    fn succeed(&self, lead: usize) -> Option<Change> {
        let of = self.planned[lead].id;
        let may_lead =
            |entry: &&PlannedNode| entry.of == Some(of) && entry.is_copy() && entry.is_ready() && !entry.leaves;
        match self.planned.iter().find(may_lead) {
            Some(entry) => self.wishes.may_place.then_some(Change::Promote { node: entry.id, of }),
            None if self.replicas[lead].attached == 0 && self.wanted == 0 => match self.heirs(lead).next() {
                Some(_) => self.empty(lead),
                // Only a primary can take slots. A spare replica can take over once it follows this node.
                None => self.follow(lead),
            },
            // A replica that has yet to get the data will do.
            None => None,
        }
    }

    /// Moves all slots of a node to the lightest shard, or to a new one if that needs no replicas.
    fn empty(&self, from: usize) -> Option<Change> {
        // The heir's leaving replicas count. They wait for their replacements, which only the end of this shard sets free.
        let is_safe = |to: usize| self.is_as_safe(to, from, self.replicas[to].all_copies);
        let can_take = |to: &usize| self.fitting(from, *to) > 0 && is_safe(*to);
        let to = self.heirs(from).filter(can_take).min_by_key(|to| self.size(*to))?;
        self.transfer(from, to, Amount::ALL).filter(|_| self.missing_room(from) == 0)
    }

    /// The primaries that can take over the slots of a shard that ends.
    fn heirs(&self, from: usize) -> impl Iterator<Item = usize> {
        let new = (0..self.planned.len()).filter(move |node| self.wanted == 0 && self.is_free(*node));
        self.lasting_shards().chain(new).filter(move |to| *to != from)
    }

    /// Bytes of a shard for which its heirs have no room.
    fn missing_room(&self, from: usize) -> u64 {
        self.heirs(from).fold(self.planned[from].bytes, |missing, to| missing.saturating_sub(self.planned[to].room))
    }

    /// The weight of the slots of `from` for whose keys `to` has room, if all weight takes memory alike.
    fn fitting(&self, from: usize, to: usize) -> u64 {
        let giver = &self.planned[from];
        let room = self.planned[to].room;
        match giver.bytes <= room {
            true => u64::MAX,
            false => (u128::from(giver.weight) * u128::from(room) / u128::from(giver.bytes)) as u64,
        }
    }

    /// Whether slots of `from` are as safe at `to` with this number of copies, or at least as safe as they should be.
    fn is_as_safe(&self, to: usize, from: usize, copies: usize) -> bool {
        let stays_durable = !self.planned[to].lacks_durability || self.planned[from].lacks_durability;
        stays_durable && copies >= self.replicas[from].present.min(self.wanted)
    }

    /// The primary of the next new shard, if the nodes are enough for one more.
    fn newcomer(&self) -> Option<usize> {
        if self.shards >= self.possible {
            return None;
        }
        let mut led_in: BTreeMap<&str, usize> = BTreeMap::new();
        for lead in self.shards() {
            *led_in.entry(&self.planned[lead].zone).or_default() += 1;
        }
        (0..self.planned.len()).filter(|node| self.is_free(*node)).min_by_key(|node| {
            let entry = &self.planned[*node];
            // One that has got replicas already is chosen again.
            (Reverse(self.replicas[*node].attached), led_in.get(&*entry.zone).copied(), entry.id)
        })
    }

    /// Makes an additional replica a spare again, if the nodes are enough for a new shard and none is free to lead it.
    fn free_founder(&self) -> Option<Change> {
        let is_number_fixed = self.wishes.replicas.is_some();
        if !is_number_fixed || self.shards >= self.possible.min(self.possible_now) || !self.wishes.may_place {
            return None;
        }
        let may_go = |node: &usize| self.planned[*node].can_detach && self.is_spare(*node) && !self.is_missed(*node);
        let node = (0..self.planned.len()).find(may_go)?;
        Some(Change::Detach { node: self.planned[node].id })
    }

    /// Gives a new shard its next replica. It may have to wait until some more nodes answer.
    fn fill(&self, new: usize) -> Option<Change> {
        if self.replicas[new].attached >= self.wanted || self.shards >= self.possible_now {
            return None;
        }
        self.attach(self.best_spare(new).filter(|node| !self.is_missed(*node))?, new)
    }

    /// Gives a new shard its first slots, once its replicas have the data.
    fn found(&self, new: usize) -> Option<Change> {
        if self.replicas[new].copies < self.wanted {
            return None;
        }
        // The other new shards will need some, too.
        let share = self.weight() / self.possible as u64;
        let most = |from: usize| self.planned[from].weight.saturating_sub(share).min(share);
        let may_give = |from: &usize| self.has_slot_of(*from, most(*from));
        if let Some(from) = self.lasting_shards().filter(may_give).max_by_key(|from| self.size(*from)) {
            return self.transfer(from, new, most(from));
        }
        // A few heavy slots make the share too large for all other shards. The new one begins with a single slot.
        let has_free_slot = |from: &usize| self.has_slot_of(*from, Amount::ALL - 1);
        let from = self.lasting_shards().filter(has_free_slot).min_by_key(|from| self.planned[*from].lightest)?;
        self.transfer(from, new, self.planned[from].lightest)
    }

    /// The groups that are on several shards, each with its shares, the largest last. One that is not wholly measured is left out.
    fn divided_groups(&self) -> impl Iterator<Item = Vec<(usize, Share)>> {
        let mut groups: BTreeMap<u16, Vec<(usize, Share)>> = BTreeMap::new();
        for lead in self.shards() {
            for share in &self.planned[lead].shares {
                groups.entry(share.group).or_default().push((lead, *share));
            }
        }
        groups.into_values().filter_map(|mut shares| {
            shares.sort_by_key(|(lead, share)| (share.size.max(LARGE - 1), share.slots, *lead));
            let slots: usize = shares.iter().map(|(_, share)| usize::from(share.slots)).sum();
            (shares.len() > 1 && shares.iter().all(|(_, share)| usize::from(share.of) == slots)).then_some(shares)
        })
    }

    /// Moves a small share of a group to the largest one.
    fn join(&self, dissolved: Option<usize>) -> Option<Change> {
        self.divided_groups().filter(|_| self.wishes.may_move).find_map(|mut shares| {
            let (to, _) = shares.pop().filter(|(to, _)| Some(*to) != dissolved && !self.planned[*to].leaves)?;
            let may_move = |(from, share): &&(usize, Share)| {
                let giver = &self.planned[*from];
                let bytes = giver.bytes / giver.slots * u64::from(share.slots) + share.size;
                share.size < LARGE
                    && giver.slots > u64::from(share.slots)
                    && self.is_as_safe(to, *from, self.replicas[to].copies)
                    && bytes <= self.planned[to].room
            };
            let (from, share) = shares.iter().find(may_move)?;
            Some(Change::Join { from: self.planned[*from].id, to: self.planned[to].id, group: share.group })
        })
    }

    /// Moves slots from the heaviest shard to the lightest one. A shard whose slots are all too heavy for that is left out.
    fn level(&self) -> Option<Change> {
        let weight = |lead: usize| self.planned[lead].weight;
        let mut shards: Vec<usize> = self.lasting_shards().collect();
        shards.sort_unstable_by_key(|lead| self.size(*lead));
        let share = shards.iter().map(|lead| weight(*lead)).sum::<u64>().checked_div(shards.len() as u64)?;
        let tolerated = (share * self.wishes.measure.tolerance() / 100).max(1);
        shards.iter().rev().take_while(|from| weight(**from) > share).find_map(|from| {
            let is_safe = |to: usize| self.is_as_safe(to, *from, self.replicas[to].copies);
            let can_take = |to: &usize| to != from && is_safe(*to) && self.fitting(*from, *to) > 0;
            let to = shards.iter().copied().find(can_take)?;
            let excess = weight(*from) - share;
            let lack = share.saturating_sub(weight(to));
            let most = excess.min(lack);
            let is_worth_it = excess.max(lack) > tolerated && self.has_slot_of(*from, most);
            if is_worth_it { self.transfer(*from, to, most) } else { None }
        })
    }

    /// The weight of all shards.
    fn weight(&self) -> u64 {
        self.shards().map(|lead| self.planned[lead].weight).sum()
    }

    fn transfer(&self, from: usize, to: usize, most: u64) -> Option<Change> {
        let fitting = self.fitting(from, to);
        let most = if most == Amount::ALL { most } else { most.min(fitting) };
        // The slots of groups go too if all must.
        let lightest =
            Some(self.planned[from].lightest).filter(|lightest| most != Amount::ALL || *lightest != u64::MAX);
        if most.min(fitting) < lightest.unwrap_or(0).max(1) || !self.wishes.may_move {
            return None;
        }
        let share = self.weight() / self.shards.max(1) as u64;
        let enough = (share.saturating_mul(self.wishes.pace) / WHOLE).clamp(1, most.min(fitting));
        let amount = Amount { measure: self.wishes.measure, most, enough };
        Some(Change::Move { from: self.planned[from].id, to: self.planned[to].id, amount })
    }

    // ---- operators --------------------------------------------------------------------------------------

    /// The nodes that may stop, because they have announced it and no node needs them any more.
    pub(crate) fn released(&self) -> impl Iterator<Item = NodeId> {
        let is_unneeded = move |entry: &&PlannedNode| match self.lead_of(entry) {
            _ if !entry.leaves || entry.slots > 0 => false,
            #[cfg(test)]
            _ if self.wishes.planted == Some(super::Planted::ReleasesAtOnce) => true,
            Some(lead) if self.planned[lead].slots > 0 => self.replicas[lead].copies >= self.wanted,
            // A primary that has just handed its slots over is about to become a replica.
            _ => entry.is_settled || entry.presence != Presence::Up || !entry.takes_part,
        };
        self.planned.iter().filter(is_unneeded).map(|entry| entry.id)
    }

    /// Why a shard that must end keeps its slots, if the reason is memory.
    pub(crate) fn lack_of_memory(&self) -> Option<String> {
        let has_no_successor =
            |lead: &usize| self.planned[*lead].leaves && self.wanted == 0 && self.replicas[*lead].attached == 0;
        let mut ending = self.dissolved().into_iter().chain(self.shards().filter(has_no_successor));
        let from = ending.find(|from| self.heirs(*from).next().is_some() && self.missing_room(*from) > 0)?;
        Some(format!(
            "the keys of {} don't fit on the other primaries, which lack {} MiB of memory. Raise maxmemory, delete keys or add nodes. \
             In a cache, set cluster-balance-evicts yes",
            self.planned[from].id,
            self.missing_room(from).div_ceil(1 << 20)
        ))
    }

    /// What the cluster lacks, in sentences without a full stop. These conditions may end by themselves.
    pub(crate) fn lacks(&self) -> Vec<String> {
        let mut lacks = Vec::from_iter(self.hindrance());
        lacks.extend(self.lack_of_memory());
        for lead in self.lasting_shards().filter(|lead| self.planned[*lead].room == 0) {
            lacks.push(format!("{} gets no more slots, because it is close to its maxmemory", self.planned[lead].id));
        }
        for lead in self.shards() {
            let id = self.planned[lead].id;
            let copies = self.replicas[lead].copies;
            if copies < self.wanted {
                lacks.push(format!("{id} has {copies} of {} replicas", self.wanted));
            }
        }
        lacks.extend(self.lacks_of_zones());
        for shares in self.divided_groups() {
            if let [.., (_, Share { group, size: LARGE.., .. }), _] = shares[..] {
                lacks.push(format!(
                    "requests use slot {group} with those of other shards, but their keys are too large to move"
                ));
            }
        }
        for entry in self.planned.iter().filter(|entry| entry.is_ready() && entry.slots == 0 && !entry.leaves) {
            if entry.lacks_durability {
                lacks
                    .push(format!("{} gets no work, because it lacks the sync-replication of the primaries", entry.id));
            } else if entry.of.is_none() && !entry.is_empty {
                let remedy = quorate_advice::Advice::DropKeys { node: "that node".to_owned() };
                let otherwise = "A former member of a sync set refuses that, so start it with a blank directory";
                lacks.push(format!(
                    "{} gets no work, because it has keys but no slots. {remedy}. {otherwise}",
                    entry.id
                ));
            }
        }
        let released: Vec<NodeId> = self.released().collect();
        for entry in self.planned.iter().filter(|entry| entry.leaves && !released.contains(&entry.id)) {
            lacks.push(format!("{} has announced its departure, but is still needed", entry.id));
        }
        let strangers = self.planned.iter().filter(|entry| !entry.takes_part && entry.presence == Presence::Up).count();
        if strangers > 0 {
            let why = "they run Redis, Valkey or an older version, or have cluster-balance no";
            lacks.push(format!("{strangers} nodes stay as they are, because they don't answer the coordinator: {why}"));
        }
        lacks
    }
}

/// The next changes, if nothing else happens meanwhile.
pub(crate) fn outlook(mut planned: Vec<PlannedNode>, wishes: &Wishes) -> Vec<Change> {
    let wishes = Wishes { pace: WHOLE, ..*wishes };
    let mut changes = Vec::new();
    for _ in 0..LONGEST_OUTLOOK {
        let Some(change) = Table::new(&planned, &wishes).next_change() else { break };
        apply(&mut planned, &change);
        changes.push(change);
    }
    changes
}

/// Carries a change out on the planned nodes.
pub(crate) fn apply(planned: &mut Vec<PlannedNode>, change: &Change) {
    match *change {
        Change::Follow { node, of } => attach(planned, node, of),
        Change::Detach { node } => {
            for entry in planned.iter_mut().filter(|entry| entry.id == node) {
                entry.of = None;
                entry.is_empty = true;
            }
        }
        Change::Promote { node, of } => {
            let Some([new, old]) = pair(planned, node, of) else { return };
            new.of = None;
            new.slots = old.slots;
            new.weight = old.weight;
            new.lightest = old.lightest;
            old.slots = 0;
            old.weight = 0;
            old.lightest = 0;
            attach(planned, of, node);
        }
        Change::Move { from, to, amount } => {
            let Some([giver, taker]) = pair(planned, from, to) else { return };
            let PlannedNode { slots, weight, .. } = *giver;
            let must_be_empty = amount.most == Amount::ALL;
            // As if all slots had the same weight.
            let each = (weight / slots.max(1)).max(1);
            let count = amount.enough.div_ceil(each).min(amount.most / each).min(slots - u64::from(!must_be_empty));
            let moved = if count == slots { weight } else { each * count };
            giver.slots = slots - count;
            giver.weight = weight - moved;
            giver.lightest = each;
            taker.slots += count;
            taker.weight += moved;
            taker.lightest = each;
            let bytes = (u128::from(giver.bytes) * u128::from(moved) / u128::from(weight.max(1))) as u64;
            giver.bytes = giver.bytes.saturating_sub(bytes);
            taker.bytes = taker.bytes.saturating_add(bytes);
            taker.room = taker.room.saturating_sub(bytes);
            if count == slots {
                // A primary without slots and its replicas follow their new owner, unless they leave.
                let follows = |entry: &&mut PlannedNode| !entry.leaves && (entry.id == from || entry.of == Some(from));
                for entry in planned.iter_mut().filter(follows) {
                    entry.of = Some(to);
                    entry.is_empty = false;
                }
            }
        }
        Change::Join { from, to, group } => {
            let Some([giver, taker]) = pair(planned, from, to) else { return };
            let Some(at) = giver.shares.iter().position(|share| share.group == group) else { return };
            let moved = giver.shares.remove(at).slots;
            for share in taker.shares.iter_mut().filter(|share| share.group == group) {
                share.slots += moved;
            }
            let moved = u64::from(moved);
            giver.slots -= moved;
            giver.weight -= moved;
            taker.slots += moved;
            taker.weight += moved;
        }
        Change::Forget { node } => planned.retain(|entry| entry.id != node),
    }
}

/// The two nodes of a change.
fn pair(planned: &mut [PlannedNode], one: NodeId, other: NodeId) -> Option<[&mut PlannedNode; 2]> {
    let places = [place(planned, one)?, place(planned, other)?];
    planned.get_disjoint_mut(places).ok()
}

/// Makes a node and its replicas replicas of `of`.
fn attach(planned: &mut [PlannedNode], node: NodeId, of: NodeId) {
    for entry in planned.iter_mut().filter(|entry| entry.id != of && (entry.id == node || entry.of == Some(node))) {
        entry.of = Some(of);
        entry.is_empty = false;
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::super::sim::{WISHES, check_copies, planned_primary, sketch};
    use super::*;

    fn id(number: u8) -> NodeId {
        NodeId::parse(format!("{number:040x}").as_bytes()).unwrap()
    }

    /// A primary with these slots; or, without any, a new node.
    fn primary(number: u8, slots: u64) -> PlannedNode {
        planned_primary(id(number), slots)
    }

    fn replica(number: u8, of: u8) -> PlannedNode {
        PlannedNode { of: Some(id(of)), is_empty: false, ..primary(number, 0) }
    }

    /// Three primaries, 1 to 3, with a replica each, 11 to 13.
    fn pairs() -> Vec<PlannedNode> {
        let primaries = (1..4).map(|number| primary(number, 5461));
        primaries.chain((1..4).map(|of| replica(10 + of, of))).collect()
    }

    fn next(planned: &[PlannedNode]) -> Option<Change> {
        Table::new(planned, &WISHES).next_change()
    }

    /// Carries out all changes. Returns the planned nodes at the end and the number of changes.
    fn settle(mut planned: Vec<PlannedNode>) -> (Vec<PlannedNode>, usize) {
        for changes in 0..1000 {
            let Some(change) = next(&planned) else { return (planned, changes) };
            apply(&mut planned, &change);
        }
        panic!("no rest: {:?} in {planned:#?}", next(&planned));
    }

    fn slots(planned: &[PlannedNode]) -> Vec<u64> {
        planned.iter().map(|entry| entry.slots).filter(|slots| *slots > 0).collect()
    }

    #[test]
    fn a_cluster_in_order_needs_nothing() {
        assert_eq!(next(&pairs()), None);
        assert_eq!(next(&[primary(1, 8192), primary(2, 8192)]), None);
        assert_eq!(next(&[]), None);
    }

    #[test]
    fn new_nodes_get_slots_if_the_cluster_has_no_replicas() {
        let planned = vec![primary(1, 5461), primary(2, 5461), primary(3, 5462), primary(4, 0), primary(5, 0)];
        let (planned, _) = settle(planned);
        assert_eq!(slots(&planned).len(), 5);
        assert!(slots(&planned).iter().all(|slots| (2949..3605).contains(slots)), "{planned:?}");
    }

    #[test]
    fn two_new_nodes_become_a_shard_and_its_replica_comes_before_its_slots() {
        let mut planned = pairs();
        planned.extend([primary(21, 0), primary(22, 0)]);
        let first = next(&planned);
        assert_eq!(first, Some(Change::Follow { node: id(22), of: id(21) }));
        let (planned, _) = settle(planned);
        assert_eq!(slots(&planned).len(), 4, "{planned:?}");
        // A single one is an additional replica.
        let (planned, changes) = settle([pairs(), vec![primary(21, 0)]].concat());
        assert_eq!((slots(&planned).len(), changes), (3, 1), "{planned:?}");
    }

    #[test]
    fn slots_move_only_as_far_as_there_is_room_for_their_keys() {
        let sized = |number, slots, bytes, room| PlannedNode { bytes, room, ..primary(number, slots) };
        let leaving = PlannedNode { leaves: true, ..sized(1, 8192, 100 << 20, 0) };
        let too_small = vec![leaving.clone(), sized(2, 4096, 0, 40 << 20), sized(3, 4096, 0, 50 << 20)];
        assert_eq!(next(&too_small), None);
        let lack = Table::new(&too_small, &WISHES).lack_of_memory().unwrap();
        assert!(lack.contains("lack 10 MiB"), "{lack}");
        let (planned, _) = settle(vec![leaving, sized(2, 4096, 0, 20 << 20), sized(3, 4096, 0, 90 << 20)]);
        assert!(planned[0].slots == 0 && planned[1].bytes <= 20 << 20 && planned[2].bytes <= 90 << 20, "{planned:#?}");
        let (planned, _) = settle(vec![sized(1, 16384, 160 << 20, 0), sized(2, 0, 0, 10 << 20)]);
        assert_eq!(slots(&planned), [15360, 1024], "a small new node gets less than its share");
    }

    #[test]
    fn a_lost_replica_is_replaced_and_one_that_may_return_is_not() {
        let mut planned = pairs();
        planned.push(replica(14, 3));
        planned[3].presence = Presence::Away;
        assert_eq!(next(&planned), None);
        planned[3].presence = Presence::Lost;
        assert_eq!(next(&planned), Some(Change::Follow { node: id(13), of: id(1) }));
        // No shard may give its only replica.
        planned.pop();
        assert_eq!(next(&planned), None);
    }

    #[test]
    fn a_primary_that_leaves_is_replaced_by_its_replica_while_the_nodes_are_enough() {
        let mut planned = pairs();
        planned.push(primary(21, 0));
        planned[0].leaves = true;
        assert_eq!(next(&planned), Some(Change::Promote { node: id(11), of: id(1) }));
        let (planned, _) = settle(planned);
        assert_eq!(slots(&planned), [5461, 5461, 5461]);
        assert_eq!(Table::new(&planned, &WISHES).released().collect::<Vec<_>>(), [id(1)]);
    }

    #[test]
    fn a_replacement_comes_from_a_zone_that_the_shard_lacks() {
        let nodes = [(primary(1, 16384), "a"), (replica(2, 1), "b"), (primary(3, 0), "b"), (primary(4, 0), "c")];
        let planned = nodes.map(|(node, zone)| PlannedNode { zone: zone.into(), ..node });
        let wishes = Wishes { replicas: Some(2), ..WISHES };
        assert_eq!(Table::new(&planned, &wishes).next_change(), Some(Change::Follow { node: id(4), of: id(1) }));
    }

    #[test]
    fn a_node_that_is_needed_is_not_released() {
        let mut planned = pairs();
        planned[3].leaves = true;
        let (planned, _) = settle(planned);
        let table = Table::new(&planned, &WISHES);
        assert_eq!((table.released().count(), slots(&planned).len()), (0, 3));
        assert!(table.lacks().iter().any(|lack| lack.contains("still needed")), "{:?}", table.lacks());
    }

    #[test]
    fn three_shards_become_two_only_if_the_replicas_vote() {
        let mut planned = pairs();
        planned[0].leaves = true;
        let shards_at_rest = |fewest_shards| {
            let mut planned = planned.clone();
            let wishes = Wishes { replicas: Some(1), fewest_shards, ..WISHES };
            for change in &outlook(planned.clone(), &wishes) {
                apply(&mut planned, change);
            }
            slots(&planned).len()
        };
        assert_eq!([None, Some(1), Some(2), Some(3), Some(9)].map(shards_at_rest), [3, 2, 2, 3, 3]);
    }

    #[test]
    fn the_slots_of_a_node_that_leaves_move_if_the_others_are_too_few() {
        let mut planned: Vec<PlannedNode> = (1..6).map(|number| primary(number, 3276)).collect();
        planned[2].leaves = true;
        let (planned, _) = settle(planned);
        assert_eq!(planned[2].slots, 0);
        assert_eq!(slots(&planned).iter().sum::<u64>(), 5 * 3276);
        assert_eq!(Table::new(&planned, &WISHES).released().collect::<Vec<_>>(), [id(3)]);
    }

    #[test]
    fn a_replica_moves_to_a_shard_that_has_none_in_another_zone() {
        let zone = |entry: PlannedNode, zone: &str| PlannedNode { zone: zone.into(), ..entry };
        let mut planned = vec![
            zone(primary(1, 8192), "a"),
            zone(primary(2, 8192), "b"),
            zone(replica(11, 1), "a"),
            zone(replica(12, 2), "a"),
        ];
        assert_eq!(next(&planned), None, "there is no replica to spare");
        assert!(Table::new(&planned, &WISHES).lacks().iter().any(|lack| lack.contains("the zone a")));
        planned.push(zone(replica(13, 2), "b"));
        assert_eq!(next(&planned), Some(Change::Follow { node: id(13), of: id(1) }));
        assert_eq!(settle(planned).1, 1);
    }

    #[test]
    fn nodes_that_take_no_part_stay_as_they_are() {
        let mut planned = pairs();
        planned.extend([primary(21, 0), primary(22, 0)]);
        for entry in planned.iter_mut().filter(|entry| entry.id != id(1)) {
            entry.takes_part = false;
        }
        assert_eq!(next(&planned), None);
        assert!(Table::new(&planned, &WISHES).lacks().iter().any(|lack| lack.starts_with("7 nodes stay as they are")));
    }

    #[test]
    fn an_operator_can_forbid_each_kind() {
        let planned = [pairs(), vec![primary(21, 0), primary(22, 0)]].concat();
        let only_moves = Wishes { may_place: false, ..WISHES };
        assert!(outlook(planned.clone(), &only_moves).is_empty());
        let only_places = Wishes { may_move: false, ..WISHES };
        assert_eq!(outlook(planned, &only_places).len(), 1);
    }

    #[test]
    fn a_replica_that_leaves_is_released_once_another_one_has_its_work() {
        for replicas in 1..4 {
            let mut planned = vec![primary(1, 16384)];
            planned.extend((0..=replicas).map(|number| replica(11 + number, 1)));
            assert_eq!(Table::new(&planned, &WISHES).wanted, usize::from(replicas) + 1);
            planned[1].leaves = true;
            assert_eq!(next(&planned), None);
            assert_eq!(Table::new(&planned, &WISHES).released().collect::<Vec<_>>(), [id(11)], "{replicas}");
        }
    }

    #[test]
    fn a_primary_without_replicas_gives_its_slots_to_a_new_node_and_stays_no_replica() {
        let mut planned = vec![primary(1, 8192), primary(2, 8192), primary(3, 0)];
        planned[0].leaves = true;
        let first = next(&planned);
        assert!(matches!(first, Some(Change::Move { from, to, .. }) if (from, to) == (id(1), id(3))), "{first:?}");
        let (planned, _) = settle(planned);
        assert_eq!((slots(&planned), planned[0].of), (vec![8192, 8192], None));
        assert_eq!(Table::new(&planned, &WISHES).released().collect::<Vec<_>>(), [id(1)]);
    }

    #[test]
    fn slots_that_are_too_heavy_stay_and_others_move_all_the_same() {
        let hot = |number, slots, weight, lightest| PlannedNode { weight, lightest, ..primary(number, slots) };
        // The first primary has a single slot, and the second one has two that no other primary has room for.
        let mut planned =
            vec![hot(1, 1, 9000, 9000), hot(2, 2, 8000, 2000), hot(3, 5000, 5000, 1), hot(4, 100, 100, 1)];
        planned.push(hot(5, 5000, 5000, 1));
        let first = next(&planned);
        assert!(matches!(first, Some(Change::Move { from, to, .. }) if (from, to) == (id(2), id(4))), "{first:?}");
        planned[1].lightest = 6000;
        assert_eq!(next(&planned), None);
    }

    #[test]
    fn small_shares_of_a_group_join_the_largest_one_and_deep_queues_stay() {
        let with = |number, slots, size| PlannedNode {
            shares: vec![Share { group: 7, slots, of: 5, size }],
            ..primary(number, 5000)
        };
        let join = |from, to| Some(Change::Join { from: id(from), to: id(to), group: 7 });

        assert_eq!(next(&[with(1, 1, 900), with(2, 3, 0), with(3, 1, 0)]), join(1, 2));
        assert_eq!(next(&[with(1, 1, 900), with(2, 3, 0), primary(3, 5000)]), None, "one slot is not measured yet");
        let mut planned = vec![with(1, 1, 9 * LARGE), with(2, 3, 0), with(3, 1, LARGE)];
        assert_eq!(next(&planned), join(2, 1));
        apply(&mut planned, &join(2, 1).unwrap());
        assert_eq!(next(&planned), None);
    }

    /// Whether a majority of these voters remains after the loss of any zone.
    fn survive_each_zone(voters: &[&PlannedNode]) -> bool {
        let mut zones = voters.iter().map(|voter| &voter.zone);
        zones.all(|lost| voters.iter().filter(|voter| voter.zone != *lost).count() > voters.len() / 2)
    }

    #[test]
    fn one_or_two_new_nodes_never_make_the_majority_depend_on_one_zone() {
        let wishes = Wishes { replicas: Some(2), replicas_vote: true, ..WISHES };
        let zone = |entry: PlannedNode, zone: char| PlannedNode { zone: zone.to_string().into(), ..entry };
        for (new_zones, expected_voters) in [("a", 3), ("b", 3), ("d", 4), ("aa", 3), ("ab", 5), ("cb", 5), ("ad", 5)] {
            let mut planned = vec![zone(primary(1, 16384), 'a'), zone(replica(11, 1), 'b'), zone(replica(12, 1), 'c')];
            planned.extend((21..).zip(new_zones.chars()).map(|(number, name)| zone(primary(number, 0), name)));
            for change in &outlook(planned.clone(), &wishes) {
                apply(&mut planned, change);
            }
            let voters = Vec::from_iter(planned.iter().filter(|entry| entry.slots > 0 || entry.of.is_some()));
            assert!(survive_each_zone(&voters), "{}", sketch(&planned));
            assert_eq!(voters.len(), expected_voters, "{}", sketch(&planned));
        }
    }

    /// Draws a cluster. Every second one has settings, strangers, unequal slots and unfinished changes, too. Every fifth one has
    /// few nodes and few slots.
    fn draw(seed: u64) -> (Vec<PlannedNode>, Wishes) {
        let mut rng = Rng::new(seed);
        let mut below = |bound: u64| rng.below(bound);
        let is_small = seed.is_multiple_of(5);
        let most_slots = if is_small { 3 } else { 4000 };
        let shards = 1 + below(if is_small { 2 } else { 6 }) as u8;
        let mut planned: Vec<PlannedNode> = (0..shards).map(|number| primary(number, 1 + below(most_slots))).collect();
        let replicas = below(if is_small { 3 } else { 12 }) as u8;
        planned.extend((0..replicas).map(|number| replica(50 + number, below(shards.into()) as u8)));
        planned.extend((0..below(5) as u8).map(|number| primary(100 + number, 0)));
        for entry in &mut planned {
            entry.zone = ["d", "a", "b", "c"][below(4) as usize].into();
            entry.leaves = below(6) == 0;
            if entry.of.is_some() && below(6) == 0 {
                entry.presence = if below(2) == 0 { Presence::Away } else { Presence::Lost };
            }
        }
        if seed.is_multiple_of(2) {
            return (planned, WISHES);
        }
        let strangers = if below(4) == 0 { 6 } else { u64::MAX };
        for entry in &mut planned {
            entry.takes_part = below(strangers) > 0;
            entry.is_empty &= below(8) > 0;
            entry.is_synced = entry.of.is_none() || below(8) > 0;
            if entry.slots > 0 && below(2) == 0 {
                entry.weight += below(10_000);
                entry.lightest = 1 + below(entry.weight / entry.slots);
            }
            if entry.of.is_some() && below(10) == 0 {
                entry.of = Some(id(100));
            }
        }
        let wishes = Wishes {
            replicas: [None, Some(0), Some(1), Some(2)][below(4) as usize],
            pace: [WHOLE, WHOLE / 16][below(2) as usize],
            may_move: below(8) > 0,
            may_place: below(8) > 0,
            fewest_shards: [None, Some(1), Some(2)][below(3) as usize],
            replicas_vote: below(2) == 0,
            ..WISHES
        };
        (planned, wishes)
    }

    /// Whatever the state, the plan comes to an end, and no step takes a copy that is needed. Returns the nodes at the end.
    fn play_plan(seed: u64, mut planned: Vec<PlannedNode>, wishes: &Wishes) -> Vec<PlannedNode> {
        let start = sketch(&planned);
        for round in 0.. {
            let table = Table::new(&planned, wishes);
            let Some(change) = table.next_change() else { break };
            assert!(round < 500, "seed {seed}: no rest, {change} in {}\nfrom {start}", sketch(&planned));
            let wanted = table.wanted;
            let before = planned.clone();
            apply(&mut planned, &change);
            check_copies(&before, &planned, &change, wanted)
                .unwrap_or_else(|violation| panic!("seed {seed}: {violation}\nfrom {start}"));
        }
        planned
    }

    /// If there are enough nodes at the end of the plan, each has work, and those that leave may stop.
    fn check_plan(seed: u64) {
        let (planned, wishes) = draw(seed);
        let start = sketch(&planned);
        let planned = play_plan(seed, planned, &wishes);
        let is_usual = |entry: &PlannedNode| {
            let is_useful = entry.is_empty || entry.of.is_some() || entry.slots > 0 || entry.leaves;
            entry.presence == Presence::Up && entry.takes_part && entry.is_synced && is_useful
        };
        if !planned.iter().all(is_usual) || !wishes.may_move || !wishes.may_place {
            return;
        }
        let table = Table::new(&planned, &wishes);
        let is_idle = |entry: &&PlannedNode| entry.of.is_none() && entry.slots == 0 && !entry.leaves;
        // A node is of more use without work than with a vote that makes the cluster depend on one zone.
        let voters = Vec::from_iter(planned.iter().filter(|entry| !is_idle(entry) && !entry.leaves));
        let would_harm = |entry: &PlannedNode| {
            let harms = |voters: &[&PlannedNode]| !survive_each_zone(&[voters, &[entry]].concat());
            let harms_shard = |lead: &&PlannedNode| {
                let copies = voters.iter().filter(|node| node.id == lead.id || node.of == Some(lead.id));
                harms(&Vec::from_iter(copies.copied()))
            };
            let harms_shards = table.wanted >= 2 && voters.iter().filter(|lead| lead.slots > 0).all(harms_shard);
            wishes.replicas_vote && (harms_shards || (survive_each_zone(&voters) && harms(&voters)))
        };
        let idle = planned.iter().filter(is_idle).filter(|entry| !would_harm(entry)).count();
        assert!(table.wanted == 0 || idle == 0, "seed {seed}: {idle} nodes without work in {}", sketch(&planned));
        let needed = planned.iter().filter(|entry| entry.leaves).count() - table.released().count();
        let has_enough = table.shards <= table.possible;
        assert!(needed == 0 || !has_enough, "seed {seed}: {needed} can't leave {}\nfrom {start}", sketch(&planned));
    }

    #[test]
    fn every_plan_ends_keeps_the_copies_and_releases_the_leaving_nodes() {
        for seed in quorate_stdx::seeds(10_000) {
            check_plan(seed);
        }
    }

    /// Draws a store whose copies are placed at random, with up to five new nodes. No zone has more nodes than there will be shards.
    fn draw_store(seed: u64) -> Vec<PlannedNode> {
        let mut rng = Rng::new(seed);
        let shards = 1 + rng.below(12) as u8;
        let mut planned = Vec::new();
        for lead in (0..shards).map(|shard| 3 * shard) {
            planned.extend([
                primary(lead, 16384 / u64::from(shards)),
                replica(lead + 1, lead),
                replica(lead + 2, lead),
            ]);
        }
        for number in 100..100 + rng.below(6) as u8 {
            planned.push(primary(number, 0));
        }
        let final_shards = planned.len() / 3;
        let zones = &["a", "b", "c", "d", "e"][..3 + rng.below(3) as usize];
        let mut room = zones.repeat(final_shards);
        let mut places = Vec::from_iter(0..planned.len());
        while !places.is_empty() {
            // The nodes that are left over may be in any zone.
            if places.len() <= planned.len() % 3 {
                room = zones.to_vec();
            }
            let node = places.swap_remove(rng.below(places.len() as u64) as usize);
            planned[node].zone = room.swap_remove(rng.below(room.len() as u64) as usize).into();
        }
        planned
    }

    #[test]
    fn no_zone_keeps_half_of_a_shard_if_the_nodes_allow_that() {
        let wishes = Wishes { replicas: Some(2), replicas_vote: true, ..WISHES };
        for seed in quorate_stdx::seeds(1000) {
            let start = draw_store(seed);
            let planned = play_plan(seed, start.clone(), &wishes);
            let story = || format!("seed {seed}: {}\nfrom {}", sketch(&planned), sketch(&start));
            assert_eq!(slots(&planned).len(), planned.len() / 3, "{}", story());
            for lead in planned.iter().filter(|entry| entry.slots > 0) {
                let copies = planned.iter().filter(|entry| entry.id == lead.id || entry.of == Some(lead.id));
                let copies = Vec::from_iter(copies);
                assert!(copies.len() >= 3 && survive_each_zone(&copies), "{}", story());
            }
        }
    }

    /// Draws whole shards, of which any nodes leave at once. Enough stay for the fewest shards.
    fn draw_departure(seed: u64) -> (Vec<PlannedNode>, Wishes) {
        let mut rng = Rng::new(seed);
        let replicas = rng.below(3) as usize;
        let fewest_shards = 1 + rng.below(3) as usize;
        let shards = fewest_shards + rng.below(4) as usize;
        let mut planned = Vec::new();
        for shard in 0..shards as u8 {
            planned.push(primary(10 * shard, 16384 / shards as u64));
            planned.extend((1..=replicas as u8).map(|number| replica(10 * shard + number, 10 * shard)));
        }
        let most_leaving = (shards - fewest_shards) * (1 + replicas);
        for _ in 0..rng.below(4 * most_leaving as u64 + 1) {
            if planned.iter().filter(|entry| entry.leaves).count() < most_leaving {
                let node = rng.below(planned.len() as u64) as usize;
                planned[node].leaves = true;
            }
        }
        for entry in &mut planned {
            entry.zone = ["a", "b", "c"][rng.below(3) as usize].into();
        }
        let wishes = Wishes {
            replicas: Some(replicas),
            fewest_shards: Some(fewest_shards),
            replicas_vote: rng.below(2) == 0,
            pace: [WHOLE, WHOLE / 16][rng.below(2) as usize],
            ..WISHES
        };
        (planned, wishes)
    }

    #[test]
    fn any_nodes_can_leave_at_once_if_enough_stay() {
        for seed in quorate_stdx::seeds(3000) {
            let (planned, wishes) = draw_departure(seed);
            let start = sketch(&planned);
            let planned = play_plan(seed, planned, &wishes);
            let leaving = planned.iter().filter(|entry| entry.leaves).count();
            let released = Table::new(&planned, &wishes).released().count();
            assert_eq!(released, leaving, "seed {seed}: some can't leave {}\nfrom {start}", sketch(&planned));
        }
    }

    #[test]
    fn all_nodes_get_work_although_the_slots_are_too_few_for_all_possible_shards() {
        for seed in [80_786, 291_247, 341_893] {
            check_plan(seed);
        }
    }

    #[test]
    fn the_last_primary_can_leave_if_the_only_other_node_follows_an_empty_one() {
        check_plan(146_983);
    }

    #[test]
    fn a_new_shard_gets_a_slot_although_one_hot_slot_outweighs_all_others() {
        let hot = PlannedNode { weight: 900_000, lightest: 900_000, ..primary(1, 1) };
        let (planned, _) = settle(vec![hot, primary(2, 16383), primary(3, 0)]);
        assert_eq!(slots(&planned).len(), 3, "{planned:?}");
    }
}
