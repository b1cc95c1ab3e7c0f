//! Writes messages to a subscriber. One for a subscription that is not confirmed yet waits behind that confirmation.

use quorate_resp::{Protocol, ReplyWriter};

use crate::client::context::Client;
use crate::client::driver::SessionDriver;
use crate::client::session::{Changes, HeldMessage, Origin, Subscription};
use crate::planted::{Bugs, Planted};
use crate::wire::feed::LoggedMessage;
use crate::wire::message::Topic;

/// A client with more messages behind an unanswered request is closed, in bytes. It is the default limit of a subscriber.
const HELD_MAX_BYTES: usize = 32 << 20;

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

impl Changes {
    fn hold(&mut self, message: HeldMessage) {
        let earlier = if self.held.is_empty() { u64::MAX } else { self.least_held_barrier };
        self.least_held_barrier = earlier.min(message.barrier().unwrap_or(0));
        self.held_bytes += message.heap_bytes();
        self.held.push_back(message);
    }

    /// Writes a message, unless it comes a second time because the client has renewed its subscription.
    fn write_once(&mut self, message: HeldMessage, out: &mut Vec<u8>, bugs: Bugs) {
        if let Some(origin @ Origin { place, offset }) = message.origin {
            let key = (message.subscription, place.shard);
            // The messages of one request share their offset.
            let was_written = self
                .last_written
                .get(&key)
                .is_some_and(|last| offset < last.offset || (offset == last.offset && place != last.place));
            if was_written && !bugs.has(Planted::RepeatsOvertaking) {
                return;
            }
            self.last_written.insert(key, origin);
        }
        out.extend_from_slice(&message.bytes);
    }
}

impl<S: SessionDriver> Client<'_, S> {
    /// Takes a message that has come by another way than a feed.
    pub fn on_published(&mut self, message: Push<'_>) {
        self.take_message(message, None);
    }

    /// Takes a message for a subscription that the client has, or is about to get.
    pub(crate) fn take_message(&mut self, message: Push<'_>, origin: Option<Origin>) {
        let state = self.state();
        let (topic, name) = message.subscription();
        let barrier = origin.map(|origin| origin.place.barrier);
        let is_overtaking = origin.is_some_and(|origin| origin.place.is_overtaking);
        if state.is_closing {
            return;
        }
        let Some(changes) = &mut self.session.changes else {
            // The driver knows the audience of a feed's message, but a remote session may not have heard of a removal yet.
            if !is_overtaking && (origin.is_some() || self.driver.is_subscribed(topic, name)) {
                self.driver.write_message(message, state.protocol);
            }
            return;
        };
        let subscription = Subscription { topic, name: name.into() };
        let is_subscribed = self.driver.is_subscribed(topic, name);
        let is_wanted = if is_overtaking {
            changes.starts.get(&subscription).zip(barrier).is_some_and(|(starts, barrier)| starts.contains(&barrier))
        } else {
            is_subscribed || changes.has_started(&subscription, barrier)
        };
        if !is_wanted {
            return;
        }
        let mut bytes = Vec::new();
        message.write(&mut bytes, state.protocol);
        let message = HeldMessage { subscription, origin, bytes };
        // Each feed has its barriers in order, so a message with an earlier one than all that wait is from another shard.
        let may_overtake = barrier.is_some_and(|barrier| barrier < changes.least_held_barrier);
        if is_subscribed && (changes.held.is_empty() || may_overtake) {
            changes.write_once(message, self.driver.output(), self.links.bugs);
            return;
        }
        if changes.held_bytes > HELD_MAX_BYTES {
            return self.close_subscriber();
        }
        changes.hold(message);
    }

    /// Writes the messages whose subscriptions are confirmed now, and drops those of refused ones.
    pub(crate) fn release_messages(&mut self) {
        let Some(changes) = &mut self.session.changes else { return };
        while let Some(message) = changes.held.pop_front() {
            let is_subscribed = self.driver.is_subscribed(message.subscription.topic, &message.subscription.name);
            if !is_subscribed && changes.has_started(&message.subscription, message.barrier()) {
                changes.held.push_front(message);
                return;
            }
            changes.held_bytes -= message.heap_bytes();
            if is_subscribed {
                changes.write_once(message, self.driver.output(), self.links.bugs);
            }
        }
        let Changes { last_written, starts, .. } = &mut **changes;
        if last_written.len() > 2 * starts.len() {
            last_written.retain(|(subscription, _), _| starts.contains_key(subscription));
        }
    }

    /// The next request is about to run. If it ends subscriptions, their last messages can't wait behind those for a later one.
    pub(crate) fn release_last_messages(&mut self) {
        let Some(changes) = &mut self.session.changes else { return };
        let Some(next) = changes.queue.front().filter(|next| next.listens.iter().any(|listen| !listen.is_on)) else {
            return;
        };
        let end_barrier = next.ready_barrier;
        changes.held_bytes = 0;
        for message in std::mem::take(&mut changes.held) {
            let is_subscribed = self.driver.is_subscribed(message.subscription.topic, &message.subscription.name);
            if is_subscribed && message.barrier().is_some_and(|barrier| barrier < end_barrier) {
                changes.write_once(message, self.driver.output(), self.links.bugs);
            } else {
                changes.hold(message);
            }
        }
    }
}
