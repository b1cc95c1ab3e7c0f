//! The ID of the cluster, and the packets that this node refuses. An address may belong to another cluster today, so it
//! shows nothing.
//!
//! Each packet names the sender's cluster. A node that got its secret (`cluster-secret`) also proves it by a MAC.
//!
//! | sender | other cluster | no proof, although this node has a secret |
//! | --- | --- | --- |
//! | unknown | refused | refused, unless an operator has invited a node of Redis or Valkey |
//! | known | refused, unless both are one cluster with two names | refused if it has proved itself before |
//!
//! So a secret can reach the nodes one by one. Nodes without an identity (Redis, Valkey, the first release of Quorate)
//! stay in the cluster as long as the others know them.
//!
//! **A cluster without an ID** gets one when all slots have an owner. Of the voters that understand IDs, the first one
//! chooses it, and heartbeats spread it. If a fault makes two nodes choose, the smaller ID wins. They may only agree in
//! this way if both know each other: each heartbeat names its receiver. After CLUSTER RESET, a node knows no other one,
//! so its former cluster can't follow it into the next.

use std::collections::BTreeMap;

use quorate_stdx::Mono;

use crate::bus::packet::{Body, Header, Heartbeat, Identity, Proof};
use crate::cluster::Cluster;
use crate::event::{Event, MemberEvent, Refusal};
use crate::id::LinkId;
use crate::membership::bootstrap::AcceptorState;
use crate::node::Contact;
use crate::timers::{NAMING_WAIT, REFUSAL_REMINDER};
use crate::{Address, ClusterId, NodeId};

/// The log mentions at most this number of refused nodes within [`REFUSAL_REMINDER`].
const MENTIONED: usize = 100;

#[derive(Debug, Default)]
pub(crate) struct Membership {
    pub(crate) cluster: Option<ClusterId>,
    /// Since when this node could choose the ID.
    nameless_since: Option<Mono>,
    pub(crate) refused: BTreeMap<NodeId, Refused>,
    /// The links of other processes with the ID of a node that still answers.
    pub(crate) rivals: BTreeMap<LinkId, NodeId>,
    pub(crate) foreigners: BTreeMap<NodeId, Foreigner>,
}

/// A node whose packets this one refuses.
#[derive(Debug)]
pub(crate) struct Refused {
    pub(crate) why: Refusal,
    pub(crate) place: String,
    /// When its last packet came.
    pub(crate) heard: Mono,
    /// When the log mentioned it.
    mentioned: Mono,
}

/// A node of another cluster that is our seed, or whose seed we are.
#[derive(Debug, Clone)]
pub(crate) struct Foreigner {
    pub(super) id: NodeId,
    pub(super) cluster: ClusterId,
    pub(super) address: Address,
    /// Its shard has slots.
    pub(super) serves: bool,
    pub(super) is_primary: bool,
    pub(super) counts_until: Mono,
}

impl Membership {
    pub(crate) fn of(cluster: Option<ClusterId>) -> Membership {
        Membership { cluster, ..Membership::default() }
    }
}

impl Cluster {
    pub(crate) fn identity(&self) -> Identity {
        Identity {
            cluster: self.membership.cluster,
            run: Some(self.run),
            has_vote: self.myself().has_vote,
            is_witness: self.is_witness(),
            leaves: self.leaves(),
            is_starting: self.restart.is_starting,
            is_preparing: self.is_preparing(),
            has_saved_keys: self.restart.has_saved_keys,
            rejoins: self.rejoins(),
            has_bad_disk: self.health_check.has_bad_disk,
            ..Identity::default()
        }
    }

    /// The header of a packet for one node.
    pub(crate) fn header_for(&self, to: Option<NodeId>) -> Header {
        let to = to.and_then(|to| self.known(to)).map(NodeId::start);
        Header { identity: Some(Identity { to, ..self.identity() }), ..self.header() }
    }

    /// Whether the sender knows this node.
    pub(crate) fn is_for_us(&self, identity: Identity) -> bool {
        identity.to == Some(self.me.start())
    }

    /// Whether to process a packet, or why not.
    pub(crate) fn judge(&self, link: LinkId, header: &Header) -> Result<(), Refusal> {
        if self.config.has(crate::config::Planted::TrustsStrangers) {
            return Ok(());
        }
        let sender = self.known(header.sender).map(|sender| &self.nodes[sender]);
        let identity = header.identity.unwrap_or_default();
        let is_admitted = match identity.proof {
            Proof::Valid => true,
            Proof::Invalid => return Err(Refusal::OtherSecret),
            Proof::None => match sender {
                _ if !self.config.has_secret => true,
                Some(sender) => !sender.is_proven,
                None => header.identity.is_none() && self.has_invited(link),
            },
        };
        if !is_admitted {
            return Err(Refusal::NoSecret);
        }
        match (identity.cluster, self.membership.cluster) {
            (Some(theirs), Some(ours)) if theirs != ours && !(sender.is_some() && self.is_for_us(identity)) => {
                Err(Refusal::OtherCluster { theirs, ours })
            }
            _ => Ok(()),
        }
    }

    /// Whether an operator has told this node to meet the one at the other end (CLUSTER MEET).
    fn has_invited(&self, link: LinkId) -> bool {
        let node = self.node_of(link).map(|node| &self.nodes[node]);
        node.is_some_and(|node| node.is_in_handshake() && node.contact == Contact::Order)
    }

    /// Whether the other end of a link has shown that it is a known node.
    pub(crate) fn is_trusted(&self, link: LinkId) -> bool {
        self.speaker(link).is_some_and(|node| self.known(node).is_some())
    }

    /// Leaves a packet unprocessed.
    pub(crate) fn refuse(&mut self, link: LinkId, header: &Header, body: &Body, why: Refusal) {
        let far_end = self.node_of(link);
        let is_other_cluster = matches!(why, Refusal::OtherCluster { .. });
        // While one cluster has two names, known nodes announce changes under the old one.
        if far_end.is_some() || !is_other_cluster || self.known(header.sender).is_none() {
            self.mention(link, header.sender, why);
        }
        let Body::Heartbeat { kind, .. } = body else { return };
        if let Refusal::OtherCluster { theirs, .. } = why {
            self.note_foreigner(link, header, *kind, theirs);
        }
        match (kind, far_end) {
            (Heartbeat::Pong, Some(node)) if self.nodes[node].is_in_handshake() => self.remove_node(node),
            // A node with a wrong secret keeps its address: an operator will correct the secret.
            (Heartbeat::Pong, Some(node)) if is_other_cluster || node != header.sender => self.forget_address(node),
            (Heartbeat::Pong, _) => {}
            // The sender may look for another node at our address. The answer shows it that this one is here. A node
            // that lacks the secret gets none: it would count itself as a member.
            (Heartbeat::Ping | Heartbeat::Meet, _) => {
                let is_harmless = is_other_cluster || (header.identity.is_none() && *kind == Heartbeat::Ping);
                if is_harmless {
                    let entries = Vec::new();
                    let extensions = Vec::new();
                    self.answer(link, Body::Heartbeat { kind: Heartbeat::Pong, entries, extensions });
                }
            }
        }
    }

    /// Another node uses the address of this one now. We keep the node, but forget its address.
    pub(crate) fn forget_address(&mut self, node: NodeId) {
        self.drop_link(node);
        self.node_mut(node).address = Address::default();
        self.note_moved();
    }

    fn mention(&mut self, link: LinkId, node: NodeId, why: Refusal) {
        let now = self.now.mono;
        let refused = &mut self.membership.refused;
        refused.retain(|_, refused| now.since(refused.mentioned) < REFUSAL_REMINDER);
        if let Some(known) = refused.get_mut(&node).filter(|known| known.why == why) {
            known.heard = now;
            return;
        }
        if refused.len() >= MENTIONED {
            return;
        }
        let far_end = self.node_of(link).and_then(|node| self.nodes[node].address.ip.clone());
        let place = far_end.or_else(|| self.inbound.get(&link).map(|inbound| inbound.from.clone()));
        let place = place.as_deref().unwrap_or("an unknown address").to_owned();
        self.membership.refused.insert(node, Refused { why, place: place.clone(), heard: now, mentioned: now });
        self.announce(Event::Member(MemberEvent::Refused { node, place, why }));
    }

    /// A known node has shown its identity in a heartbeat.
    pub(crate) fn note_identity(&mut self, sender: NodeId, header: &Header) {
        self.note_voter(sender, header);
        self.note_saved_keys(sender, header);
        self.membership.refused.remove(&sender);
        if self.has_met_us(header) {
            self.node_mut(sender).met_at = None;
        }
        let node = self.node_mut(sender);
        node.identity = header.identity;
        let Some(identity) = header.identity else { return };
        node.is_proven |= identity.proof == Proof::Valid;
        let wins = |theirs: &ClusterId| self.membership.cluster.is_none_or(|ours| *theirs < ours);
        if self.is_for_us(identity)
            && let Some(theirs) = identity.cluster.filter(wins)
        {
            self.join_cluster(theirs);
        }
    }

    /// A known node has answered. If it is new, it learns at once that this node knows it: before that, the two can't
    /// agree on the cluster's ID.
    pub(crate) fn confirm(&mut self, sender: NodeId) {
        let node = self.node_mut(sender);
        if std::mem::replace(&mut node.is_confirmed, true) || node.identity.is_none() {
            return;
        }
        // The address of a seed may have belonged to a stranger, which must not count this node as a member.
        let kind = if node.contact == Contact::Seed { Heartbeat::Meet } else { Heartbeat::Ping };
        self.send_heartbeat(sender, kind);
    }

    pub(crate) fn join_cluster(&mut self, cluster: ClusterId) {
        self.membership.cluster = Some(cluster);
        // Whatever this node has agreed on with others, this cluster exists already.
        if self.joining.acceptor_state.accepted.as_ref().is_none_or(|accepted| accepted.plan.cluster != cluster) {
            self.joining.acceptor_state = AcceptorState::default();
        }
        self.is_conf_dirty = true;
        self.announce(Event::Member(MemberEvent::Belongs(cluster)));
    }

    /// Runs at each tick. Chooses an ID for the cluster if it lacks one, and this node is the one to choose.
    pub(crate) fn tend_identity(&mut self) {
        if self.membership.cluster.is_some() || !self.may_name() {
            self.membership.nameless_since = None;
            return;
        }
        let now = self.now.mono;
        if now.since(*self.membership.nameless_since.get_or_insert(now)) >= NAMING_WAIT {
            let cluster = ClusterId::random(&mut self.rng);
            self.join_cluster(cluster);
        }
    }

    /// Whether this node is the first working voter that understands IDs. Nodes that still wait for an operator to join
    /// them have only a part of the slots.
    fn may_name(&self) -> bool {
        let understands = |id: NodeId| id == self.me || self.nodes[id].identity.is_some();
        let mut voters = self.nodes.iter().filter(|node| node.leads_shard() && node.is_fine());
        self.state.is_ok
            && self.nodes.own_all()
            && voters.find(|node| understands(node.id)).is_some_and(|node| node.id == self.me)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{self, LINK, empty_primary, id, ping, receive, started};
    use crate::{Config, Output};

    /// A node of cluster 5 that knows the node with ID 2.
    fn machine(has_secret: bool) -> Cluster {
        let mut machine = started(Config { has_secret, ..Config::default() }, vec![empty_primary(1), empty_primary(2)]);
        machine.membership.cluster = ClusterId::of(5);
        machine
    }

    fn header(sender: u64, identity: Option<Identity>) -> Header {
        Header { identity, ..fixture::header(sender) }
    }

    fn told(number: u64, to: u64, proof: Proof) -> Option<Identity> {
        let to = (to > 0).then(|| id(to).start());
        Some(Identity { cluster: ClusterId::of(number), to, proof, ..Identity::default() })
    }

    #[test]
    fn a_node_of_another_cluster_is_refused_whether_it_is_known_or_not() {
        let machine = machine(false);
        let judge = |sender, identity| machine.judge(LINK, &header(sender, identity)).is_ok();
        assert!(judge(2, None) && judge(3, None), "nodes of Redis have no identity");
        assert!(judge(2, told(5, 0, Proof::None)) && judge(3, told(0, 0, Proof::None)));
        assert!(!judge(3, told(6, 0, Proof::None)) && !judge(3, told(6, 1, Proof::None)));
        assert!(!judge(2, told(6, 0, Proof::None)) && !judge(2, told(6, 3, Proof::None)));
        assert!(judge(2, told(6, 1, Proof::None)), "these two know each other, so their cluster has two names");
    }

    #[test]
    fn a_secret_is_demanded_of_strangers_and_of_nodes_that_have_proved_it_before() {
        let mut machine = machine(true);
        let judge = |machine: &Cluster, sender, proof| machine.judge(LINK, &header(sender, told(5, 0, proof))).is_ok();
        assert!(judge(&machine, 3, Proof::Valid) && !judge(&machine, 3, Proof::None));
        assert!(judge(&machine, 2, Proof::None), "it may get the secret later than this node");
        assert!(!judge(&machine, 2, Proof::Invalid) && !judge(&machine, 3, Proof::Invalid));
        machine.note_identity(id(2), &header(2, told(5, 0, Proof::Valid)));
        assert!(judge(&machine, 2, Proof::Valid) && !judge(&machine, 2, Proof::None));
        assert!(machine.judge(LINK, &header(2, None)).is_err());
    }

    #[test]
    fn a_cluster_with_two_names_keeps_the_smaller_one() {
        for (theirs, kept) in [(4, 4), (6, 5)] {
            let mut machine = machine(false);
            machine.note_identity(id(2), &header(2, told(theirs, 0, Proof::None)));
            assert_eq!(machine.membership.cluster, ClusterId::of(5), "the sender does not know this node");
            machine.note_identity(id(2), &header(2, told(theirs, 1, Proof::None)));
            assert_eq!(machine.membership.cluster, ClusterId::of(kept));
        }
    }

    #[test]
    fn a_stranger_is_mentioned_once_and_learns_who_is_here() {
        let mut machine = machine(false);
        let mut greet = || {
            let outputs = receive(&mut machine, header(3, told(6, 0, Proof::None)), ping());
            let answers = outputs.iter().filter(|output| matches!(output, Output::Send { link: LINK, .. })).count();
            let is_mentioned = |output: &&Output| matches!(output, Output::Announce(Event::Member(_)));
            (answers, outputs.iter().filter(is_mentioned).count())
        };
        assert_eq!([greet(), greet()], [(1, 1), (1, 0)]);
        assert!(!machine.knows(id(3)));
    }
}
