//! The invariants of the simulation.

use std::collections::BTreeMap;

use crate::{Cluster, ClusterId, Epoch, NodeId};

/// Slots whose owners are watched.
const WATCHED: [u16; 8] = [0, 2048, 4096, 6144, 8192, 10240, 12288, 14336];

pub(super) fn ensure(holds: bool, violation: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation()) }
}

/// All votes and winners that were seen, even if the nodes forget them.
#[derive(Default)]
pub(super) struct Witness {
    /// The candidate that a voter chose in an epoch.
    votes: BTreeMap<(NodeId, Epoch), NodeId>,
    /// The last epoch in which a candidate has voted for itself. A crash may erase this vote, so it counts only in a win.
    own_votes: BTreeMap<NodeId, Epoch>,
    /// The majority that each replica needs. Its win may add a voter, so it is counted before.
    majorities: BTreeMap<NodeId, usize>,
    /// The winner of each epoch, for each cluster.
    winners: BTreeMap<(usize, Epoch), NodeId>,
    /// The cluster that each site has founded.
    founded: BTreeMap<usize, ClusterId>,
}

impl Witness {
    pub(super) fn founded(&mut self, site: usize, cluster: ClusterId) -> Result<(), String> {
        let first = *self.founded.entry(site).or_insert(cluster);
        ensure(first == cluster, || format!("site {site} has founded two clusters: {first} and {cluster}"))
    }

    /// A node has one vote in an epoch, even if it crashes in between.
    pub(super) fn voted(&mut self, voter: NodeId, epoch: Epoch, candidate: NodeId) -> Result<(), String> {
        let before = *self.votes.entry((voter, epoch)).or_insert(candidate);
        ensure(before == candidate, || format!("{voter:?} voted for {before:?} and for {candidate:?} in epoch {epoch}"))
    }

    pub(super) fn needs(&mut self, replica: NodeId, majority: usize) {
        self.majorities.insert(replica, majority);
    }

    pub(super) fn stood(&mut self, candidate: NodeId, epoch: Epoch) {
        self.own_votes.insert(candidate, epoch);
    }

    /// In each cluster, an epoch has one winner, with the votes of a majority.
    pub(super) fn won(&mut self, cluster: usize, epoch: Epoch, winner: NodeId) -> Result<(), String> {
        let before = *self.winners.entry((cluster, epoch)).or_insert(winner);
        ensure(before == winner, || format!("{before:?} and {winner:?} won with the votes of epoch {epoch}"))?;
        if self.own_votes.get(&winner) == Some(&epoch) {
            self.voted(winner, epoch, winner)?;
        }
        let votes = self.votes.iter().filter(|((_, of), candidate)| *of == epoch && **candidate == winner).count();
        let majority = self.majorities[&winner];
        ensure(votes >= majority, || format!("{winner:?} won epoch {epoch} with {votes} votes of {majority} needed"))
    }
}

/// The epochs of the owners of the watched slots.
type Owners = [Option<Epoch>; WATCHED.len()];

pub(super) fn owners(machine: &Cluster) -> Owners {
    // An unclaimed slot may go to any node.
    let owner = |slot: u16| machine.owner(slot).filter(|_| !machine.unclaimed.has(slot));
    WATCHED.map(|slot| owner(slot).map(|owner| machine.nodes[owner].config_epoch))
}

/// A slot may only go to an owner with a greater epoch, or the same one.
pub(super) fn check_owners(before: Owners, after: Owners) -> Result<(), String> {
    for (slot, epochs) in WATCHED.into_iter().zip(before.into_iter().zip(after)) {
        let (Some(before), Some(after)) = epochs else { continue };
        ensure(after >= before, || format!("slot {slot} went from epoch {before} to the older epoch {after}"))?;
    }
    Ok(())
}
