//! Changes the subscriptions of a client session, so that it gets exactly the messages that one server would send.
//!
//! New names reach the remote sessions before a barrier of the feeds. Their messages behind that barrier wait for the request's reply.
//! Old names leave the remote sessions only after the barrier has come back, so earlier messages still arrive.

use std::collections::BTreeSet;

use quorate_resp::{Protocol, ReplyWriter};

use crate::client::context::Client;
use crate::client::driver::SessionDriver;
use crate::client::links::{OWN, Timer};
use crate::client::merge::Merge;
use crate::client::policy::Policy;
use crate::client::proxy::path::Target;
use crate::client::session::{GatherKind, Listen, SubscriptionChange, Task};
use crate::feed::LoggedMessage;
use crate::timers::CHECK_INTERVAL;
use crate::wire::message::{Message, Topic};

/// A client with more messages behind an unanswered request is closed, in bytes. It is the default limit of a subscriber.
const LATER_OUTPUT_MAX_BYTES: usize = 32 << 20;

impl Listen {
    pub(crate) fn message(&self) -> Message<'_> {
        Message::Listen { topic: self.topic, is_on: self.is_on, names: self.names.iter().map(|name| &**name).collect() }
    }
}

impl SubscriptionChange {
    fn new_names(&self, topic: Topic) -> impl Iterator<Item = &[u8]> {
        let additions = self.told.iter().filter(move |listen| listen.is_on && listen.topic == topic);
        additions.flat_map(|listen| &listen.names).map(|name| &**name)
    }
}

pub struct Subscription {
    topic: Topic,
    name: Box<[u8]>,
}

/// A message, in its form for one subscription.
#[derive(Clone, Copy)]
pub struct Push<'p> {
    pub is_sharded: bool,
    pub pattern: Option<&'p [u8]>,
    pub channel: &'p [u8],
    pub payload: &'p [u8],
}

impl<'p> Push<'p> {
    pub(crate) fn of(logged: &'p LoggedMessage, pattern: Option<&'p [u8]>) -> Push<'p> {
        Push { is_sharded: logged.is_sharded, pattern, channel: &logged.channel, payload: &logged.payload }
    }

    fn subscription(self) -> (Topic, &'p [u8]) {
        match self.pattern {
            Some(pattern) => (Topic::Pattern, pattern),
            None if self.is_sharded => (Topic::ShardChannel, self.channel),
            None => (Topic::Channel, self.channel),
        }
    }

    pub fn write(self, out: &mut Vec<u8>, protocol: Protocol) {
        let mut reply = ReplyWriter::new(out, protocol);
        if let Some(pattern) = self.pattern {
            reply.push(4);
            reply.bulk(b"pmessage");
            reply.bulk(pattern);
        } else {
            reply.push(3);
            reply.bulk(if self.is_sharded { b"smessage" } else { b"message" });
        }
        reply.bulk(self.channel);
        reply.bulk(self.payload);
    }
}

impl<S: SessionDriver> Client<'_, S> {
    /// Takes the next step for a request or a transaction that may change subscriptions. Returns whether it can run now.
    pub(crate) fn prepare_subscriptions(&mut self, command: S::Command, words: &[&[u8]]) -> bool {
        let listen = self.listen_of(command, words);
        let removal = listen.filter(|listen| !listen.is_on);
        if self.session.subscription_change.is_none() {
            let additions = self.additions(command, words);
            if additions.is_empty() && !self.state().is_subscriber && !self.follows_messages(command) {
                return true;
            }
            self.begin_change(additions);
        }
        let Some(change) = &mut self.session.subscription_change else { return true };
        let has_passed = self.links.feed_receiver.has_passed(change.barrier);
        if !change.is_confirmed && (removal.is_none() || has_passed) {
            change.is_confirmed = true;
            self.ask_nodes(removal);
            return false;
        }
        if has_passed {
            return true;
        }
        if self.now.since(change.began_at) >= self.wait_limit() && self.links.feed_receiver.is_failing() {
            self.close_subscriber();
            return false;
        }
        self.links.timers.insert(Timer { at: self.now + CHECK_INTERVAL, client: self.id });
        self.begin_task(Task::Waiting);
        false
    }

    fn listen_of(&self, command: S::Command, words: &[&[u8]]) -> Option<Listen> {
        let Policy::Listen { topic, is_on } = self.driver.policy(command, words) else { return None };
        let mut names = Vec::from_iter(words[1..].iter().map(|name| Box::from(*name)));
        names.sort_unstable();
        names.dedup();
        Some(Listen { topic, is_on, names })
    }

    fn additions(&self, command: S::Command, words: &[&[u8]]) -> Vec<Listen> {
        let queued = self.queue().iter();
        let of_queue = queued.filter_map(|queued| self.listen_of(queued.command, &queued.words()));
        of_queue.chain(self.listen_of(command, words)).filter(|listen| listen.is_on).collect()
    }

    fn begin_change(&mut self, additions: Vec<Listen>) {
        if self.links.subscribers.insert(self.id) {
            self.session.subscribed_at = self.now;
            self.session.unreached_primaries.clear();
        }
        self.links.changing_subscribers.insert(self.id);
        for listen in &additions {
            self.tell_remotes(listen);
        }
        self.session.subscription_change = Some(Box::new(SubscriptionChange {
            began_at: self.now,
            barrier: self.links.feed_receiver.add_barrier(),
            told: additions,
            is_confirmed: false,
            later_output: Vec::new(),
        }));
        for link in OWN + 1..self.links.outgoing.len() {
            if self.links.feed_receiver.has_feed(link) {
                self.ensure_remote_at(link);
            }
        }
    }

    fn tell_remotes(&mut self, listen: &Listen) {
        for remote in self.session.remotes.clone().into_iter().filter(|remote| remote.link != OWN) {
            // The remote session checks the rights of the present login.
            self.ensure_remote_at(remote.link);
            let outgoing = &mut self.links.outgoing[remote.link];
            outgoing.send(remote.number, &listen.message());
            outgoing.outbox.mark(remote.number);
        }
    }

    /// Waits until the nodes have the change. A removal concerns only the counts of the primaries.
    fn ask_nodes(&mut self, removal: Option<Listen>) {
        let mut targets = self.links.topology.primaries.clone();
        if let Some(removal) = removal {
            self.tell_remotes(&removal);
            if let Some(change) = &mut self.session.subscription_change {
                change.told.push(removal);
            }
        } else {
            // The barrier confirms an addition, but invalidations come through the remote sessions.
            if self.state().tracking.is_none() {
                targets.retain(|primary| !self.links.find(primary).is_some_and(|link| self.links.offers_feed(link)));
            }
            targets.extend(self.links.topology.replicas.iter().cloned());
        }
        let mut gather = self.new_gather(GatherKind::Listen, Merge::First, &[]);
        gather.add(targets.into_iter().filter(|target| *target != Target::Own));
        self.advance_gather(Box::new(gather));
    }

    /// The subscriptions that the request may end unknown to the remote sessions. Only a transaction does that.
    pub fn subscriptions_at_stake(&self) -> Vec<Subscription> {
        let mut all = Vec::new();
        if self.driver.transaction().is_some() {
            for topic in Topic::NAMED {
                all.extend(
                    self.driver.subscriptions(topic).into_iter().map(|name| Subscription { topic, name: name.into() }),
                );
            }
        }
        all
    }

    /// The request has run or was refused. The remote sessions drop those of its names and of `before` that the client doesn't have.
    pub fn finish_change(&mut self, before: &[Subscription]) {
        self.session.is_profile_current = false;
        self.links.changing_subscribers.remove(&self.id);
        if let Some(change) = self.session.subscription_change.take() {
            let mut has_missed = false;
            for topic in Topic::NAMED {
                for removal in change.told.iter().filter(|listen| !listen.is_on && listen.topic == topic) {
                    let removes_all = removal.names.is_empty();
                    has_missed |= (removes_all && !self.driver.subscriptions(topic).is_empty())
                        || removal.names.iter().any(|name| self.driver.is_subscribed(topic, name));
                }
                let known = change
                    .new_names(topic)
                    .chain(before.iter().filter(|known| known.topic == topic).map(|known| &*known.name));
                let names = Vec::from_iter(known.filter(|name| !self.driver.is_subscribed(topic, name)).map(Box::from));
                if !names.is_empty() {
                    has_missed |= !change.later_output.is_empty();
                    self.tell_remotes(&Listen { topic, is_on: false, names });
                }
            }
            if has_missed {
                self.close_subscriber();
            } else {
                self.driver.output().extend_from_slice(&change.later_output);
            }
        }
        if !self.state().is_subscriber && !self.state().is_monitor {
            self.links.subscribers.remove(&self.id);
        }
        self.keep_listening();
    }

    /// Writes a message for one of the client's subscriptions. It overtakes none that waits for a reply.
    pub(crate) fn write_message(&mut self, message: Push<'_>) {
        let protocol = self.state().protocol;
        match &self.session.subscription_change {
            _ if self.state().is_closing => {}
            Some(change) if !change.later_output.is_empty() => self.write_later(message),
            _ => message.write(self.driver.output(), protocol),
        }
    }

    fn write_later(&mut self, message: Push<'_>) {
        let protocol = self.state().protocol;
        let Some(change) = &mut self.session.subscription_change else { return };
        if change.later_output.len() > LATER_OUTPUT_MAX_BYTES {
            self.close_subscriber();
        } else {
            message.write(&mut change.later_output, protocol);
        }
    }

    /// Whether the current request adds this subscription.
    fn is_subscribing(&self, topic: Topic, name: &[u8]) -> bool {
        let mut told = self.session.subscription_change.iter().flat_map(|change| &change.told);
        told.any(|listen| {
            listen.is_on && listen.topic == topic && listen.names.binary_search_by(|known| (**known).cmp(name)).is_ok()
        })
    }

    /// Takes a message that a remote session has brought.
    pub(crate) fn on_carried(&mut self, message: Push<'_>) {
        let (topic, name) = message.subscription();
        if self.driver.is_subscribed(topic, name) {
            self.write_message(message);
        } else if self.is_subscribing(topic, name) {
            self.write_later(message);
        }
    }

    /// Keeps a message from a feed if it is for a new subscription. It has come behind `barrier`.
    pub(crate) fn keep_if_subscribing(&mut self, logged: &LoggedMessage, barrier: u64) {
        let Some(change) = self.session.subscription_change.as_ref().filter(|change| change.barrier <= barrier) else {
            return;
        };
        let matching = change
            .new_names(Topic::Pattern)
            .filter(|pattern| !logged.is_sharded && S::matches(pattern, &logged.channel));
        let patterns = BTreeSet::from_iter(matching.map(<[u8]>::to_vec));
        let mut messages = vec![Push::of(logged, None)];
        messages.extend(patterns.iter().map(|pattern| Push::of(logged, Some(pattern))));
        for message in messages {
            let (topic, name) = message.subscription();
            if !self.is_subscribing(topic, name) || self.driver.is_subscribed(topic, name) {
                continue;
            }
            self.write_later(message);
        }
    }
}
