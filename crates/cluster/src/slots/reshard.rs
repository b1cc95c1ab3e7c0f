//! Slots that an operator moves key by key: how both primaries recover if one of them fails, or if the operator's tool dies.
//!
//! **Moved keys exist once.** While a slot moves, some of its keys exist only at the target. The target's replicas know this from
//! the slot states that their primary shares. The source's replica knows it in the same way, and redirects clients to the target
//! for these keys. A node deletes keys in another node's slot only if the slot is *dirty*: then the owner is known to have all of
//! them. A primary that finds other keys there keeps them and marks the slot as importing, so that `redis-cli --cluster fix` finds
//! them.
//!
//! **The last step can get lost.** A tool first tells the target that it owns the slot, and then the source. If only the source has
//! been told, it stops claiming the slot. The target notices this and takes the slot.

use std::collections::BTreeMap;

use quorate_stdx::Mono;

use crate::bus::packet::Heartbeat;
use crate::cluster::Cluster;
use crate::event::Event;
use crate::interface::Output;
use crate::node::Node;
use crate::timers::ADOPTION_WAIT;
use crate::{NodeId, SlotStates, Slots};

/// State of the moves beyond the slot states.
#[derive(Debug, Default)]
pub(crate) struct Reshard {
    /// Imported slots that their owner has stopped claiming, and since when.
    abandoned: BTreeMap<u16, Mono>,
    /// Slots that an operator has assigned to this node while their owner still claimed them with a greater epoch.
    pub(crate) assigned: Slots,
    /// Slots that another node has claimed without a handover from this one. The new owner has all of their keys only if this node
    /// has none left.
    pub(crate) lost: Slots,
    /// Slots that the previous primary was handing over when it failed. The new owner has their keys, and may claim the slots until
    /// `handed_until`.
    pub(crate) handed_over: Slots,
    handed_until: Mono,
    /// The states that the replicas were told last; `None` if they must be told again.
    told: Option<SlotStates>,
    /// Number of syncs of replicas with this node, as last reported.
    syncs: u64,
    /// This node has just become a primary. The rest of the old primary's stream may still bring newer states.
    pub(crate) inherits: bool,
    /// The server must report the slots in which it holds keys.
    pub(crate) wants_occupied: bool,
    /// The next such report is about the files with which this primary has started.
    pub(crate) has_just_loaded: bool,
}

impl Reshard {
    pub(crate) fn is_calm(&self) -> bool {
        self.abandoned.is_empty() && self.assigned.is_empty()
    }
}

impl Cluster {
    /// The slot states of this shard. Slots of an export are dirty from the moment when their writes wait. This has no effect
    /// while this node owns them.
    pub(crate) fn slot_states(&self) -> SlotStates {
        let handed_over = self.exports.values().filter(|export| export.is_drained()).map(|export| &export.slots);
        SlotStates {
            migrating: self.migrating.clone(),
            importing: self.importing.clone(),
            dirty: handed_over.fold(self.dirty.clone(), |dirty, slots| dirty.union(slots)),
        }
    }

    /// Sends the slot states to the replicas if they have changed. During a manual failover the stream must not grow, so this has
    /// to wait.
    pub(crate) fn share_slot_states(&mut self) {
        if !self.myself().is_primary() || self.is_handing_over() {
            return;
        }
        let states = self.slot_states();
        if self.reshard.told.as_ref().unwrap_or(&SlotStates::default()) != &states {
            self.push(Output::ShareSlotStates(states.clone()));
        }
        self.reshard.told = Some(states);
    }

    /// A replica that has just synced has missed the states that were shared before.
    pub(crate) fn note_syncs(&mut self, syncs: u64) {
        if std::mem::replace(&mut self.reshard.syncs, syncs) != syncs {
            self.reshard.told = None;
            self.is_map_dirty = true;
        }
    }

    /// Our primary's stream has brought its slot states.
    pub(crate) fn on_slot_states(&mut self, states: SlotStates) {
        if self.myself().is_primary() && !self.reshard.inherits {
            return;
        }
        if self.config.has(crate::config::Planted::DeletesStrays) {
            return;
        }
        SlotStates { migrating: self.migrating, importing: self.importing, dirty: self.dirty } = states;
        if self.myself().is_primary() {
            self.own_inherited();
        }
        self.note_own_change();
    }

    /// The slots of a new primary are neither dirty nor importing.
    pub(crate) fn own_inherited(&mut self) {
        let ours = self.myself().slots.clone();
        self.importing.retain(|slot, _| !ours.has(*slot));
        self.expect_loss(&self.dirty.intersection(&ours));
        self.dirty = self.dirty.without(&ours);
    }

    /// Remembers for a while that another node may already have these slots of ours, with newer keys.
    pub(crate) fn expect_loss(&mut self, slots: &Slots) {
        let now = self.now.mono;
        let known = if now < self.reshard.handed_until { self.reshard.handed_over.clone() } else { Slots::none() };
        self.reshard.handed_over = known.union(slots);
        self.reshard.handed_until = now + self.config.election_timeout();
    }

    /// The slots whose keys are out of date here if `node` claims them: they were granted, to it or by it, and may have been taken
    /// back.
    pub(crate) fn handed_over_to(&self, node: NodeId) -> Slots {
        let taken_back = self.dirty.intersection(&self.myself().slots);
        let granted = self.granted_to(node).union(&self.unconfirmed()).union(&taken_back);
        match self.now.mono < self.reshard.handed_until {
            true => granted.union(&self.reshard.handed_over),
            false => granted,
        }
    }

    /// Processes the slots in which this node holds keys, after all data are loaded. It deletes leftovers. Other keys in slots of
    /// other nodes stay where an operator can find them.
    pub(crate) fn on_occupied(&mut self, occupied: &Slots) {
        self.reshard.inherits = false;
        let lost = std::mem::take(&mut self.reshard.lost);
        let has_just_loaded = std::mem::take(&mut self.reshard.has_just_loaded);
        if !self.myself().is_primary() {
            return;
        }
        if has_just_loaded {
            self.take_unowned(occupied);
        }
        // All keys of an empty slot have moved. An older snapshot would bring them back.
        let empty = lost.without(occupied).without(&self.myself().slots);
        if !empty.are_in(&self.dirty) {
            self.dirty = self.dirty.union(&empty);
            self.note_own_change();
        }
        let others = self.nodes.iter().filter(|node| node.id != self.me);
        let theirs = others.fold(Slots::none(), |theirs, node| theirs.union(&node.slots)).intersection(occupied);
        let coming = self.imports.values().map(|import| &import.slots).sum();
        let strays = theirs.without(&coming).without(&self.importing.keys().copied().collect());
        if self.config.has(crate::config::Planted::DeletesStrays) {
            self.drops_due = self.drops_due.union(&strays);
            return;
        }
        self.drops_due = self.drops_due.union(&strays.intersection(&self.dirty));
        let kept = strays.without(&self.dirty);
        if kept.is_empty() {
            return;
        }
        let advice = quorate_advice::Advice::MoveStrayKeys { entry: self.name_of(self.me) };
        self.announce(Event::StraysKept { slots: kept.clone(), advice });
        for slot in kept.iter() {
            let owner = self.owner(slot).expect("it is a slot of another node");
            self.importing.insert(slot, owner);
        }
        self.note_own_change();
    }

    /// Takes the slots of loaded keys that have no owner, as Redis does. A node with `cluster-join` has yet to learn the owners.
    fn take_unowned(&mut self, occupied: &Slots) {
        let importing: Slots = self.importing.keys().copied().collect();
        let unowned = occupied.without(&self.nodes.owned(occupied)).without(&self.dirty).without(&importing);
        if unowned.is_empty() || self.config.seeds > 0 || self.is_witness() {
            return;
        }
        self.announce(Event::LoadedSlotsTaken { count: unowned.len() });
        self.assign_slots(&unowned, Some(self.me));
        self.persist_and_tell();
    }

    /// Slots of other nodes have a new owner: this node now imports from that one.
    pub(crate) fn note_new_owner(&mut self, slots: &Slots, owner: NodeId) {
        for (_, from) in self.importing.iter_mut().filter(|(slot, _)| slots.has(**slot)) {
            *from = owner;
        }
    }

    /// Runs at each tick, and when slots or nodes have changed.
    pub(crate) fn tend_reshard(&mut self) {
        if !self.myself().is_primary() || (self.migrating.is_empty() && self.importing.is_empty()) {
            self.reshard.abandoned.clear();
            self.reshard.assigned = Slots::none();
            return;
        }
        self.follow_targets();
        self.take_abandoned();
    }

    /// If a replica has replaced the target of migrating slots, their keys go to the new primary.
    fn follow_targets(&mut self) {
        let targets: std::collections::BTreeSet<NodeId> = self.migrating.values().copied().collect();
        for old in targets {
            let Some(new) = self.successor(old) else { continue };
            self.announce(Event::TargetReplaced { old, new });
            for to in self.migrating.values_mut().filter(|to| **to == old) {
                *to = new;
            }
            self.note_own_change();
        }
    }

    /// The primary that has replaced `old`, if there is one.
    fn successor(&self, old: NodeId) -> Option<NodeId> {
        let follows = self.nodes.get(old)?.primary();
        let leads = |id: &NodeId| *id != self.me && self.nodes.get(*id).is_some_and(Node::is_primary);
        let has_replaced = |node: &&Node| node.replaces == Some(old) && node.leads_shard();
        follows.or_else(|| self.nodes.iter().find(has_replaced).map(|node| node.id)).filter(leads)
    }

    /// Takes imported slots that their owner has given up and that no other node claims.
    fn take_abandoned(&mut self) {
        let now = self.now.mono;
        let is_abandoned = |slot: &u16| self.importing.contains_key(slot) && self.unclaimed.has(*slot);
        let mut abandoned = std::mem::take(&mut self.reshard.abandoned);
        abandoned.retain(|slot, _| is_abandoned(slot));
        let before = abandoned.len();
        for slot in self.importing.keys().copied().filter(is_abandoned) {
            abandoned.entry(slot).or_insert(now);
        }
        let is_new = abandoned.len() > before;
        let is_due = |(slot, since): (&u16, &Mono)| {
            let may_take = now.since(*since) >= ADOPTION_WAIT && self.has_heard_all_since(*since);
            (may_take || self.reshard.assigned.has(*slot)).then_some(*slot)
        };
        let due: Slots = abandoned.iter().filter_map(is_due).collect();
        self.reshard.abandoned = abandoned;
        if is_new {
            // A node that has one of these slots answers with its claim.
            self.send_heartbeats(Heartbeat::Ping, Node::is_primary);
        }
        if !due.is_empty() && self.may_take_epoch() {
            self.announce(Event::SlotsAdopted(due.clone()));
            self.assign_slots(&due, Some(self.me));
            self.reshard.assigned = self.reshard.assigned.without(&due);
            self.bump_epoch();
            self.persist_and_tell();
        }
    }

    /// Whether every working primary has announced its slots since then.
    fn has_heard_all_since(&self, since: Mono) -> bool {
        let mut others = self.nodes.iter().filter(|node| node.id != self.me && node.is_primary() && node.is_fine());
        others.all(|node| node.heard > since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;
    use crate::fixture::{id, primary, replica, started};

    #[test]
    fn a_replica_remembers_the_slots_that_have_moved_through_two_failovers() {
        let moved = Slots::of_range(0, 99);
        let nodes = vec![
            replica(1, 2),
            primary(2, 1, Slots::all().without(&moved)),
            replica(3, 2),
            primary(4, 2, moved.clone()),
        ];
        let mut cluster = started(Config::default(), nodes);
        cluster.data = crate::DataOrigin::Primary;
        cluster.on_slot_states(SlotStates { dirty: moved.clone(), ..SlotStates::default() });
        cluster.node_mut(id(3)).replaces = Some(id(2));
        cluster.follow(id(3));
        cluster.myself_mut().role = crate::Role::Primary;
        cluster.on_occupied(&moved);
        assert!(cluster.importing.is_empty(), "the balancer would wait for these slots");
        assert_eq!(cluster.drops_due, moved);
    }
}
