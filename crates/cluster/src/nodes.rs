//! The known nodes in the order of their IDs, with the owner of each slot and counts over all nodes.
//!
//! A cluster may have a thousand nodes, and each heartbeat reports on a hundred of them. So the cost of an event must only depend
//! on the nodes that it concerns. To count the voters, or to find the nodes that need attention, must not take a pass over all
//! nodes. A node that was borrowed for a change is counted again afterwards and checked at the next tick, so that no module can
//! forget it.

use std::sync::Arc;

use quorate_stdx::Mono;

use crate::node::{Health, Node};
use crate::slots::map::NodeEndpoint;
use crate::{Epoch, NodeId, SLOTS, Slots};

/// Stands for the index of an owner if no node has the slot.
pub(crate) const NOBODY: u16 = u16::MAX;
/// Of a thousand nodes, most are this near to their predicted index.
const GUESS_MARGIN: usize = 16;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Count {
    /// Primaries with slots, and nodes with a vote.
    Voters,
    /// Voters that this node can reach.
    FineVoters,
    /// Voters that a majority can't reach.
    FailedVoters,
    /// Nodes that this node suspects (PFAIL).
    Suspected,
    /// Nodes that have owed an answer for long, but are not suspected yet.
    Late,
    /// Nodes in handshake.
    Greeted,
    /// Nodes that need attention or have no link. This node is always one of them.
    Unwell,
}

/// The counts that a node adds to, one bit each.
type Share = u8;
const COUNTS: usize = 7;

fn share(node: &Node) -> Share {
    let bit = |on: bool, count: Count| Share::from(on) << count as u8;
    let votes = node.is_voter();
    let is_well = node.is_fine() && !node.is_in_handshake() && node.orphaned_since.is_none() && node.is_linked();
    bit(votes, Count::Voters)
        | bit(votes && node.is_fine(), Count::FineVoters)
        | bit(votes && node.is_failed(), Count::FailedVoters)
        | bit(node.health == Health::Suspected, Count::Suspected)
        | bit(node.is_late && node.is_fine(), Count::Late)
        | bit(node.is_in_handshake(), Count::Greeted)
        | bit(!is_well, Count::Unwell)
}

pub(crate) struct Nodes {
    /// Separate from the nodes, because searches read only the IDs.
    names: Vec<NodeId>,
    nodes: Vec<Node>,
    /// The counts that each node was added to.
    shares: Vec<Share>,
    counts: [usize; COUNTS],
    /// Index of the node that was borrowed last. It may have changed since it was counted.
    lent: usize,
    /// When each node is checked next.
    looks: Vec<Mono>,
    /// When each node last answered this node or another one.
    answers: Vec<Mono>,
    /// The index of each slot's owner, or [`NOBODY`].
    owners: Box<[u16]>,
    /// Number of slots with an owner.
    owned: usize,
    /// The nodes as clients see them; `None` after a change.
    endpoints: Option<Arc<[NodeEndpoint]>>,
}

impl Nodes {
    /// The caller assigns the slots afterwards.
    pub(crate) fn new(mut nodes: Vec<Node>) -> Nodes {
        nodes.sort_by_key(|node| node.id);
        nodes.dedup_by_key(|node| node.id);
        let mut new = Nodes {
            names: nodes.iter().map(|node| node.id).collect(),
            shares: vec![0; nodes.len()],
            counts: [0; COUNTS],
            lent: 0,
            looks: vec![Mono(0); nodes.len()],
            answers: vec![Mono(0); nodes.len()],
            owners: vec![NOBODY; usize::from(SLOTS)].into(),
            owned: 0,
            endpoints: None,
            nodes,
        };
        for place in 0..new.nodes.len() {
            new.recount(place);
        }
        new
    }

    // ---- one node ---------------------------------------------------------------------------------------

    /// The index of a node.
    pub(crate) fn place(&self, id: NodeId) -> Option<usize> {
        // The node that was just changed is the one most often looked up.
        if self.names.get(self.lent) == Some(&id) {
            return Some(self.lent);
        }
        // IDs are random, so a node is near the index that an even distribution predicts.
        let count = self.names.len();
        let guess = id.rank_among(count);
        let first = guess.saturating_sub(GUESS_MARGIN);
        let end = (guess + GUESS_MARGIN).min(count);
        match self.names[first..end].iter().position(|name| *name == id) {
            Some(index) => Some(first + index),
            None => self.names.binary_search(&id).ok(),
        }
    }

    pub(crate) fn get(&self, id: NodeId) -> Option<&Node> {
        self.place(id).map(|place| &self.nodes[place])
    }

    /// The node at an index below [`Nodes::len`].
    pub(crate) fn at(&self, place: usize) -> &Node {
        &self.nodes[place]
    }

    pub(crate) fn has(&self, id: NodeId) -> bool {
        self.place(id).is_some()
    }

    /// Lends a node for a change of anything but its ID and its slots.
    pub(crate) fn get_mut(&mut self, id: NodeId) -> Option<&mut Node> {
        let place = self.place(id)?;
        self.recount(self.lent);
        self.lent = place;
        self.looks[place] = Mono(0);
        Some(&mut self.nodes[place])
    }

    /// When the node at an index last answered this node or another one. For the node that was borrowed last, the time may be out
    /// of date.
    pub(crate) fn answered(&self, place: usize) -> Mono {
        self.answers[place]
    }

    /// The node at an index has answered another node. This can only postpone our next ping, so the node needs no earlier check.
    pub(crate) fn note_answer(&mut self, place: usize, at: quorate_stdx::Now) {
        self.nodes[place].pong_received = Some(at);
        self.answers[place] = at.mono;
    }

    // ---- all nodes --------------------------------------------------------------------------------------

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// In the order of the IDs.
    pub(crate) fn iter(&self) -> std::slice::Iter<'_, Node> {
        self.nodes.iter()
    }

    /// The IDs of the wanted nodes, in their order.
    pub(crate) fn ids(&self, is_wanted: impl Fn(&Node) -> bool) -> Vec<NodeId> {
        self.iter().filter(|node| is_wanted(node)).map(|node| node.id).collect()
    }

    pub(crate) fn greatest_epoch(&self) -> Epoch {
        self.iter().map(|node| node.config_epoch).max().unwrap_or_default()
    }

    /// All other nodes: first those after `id`, then those before it.
    pub(crate) fn iter_after(&self, id: NodeId) -> impl Iterator<Item = &Node> {
        let (before, from) = self.nodes.split_at(self.place(id).unwrap_or(0));
        from.iter().skip(1).chain(before)
    }

    /// Changes each node in anything but its ID and its slots.
    pub(crate) fn change_all(&mut self, mut change: impl FnMut(&mut Node)) {
        for place in 0..self.nodes.len() {
            change(&mut self.nodes[place]);
            self.recount(place);
        }
    }

    /// Adds an unknown node, which must have no slots.
    pub(crate) fn insert(&mut self, node: Node) {
        let place = self.names.partition_point(|name| *name < node.id);
        self.recount(self.lent);
        self.names.insert(place, node.id);
        self.nodes.insert(place, node);
        self.shares.insert(place, 0);
        self.looks.insert(place, Mono(0));
        self.answers.insert(place, Mono(0));
        self.lent = place;
        // The nodes behind it have moved by one. No index can overflow, and a check for that would keep the loop from using vectors.
        let place = place as u16;
        for owner in &mut self.owners {
            *owner = owner.wrapping_add(u16::from((*owner >= place) & (*owner != NOBODY)));
        }
        self.endpoints = None;
    }

    /// Removes a node, which must have no slots.
    pub(crate) fn remove(&mut self, id: NodeId) -> Option<Node> {
        let place = self.place(id)?;
        self.recount(self.lent);
        self.count_share(place, 0);
        self.names.remove(place);
        self.shares.remove(place);
        self.looks.remove(place);
        self.answers.remove(place);
        self.lent = 0;
        let node = self.nodes.remove(place);
        let place = place as u16;
        for owner in &mut self.owners {
            *owner = owner.wrapping_sub(u16::from((*owner > place) & (*owner != NOBODY)));
        }
        self.endpoints = None;
        Some(node)
    }

    // ---- counts -----------------------------------------------------------------------------------------

    pub(crate) fn count(&self, what: Count) -> usize {
        let adds = |share: Share| usize::from(share >> what as u8 & 1);
        let lent = self.nodes.get(self.lent).map_or(0, share);
        let before = self.shares.get(self.lent).copied().unwrap_or(0);
        self.counts[what as usize] + adds(lent) - adds(before)
    }

    fn recount(&mut self, place: usize) {
        if let Some(node) = self.nodes.get(place) {
            self.answers[place] = node.pong_received.map_or(Mono(0), |pong| pong.mono);
            self.count_share(place, share(node));
        }
    }

    fn count_share(&mut self, place: usize, share: Share) {
        let before = std::mem::replace(&mut self.shares[place], share);
        if before != share {
            for (what, count) in self.counts.iter_mut().enumerate() {
                *count = *count + usize::from(share >> what & 1) - usize::from(before >> what & 1);
            }
        }
    }

    // ---- periodic checks --------------------------------------------------------------------------------

    /// The indexes of the nodes that have changed since their last check, or whose next check is due.
    pub(crate) fn due(&self, now: Mono) -> Vec<usize> {
        (0..self.looks.len()).filter(|place| self.looks[*place] <= now).collect()
    }

    /// The node at an index needs no check before `at`, unless it changes.
    pub(crate) fn look_again(&mut self, place: usize, at: Mono) {
        self.looks[place] = at;
    }

    /// Makes all checks due, because the settings that determine their times have changed.
    pub(crate) fn look_at_all(&mut self) {
        self.looks.fill(Mono(0));
    }

    // ---- slots ------------------------------------------------------------------------------------------

    pub(crate) fn owner(&self, slot: u16) -> Option<&Node> {
        self.nodes.get(usize::from(self.owners[usize::from(slot)]))
    }

    /// The index of each slot's owner, or [`NOBODY`].
    pub(crate) fn owners(&self) -> &[u16] {
        &self.owners
    }

    /// The owners of any of these slots.
    pub(crate) fn owners_of(&self, slots: &Slots) -> Vec<&Node> {
        let mut places: Vec<u16> = Vec::new();
        for (first, last) in slots.ranges() {
            let owners = &self.owners[usize::from(first)..=usize::from(last)];
            places.extend(owners.chunk_by(|one, next| one == next).map(|run| run[0]));
        }
        places.sort_unstable();
        places.dedup();
        places.into_iter().filter_map(|place| self.nodes.get(usize::from(place))).collect()
    }

    pub(crate) fn own_all(&self) -> bool {
        self.owned == self.owners.len()
    }

    /// Those of these slots that have an owner.
    pub(crate) fn owned(&self, slots: &Slots) -> Slots {
        self.owners_of(slots)
            .into_iter()
            .fold(Slots::none(), |owned, node| owned.union(&node.slots))
            .intersection(slots)
    }

    /// Assigns slots to `owner`, or to no node. Their present owners lose them.
    pub(crate) fn assign(&mut self, slots: &Slots, owner: Option<NodeId>) {
        let losers: Vec<NodeId> = self.owners_of(slots).into_iter().map(|node| node.id).collect();
        for id in losers {
            let loser = self.get_mut(id).expect("it was just looked up");
            let left = loser.slots.without(slots);
            let lost = std::mem::replace(&mut loser.slots, left).len() - loser.slots.len();
            self.owned -= lost;
        }
        let place = owner.and_then(|owner| self.place(owner)).map_or(NOBODY, |place| place as u16);
        if let Some(owner) = owner.and_then(|owner| self.get_mut(owner)) {
            owner.slots = owner.slots.union(slots);
            self.owned += slots.len();
        }
        for (first, last) in slots.ranges() {
            self.owners[usize::from(first)..=usize::from(last)].fill(place);
        }
    }

    // ---- the clients' view ------------------------------------------------------------------------------

    /// The nodes as clients see them, by index. With `encrypted`, the first port of each is the one for TLS.
    pub(crate) fn endpoints(&mut self, encrypted: bool) -> Arc<[NodeEndpoint]> {
        let seen = || self.nodes.iter().map(|node| NodeEndpoint::of(node, encrypted)).collect();
        Arc::clone(self.endpoints.get_or_insert_with(seen))
    }

    /// The address or the hostname of a node has changed.
    pub(crate) fn note_moved(&mut self) {
        self.endpoints = None;
    }
}

impl std::ops::Index<NodeId> for Nodes {
    type Output = Node;

    fn index(&self, id: NodeId) -> &Node {
        self.get(id).expect("the caller has looked it up")
    }
}
