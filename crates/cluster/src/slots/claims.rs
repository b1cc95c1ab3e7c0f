//! Ownership of slots: of two claims to a slot, the one with the greater epoch wins. No two primaries keep the same epoch.
//!
//! **Old claims with a new epoch.** A node has one epoch for all its slots, and raises it for various reasons. Suppose that it has
//! given a slot away and a third node has missed that. The third node would defend the old owner's greater epoch against the new
//! owner, and send it an UPDATE. So a slot that its owner's own heartbeat does not claim is *unclaimed*. It stays with its owner,
//! but any other claim to it wins. No node sends an UPDATE for unclaimed slots, or for an owner from which it has had no heartbeat
//! with the present epoch since its own start. Within a shard, slots change hands only by failovers, so there the greater epoch is
//! always right. Its node may be lost for good, while an earlier primary returns.

use crate::bus::packet::{Body, Header};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::node::{Health, Node, Role};
use crate::{Epoch, NodeId, Slots};

/// The slots that a node claims, from its own heartbeat or from an UPDATE of another node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Claim<'a> {
    pub(crate) node: NodeId,
    pub(crate) config_epoch: Epoch,
    pub(crate) slots: &'a Slots,
}

impl Cluster {
    /// Processes the slots in a header: those of the sender, or of its primary.
    pub(crate) fn note_claims(&mut self, sender: NodeId, header: &Header) {
        let claimant = header.primary.unwrap_or(sender);
        let Some(known) = self.nodes.get(claimant) else { return };
        let is_own = header.primary.is_none() && header.config_epoch >= known.config_epoch;
        if known.slots != header.slots {
            if header.primary.is_none() {
                self.take_over(Claim { node: sender, config_epoch: header.config_epoch, slots: &header.slots });
            }
            if is_own {
                self.note_unclaimed(sender, &header.slots);
            }
            if let Some(update) = self.correction(sender, header) {
                self.send(sender, update);
            }
        }
        if is_own {
            self.node_mut(sender).claims_heard = true;
            self.note_confirmed(sender, &header.slots);
        }
        let is_same_epoch = header.primary.is_none() && header.config_epoch == self.myself().config_epoch;
        if is_same_epoch && self.myself().is_primary() && self.nodes[sender].is_primary() {
            self.on_collision(sender);
        }
    }

    /// Marks the slots of `owner` that its heartbeat does not claim.
    fn note_unclaimed(&mut self, owner: NodeId, claimed: &Slots) {
        let owned = &self.nodes[owner].slots;
        self.unclaimed = self.unclaimed.without(owned).union(&owned.without(claimed));
        // This node may have to take one that it imports.
        self.state.is_stale |= self.importing.keys().any(|slot| self.unclaimed.has(*slot));
    }

    /// The UPDATE for a node that claims a slot whose owner has a greater epoch.
    pub(crate) fn correction(&self, sender: NodeId, header: &Header) -> Option<Body> {
        // A replica that owns the slots of its primary has forgotten its election. Redis can't be told so.
        let node = &self.nodes[sender];
        let has_forgotten = header.primary.is_some() && node.leads_shard() && node.slots == header.slots;
        if has_forgotten && node.config_epoch > header.config_epoch && header.identity.is_some() {
            return Some(Body::Update { config_epoch: node.config_epoch, node: sender, slots: node.slots.clone() });
        }
        let claimant = self.nodes.get(header.primary.unwrap_or(sender))?;
        if claimant.slots == header.slots {
            return None;
        }
        let has_better_claim = |owner: &&Node| {
            let is_other = owner.id != sender && Some(owner.id) != header.primary;
            let is_known = owner.id == self.me || owner.claims_heard || owner.shard() == claimant.shard();
            is_other && is_known && owner.config_epoch > header.config_epoch
        };
        let owners = self.nodes.owners_of(&header.slots.without(&self.unclaimed));
        let owner = owners.into_iter().find(has_better_claim)?;
        let slots = owner.slots.without(&self.unclaimed);
        Some(Body::Update { config_epoch: owner.config_epoch, node: owner.id, slots })
    }

    /// Two primaries have the same epoch: the one with the smaller ID takes a new one.
    fn on_collision(&mut self, node: NodeId) {
        // A replica may have been elected in our place. With a greater epoch, this node would take the slots back from it.
        let may_be_replaced = self.config.is_durable && (self.status.lacks_majority || self.status.lacks_writes);
        if node <= self.me || !self.may_take_epoch() || may_be_replaced {
            return;
        }
        let epoch = self.myself().config_epoch;
        let new = self.current_epoch.next();
        self.take_epoch(new);
        self.announce(Event::EpochCollision { node, epoch, new });
        self.is_conf_dirty = true;
    }

    /// Processes an UPDATE about a claim with a greater epoch, or with the same epoch and more slots. A slot changes hands only if
    /// the claim beats that of its owner, so that old news does no harm.
    pub(crate) fn on_update(&mut self, claim: Claim<'_>) {
        let Some(node) = self.nodes.get(claim.node).filter(|node| !node.is_in_handshake()) else { return };
        if node.config_epoch > claim.config_epoch {
            return;
        }
        if claim.node == self.me {
            return self.recall_election(claim);
        }
        let was_primary = node.is_primary();
        if node.config_epoch == claim.config_epoch && !was_primary {
            return; // It is a replica now. This is its claim from before.
        }
        let node = self.node_mut(claim.node);
        node.raise_epoch(claim.config_epoch);
        if !was_primary {
            node.role = Role::Primary;
            self.is_map_dirty = true;
        }
        self.current_epoch = self.current_epoch.max(claim.config_epoch);
        self.has_unsaved_news = true;
        self.take_over(claim);
    }

    /// Gives the claimant the slots that its claim wins.
    pub(crate) fn take_over(&mut self, claim: Claim<'_>) {
        if claim.node == self.me {
            return;
        }
        let lead = self.shard_primary().id;
        let won = self.won_by(claim);
        let from_lead = self.nodes[lead].slots.intersection(&won).len();
        let lost = self.myself().slots.intersection(&won);
        let handed_over = self.handed_over_to(claim.node).intersection(&lost);
        let was_granted = !lost.is_empty() && lost.are_in(&self.granted_to(claim.node));
        if !won.is_empty() {
            self.forget_saved_failure(claim.node);
        }
        self.assign_slots(&won, Some(claim.node));
        self.note_new_owner(&won, claim.node);
        if from_lead == 0 {
            return;
        }
        self.state.is_stale = true;
        let has_lost_all = self.nodes[lead].slots.is_empty();
        let took_only_ours = claim.slots.len() == from_lead;
        let primary = if was_granted { claim.node } else { self.next_primary(claim.node) };
        let has_other_shard = self.myself().shard() != self.nodes[primary].shard();
        let follows = self.config.replica_migration || took_only_ours || !has_other_shard;
        if has_lost_all && follows && !self.is_done_without_slots(claim.node) {
            self.announce(Event::Reconfigured { primary });
            self.follow(primary);
            // The target of a migration has another dataset, even if it has once replaced this node.
            if has_other_shard && was_granted {
                self.data = crate::nodes_conf::DataOrigin::OtherShard;
                self.dirty = Slots::none();
            }
            // A migration has taken the keys of the last slots there.
            self.has_left_covered |= !lost.is_empty() && lost.are_in(&handed_over);
            // Replicas that stay with this node would take its new dataset for a loss.
            let me = self.me;
            self.tell(|node| node.primary() == Some(me));
        } else if !lost.is_empty() {
            self.announce(Event::SlotsLost { count: lost.len() });
            self.dirty = self.dirty.union(&handed_over);
            self.drops_due = self.drops_due.union(&handed_over);
            self.reshard.lost = self.reshard.lost.union(&lost.without(&handed_over));
            self.reshard.wants_occupied = true;
        }
    }

    /// A node has won slots since nodes.conf called it failed. That failure is no reason to replace it.
    fn forget_saved_failure(&mut self, id: NodeId) {
        if self.nodes[id].health == (Health::Failed { since: self.state.started }) {
            self.node_mut(id).health = Health::Fine;
            self.state.is_stale = true;
        }
    }

    /// The node to follow after `claimant` has won our last slots. Our shard may have got another primary while this node was away,
    /// and that one may have moved only these slots.
    fn next_primary(&self, claimant: NodeId) -> NodeId {
        let shard = self.myself().shard();
        if self.nodes[claimant].shard() == shard {
            return claimant;
        }
        let successor =
            self.nodes.iter().find(|node| node.id != self.me && node.leads_shard() && node.shard() == shard);
        successor.map_or(claimant, |node| node.id)
    }

    /// The slots that a claim wins and the claimant does not have yet.
    fn won_by(&self, claim: Claim<'_>) -> Slots {
        let wanted = claim.slots.without(&self.nodes[claim.node].slots);
        if self.config.has(crate::config::Planted::BelievesOldClaims) {
            return wanted;
        }
        let better = self.nodes.owners_of(&wanted).into_iter().filter(|node| node.config_epoch >= claim.config_epoch);
        let kept = better.fold(Slots::none(), |kept, node| kept.union(&node.slots)).without(&self.unclaimed);
        wanted.without(&kept)
    }

    /// Whether this node may take a greater epoch without votes. It may not while another node may have claimed granted slots, or
    /// while a replica takes over manually: it would defend its slots against their new owner.
    pub(crate) fn may_take_epoch(&self) -> bool {
        !self.is_in_doubt() && !self.is_handing_over()
    }

    /// Claims this node's slots with an epoch that is greater than all known ones.
    pub(crate) fn take_epoch(&mut self, epoch: Epoch) {
        self.current_epoch = epoch;
        self.myself_mut().config_epoch = epoch;
    }

    /// Takes an unused epoch without votes. Returns false if this node keeps its epoch.
    pub(crate) fn bump_epoch(&mut self) -> bool {
        let ours = self.myself().config_epoch;
        let greatest = self.nodes.greatest_epoch();
        let is_unique = self.nodes.iter().all(|node| node.id == self.me || node.config_epoch != ours);
        if !self.may_take_epoch() || (ours != Epoch(0) && ours == greatest && is_unique) {
            return false;
        }
        let new = self.current_epoch.max(greatest).next();
        self.take_epoch(new);
        self.announce(Event::EpochSet(new));
        self.is_conf_dirty = true;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{id, primary, replica, started};
    use crate::{Config, NodeFlags};

    #[test]
    fn a_failure_from_before_the_restart_does_not_count_against_a_new_primary() {
        let mut successor = replica(2, 1);
        successor.flags = successor.flags.and(NodeFlags::FAILED);
        let mut cluster = started(Config::default(), vec![primary(1, 1, Slots::all()), successor]);
        assert!(cluster.nodes[id(2)].is_failed());
        cluster.on_update(Claim { node: id(2), config_epoch: Epoch(2), slots: &Slots::all() });
        assert_eq!(cluster.myself().primary(), Some(id(2)));
        assert!(!cluster.nodes[id(2)].is_failed());
    }
}
