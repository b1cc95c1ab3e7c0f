//! The invariants of the simulation.

use std::collections::BTreeMap;

use crate::{Epoch, NodeId};

/// All votes and winners that were seen, even if the nodes forget them.
#[derive(Default)]
pub(crate) struct Witness {
    /// The candidate that a voter chose in an epoch.
    votes: BTreeMap<(NodeId, Epoch), NodeId>,
    /// The last epoch in which a candidate has voted for itself. A crash may erase this vote, so it counts only in a win.
    own_votes: BTreeMap<NodeId, Epoch>,
    /// The winner of each epoch, for each cluster.
    winners: BTreeMap<(usize, Epoch), NodeId>,
}

impl Witness {
    /// A node has one vote in an epoch, even if it crashes in between.
    pub(crate) fn voted(&mut self, voter: NodeId, epoch: Epoch, candidate: NodeId) -> Result<(), String> {
        let before = *self.votes.entry((voter, epoch)).or_insert(candidate);
        match before == candidate {
            true => Ok(()),
            false => Err(format!("{voter:?} voted for {before:?} and for {candidate:?} in epoch {epoch}")),
        }
    }

    pub(crate) fn stood(&mut self, candidate: NodeId, epoch: Epoch) {
        self.own_votes.insert(candidate, epoch);
    }

    /// In each cluster, an epoch has one winner, with the votes of a majority.
    pub(crate) fn won(&mut self, cluster: usize, epoch: Epoch, winner: NodeId, majority: usize) -> Result<(), String> {
        let before = *self.winners.entry((cluster, epoch)).or_insert(winner);
        if before != winner {
            return Err(format!("{before:?} and {winner:?} won with the votes of epoch {epoch}"));
        }
        if self.own_votes.get(&winner) == Some(&epoch) {
            self.voted(winner, epoch, winner)?;
        }
        let votes = self.votes.iter().filter(|((_, of), candidate)| *of == epoch && **candidate == winner).count();
        match votes >= majority {
            true => Ok(()),
            false => Err(format!("{winner:?} won epoch {epoch} with {votes} votes of {majority} needed")),
        }
    }
}

/// A slot may only go to an owner with a greater epoch, or the same one.
pub(crate) fn check_slot(slot: u16, before: Option<Epoch>, after: Option<Epoch>) -> Result<(), String> {
    match (before, after) {
        (Some(before), Some(after)) if after < before => {
            Err(format!("slot {slot} went from epoch {before} to the older epoch {after}"))
        }
        _ => Ok(()),
    }
}
