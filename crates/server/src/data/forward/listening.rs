//! Gives subscribers, monitors and clients that track keys their guests, and decides on which way a message reaches a subscriber.
//!
//! A message must keep its order with the reply to its publisher, and the cluster bus is no part of that order. So with a profile and at
//! a proxy, a subscriber has a guest at each node, which brings the messages that are published there. A new primary then knows all
//! subscribers before its first request. The copy from the bus counts only if its sender has never had such a guest,
//! because that copy can arrive long after the guest has ended.

use quorate_cluster::NodeId;
use quorate_route::Message;

use crate::data::clients::client::Kind;
use crate::data::clients::plain::{Front, Listen, Plain, Target, Task};
use crate::data::forward::gateway::Gateway;
use crate::data::forward::links::{Links, OWN, Reach};
use crate::data::published::{Published, Role};
use crate::data::push::pubsub::Source;

impl Links {
    /// Whether a front or a guest takes a message, so that its client never gets it twice.
    pub fn takes_message(&self, plain: &Plain, source: Source, published: &Published) -> bool {
        match (source, plain) {
            (Source::Shard | Source::Event, _) => published.role == Role::Primary,
            (Source::Publish, Plain::Front(_)) => true,
            (Source::Publish, Plain::Guest(guest)) => {
                self.incoming.get(&guest.link).is_some_and(|link| link.carries_messages)
            }
            (Source::Bus { sender }, Plain::Front(front)) => {
                !sender.is_some_and(|sender| self.may_have_carried(front, sender))
            }
            (Source::Bus { .. }, Plain::Guest(_)) => false,
        }
    }

    /// Whether a guest of this front may have got a message that was published at `node`.
    fn may_have_carried(&self, front: &Front, node: NodeId) -> bool {
        let target = self.topology.address_of_node(node).map(Target::At);
        let Some(index) = target.and_then(|target| self.find(&target)) else { return false };
        let link = &self.outgoing[index];
        let runs_earlier_release = link.is_ready() && !link.carries_messages;
        let has_guest = front.guests.iter().any(|guest| guest.link == index);
        !runs_earlier_release && (has_guest || front.former_carriers.contains(&link.target))
    }
}

impl Gateway<'_> {
    /// The client's guest at the end of this link has ended.
    pub(super) fn note_former_carrier(&mut self, link: usize) {
        let link = &self.links.outgoing[link];
        if link.carries_messages {
            self.front.former_carriers.retain(|node| *node != link.target && self.links.find(node).is_some());
            self.front.former_carriers.push(link.target.clone());
        }
    }

    /// Gives a client that listens the guests that it lacks, at the nodes that work.
    pub(super) fn keep_listening(&mut self) {
        let tracks = self.session.tracking.is_some();
        let listens = tracks || self.session.is_subscriber() || self.session.kind == Kind::Monitor;
        // A new guest would miss the subscription that is about to begin.
        let is_changing = matches!(self.front.task, Task::Gather(_)) || self.front.attempt.outcome.is_some();
        if !listens || is_changing {
            return;
        }
        for at in 0..self.links.topology.primaries.len() {
            let Some(link) = self.links.find(&self.links.topology.primaries[at]) else { continue };
            let needs_guest = link != OWN || tracks;
            if needs_guest && self.links.is_usable(link) {
                self.ensure_guest_at(link);
            }
        }
        if self.session.is_subscriber() {
            self.ensure_guests_at_replicas();
        }
    }

    fn ensure_guests_at_replicas(&mut self) {
        if !self.links.wants_messages {
            return;
        }
        for at in 0..self.links.topology.replicas.len() {
            let replica = self.links.topology.replicas[at].clone();
            if let Reach::Usable(link) = self.reach(&replica)
                && self.links.outgoing[link].carries_messages
            {
                self.ensure_guest_at(link);
            }
        }
    }

    /// Sends a change of subscriptions to the guests at other nodes than the primaries. The client doesn't wait for these.
    pub(super) fn tell_replicas(&mut self, listen: &Listen) {
        self.ensure_guests_at_replicas();
        for guest in &self.front.guests {
            let link = &mut self.links.outgoing[guest.link];
            if guest.link != OWN && !self.links.topology.primaries.contains(&link.target) {
                link.wire.send(guest.number, &listen.message());
            }
        }
    }
}

impl Listen {
    pub(super) fn message(&self) -> Message<'_> {
        Message::Listen { topic: self.topic, is_on: self.is_on, names: self.names.iter().map(|name| &**name).collect() }
    }
}
