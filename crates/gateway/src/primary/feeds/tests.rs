//! Tests the records, and the cases of feeds that the simulated world doesn't reach.

use std::ops::Range;

use quorate_stdx::{Lineage, Mono, Offset, ReplId, Rng};

use super::sender::{Sender, Source};
use crate::feed::*;
use crate::primary::feeds::recent::LaterMessages;
use crate::{Follows, LogPosition};

#[test]
fn a_record_counts_only_if_its_whole_request_is_in_the_branch() {
    let mut rng = Rng::new(1);
    for _ in 0..2000 {
        let payload = Vec::from_iter((0..rng.below(30)).map(|_| rng.below(256) as u8));
        let receipt_len = rng.below(3) as usize;
        let has_effects = rng.below(2) == 0;
        let mut writer = RecordWriter::default();
        let mut log = Vec::new();
        writer.add_message(true, b"", &payload);
        let is_stored =
            writer.finish(receipt_len, if has_effects { Follows::Effects } else { Follows::Nothing }, &mut log);
        assert!(!is_stored);

        let offset = Offset(log.len() as u64);
        let kept = rng.below(4) as usize;
        let excerpt =
            read_messages(log.chunks(1 + rng.below(50) as usize), Offset(0), &[offset.advance(kept)]).unwrap();
        let is_whole = kept >= receipt_len + usize::from(has_effects);
        let message = LoggedMessage { offset, is_sharded: true, channel: Vec::new(), payload };
        assert_eq!(excerpt.messages, if is_whole { vec![message] } else { Vec::new() });
        assert_eq!(read_messages(vec![b'\n'; log.len()].chunks(9), Offset(0), &[]), None, "filler may hide it");

        log[rng.below(offset.0) as usize] = rng.below(256) as u8;
        assert_eq!(read_messages(log.chunks(1), Offset(0), &[]), read_messages(log.chunks(999), Offset(0), &[]));
    }
}

fn id(number: u64) -> ReplId {
    ReplId::random(&mut Rng::new(number))
}

/// Each offset ends one message.
#[derive(Default)]
struct Shard {
    number: u64,
    /// The end of each branch.
    ends: Vec<u64>,
    lacks_slots: bool,
    first_slot_at: Option<Offset>,
    is_from_files: bool,
    /// Only writes follow this offset, and the backlog has lost all earlier ones.
    last_message: Option<Offset>,
}

impl Source for Shard {
    fn end(&self) -> Option<LogPosition> {
        Some(LogPosition { shard: id(self.number), branch: id(self.ends.len() as u64), offset: *self.ends.last()? })
    }

    fn committed(&self) -> Offset {
        Offset(*self.ends.last().unwrap())
    }

    fn messages_end(&self) -> Offset {
        self.last_message.unwrap_or(self.committed())
    }

    fn messages_start_after(&self, _: Mono) -> LaterMessages {
        LaterMessages::None
    }

    fn takes_messages(&self) -> bool {
        !self.lacks_slots
    }

    fn first_slot_at(&self) -> Option<Offset> {
        self.first_slot_at
    }

    fn is_from_files(&self, _: Offset) -> bool {
        self.is_from_files
    }

    fn lineage(&self) -> Lineage {
        let mut lineage = Lineage::default();
        for (number, end) in (1..).zip(&self.ends) {
            lineage.begin(id(number), lineage.end());
            lineage.advance(Offset(*end), Offset(0));
        }
        lineage
    }

    fn read(&self, range: Range<Offset>, _: &[Offset]) -> Option<Excerpt> {
        if self.last_message.is_some() && range.start < self.committed() {
            return None;
        }
        let message = |offset| LoggedMessage {
            offset: Offset(offset),
            is_sharded: false,
            channel: Vec::new(),
            payload: Vec::new(),
        };
        Some(Excerpt { messages: (range.start.0 + 1..=range.end.0).map(message).collect(), end: range.end })
    }

    fn is_ready(&self, _: u64) -> bool {
        true
    }

    fn find_links(&self, _: &LoggedMessage, links: &mut Vec<u64>) {
        links.push(0);
    }
}

/// A gateway with a subscriber, and an owner at the end of each of two links.
#[derive(Default)]
struct Setup {
    receiver: Receiver,
    senders: [Sender; 2],
    requests: [Vec<Request>; 2],
    heard: Vec<u64>,
    is_closed: bool,
}

impl Setup {
    /// The subscription begins at the offset 3 of shard 0, on link 0.
    fn subscribed() -> Setup {
        let mut setup = Setup::default();
        let barrier = setup.receiver.add_barrier();
        setup.turn(&[0]);
        assert!(!setup.receiver.has_passed(barrier));
        setup.answer(0, &Shard { ends: vec![3], ..Shard::default() });
        setup.turn(&[0]);
        assert!(setup.receiver.has_passed(barrier));
        setup
    }

    fn turn(&mut self, primaries: &[usize]) {
        self.receiver.on_primaries(Primaries { links: primaries.to_vec(), lacks_link: false });
        for link in self.receiver.due_links(Mono(0)) {
            self.receiver.start(link);
        }
        self.perform();
    }

    fn answer(&mut self, link: usize, log: &Shard) {
        let sender = &mut self.senders[link];
        for request in self.requests[link].drain(..) {
            sender.on_request(0, request, log);
        }
        if let Some(round) = sender.begin_round(log) {
            sender.on_round_confirmed(round);
        }
        while sender.send(log) {}
        while let Some((_, reply)) = sender.poll_reply() {
            self.receiver.on_reply(Mono(0), link, reply);
        }
        self.perform();
    }

    fn perform(&mut self) {
        while let Some(output) = self.receiver.poll_output() {
            match output {
                Output::Send { link, request } => self.requests[link].push(request),
                Output::Deliver { messages, .. } => self.heard.extend(messages.iter().map(|message| message.offset.0)),
                Output::CloseSubscribers => self.is_closed = true,
            }
        }
    }
}

#[test]
fn two_feeds_of_one_shard_deliver_no_message_twice() {
    let mut setup = Setup::subscribed();
    setup.turn(&[1]);
    setup.answer(0, &Shard { ends: vec![5], ..Shard::default() });
    setup.answer(1, &Shard { ends: vec![5, 7], ..Shard::default() });
    assert_eq!(setup.heard, [4, 5, 6, 7]);
    assert_eq!(setup.requests[0], [Request::Stop]);
}

#[test]
fn a_log_that_may_lack_messages_closes_the_subscribers() {
    for log in [
        Shard { ends: vec![2, 9], ..Shard::default() },
        Shard { ends: vec![3, 9], is_from_files: true, ..Shard::default() },
        Shard { ends: vec![9], number: 1, ..Shard::default() },
    ] {
        let mut setup = Setup::subscribed();
        setup.turn(&[1]);
        setup.answer(1, &log);
        assert!(setup.is_closed && setup.heard.is_empty());
    }
}

#[test]
fn a_new_shard_sends_all_since_its_first_slot_and_an_old_one_must_have_sent_all() {
    for is_drained in [true, false] {
        let mut setup = Setup::subscribed();
        setup.turn(&[1]);
        setup.answer(1, &Shard { number: 1, ends: vec![22], first_slot_at: Some(Offset(20)), ..Shard::default() });
        assert_eq!(setup.heard, [21, 22]);
        if is_drained {
            setup.answer(0, &Shard { ends: vec![4], lacks_slots: true, ..Shard::default() });
            assert_eq!(setup.heard, [21, 22, 4]);
        }
        setup.receiver.on_link_down(0);
        setup.turn(&[1]);
        assert_eq!(setup.is_closed, !is_drained);
    }
}

#[test]
fn a_subscription_needs_no_backlog_from_before_its_time() {
    let mut setup = Setup::default();
    setup.receiver.switch_on();
    setup.receiver.add_start_barrier(Mono(1), None);
    let barrier = setup.receiver.add_barrier();
    setup.turn(&[0]);
    setup.receiver.send_barriers(|_| true);
    setup.perform();
    setup.answer(0, &Shard { ends: vec![900], last_message: Some(Offset(3)), ..Shard::default() });
    assert!(!setup.is_closed);
    setup.turn(&[0]);
    assert!(setup.receiver.has_passed(barrier));
}
