//! Plays a publisher and another node, with drawn delays and clocks.

use std::collections::BTreeSet;

use quorate_stdx::{Machine as _, Now, Rng};

use super::*;
use crate::fixture::{LINK, NOW, empty_primary, id, started};
use crate::packet::Published;
use crate::{Cluster, Config, Input, Output, SavedNode};

const OUTGOING: LinkId = LinkId::To(99);

/// Only the packets of this module travel, each direction in its order.
struct Pair {
    publisher: Cluster,
    other: Cluster,
    /// Microseconds since the start.
    time: u64,
    /// The clock of the other node is ahead by this many microseconds.
    clock_lead: u64,
    to_other: VecDeque<Arc<Packet>>,
    to_publisher: VecDeque<Arc<Packet>>,
    /// Each message is the time at which it was published.
    delivered: Vec<u64>,
}

impl Pair {
    fn new(clock_lead: u64) -> Pair {
        let config = || Config { is_durable: true, ..Config::default() };
        let mut publisher = started(config(), vec![empty_primary(1), empty_primary(2)]);
        let myself = SavedNode { id: id(2), ..empty_primary(1) };
        let other = started(config(), vec![myself, SavedNode { id: id(1), ..empty_primary(2) }]);
        publisher.links.insert(OUTGOING, id(2));
        let node = publisher.node_mut(id(2));
        node.link = Some(crate::node::Outgoing { id: OUTGOING, is_up: true, run: None, since: NOW.mono });
        node.identity = Some(other.identity());
        let (to_other, to_publisher) = Default::default();
        Pair { publisher, other, time: 0, clock_lead, to_other, to_publisher, delivered: Vec::new() }
    }

    fn tell_publisher(&mut self, input: Input) {
        self.publisher.handle(Now { mono: Mono(NOW.mono.0 + self.time), ..NOW }, input);
        while let Some(output) = self.publisher.poll_output() {
            if let Output::Send { packet, .. } = output {
                self.to_other.push_back(packet);
            }
        }
    }

    fn other_clock(&self) -> Mono {
        Mono(NOW.mono.0 + self.clock_lead + self.time - self.time / 2000)
    }

    fn tell_other(&mut self, input: Input) {
        self.other.handle(Now { mono: self.other_clock(), ..NOW }, input);
        while let Some(output) = self.other.poll_output() {
            match output {
                Output::Send { packet, .. } => self.to_publisher.push_back(packet),
                Output::Deliver { published, .. } => {
                    self.delivered.push(u64::from_be_bytes(*published.message.first_chunk().unwrap()))
                }
                _ => {}
            }
        }
    }

    fn publish(&mut self, bytes: usize) -> u64 {
        self.time += 1;
        let mut message = self.time.to_be_bytes().to_vec();
        message.resize(bytes, 0);
        self.tell_publisher(Input::Publish(Published { sharded: false, channel: Vec::new(), message }));
        self.time
    }

    fn pass_to_other(&mut self) {
        if let Some(packet) = self.to_other.pop_front() {
            self.tell_other(Input::Received { link: LINK, packet: Arc::unwrap_or_clone(packet) });
        }
    }

    fn pass_to_publisher(&mut self) {
        if let Some(packet) = self.to_publisher.pop_front() {
            self.tell_publisher(Input::Received { link: OUTGOING, packet: Arc::unwrap_or_clone(packet) });
        }
    }

    fn settle(&mut self) {
        while !self.to_other.is_empty() || !self.to_publisher.is_empty() {
            self.pass_to_other();
            self.pass_to_publisher();
        }
    }
}

#[test]
fn a_subscriber_gets_each_later_message_once_and_in_order() {
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let mut pair = Pair::new(rng.below(1 << 30));
        let mut due = Vec::new();
        for _ in 0..100 {
            pair.time += [1, 1000, 4_000_000][rng.below(3) as usize];
            match rng.below(8) {
                0 if pair.other.subscribed_since().is_none() => {
                    pair.tell_other(Input::Subscribed(Some(pair.other_clock())))
                }
                0 => {
                    pair.settle();
                    let delivered = BTreeSet::from_iter(&pair.delivered);
                    assert!(due.drain(..).all(|message| delivered.contains(&message)), "seed {seed}");
                    pair.tell_other(Input::Subscribed(None));
                }
                1 | 2 => pair.pass_to_other(),
                3 | 4 => pair.pass_to_publisher(),
                _ => {
                    let message = pair.publish(if rng.below(10) == 0 { 900_000 } else { 8 });
                    if pair.other.subscribed_since().is_some() {
                        due.push(message);
                    }
                }
            }
        }
        assert!(pair.delivered.is_sorted_by(|first, second| first < second), "seed {seed}");
    }
}

#[test]
fn a_node_without_subscribers_gets_only_the_first_message_and_a_subscriber_no_earlier_one() {
    let mut pair = Pair::new(7);
    let first = pair.publish(10_000);
    for _ in 0..1000 {
        pair.settle();
        pair.publish(10_000);
    }
    pair.time += 1000;
    pair.tell_other(Input::Subscribed(Some(pair.other_clock())));
    let last = pair.publish(8);
    pair.settle();
    assert_eq!(pair.delivered, [first, last]);
}

#[test]
fn a_node_that_does_not_answer_gets_all_messages() {
    for has_answered_once in [false, true] {
        let mut pair = Pair::new(0);
        pair.publish(8);
        if has_answered_once {
            pair.settle();
        }
        for _ in 0..6 {
            pair.publish(1 << 20);
        }
        while !pair.to_other.is_empty() {
            pair.pass_to_other();
        }
        assert_eq!(pair.delivered.len(), 7);
    }
}

#[test]
fn a_signal_comes_back_from_its_bytes_and_a_shorter_one_is_ignored() {
    let mut rng = Rng::new(1);
    for _ in 0..100 {
        let time = Mono(rng.below(u64::MAX));
        for signal in
            [Signal::Question { at: time }, Signal::NoSubscribers { until: time }, Signal::Subscribers { since: time }]
        {
            let Body::Module(bytes) = signal.encode() else { panic!("{signal:?}") };
            assert_eq!(Signal::decode(&bytes), Some(signal));
            assert_eq!(Signal::decode(&bytes[..rng.below(bytes.len() as u64) as usize]), None);
        }
    }
}
