//! Pub/Sub on the bus: sends the messages of clients to the nodes that need them.
//!
//! Client ports and proxies get messages from the replication log, so only a subscriber of a data port needs the bus. With durable
//! writes, a publishing node therefore asks the others whether they have one, and *withholds* messages from those that say no.
//! Redis, Valkey and earlier releases never answer, and get all messages.
//!
//! A node confirms a subscription at once, and a message may be published before the others have heard of it:
//!
//! ```text
//!   publisher   ─ question ─────── m1 ─────────────── m2 ──────┬─ sends m2 ── m3 ─►
//!                     ╲          ╱                            ╱
//!   other node  ───────┴─ "none" ────── SUBSCRIBE ─ "since" ─┴────────────────────►
//! ```
//!
//! So the publisher keeps each withheld message until an answer shows that it was published before any subscription. Answers name
//! times of the publisher's clock, which the question has told. All state belongs to one link, and ends with it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_stdx::Mono;

use crate::bus::packet::{Body, Packet};
use crate::id::LinkId;
use crate::timers::SUBSCRIBER_QUESTION_PERIOD;

/// Begins our packets. Other servers ignore them as those of a module: an ID, and the length 8.
const MODULE: &[u8; 12] = b"quorateS\0\0\0\x08";
/// A message counts as this many further bytes.
pub(crate) const OVERHEAD_BYTES: usize = 256;
/// The question is repeated after messages of this many bytes. With its answer it takes 5 KB.
const QUESTION_BYTES: usize = 1 << 20;
/// A node gets all messages again if it leaves more bytes than these unanswered.
const WITHHELD_MAX_BYTES: usize = 4 << 20;
/// Two clocks drift apart by at most one part in this many.
const DRIFT: u64 = 1000;

/// Each has a time of the publisher's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signal {
    Question { at: Mono },
    NoSubscribers { until: Mono },
    Subscribers { since: Mono },
}

impl Signal {
    pub(crate) fn encode(self) -> Body {
        let (kind, time) = match self {
            Signal::Question { at } => (1, at),
            Signal::NoSubscribers { until } => (2, until),
            Signal::Subscribers { since } => (3, since),
        };
        Body::Module([&MODULE[..], &[kind], &time.0.to_be_bytes()].concat())
    }

    pub(crate) fn decode(data: &[u8]) -> Option<Signal> {
        let (kind, rest) = data.strip_prefix(MODULE)?.split_first()?;
        let time = Mono(u64::from_be_bytes(*rest.first_chunk()?));
        match kind {
            1 => Some(Signal::Question { at: time }),
            2 => Some(Signal::NoSubscribers { until: time }),
            3 => Some(Signal::Subscribers { since: time }),
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Messages {
    /// By the links that this node has made.
    receivers: BTreeMap<LinkId, Receiver>,
    /// The last question of each node that withholds messages from this one, by its link.
    questions: BTreeMap<LinkId, Question>,
    /// Since when the data port has subscribers.
    subscribed_since: Option<Mono>,
    outputs: VecDeque<(LinkId, Sending)>,
}

#[derive(Debug)]
pub(crate) enum Sending {
    Signal(Signal),
    Message(Arc<Packet>),
}

#[derive(Debug, Default)]
struct Receiver {
    asked_at: Option<Mono>,
    bytes_since_question: usize,
    lacks_subscribers: bool,
    /// The oldest comes first.
    withheld: VecDeque<Outgoing>,
    withheld_bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) published_at: Mono,
    pub(crate) packet: Arc<Packet>,
    pub(crate) bytes: usize,
}

#[derive(Debug, Clone, Copy)]
struct Question {
    /// By the clock of its sender.
    sent_at: Mono,
    received_at: Mono,
}

impl Question {
    /// The earliest time that the sender's clock may have shown at our time `at`.
    fn earliest_time_at(self, at: Mono) -> Mono {
        let distance = at.0.abs_diff(self.received_at.0);
        let estimate = self.sent_at.0.saturating_add(at.0).saturating_sub(self.received_at.0);
        Mono(estimate.saturating_sub(distance / DRIFT + 1))
    }
}

impl Messages {
    pub(crate) fn subscribed_since(&self) -> Option<Mono> {
        self.subscribed_since
    }

    /// The links share the messages, so the longest queue has about all of them.
    pub(crate) fn withheld_bytes(&self) -> usize {
        self.receivers.values().map(|receiver| receiver.withheld_bytes).max().unwrap_or(0)
    }

    /// Sends a message on our link to a node that may answer questions, or withholds it.
    pub(crate) fn on_publish(&mut self, link: LinkId, message: Outgoing) {
        let now = message.published_at;
        let receiver = self.receivers.entry(link).or_default();
        receiver.bytes_since_question += message.bytes;
        let is_question_due = receiver.bytes_since_question >= QUESTION_BYTES
            || receiver.asked_at.is_none_or(|at| now.since(at) >= SUBSCRIBER_QUESTION_PERIOD);
        if is_question_due {
            receiver.asked_at = Some(now);
            receiver.bytes_since_question = 0;
            self.outputs.push_back((link, Sending::Signal(Signal::Question { at: now })));
        }
        let may_withhold = receiver.lacks_subscribers && receiver.withheld_bytes <= WITHHELD_MAX_BYTES;
        receiver.withheld_bytes += message.bytes;
        receiver.withheld.push_back(message);
        if !may_withhold {
            self.stop_withholding(link);
        }
    }

    fn stop_withholding(&mut self, link: LinkId) {
        let Some(receiver) = self.receivers.get_mut(&link) else { return };
        receiver.lacks_subscribers = false;
        receiver.withheld_bytes = 0;
        for message in receiver.withheld.drain(..) {
            self.outputs.push_back((link, Sending::Message(message.packet)));
        }
    }

    pub(crate) fn on_signal(&mut self, now: Mono, link: LinkId, signal: Signal) {
        match signal {
            Signal::Question { at } => {
                self.questions.insert(link, Question { sent_at: at, received_at: now });
                if self.subscribed_since.is_none() {
                    self.outputs.push_back((link, Sending::Signal(Signal::NoSubscribers { until: at })));
                }
                self.announce_subscribers();
            }
            Signal::NoSubscribers { until } => {
                if let Some(receiver) = self.receivers.get_mut(&link) {
                    receiver.drop_messages(until);
                    receiver.lacks_subscribers = true;
                }
            }
            Signal::Subscribers { since } => {
                if let Some(receiver) = self.receivers.get_mut(&link) {
                    receiver.drop_messages(since);
                }
                self.stop_withholding(link);
            }
        }
    }

    pub(crate) fn on_subscribed(&mut self, since: Option<Mono>) {
        self.subscribed_since = since;
        self.announce_subscribers();
    }

    fn announce_subscribers(&mut self) {
        let Some(since) = self.subscribed_since else { return };
        for (link, question) in std::mem::take(&mut self.questions) {
            let signal = Signal::Subscribers { since: question.earliest_time_at(since) };
            self.outputs.push_back((link, Sending::Signal(signal)));
        }
    }

    pub(crate) fn retain_links(&mut self, is_open: impl Fn(&LinkId) -> bool) {
        self.receivers.retain(|link, _| is_open(link));
        self.questions.retain(|link, _| is_open(link));
        self.outputs.retain(|(link, _)| is_open(link));
    }

    pub(crate) fn poll_output(&mut self) -> Option<(LinkId, Sending)> {
        self.outputs.pop_front()
    }
}

impl Receiver {
    /// No subscriber needs the messages up to this time.
    fn drop_messages(&mut self, until: Mono) {
        while let Some(message) = self.withheld.pop_front_if(|message| message.published_at <= until) {
            self.withheld_bytes -= message.bytes;
        }
    }
}

#[cfg(test)]
mod tests;
