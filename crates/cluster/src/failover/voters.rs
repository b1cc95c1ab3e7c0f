//! Votes of nodes without slots (`cluster-vote`): replicas and witnesses.
//!
//! A primary with slots always votes. Any other node votes while it holds a *vote*. It takes and leaves the vote itself,
//! and shows it in the header of each packet. A vote lasts through failovers and restarts, so neither changes the
//! majority. The others count the vote of a dead node until they forget the node (`retirement`).
//!
//! - **Only the majority grows.** A node takes a vote only while it hears from a majority of the present voters. So
//!   new nodes can't turn the smaller side of a partition into a second majority.
//! - **All nodes must count alike.** Redis, Valkey and the first release of Quorate count only primaries with slots. A
//!   node that hears from one of them leaves its vote.
//!
//! Like the first slot of a primary, a new vote is announced to all nodes at once, and no vote confirms it.

use crate::bus::packet::Header;
use crate::cluster::Cluster;
use crate::event::{Event, MemberEvent};
use crate::node::Node;
use crate::{NodeId, Order, SlotOrder, VotePolicy};

impl Cluster {
    /// A node that has slots or a primary already keeps its task.
    pub(crate) fn is_witness(&self) -> bool {
        let me = self.myself();
        self.config.vote_policy == VotePolicy::Witness && me.is_primary() && me.slots.is_empty()
    }

    /// Whether this node must refuse an order, because it would get data by it.
    pub(crate) fn is_unfit_for(&self, order: &Order) -> bool {
        let gives_data = match order {
            Order::AddSlots(_) | Order::Replicate { .. } | Order::ImportSlots { .. } | Order::RequestImport(_) => true,
            Order::SetSlot { order: SlotOrder::Importing(_), .. } => true,
            Order::SetSlot { order: SlotOrder::Node(to), .. } => *to == self.me,
            _ => false,
        };
        gives_data && self.is_witness()
    }

    /// Processes the vote in the header of a known node.
    pub(crate) fn note_voter(&mut self, sender: NodeId, header: &Header) {
        let has_vote = header.identity.is_some_and(|identity| identity.has_vote);
        let node = self.node_mut(sender);
        node.counts_all_voters = Some(header.identity.is_some());
        if node.has_vote != has_vote {
            node.has_vote = has_vote;
            self.state.is_stale = true;
            self.has_unsaved_news = true;
        }
    }

    /// Runs at each tick.
    pub(crate) fn tend_vote(&mut self) {
        // The vote of a node that has left would be missed until the others forget it.
        if self.config.vote_policy == VotePolicy::Primary || self.balance.balancer.is_released {
            self.leave_vote();
            return;
        }
        // A stranger counts only primaries with slots.
        let stranger = self.nodes.iter().find(|node| node.counts_all_voters == Some(false)).map(|node| node.id);
        let knew_stranger = self.stranger.is_some();
        self.stranger = stranger;
        if let Some(stranger) = stranger {
            if !knew_stranger {
                self.announce(Event::Member(MemberEvent::CountsOnlyPrimaries(stranger)));
            }
            self.leave_vote();
        } else if !self.myself().has_vote && self.may_take_vote() {
            self.take_vote();
        }
    }

    fn may_take_vote(&self) -> bool {
        let me = self.myself();
        let has_task = self.is_witness() || me.leads_shard() || me.is_replica();
        if self.config.has(crate::config::Planted::TakesVoteInMinority) {
            return has_task;
        }
        // A node that has never been heard may be one of Redis, or have a vote.
        let is_accounted_for = |node: &Node| {
            node.id == self.me || node.is_in_handshake() || node.is_failed() || node.counts_all_voters.is_some()
        };
        has_task && self.nodes.iter().all(is_accounted_for) && self.hears_most_voters()
    }

    fn hears_most_voters(&self) -> bool {
        let is_answering = |node: &Node| {
            let is_heard = node.counts_all_voters.is_some();
            let may_know_us = node.knows_us != Some(false);
            is_heard && node.is_fine() && !node.is_late && may_know_us
        };
        let voters = self.nodes.iter().filter(|node| node.is_voter());
        let answering_count = voters.filter(|voter| voter.id == self.me || is_answering(voter)).count();
        answering_count >= self.majority()
    }

    fn take_vote(&mut self) {
        self.myself_mut().has_vote = true;
        self.announce(Event::Member(MemberEvent::VoteTaken));
        self.persist_and_tell();
    }

    /// Does nothing if this node has no vote.
    pub(crate) fn leave_vote(&mut self) {
        if !self.myself().has_vote {
            return;
        }
        self.myself_mut().has_vote = false;
        self.announce(Event::Member(MemberEvent::VoteLeft));
        self.persist_and_tell();
    }
}
