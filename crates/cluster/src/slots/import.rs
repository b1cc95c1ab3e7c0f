//! The target's side of a slot migration (an import): accepts keys for slots of another primary, and claims the slots once they are
//! granted.

use crate::cluster::Cluster;
use crate::event::Event;
use crate::orders::Answer;
use crate::slots::transfer::{CANCELLED, Ending, TransferId, TransferView};
use crate::{Epoch, NodeId, SavedGrant, Slots};

/// The target still deletes old keys of the slots. Sources of all versions look for this text.
const KEYS_LEFT: &str = "Keys of the slots are left over at the target node";
/// The target has yet to hear that the slots belong to the source. Sources of all versions look for this text.
const OTHER_OWNER: &str = "as the target node knows";

/// Like [`OTHER_OWNER`], in the words of Valkey.
const OTHER_OWNER_AT_VALKEY: &str = "Target node does not agree about current slot ownership";

/// Whether a target's refusal of SYNCSLOTS ESTABLISH is temporary, so that the source should ask again.
pub fn is_temporary_refusal(error: &str) -> bool {
    [KEYS_LEFT, OTHER_OWNER, OTHER_OWNER_AT_VALKEY].iter().any(|text| error.contains(text))
}

/// Imported slots, until their source shows that it knows the new owner. If this node restarts before that, the source may have
/// taken the slots back, as from a failed node.
#[derive(Debug, Clone)]
pub(crate) struct Claimed {
    grant: SavedGrant,
    /// This node has restarted since, and does not know what happened meanwhile.
    is_in_doubt: bool,
}

impl Cluster {
    pub(crate) fn has_import_of(&self, slot: u16) -> bool {
        self.imports.values().any(|import| import.slots.has(slot))
    }

    /// SYNCSLOTS ESTABLISH: accepts an import. `is_empty` means that this node has no keys in the slots.
    pub(crate) fn accept_import(
        &mut self,
        id: TransferId,
        from: NodeId,
        slots: Slots,
        is_empty: bool,
    ) -> Result<(), String> {
        if !self.myself().is_primary() {
            return Err("Target node is not a primary".into());
        }
        if slots.is_empty() || self.imports.contains_key(&id) {
            return Err("This migration is running already, or has no slots".into());
        }
        if self.ended.iter().any(|ended| ended.id == id && ended.state == CANCELLED) {
            return Err("This migration was cancelled at the target node".into());
        }
        if let Some(slot) = slots.iter().find(|slot| self.owner(*slot) != Some(from)) {
            return Err(format!("Slot {slot} is not served by node {from}, {OTHER_OWNER}"));
        }
        let is_busy = |slot: &u16| self.importing.contains_key(slot) || self.has_import_of(*slot);
        if let Some(slot) = slots.iter().find(is_busy) {
            return Err(format!("Slot {slot} is being imported by the target node already"));
        }
        if !is_empty {
            self.drops_due = self.drops_due.union(&slots.intersection(&self.dirty));
            return Err(KEYS_LEFT.into());
        }
        self.requested.remove(&id);
        self.announce(Event::ImportBegins { id, from, count: slots.len() });
        // Until this node owns the slots, their keys here are a copy.
        self.dirty = self.dirty.union(&slots);
        let import = TransferView::new(id, slots, from, self.me, self.now.unix);
        self.imports.insert(id, TransferView { state: "receiving-snapshot", ..import });
        self.note_own_change();
        Ok(())
    }

    /// SYNCSLOTS TAKE: the source has sent everything, and this node may claim the slots with `epoch`. The source learns of success
    /// from the claim itself, which follows nodes.conf.
    pub(crate) fn on_grant(&mut self, id: TransferId, epoch: Epoch) -> Answer {
        let Some(import) = self.imports.get(&id) else {
            return Answer::Refused("There is no such migration".into());
        };
        if !self.may_take_epoch() {
            return Answer::Refused("The target node is exporting slots itself".into());
        }
        let greatest = self.current_epoch.max(self.last_vote_epoch);
        if epoch <= greatest {
            return Answer::Outdated(greatest);
        }
        let grant = SavedGrant { id, other: import.source, epoch, slots: import.slots.clone() };
        self.take_epoch(epoch);
        self.assign_slots(&grant.slots, Some(self.me));
        self.claimed.insert(id, Claimed { grant, is_in_doubt: false });
        self.end_import(id, Ending::Success);
        self.persist_and_tell();
        Answer::Ok
    }

    /// The unconfirmed claims, for nodes.conf.
    pub(crate) fn to_saved_claims(&self) -> Vec<SavedGrant> {
        self.claimed.values().map(|claimed| claimed.grant.clone()).collect()
    }

    /// Restores the claims that were unconfirmed when this node stopped.
    pub(crate) fn adopt_saved_claims(&mut self, claimed: Vec<SavedGrant>) {
        if self.config.has(crate::config::Planted::ForgetsClaims) {
            return;
        }
        for grant in claimed {
            self.announce(Event::TransferInDoubt { id: grant.id, node: grant.other });
            self.claimed.insert(grant.id, Claimed { grant, is_in_doubt: true });
        }
    }

    /// Slots whose source has not shown yet that it knows the claim. If another node wins one of them, the source has taken it back.
    pub(crate) fn unconfirmed(&self) -> Slots {
        self.claimed.values().map(|claimed| &claimed.grant.slots).sum()
    }

    /// Slots that this node still counts as its own, although the source may have taken them back.
    pub(crate) fn claims_in_doubt(&self) -> impl Iterator<Item = &Slots> {
        self.claimed.values().filter(|claimed| claimed.is_in_doubt).map(|claimed| &claimed.grant.slots)
    }

    /// Another node has announced its slots. It has not taken back any slots that it does not claim.
    pub(crate) fn note_confirmed(&mut self, sender: NodeId, slots: &Slots) {
        self.forget_claims(|_, claimed| claimed.other == sender && claimed.slots.intersection(slots).is_empty());
    }

    /// Drops claims to slots that this node no longer has, or that no node can take back.
    fn tend_claimed(&mut self) {
        self.forget_claims(|cluster, claimed| {
            let has_some = !claimed.slots.intersection(&cluster.myself().slots).is_empty();
            let can_take_back = cluster.nodes.get(claimed.other).is_some_and(crate::node::Node::is_primary);
            !has_some || !can_take_back || cluster.is_replaced(claimed.other)
        });
    }

    fn forget_claims(&mut self, is_over: impl Fn(&Cluster, &SavedGrant) -> bool) {
        let over = self.claimed.values().filter(|claimed| is_over(self, &claimed.grant));
        for id in Vec::from_iter(over.map(|claimed| claimed.grant.id)) {
            if let Some(claimed) = self.claimed.remove(&id).filter(|claimed| claimed.is_in_doubt) {
                // The source may have taken the slots back and given them to a third node, whose claim is on its way.
                self.expect_loss(&claimed.grant.slots);
            }
            self.note_own_change();
        }
    }

    /// SYNCSLOTS VERDICT: whether this node has taken the granted slots. If not, it never will. If a third node has them, this one
    /// can't tell.
    pub(crate) fn verdict(&mut self, id: TransferId, from: NodeId, slots: &Slots) -> Answer {
        self.end_import(id, Ending::Failed("The source node asked before it granted the slots".into()));
        if self.owns(self.me, slots) {
            Answer::Word("TAKEN".into())
        } else if self.owns(from, slots) {
            Answer::Word("NEVER".into())
        } else {
            Answer::Refused("The slots have another owner".into())
        }
    }

    pub(crate) fn on_import_closed(&mut self, id: TransferId) {
        self.end_import(id, Ending::Failed("The connection to the source node was lost".into()));
    }

    /// Runs at each tick, and when slots or nodes have changed.
    pub(crate) fn tend_imports(&mut self) {
        self.tend_claimed();
        for id in self.imports.keys().copied().collect::<Vec<_>>() {
            let import = &self.imports[&id];
            let why = if !self.myself().is_primary() {
                "The target node is no longer a primary"
            } else if !self.owns(import.source, &import.slots) {
                "The slots have another owner"
            } else if self.nodes.get(import.source).is_none_or(|source| source.is_failed()) {
                "The source node is down"
            } else {
                continue;
            };
            self.end_import(id, Ending::Failed(why.into()));
        }
    }

    /// Ends an import, if it still runs.
    pub(crate) fn end_import(&mut self, id: TransferId, ending: Ending) {
        let Some(import) = self.imports.remove(&id) else { return };
        if ending != Ending::Success && self.myself().is_primary() {
            self.drops_due = self.drops_due.union(&import.slots);
        }
        // CLUSTER RESET HARD may have changed this node's ID.
        self.end_transfer(TransferView { target: self.me, ..import }, ending);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These are the texts of targets at the first release. Sources of that release look for the same words.
    #[test]
    fn temporary_refusals_of_every_version_are_recognized() {
        assert!(is_temporary_refusal("ERR Keys of the slots are left over at the target node"));
        assert!(is_temporary_refusal("ERR Slot 5 is not served by node abc, as the target node knows"));
        assert!(is_temporary_refusal("ERR Target node does not agree about current slot ownership"));
        assert!(!is_temporary_refusal("ERR Target node is not a primary"));
    }
}
