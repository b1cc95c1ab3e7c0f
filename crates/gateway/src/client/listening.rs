//! Gives subscribers, monitors and clients that track keys their remote sessions, and closes a listener that may have missed something.
//!
//! A subscriber has a remote session at each other node. So a new primary counts all subscribers from its first PUBLISH on.
//! Each message has one way to the subscriber:
//!
//! | published at | way | after a fault |
//! | --- | --- | --- |
//! | a primary with durable writes | the feed of its link (`feeds.rs`) | it is sent again |
//! | any other node | the remote session there | the subscriber is closed |
//! | a node that carries no messages, such as one of Redis | the cluster bus or the replication stream | |

use std::time::Duration;

use crate::client::context::Client;
use crate::client::driver::SessionDriver;
use crate::client::links::{Links, OWN, Reach};
use crate::client::proxy::path::Target;
use crate::client::session::{RemoteHandle, Stage};
use crate::counter::Counter;
use crate::wire::message::{Message, Topic};

impl Links {
    /// Whether the messages that are published at a node must be taken from the cluster bus or the replication stream.
    pub fn carries_no_messages(&self, node: &Target) -> bool {
        let Some(link) = self.find(node).filter(|link| *link != OWN) else { return false };
        let link = &self.outgoing[link];
        !link.carries_messages && (link.is_ready() || link.is_refused())
    }

    /// Whether the messages of a primary reach a subscriber only through a remote session there.
    pub(crate) fn needs_remote_at(&self, node: &Target) -> bool {
        let is_other_primary = *node != Target::Own && self.topology.primaries.contains(node);
        is_other_primary && !self.welcome.has_feed && !self.carries_no_messages(node)
    }

    fn has_led(&self, link: usize) -> bool {
        self.outgoing[link].has_led || self.topology.primaries.contains(&self.outgoing[link].target)
    }
}

impl<S: SessionDriver> Client<'_, S> {
    /// Gives a client that listens the remote sessions that it lacks.
    pub(crate) fn keep_listening(&mut self) {
        let tracks = self.state().tracking.is_some();
        let subscribes = self.links.subscribers.contains(&self.id);
        if !(tracks || subscribes) || self.state().is_closing {
            return;
        }
        for at in 0..self.links.topology.primaries.len() {
            let Some(link) = self.links.find(&self.links.topology.primaries[at]) else { continue };
            if (link != OWN || tracks) && self.links.is_usable(link) {
                self.ensure_remote_at(link);
            }
        }
        if !subscribes {
            return;
        }
        self.check_unreached_primaries();
        for at in 0..self.links.topology.replicas.len() {
            let replica = self.links.topology.replicas[at].clone();
            if let Reach::Usable(link) = self.reach(&replica) {
                self.ensure_remote_at(link);
            }
        }
    }

    /// A primary that is replaced while it is out of reach can't tell any more what the subscriber has missed.
    fn check_unreached_primaries(&mut self) {
        for link in std::mem::take(&mut self.session.unreached_primaries) {
            if self.links.is_usable(link) {
                self.ensure_remote_at(link);
            } else if !self.links.topology.primaries.contains(&self.links.outgoing[link].target) {
                self.close_subscriber();
            }
        }
        for primary in &self.links.topology.primaries {
            if let Some(link) = self.links.find(primary)
                && !self.links.is_usable(link)
                && self.links.needs_remote_at(primary)
                && self.has_listened()
            {
                self.session.unreached_primaries.push(link);
            }
        }
    }

    /// Whether a remote session is at a node that has been replaced. Its messages may be of another history, or come a second time.
    pub(crate) fn is_at_former_primary(&self, number: u64) -> bool {
        let Some(remote) = self.session.remotes.iter().find(|remote| remote.number == number) else { return false };
        let has_one_source = !self.links.settings.is_clustered && !self.links.is_proxy();
        let leads = self.links.topology.primaries.contains(&self.links.outgoing[remote.link].target);
        has_one_source && !leads && self.links.has_led(remote.link) && !self.links.offers_feed(remote.link)
    }

    /// A client with BCAST may have filled its cache on other connections while it lacked this new remote session.
    pub(crate) fn end_tracking_gap(&mut self, remote: RemoteHandle) {
        if !self.session.has_had_tracking_gap {
            return;
        }
        if remote.link == OWN || self.links.welcome_of(remote.link).is_some() {
            self.links.outgoing[remote.link].send(remote.number, &Message::AskInvalidation);
        } else {
            self.invalidate_all();
        }
    }

    /// Gives an idle client of a proxy a remote session at a primary. CLIENT LIST, CLIENT KILL and changes of users reach it there.
    pub(crate) fn keep_listed(&mut self) {
        let has_had_remote = self.session.profile_version > 0;
        if !self.links.is_proxy() || !has_had_remote || self.state().is_closing {
            return;
        }
        let primaries = &self.links.topology.primaries;
        let known = self.session.remotes.iter().map(|remote| remote.link);
        let mut at_primaries = known.filter(|link| primaries.contains(&self.links.outgoing[*link].target));
        let mut usable =
            primaries.iter().filter_map(|primary| self.links.find(primary)).filter(|link| self.links.is_usable(*link));
        if let Some(link) = at_primaries.next().or_else(|| usable.next()) {
            // A remote session that exists gets the present name and login.
            self.ensure_remote_at(link);
        }
    }

    /// Lets a new remote session at another node listen to everything that its client listens to.
    pub(crate) fn subscribe_remote(&mut self, remote: RemoteHandle) {
        if !self.links.subscribers.contains(&self.id) {
            return;
        }
        let is_monitor = self.state().is_monitor;
        let is_late = self.has_listened();
        let can_tell = self.links.welcome_of(remote.link).is_some();
        let outgoing = &mut self.links.outgoing[remote.link];
        for topic in Topic::NAMED {
            let names = self.driver.subscriptions(topic);
            if !names.is_empty() {
                outgoing.send(remote.number, &Message::Listen { topic, is_on: true, names });
            }
        }
        if is_monitor {
            outgoing.send(remote.number, &Message::Listen { topic: Topic::Commands, is_on: true, names: Vec::new() });
        }
        if let Some(mut changes) = self.session.changes.take() {
            for change in changes.queue.iter_mut().filter(|change| change.stage != Stage::Unsent) {
                self.send_change(remote, change);
            }
            self.session.changes = Some(changes);
        }
        let outgoing = &mut self.links.outgoing[remote.link];
        if is_late && can_tell {
            outgoing.send(remote.number, &Message::AskUnlogged);
        }
        outgoing.outbox.mark(remote.number);
        if is_late && (is_monitor || !can_tell) && self.links.has_led(remote.link) {
            self.close_subscriber();
        }
    }

    /// Whether the client has a subscription, or already a message for its first one.
    fn has_listened(&self) -> bool {
        let has_message = self.session.changes.as_ref().is_some_and(|changes| !changes.held.is_empty());
        self.state().is_subscriber || self.state().is_monitor || has_message
    }

    /// A node at which the client has lacked a remote session has published a message that is in no log.
    pub(crate) fn on_unlogged(&mut self, age: Duration) {
        // The report's way makes the message seem later than it was, and never earlier.
        if self.has_listened() && age <= self.driver.clock().mono.since(self.session.subscribed_at) {
            self.close_subscriber();
        }
    }

    /// The client's remote session at the end of this link has ended, and messages may have been on their way.
    pub(crate) fn on_listener_lost(&mut self, link: usize) {
        if link == OWN || !self.links.subscribers.contains(&self.id) || self.state().is_closing {
            return;
        }
        self.links.feed_receiver.stop(link);
        let is_sent_again = self.links.offers_feed(link) && !self.state().is_monitor;
        if self.has_listened() && self.links.has_led(link) && !is_sent_again {
            self.close_subscriber();
        }
    }

    /// Libraries take a closed connection as the sign that messages may be missing.
    pub(crate) fn close_subscriber(&mut self) {
        if !self.state().is_closing {
            self.driver.close_after_replies();
            self.driver.count(Counter::ClosedSubscribers, 1);
        }
    }
}
