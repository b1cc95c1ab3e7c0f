//! Writes messages to a subscriber. One for a subscription that is not confirmed yet waits behind that confirmation.

use quorate_resp::{Protocol, ReplyWriter};

use crate::client::context::Client;
use crate::client::driver::SessionDriver;
use crate::client::session::{HeldMessage, Subscription};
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

impl<S: SessionDriver> Client<'_, S> {
    /// Takes a message for a subscription that the client has, or is about to get.
    ///
    /// `barrier` is the last one before it in its feed; `None` if it has come another way.
    pub fn on_published(&mut self, message: Push<'_>, barrier: Option<u64>) {
        let state = self.state();
        let (topic, name) = message.subscription();
        if state.is_closing {
            return;
        }
        let Some(changes) = &mut self.session.changes else {
            // The driver knows the audience of a feed's message, but a remote session may not have heard of a removal yet.
            if barrier.is_some() || self.driver.is_subscribed(topic, name) {
                message.write(self.driver.output(), state.protocol);
            }
            return;
        };
        let subscription = Subscription { topic, name: name.into() };
        if self.driver.is_subscribed(topic, name) {
            // Each feed has its barriers in order, so a message with an earlier one than all that wait is from another shard.
            let may_overtake = barrier.is_some_and(|barrier| barrier < changes.least_held_barrier);
            if changes.held.is_empty() || may_overtake {
                message.write(self.driver.output(), state.protocol);
                return;
            }
        } else if !changes.has_started(&subscription, barrier) {
            return;
        }
        if changes.held_bytes > HELD_MAX_BYTES {
            return self.close_subscriber();
        }
        let mut bytes = Vec::new();
        message.write(&mut bytes, state.protocol);
        let earlier = if changes.held.is_empty() { u64::MAX } else { changes.least_held_barrier };
        changes.least_held_barrier = earlier.min(barrier.unwrap_or(0));
        let held = HeldMessage { subscription, barrier, bytes };
        changes.held_bytes += held.heap_bytes();
        changes.held.push_back(held);
    }

    /// Writes the messages whose subscriptions are confirmed now, and drops those of refused ones.
    pub(crate) fn release_messages(&mut self) {
        let Some(changes) = &mut self.session.changes else { return };
        while let Some(message) = changes.held.front() {
            let Subscription { topic, name } = &message.subscription;
            if self.driver.is_subscribed(*topic, name) {
                self.driver.output().extend_from_slice(&message.bytes);
            } else if changes.has_started(&message.subscription, message.barrier) {
                break;
            }
            changes.held_bytes -= message.heap_bytes();
            changes.held.pop_front();
        }
        let is_removal_next = changes.queue.front().is_some_and(|next| next.listens.iter().any(|listen| !listen.is_on));
        if !is_removal_next {
            return;
        }
        // The last messages of a subscription must not wait behind those of another shard for a later one.
        changes.least_held_barrier = u64::MAX;
        for message in std::mem::take(&mut changes.held) {
            let Subscription { topic, name } = &message.subscription;
            let may_overtake = message.barrier.is_some_and(|barrier| barrier < changes.least_held_barrier);
            if may_overtake && self.driver.is_subscribed(*topic, name) {
                self.driver.output().extend_from_slice(&message.bytes);
                changes.held_bytes -= message.heap_bytes();
            } else {
                changes.least_held_barrier = changes.least_held_barrier.min(message.barrier.unwrap_or(0));
                changes.held.push_back(message);
            }
        }
    }
}
