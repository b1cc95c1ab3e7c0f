//! The gateway's side of feeds: keeps one feed from each shard, drops messages that it has seen, and notices gaps.
//!
//! An owner sends only the messages for which the link has a subscriber. So each subscriber must be known there before a feed starts,
//! and the feed must stop if the owner forgets one.

use std::collections::{BTreeMap, VecDeque};

use quorate_stdx::{Mono, ReplId};

use crate::planted::{Bugs, Planted};
use crate::timers::FEED_RETRY_INTERVAL;
use crate::wire::feed::{Ending, LoggedMessage, Reply, Request, Start, StartBarrier};
use crate::wire::query::LogPosition;

/// While a shard has no primary, only so many start barriers wait for it.
const STARTS_MAX: usize = 64 << 10;
/// A shard remembers so many of its positions.
const POSITIONS_MAX: usize = 256;

/// The primaries that log their messages, as the gateway's map and its links show them.
#[derive(Debug, Clone, Default)]
pub struct Primaries {
    /// Their open links.
    pub links: Vec<usize>,
    /// There may be another one, to which no link is open.
    pub lacks_link: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Output {
    Send {
        link: usize,
        request: Request,
    },
    Deliver {
        messages: Vec<LoggedMessage>,
        place: Place,
    },
    /// They may have missed a message.
    CloseSubscribers,
}

/// The place of some messages in the feeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    pub shard: ReplId,
    /// The last one before them.
    pub barrier: u64,
    /// They are only for the subscriptions that start at this barrier.
    pub is_overtaking: bool,
}

#[derive(Debug)]
struct Shard {
    position: LogPosition,
    /// Its last offsets, each with a time at which it had arrived.
    recent_offsets: VecDeque<(Mono, u64)>,
    /// The feed that has brought this position.
    feed: u64,
    /// The last barrier that has come.
    barrier: u64,
    /// Its last primary has no further messages.
    is_drained: bool,
}

impl Shard {
    fn advance(&mut self, now: Mono, position: LogPosition) {
        if self.recent_offsets.len() == POSITIONS_MAX {
            self.recent_offsets.pop_front();
        }
        self.recent_offsets.push_back((now, position.offset));
        self.position = position;
    }

    /// All messages up to this offset were committed before `time`.
    fn offset_before(&self, time: Mono) -> u64 {
        let known = self.recent_offsets.iter().rfind(|(arrived_at, _)| *arrived_at < time);
        known.map_or(0, |(_, offset)| *offset)
    }
}

#[derive(Debug)]
struct Feed {
    number: u64,
    /// `None` until the owner has answered.
    shard: Option<ReplId>,
    /// The shards whose positions its start has named.
    known_shards: Vec<ReplId>,
    sent_barrier: u64,
}

/// The feeds of one network thread, by their links.
#[derive(Debug, Default)]
pub struct Receiver {
    is_on: bool,
    primaries: Primaries,
    shards: BTreeMap<ReplId, Shard>,
    feeds: BTreeMap<usize, Feed>,
    /// The links whose last feed has ended, each with the time of its next try.
    retries: BTreeMap<usize, Mono>,
    last_feed: u64,
    last_barrier: u64,
    /// The start barriers that have not come from all shards, the oldest first.
    starts: VecDeque<StartBarrier>,
    /// The last barrier that has come from all shards; `None` before the first.
    passed_barrier: Option<u64>,
    outputs: VecDeque<Output>,
    pub(crate) bugs: Bugs,
}

impl Receiver {
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Returns the number of a new barrier. The first one switches the feeds on.
    pub fn add_barrier(&mut self) -> u64 {
        self.is_on = true;
        self.last_barrier += 1;
        self.last_barrier
    }

    pub fn last_barrier(&self) -> u64 {
        self.last_barrier
    }

    /// Returns the number of a new start barrier. Its subscriptions and [`Receiver::add_barrier`] must follow in this turn.
    pub fn add_start_barrier(&mut self, read_at: Mono, channels: Option<Vec<Vec<u8>>>) -> u64 {
        let number = self.add_barrier();
        if self.starts.len() == STARTS_MAX {
            self.starts.pop_front();
        }
        self.starts.push_back(StartBarrier { number, read_at_micros: read_at.0, channels });
        number
    }

    pub fn switch_on(&mut self) {
        self.is_on = true;
    }

    /// Whether all messages are delivered that were acknowledged before this barrier was added.
    pub fn has_passed(&self, barrier: u64) -> bool {
        self.passed_barrier >= Some(barrier)
    }

    pub fn passed_barrier(&self) -> Option<u64> {
        self.passed_barrier
    }

    /// Whether some primary is out of reach or refuses, and is not merely slow.
    pub fn is_failing(&self) -> bool {
        self.primaries.lacks_link || self.primaries.links.iter().any(|link| self.retries.contains_key(link))
    }

    pub fn has_feed(&self, link: usize) -> bool {
        self.feeds.contains_key(&link)
    }

    /// No subscriber is left, so no position is needed.
    pub fn switch_off(&mut self) {
        while let Some(&link) = self.feeds.keys().next() {
            self.stop(link);
        }
        self.is_on = false;
        self.primaries = Primaries::default();
        self.shards.clear();
        self.retries.clear();
        self.starts.clear();
        self.passed_barrier = None;
    }

    /// The owner has forgotten a subscriber. A new feed will continue from the last position.
    pub fn stop(&mut self, link: usize) {
        if self.feeds.remove(&link).is_some() {
            self.outputs.push_back(Output::Send { link, request: Request::Stop });
        }
    }

    pub fn on_link_down(&mut self, link: usize) {
        self.feeds.remove(&link);
        self.retries.remove(&link);
    }

    /// Call it in each turn while the feeds are on, after the replies.
    pub fn on_primaries(&mut self, primaries: Primaries) {
        assert!(self.is_on, "only subscribers need feeds");
        self.primaries = primaries;
        let has_answered = |link| self.feeds.get(link).is_some_and(|feed| feed.shard.is_some());
        if self.primaries.lacks_link || !self.primaries.links.iter().all(has_answered) {
            return;
        }
        // All primaries have named their shards. Any other shard has given its slots away.
        let is_fed = |shard: &Shard| self.feeds.values().any(|feed| feed.number == shard.feed);
        self.shards.retain(|_, shard| is_fed(shard) || !shard.is_drained);
        if !self.shards.values().all(is_fed) {
            self.on_gap();
            return;
        }
        let least = self.shards.values().map(|shard| shard.barrier).min().unwrap_or(self.last_barrier);
        self.passed_barrier = self.passed_barrier.max(Some(least));
        while self.starts.pop_front_if(|start| start.number <= least).is_some() {}
    }

    /// The links that need [`Receiver::start`] now.
    pub fn due_links(&self, now: Mono) -> Vec<usize> {
        self.unfed_links().filter(|link| self.retries.get(link).is_none_or(|at| *at <= now)).collect()
    }

    pub fn poll_timeout(&self) -> Option<Mono> {
        self.unfed_links().filter_map(|link| self.retries.get(&link).copied()).min()
    }

    fn unfed_links(&self) -> impl Iterator<Item = usize> {
        self.primaries.links.iter().copied().filter(|link| !self.has_feed(*link))
    }

    /// The owner will have got all subscriptions before the request.
    pub fn start(&mut self, link: usize) {
        self.last_feed += 1;
        let start = Start {
            feed: self.last_feed,
            positions: self.shards.values().map(|shard| shard.position).collect(),
            has_subscribers: self.passed_barrier.is_some(),
            barrier: self.starts.front().map_or(self.last_barrier, |start| start.number - 1),
        };
        let earlier = self.feeds.insert(
            link,
            Feed {
                number: start.feed,
                shard: None,
                known_shards: self.shards.keys().copied().collect(),
                sent_barrier: start.barrier,
            },
        );
        assert!(earlier.is_none(), "a link has one feed");
        self.outputs.push_back(Output::Send { link, request: Request::Start { start } });
    }

    /// Sends the new barriers on each link whose owner will have got all earlier subscriptions before them.
    pub fn send_barriers(&mut self, has_subscriptions: impl Fn(usize) -> bool) {
        for (&link, feed) in &mut self.feeds {
            if feed.sent_barrier == self.last_barrier || !has_subscriptions(link) {
                continue;
            }
            let mut send = |request| self.outputs.push_back(Output::Send { link, request });
            let first_unsent = self.starts.partition_point(|start| start.number <= feed.sent_barrier);
            for start in self.starts.range(first_unsent..) {
                if feed.sent_barrier + 1 < start.number {
                    send(Request::Barrier { number: start.number - 1 });
                }
                send(Request::StartBarrier { start: start.clone() });
                feed.sent_barrier = start.number;
            }
            if feed.sent_barrier < self.last_barrier {
                send(Request::Barrier { number: self.last_barrier });
                feed.sent_barrier = self.last_barrier;
            }
        }
    }

    /// `now` must have been read after the reply's arrival.
    pub fn on_reply(&mut self, now: Mono, link: usize, reply: Reply) {
        let (Reply::Messages { feed: number, .. }
        | Reply::Overtaking { feed: number, .. }
        | Reply::End { feed: number, .. }) = reply;
        if self.feeds.get(&link).is_none_or(|feed| feed.number != number) {
            return;
        }
        match reply {
            Reply::Messages { messages, position, barrier, .. } => {
                self.on_messages(now, link, messages, position, barrier)
            }
            Reply::Overtaking { barrier, mut messages, .. } => {
                let shard = self.shards.values_mut().find(|shard| shard.feed == number);
                // An earlier feed may have brought this barrier.
                if let Some(shard) = shard.filter(|shard| shard.barrier < barrier) {
                    shard.barrier = barrier;
                    // A primary that has lagged as a replica takes old messages for later ones.
                    if let Ok(index) = self.starts.binary_search_by_key(&barrier, |start| start.number) {
                        let earlier_end = shard.offset_before(Mono(self.starts[index].read_at_micros));
                        messages.retain(|message| message.offset.0 > earlier_end);
                    }
                    let place = Place { shard: shard.position.shard, barrier, is_overtaking: true };
                    self.outputs.push_back(Output::Deliver { messages, place });
                }
            }
            Reply::End { why: Ending::Gap, .. } => self.on_gap(),
            Reply::End { why, .. } => {
                self.feeds.remove(&link);
                self.retries.insert(link, now + FEED_RETRY_INTERVAL);
                if let Some(shard) = self.shards.values_mut().find(|shard| shard.feed == number) {
                    shard.is_drained = why == Ending::Drained;
                }
            }
        }
    }

    fn on_messages(
        &mut self,
        now: Mono,
        link: usize,
        mut messages: Vec<LoggedMessage>,
        position: LogPosition,
        barrier: Option<u64>,
    ) {
        let feed = self.feeds.get_mut(&link).expect("the caller has found it");
        let is_first = feed.shard.replace(position.shard).is_none();
        let number = feed.number;
        // A new shard has no messages from before the subscriptions that are in force.
        let new_shard = Shard {
            position: LogPosition { offset: 0, ..position },
            recent_offsets: VecDeque::new(),
            feed: number,
            barrier: self.passed_barrier.unwrap_or(0),
            is_drained: false,
        };
        let is_new = !self.shards.contains_key(&position.shard);
        let shard = self.shards.entry(position.shard).or_insert(new_shard);
        // A feed that has begun without the shard's position may have skipped messages behind it.
        let may_skip = is_first && !is_new && !feed.known_shards.contains(&position.shard);
        if number < shard.feed || may_skip {
            self.stop(link);
            return;
        }
        // The former feed may have gone on after this one had started.
        if !self.bugs.has(Planted::KeepsRepeatedMessages) {
            messages.retain(|message| message.offset.0 > shard.position.offset);
        }
        if !messages.is_empty() {
            let place = Place { shard: position.shard, barrier: shard.barrier, is_overtaking: false };
            self.outputs.push_back(Output::Deliver { messages, place });
        }
        if position.offset >= shard.position.offset {
            shard.advance(now, position);
        }
        shard.feed = number;
        shard.barrier = shard.barrier.max(barrier.unwrap_or(0));
        shard.is_drained = false;
        if is_first {
            self.retries.remove(&link);
            let former =
                self.feeds.iter().find(|(_, feed)| feed.shard == Some(position.shard) && feed.number != number);
            if let Some((&former_link, _)) = former {
                self.stop(former_link);
            }
        }
    }

    fn on_gap(&mut self) {
        self.switch_off();
        self.outputs.push_back(Output::CloseSubscribers);
    }

    /// The next output, if it is a request for a link.
    pub fn poll_request(&mut self) -> Option<(usize, Request)> {
        match self.outputs.pop_front_if(|output| matches!(output, Output::Send { .. }))? {
            Output::Send { link, request } => Some((link, request)),
            _ => None,
        }
    }

    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }
}
