//! Manual assignment of slots: CLUSTER ADDSLOTS, DELSLOTS, FLUSHSLOTS and SETSLOT.

use crate::cluster::Cluster;
use crate::orders::SlotOrder;
use crate::{NodeId, Slots};

impl Cluster {
    pub(super) fn change_slots(&mut self, slots: &Slots, add: bool) -> Result<(), String> {
        for slot in slots.iter() {
            match (self.owner(slot), add) {
                (Some(_), true) => return Err(format!("Slot {slot} is already busy")),
                (None, false) => return Err(format!("Slot {slot} is already unassigned")),
                _ => {}
            }
        }
        self.assign_slots(slots, add.then_some(self.me));
        self.state.is_stale = true;
        Ok(())
    }

    pub(super) fn flush_slots(&mut self, is_empty: bool) -> Result<(), String> {
        if !is_empty {
            return Err("DB must be empty to perform CLUSTER FLUSHSLOTS.".into());
        }
        self.assign_slots(&self.myself().slots.clone(), None);
        self.state.is_stale = true;
        Ok(())
    }

    pub(super) fn set_slot(&mut self, slot: u16, order: SlotOrder, is_empty: bool) -> Result<(), String> {
        if !self.myself().is_primary() {
            return Err("Please use SETSLOT only with masters.".into());
        }
        if self.is_transferred(slot) {
            return Err(format!("Slot {slot} is being moved by CLUSTER MIGRATESLOTS"));
        }
        let is_ours = self.owner(slot) == Some(self.me);
        match order {
            SlotOrder::Migrating(_) if !is_ours => return Err(format!("I'm not the owner of hash slot {slot}")),
            SlotOrder::Importing(_) if is_ours => return Err(format!("I'm already the owner of hash slot {slot}")),
            SlotOrder::Migrating(to) => {
                self.other_primary(to, "I don't know about node")?;
                self.reshard.handed_over.remove(slot);
                self.dirty.remove(slot);
                self.migrating.insert(slot, to);
            }
            SlotOrder::Importing(from) => {
                self.other_primary(from, "I don't know about node")?;
                self.may_fill(slot, is_empty)?;
                self.dirty.remove(slot);
                self.reshard.assigned.remove(slot);
                self.importing.insert(slot, from);
            }
            SlotOrder::Stable => {
                self.migrating.remove(&slot);
                self.importing.remove(&slot);
                self.reshard.assigned.remove(slot);
            }
            SlotOrder::Node(to) => self.assign(slot, to, is_ours, is_empty)?,
        }
        self.note_own_change();
        self.state.is_stale = true;
        Ok(())
    }

    /// Whether the owner of a slot is another node that works, claims the slot, and has a greater epoch than this node.
    fn is_claimed_better(&self, slot: u16) -> bool {
        let ours = self.myself().config_epoch;
        let owner = self.owner(slot).and_then(|owner| self.nodes.get(owner));
        !self.unclaimed.has(slot) && owner.is_some_and(|owner| owner.is_fine() && owner.config_epoch > ours)
    }

    fn other_primary(&self, node: NodeId, unknown: &str) -> Result<(), String> {
        let node = self.nodes.get(node).filter(|node| !node.is_in_handshake()).ok_or(format!("{unknown} {node}"))?;
        if node.is_replica() { Err("Target node is not a master".into()) } else { Ok(()) }
    }

    /// Refuses to import keys of a slot while old ones are left, which would pass for current ones.
    fn may_fill(&mut self, slot: u16, is_empty: bool) -> Result<(), String> {
        if is_empty || !self.dirty.has(slot) {
            return Ok(());
        }
        self.drops_due.insert(slot);
        Err(format!("Old keys of hash slot {slot} are still being deleted here. Try again in a moment."))
    }

    /// SETSLOT NODE.
    fn assign(&mut self, slot: u16, to: NodeId, was_ours: bool, is_empty: bool) -> Result<(), String> {
        self.other_primary(to, "Unknown node")?;
        if was_ours && to != self.me && !is_empty {
            return Err(format!(
                "Can't assign hashslot {slot} to a different node while I still hold keys for this hash slot."
            ));
        }
        if is_empty {
            self.migrating.remove(&slot);
        }
        if to == self.me && !was_ours {
            self.may_fill(slot, is_empty)?;
            let is_imported = self.importing.contains_key(&slot);
            if let Some(owner) = self.owner(slot)
                && (!self.may_take_epoch() || (!is_imported && self.is_claimed_better(slot)))
            {
                // Our claim would not win yet. When the operator tells the owner as well, the owner gives the slot up, and we take
                // it.
                self.reshard.assigned.insert(slot);
                self.importing.insert(slot, owner);
                return Ok(());
            }
        }
        let was_imported = to == self.me && self.importing.remove(&slot).is_some();
        self.assign_slots(&[slot].into_iter().collect(), Some(to));
        if was_ours && to != self.me {
            // All its keys have moved.
            self.dirty.insert(slot);
        }
        if was_imported {
            // Other nodes accept the new owner only if its epoch is greater than that of the old one.
            self.bump_epoch();
        }
        if was_ours && to != self.me && self.myself().slots.is_empty() && self.config.replica_migration {
            self.announce(crate::Event::Reconfigured { primary: to });
            self.follow(to);
        }
        self.tell(|_| true);
        Ok(())
    }
}
