//! The cluster forgets nodes that are gone for good. Otherwise their votes would add up until the living nodes are no majority.
//!
//! It retires voters in any cluster, and other nodes with `cluster-balance yes`. A node that has slots is never retired. A mistake
//! costs little, because a retired node that returns joins again (`rejoining`).
//!
//! | the dead node | is retired after |
//! | --- | --- |
//! | has announced its departure, or is replaced: another node has its address, or has joined since | 3 s |
//! | is not replaced | 5 minutes |
//! | belongs to a shard that lacks replicas | 1 hour |
//!
//! **Voters go one at a time**, as in Raft's change of single servers (D. Ongaro, 2014). Each voter lists the voters that it can't
//! reach in its heartbeats, and those of them that are due. Only the first working voter retires one, and only if a majority has
//! sent the same list as its own. So that majority has agreed to this step, and has taken the one before. At least three voters
//! stay.
//!
//! **All nodes count the same voters.** Gossip doesn't name dead nodes, so a new node adopts those that a majority lists. A node
//! that has missed a retirement drops a voter that the majority doesn't know.

use std::collections::BTreeMap;

use quorate_stdx::Mono;

use crate::bus::packet::{Extension, Heartbeat};
use crate::cluster::Cluster;
use crate::event::{Event, MemberEvent};
use crate::membership::absent_voters::{AbsentVoters, LONGEST_LIST};
use crate::node::{Health, Node, Role};
use crate::nodes::Count;
use crate::timers::{REPORT_PAUSE_A_NODE, RETIRE_MISSED, RETIRE_REPLACED, RETIRE_UNNEEDED, RETIRED_BAN};
use crate::{Address, NodeId};

/// With fewer voters, the loss of one leaves no majority.
const FEWEST_VOTERS: usize = 3;

#[derive(Debug, Default)]
pub(crate) struct Retirement {
    /// This node's report as of the last tick.
    report: AbsentVoters,
    /// The number of voters at that time.
    voters: usize,
    /// The other nodes lack the latest report.
    has_news: bool,
    told_at: Mono,
}

/// Whether a node is a voter without slots that this one can't reach.
fn is_absent(node: &Node) -> bool {
    node.has_vote && node.slots.is_empty() && !node.is_fine()
}

impl Cluster {
    /// This node's report in a heartbeat to `to`.
    pub(crate) fn absent_voters_for(&self, to: &Node) -> Extension {
        let theirs = to.absent_voters.iter().flat_map(|theirs| &theirs.absent);
        let unknown = theirs.copied().filter(|id| !self.nodes.get(*id).is_some_and(Node::is_voter)).collect();
        Extension::AbsentVoters(AbsentVoters { unknown, ..self.retirement.report.clone() })
    }

    /// Runs at each tick.
    pub(crate) fn tend_retirement(&mut self) {
        if self.config.has(crate::config::Planted::KeepsDeadVoters) {
            return;
        }
        self.adopt_absent_voters();
        if self.nodes.count(Count::Unwell) > 1 {
            self.drop_retired_voters();
            self.retire_others();
            self.drop_hearsay();
        }
        self.update_report();
        if let Some(node) = self.voter_to_retire() {
            self.retire(node);
        }
    }

    fn retire(&mut self, node: NodeId) {
        // This node can't forget its own primary.
        if self.forget(node, RETIRED_BAN).is_ok() {
            self.announce(Event::Member(MemberEvent::Retired(node)));
        }
    }

    // ---- which nodes are due ----------------------------------------------------------------------------

    pub(crate) fn is_due(&self, node: &Node) -> bool {
        let is_foreign = node.counts_all_voters == Some(false);
        if (node.is_fine() && node.address.ip.is_some()) || node.id == self.me || node.is_in_handshake() || is_foreign {
            return false;
        }
        let is_its_leader = |other: &&Node| Some(other.id) == node.primary() || other.shard() == node.shard();
        let leader = self.nodes.iter().filter(|other| other.leads_shard()).find(is_its_leader);
        // The node may have the last copy of its shard.
        if leader.is_some_and(|leader| !leader.is_fine() || leader.is_preparing()) {
            return false;
        }
        let limit = match leader {
            Some(leader) if self.lacks_replicas(leader.id, node.id) => RETIRE_MISSED,
            _ if self.is_succeeded(node) => RETIRE_REPLACED,
            _ => RETIRE_UNNEEDED,
        };
        node.slots.is_empty() && self.now.mono.since(node.heard) >= limit
    }

    /// Whether a primary has too few working replicas besides `absent`.
    fn lacks_replicas(&self, primary: NodeId, absent: NodeId) -> bool {
        let wanted = if self.config.seeds > 0 { self.config.replicas } else { 1 };
        self.replicas(primary).filter(|node| node.id != absent && node.is_fine()).count() < wanted
    }

    /// Whether a node has left, or another one has come in its place. Silence alone could be a fault of this node's network.
    fn is_succeeded(&self, node: &Node) -> bool {
        let came_later = |other: &Node| other.is_fine() && other.is_heard() && other.joined > node.heard;
        // Of a node that it has never heard, this one doesn't know whether a shard misses it.
        let is_known = node.has_vote || node.shard.is_some();
        // This node has joined too late to hear the other one, so it is the successor itself.
        let came_too_late = !node.is_heard() && node.joined > Mono(0);
        let is_replaced =
            || came_too_late || (node.is_failed() && (node.leaves() || self.nodes.iter().any(came_later)));
        is_known && (node.address.ip.is_none() || is_replaced())
    }

    /// Retires nodes without a vote. Each node does so by itself, because a coordinator that joined later doesn't know them.
    fn retire_others(&mut self) {
        if self.state.is_ok && self.is_balancing() {
            for node in self.nodes.ids(|node| !node.is_voter() && self.is_due(node)) {
                self.retire(node);
            }
        }
    }

    /// Drops nodes that only gossip has named, and that never answered. A node that was away spreads those that are retired.
    fn drop_hearsay(&mut self) {
        let now = self.now.mono;
        let is_hearsay = |node: &Node| {
            let is_silent =
                !node.is_heard() && !node.is_fine() && node.joined > Mono(0) && now.since(node.joined) >= RETIRED_BAN;
            is_silent && !node.is_voter() && !node.is_in_handshake() && self.myself().primary() != Some(node.id)
        };
        if self.state.is_ok && self.manages_itself() {
            for node in self.nodes.ids(is_hearsay) {
                self.remove_node(node);
            }
        }
    }

    // ---- voters -----------------------------------------------------------------------------------------

    /// The reports of the other voters that work and know this node.
    fn reports(&self) -> impl Iterator<Item = &AbsentVoters> {
        let counts = |node: &&Node| node.is_voter() && node.is_fine() && !node.is_late && node.knows_us != Some(false);
        self.nodes.iter().filter(counts).filter_map(|node| node.absent_voters.as_ref())
    }

    /// How many of these reports have each node in a list.
    fn tally(&self, list: fn(&AbsentVoters) -> &Vec<NodeId>) -> BTreeMap<NodeId, usize> {
        let mut counts = BTreeMap::new();
        for id in self.reports().flat_map(list) {
            *counts.entry(*id).or_default() += 1;
        }
        counts
    }

    fn update_report(&mut self) {
        let absent = || self.nodes.iter().filter(|node| is_absent(node)).take(LONGEST_LIST);
        let report = AbsentVoters {
            absent: absent().map(|node| node.id).collect(),
            due: absent().filter(|node| self.is_due(node)).map(|node| node.id).collect(),
            unknown: Vec::new(),
        };
        let now = self.now.mono;
        let voters = self.voter_count();
        let retirement = &mut self.retirement;
        retirement.has_news |=
            report != retirement.report || (voters != retirement.voters && !report.absent.is_empty());
        retirement.report = report;
        retirement.voters = voters;
        if retirement.has_news && now.since(retirement.told_at) >= REPORT_PAUSE_A_NODE * self.nodes.len() as u32 {
            retirement.has_news = false;
            retirement.told_at = now;
            self.send_heartbeats(Heartbeat::Pong, |node| node.identity.is_some());
        }
    }

    fn voter_to_retire(&self) -> Option<NodeId> {
        let ours = &self.retirement.report;
        if ours.due.is_empty() || self.voter_count() <= FEWEST_VOTERS {
            return None;
        }
        let decides =
            |node: &&Node| node.is_voter() && node.is_fine() && (node.id == self.me || node.absent_voters.is_some());
        self.nodes.iter().find(decides).filter(|first| first.id == self.me)?;
        let is_agreed = |id: &NodeId| {
            let agrees = |theirs: &&AbsentVoters| theirs.absent == ours.absent && theirs.due.contains(id);
            1 + self.reports().filter(agrees).count() >= self.majority()
        };
        ours.due.iter().copied().find(is_agreed)
    }

    /// Counts the absent voters that a majority lists, and that this node has never heard.
    fn adopt_absent_voters(&mut self) {
        let now = self.now.mono;
        let needed = self.majority();
        for (id, count) in self.tally(|report| &report.absent) {
            let is_new =
                self.nodes.get(id).is_none_or(|node| !node.has_vote && !node.is_heard() && node.slots.is_empty());
            if count < needed || !is_new || id == self.me || self.banned.contains_key(&id) {
                continue;
            }
            if !self.nodes.has(id) {
                self.nodes.insert(Node { role: Role::Primary, ..Node::new(id, Address::default(), now) });
            }
            let node = self.node_mut(id);
            node.has_vote = true;
            node.health = Health::Failed { since: now };
            self.state.is_stale = true;
            self.note_moved();
        }
    }

    /// Drops the absent voters that a majority of the others has retired while this node was away.
    fn drop_retired_voters(&mut self) {
        let mut unknown = self.tally(|report| &report.unknown);
        unknown.retain(|id, _| self.nodes.get(*id).is_some_and(is_absent) && self.myself().primary() != Some(*id));
        let others = self.voter_count() - unknown.len();
        for (node, _) in unknown.into_iter().filter(|(_, count)| count * 2 > others) {
            self.announce(Event::Member(MemberEvent::Retired(node)));
            self.remove_node(node);
            self.state.is_stale = true;
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::Config;
    use crate::fixture::{NOW, id};

    #[test]
    fn an_absent_voter_counts_as_failed_also_if_gossip_has_named_it_first() {
        let mut machine = Cluster::new(Config::default(), None, 1, NOW);
        let [dead, first, second] = [2, 3, 4].map(id);
        // Its successor has answered at its address. Without an address it gets no ping, so it would never be suspected.
        machine.nodes.insert(Node::new(dead, Address::default(), NOW.mono));
        for id in [first, second] {
            let absent_voters = Some(AbsentVoters { absent: vec![dead], ..AbsentVoters::default() });
            machine.nodes.insert(Node { has_vote: true, absent_voters, ..Node::new(id, Address::default(), NOW.mono) });
        }
        machine.tend_retirement();
        assert!(machine.nodes[dead].is_voter() && machine.nodes[dead].is_failed());
    }
}
