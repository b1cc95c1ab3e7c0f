//! The owner's side of feeds: decides which part of the log each link gets, and when.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use quorate_stdx::{Lineage, Mono, Offset};

use crate::planted::{Bugs, Planted};
use crate::primary::feeds::recent::LaterMessages;
use crate::wire::feed::record::Excerpt;
use crate::wire::feed::{Ending, LoggedMessage, Reply, Request, Start, StartBarrier};
use crate::wire::query::LogPosition;

/// A reply takes no further record at this size, in bytes. So most replies fit into one frame.
const REPLY_BYTES: usize = 32 << 10;
/// A feed with more open barriers merges the last ones.
const BARRIERS_MAX: usize = 64 << 10;

/// A node's log and its subscribers.
pub(crate) trait Source {
    /// `None` unless the node is a primary with durable writes.
    fn end(&self) -> Option<LogPosition>;
    fn committed(&self) -> Offset;
    /// No record of messages ends behind this offset.
    fn messages_end(&self) -> Offset;
    fn messages_start_after(&self, time: Mono) -> LaterMessages;
    /// Whether further messages enter the log. They don't at a primary without slots.
    fn takes_messages(&self) -> bool;
    /// The end of the log when the shard got its first slot, if this node has led since.
    fn first_slot_at(&self) -> Option<Offset>;
    /// Whether an earlier branch comes from the node's files behind `from`. These may lack the last messages, and don't show that.
    fn is_from_files(&self, from: Offset) -> bool;
    fn lineage(&self) -> Lineage;
    /// See [`read_messages`](crate::feed::read_messages). Also `None` if the backlog lacks the range.
    fn read(&self, range: Range<Offset>, cuts: &[Offset]) -> Option<Excerpt>;
    /// Whether a link can take messages now.
    fn is_ready(&self, link: u64) -> bool;
    /// Adds the links that have a subscriber of the message.
    fn find_links(&self, message: &LoggedMessage, links: &mut Vec<u64>);
}

/// A wait like that of a reply: until the log is committed up to `end`, and the node has its lease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Round {
    number: u64,
    pub end: Offset,
}

#[derive(Debug)]
struct Barrier {
    number: u64,
    offset: Offset,
    /// The first round that began after it had come.
    round: u64,
    /// Set for a start barrier.
    start: Option<SubscriptionStart>,
}

#[derive(Debug)]
struct SubscriptionStart {
    barrier: StartBarrier,
    /// The messages for its subscriptions are behind this offset. That of the barrier may have left the backlog long ago.
    messages_from: Offset,
}

#[derive(Debug)]
struct Feed {
    number: u64,
    /// `None` if the log doesn't continue the gateway's position. Only a node that has proved its lead may say so.
    cursor: Option<Offset>,
    reported: Offset,
    first_round: u64,
    barriers: VecDeque<Barrier>,
    /// The last one that is no start barrier. The subscriptions of all earlier ones have arrived.
    last_plain_barrier: u64,
}

/// The feeds of one network thread, by their links.
#[derive(Debug, Default)]
pub(crate) struct Sender {
    feeds: BTreeMap<u64, Feed>,
    /// The shard and the branch of all feeds.
    history: Option<LogPosition>,
    /// The ends of the earlier branches.
    cuts: Vec<Offset>,
    needs_round: bool,
    begun: Round,
    confirmed: Round,
    /// A recent end of the log. Unlike the commit point, it is certainly between two appends.
    recent_end: Offset,
    replies: VecDeque<(u64, Reply)>,
    pub(crate) bugs: Bugs,
}

impl Sender {
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.feeds.is_empty() && self.replies.is_empty()
    }

    pub(crate) fn on_request(&mut self, link: u64, request: Request, log: &impl Source) {
        match request {
            Request::Start { start } => self.start(link, &start, log),
            Request::Barrier { number } if self.bugs.has(Planted::EndsBeforeCommit) => {
                self.add_barrier(link, number, log.committed().min(log.messages_end()), None)
            }
            Request::Barrier { number } => self.add_barrier(link, number, log.messages_end(), None),
            Request::StartBarrier { start } => {
                let messages_end = log.messages_end();
                let Some(messages_from) = self.messages_from(&start, log) else {
                    // An earlier primary may have counted the new subscribers.
                    if let Some(feed) = self.feeds.get_mut(&link) {
                        feed.cursor = None;
                    }
                    return;
                };
                let number = start.number;
                let start = SubscriptionStart { barrier: start, messages_from };
                self.add_barrier(link, number, messages_from.min(messages_end), Some(start));
            }
            Request::Stop => self.on_link_down(link),
        }
    }

    pub(crate) fn on_link_down(&mut self, link: u64) {
        self.feeds.remove(&link);
    }

    fn start(&mut self, link: u64, start: &Start, log: &impl Source) {
        self.feeds.remove(&link);
        let end = self.follow_role(log);
        let known = end.and_then(|end| start.positions.iter().find(|known| known.shard == end.shard));
        let Some(end) = end.filter(|_| known.is_some() || log.takes_messages()) else {
            self.replies.push_back((link, Reply::End { feed: start.feed, why: Ending::NotLeading }));
            return;
        };
        let lineage = log.lineage();
        let earlier = Vec::from_iter(lineage.branch_ends().filter(|(id, _)| *id != end.branch));
        self.cuts = earlier.iter().map(|(_, cut)| *cut).collect();
        if self.bugs.has(Planted::FeedIgnoresCuts) {
            self.cuts.clear();
        }
        let cursor = match known {
            _ if self.bugs.has(Planted::NoReplay) => Some(Offset(end.offset)),
            Some(known) => {
                let is_ours = known.branch == end.branch && known.offset <= end.offset;
                let is_inherited = earlier.iter().any(|(id, cut)| *id == known.branch && known.offset <= cut.0);
                (is_ours || (is_inherited && !log.is_from_files(Offset(known.offset)))).then_some(Offset(known.offset))
            }
            None if start.has_subscribers => log.first_slot_at(),
            None => Some(Offset(end.offset)),
        };
        let first_round = self.begun.number + 1;
        self.begun.end = Offset(end.offset);
        let feed = Feed {
            number: start.feed,
            cursor,
            reported: Offset(0),
            first_round,
            barriers: VecDeque::new(),
            last_plain_barrier: 0,
        };
        self.feeds.insert(link, feed);
        self.add_barrier(link, start.barrier, log.messages_end(), None);
    }

    /// Whatever the clocks say, it lies before each message that will count the new subscribers. `None` if this node can't tell.
    fn messages_from(&self, start: &StartBarrier, log: &impl Source) -> Option<Offset> {
        let end = log.end().map_or(log.messages_end(), |end| Offset(end.offset));
        if self.bugs.has(Planted::SubscriptionStartsAtEnd) {
            return Some(end);
        }
        match log.messages_start_after(Mono(start.read_at_micros)) {
            LaterMessages::None => Some(end),
            LaterMessages::From(offset) => Some(offset.min(end)),
            LaterMessages::Unknown => None,
        }
    }

    fn add_barrier(&mut self, link: u64, number: u64, mut offset: Offset, start: Option<SubscriptionStart>) {
        let Some(feed) = self.feeds.get_mut(&link) else { return };
        feed.barriers.truncate(BARRIERS_MAX - 1);
        if self.bugs.has(Planted::BarrierOvertakes) {
            offset = Offset(0);
        }
        if start.is_none() {
            feed.last_plain_barrier = number;
        }
        feed.barriers.push_back(Barrier { number, offset, round: self.begun.number + 1, start });
        self.needs_round = true;
    }

    /// Ends all feeds if the node no longer writes their branch. Returns the end of the log.
    fn follow_role(&mut self, log: &impl Source) -> Option<LogPosition> {
        let end = log.end();
        let history = end.map(|end| LogPosition { offset: 0, ..end });
        if history != self.history {
            self.end_drained(log);
            self.on_round_failed();
            self.history = history;
        }
        end
    }

    fn end_drained(&mut self, log: &impl Source) {
        let is_drained =
            |feed: &Feed| feed.first_round <= self.confirmed.number && feed.cursor >= Some(log.messages_end());
        for (link, feed) in self.feeds.extract_if(.., |_, feed| is_drained(feed)) {
            self.replies.push_back((link, Reply::End { feed: feed.number, why: Ending::Drained }));
        }
    }

    /// Returns the round for new messages and barriers. Call it in each turn, before [`Sender::send`].
    pub(crate) fn begin_round(&mut self, log: &impl Source) -> Option<Round> {
        let end = self.follow_role(log)?;
        self.pass_writes(Offset(end.offset), log);
        let has_messages = log.messages_end() > self.begun.end;
        if self.feeds.is_empty() || !(has_messages || self.needs_round) {
            return None;
        }
        if has_messages {
            self.begun.end = Offset(end.offset);
        }
        self.needs_round = false;
        self.begun.number += 1;
        Some(self.begun)
    }

    /// Committed writes without messages need no round.
    fn pass_writes(&mut self, end: Offset, log: &impl Source) {
        let committed = log.committed();
        if committed < self.recent_end {
            return;
        }
        if log.messages_end() <= self.confirmed.end {
            let passed = if end <= committed { end } else { self.recent_end };
            self.confirmed.end = self.confirmed.end.max(passed);
        }
        self.recent_end = end;
    }

    /// Whether the feeds for which a round has begun may still need it.
    pub(crate) fn awaits(&self, round: Round) -> bool {
        round.number > self.confirmed.number
    }

    /// Rounds end in their order.
    pub(crate) fn on_round_confirmed(&mut self, round: Round) {
        if self.awaits(round) {
            self.confirmed = Round { number: round.number, end: round.end.max(self.confirmed.end) };
        }
    }

    pub(crate) fn on_round_failed(&mut self) {
        for (link, feed) in std::mem::take(&mut self.feeds) {
            self.replies.push_back((link, Reply::End { feed: feed.number, why: Ending::NotLeading }));
        }
        self.begun.end = Offset(0);
        self.recent_end = Offset(0);
        self.confirmed = self.begun;
    }

    /// Moves each ready feed one step on. Returns whether a further step can follow at once.
    pub(crate) fn send(&mut self, log: &impl Source) -> bool {
        // Most feeds stand at the same offset, so the log is read once for all.
        let mut steps: BTreeMap<(Offset, Offset), Vec<u64>> = BTreeMap::new();
        let mut gaps = Vec::new();
        for (&link, feed) in &mut self.feeds {
            if feed.first_round > self.confirmed.number || !log.is_ready(link) {
                continue;
            }
            match (feed.cursor, feed.barriers.front()) {
                (None, _) => gaps.push(link),
                (Some(cursor), None) if log.messages_end() <= cursor => {
                    feed.cursor = Some(cursor.max(self.confirmed.end))
                }
                (Some(cursor), barrier) => {
                    let limit = barrier.map_or(self.confirmed.end, |barrier| barrier.offset.min(self.confirmed.end));
                    steps.entry((cursor, limit.max(cursor))).or_default().push(link);
                }
            }
        }
        let mut has_more = false;
        for ((start, end), links) in steps {
            let mut excerpt = log.read(start..end, &self.cuts);
            if self.bugs.has(Planted::FeedSkipsGap) {
                excerpt.get_or_insert(Excerpt { messages: Vec::new(), end });
            }
            match excerpt {
                Some(excerpt) => {
                    has_more |= excerpt.end < end;
                    has_more |= self.distribute(&excerpt, &links, log);
                }
                None => gaps.extend(links),
            }
        }
        for link in gaps {
            self.end_with_gap(link);
        }
        if !log.takes_messages() {
            self.end_drained(log);
        }
        has_more
    }

    fn end_with_gap(&mut self, link: u64) {
        let feed = self.feeds.remove(&link).expect("each feed takes one step");
        self.replies.push_back((link, Reply::End { feed: feed.number, why: Ending::Gap }));
    }

    /// Sends an excerpt to these links, which are sorted. Returns whether a barrier has passed.
    fn distribute(&mut self, excerpt: &Excerpt, links: &[u64], log: &impl Source) -> bool {
        assert!(excerpt.end <= self.confirmed.end, "only committed messages leave");
        let mut wanted = vec![Vec::new(); links.len()];
        let mut found = Vec::new();
        for message in &excerpt.messages {
            log.find_links(message, &mut found);
            found.sort_unstable();
            found.dedup();
            for link in found.drain(..) {
                if let Ok(index) = links.binary_search(&link) {
                    wanted[index].push(message);
                }
            }
        }
        let mut has_passed = false;
        'links: for (&link, messages) in links.iter().zip(wanted) {
            let feed = self.feeds.get_mut(&link).expect("it has a step");
            feed.cursor = Some(excerpt.end);
            let last_plain_barrier = feed.last_plain_barrier;
            let has_come = |barrier: &mut Barrier| {
                let has_subscriptions = barrier.number <= last_plain_barrier;
                has_subscriptions && barrier.offset <= excerpt.end && barrier.round <= self.confirmed.number
            };
            let mut passed = Vec::new();
            while let Some(next) = feed.barriers.pop_front_if(has_come) {
                passed.push(next);
            }
            has_passed |= !passed.is_empty();
            let mut batch = Vec::new();
            let mut batch_bytes = 0;
            for record in messages.chunk_by(|first, second| first.offset == second.offset) {
                for &message in record {
                    batch_bytes += size_of::<LoggedMessage>() + message.channel.len() + message.payload.len();
                    batch.push(message.clone());
                }
                if batch_bytes >= REPLY_BYTES {
                    self.report(link, std::mem::take(&mut batch), record[0].offset, None);
                    batch_bytes = 0;
                }
            }
            for barrier in &passed {
                let Some(messages) = self.find_overtaking(link, barrier, excerpt.end, log) else {
                    self.end_with_gap(link);
                    continue 'links;
                };
                if !messages.is_empty() {
                    self.report(link, std::mem::take(&mut batch), excerpt.end, None);
                    let feed = self.feeds[&link].number;
                    self.replies.push_back((link, Reply::Overtaking { feed, barrier: barrier.number, messages }));
                }
            }
            if !batch.is_empty() || !passed.is_empty() {
                self.report(link, batch, excerpt.end, passed.last().map(|barrier| barrier.number));
            }
        }
        has_passed
    }

    /// The messages for the subscriptions of a start barrier that passes only at `end`. `None` if the backlog lacks them.
    fn find_overtaking(
        &self,
        link: u64,
        barrier: &Barrier,
        end: Offset,
        log: &impl Source,
    ) -> Option<Vec<LoggedMessage>> {
        let mut messages = Vec::new();
        let Some(start) = barrier.start.as_ref().filter(|_| !self.bugs.has(Planted::SendsNoOvertaking)) else {
            return Some(messages);
        };
        let channels = start.barrier.channels.as_ref();
        let mut from = start.messages_from;
        while from < end {
            let excerpt = log.read(from..end, &self.cuts).filter(|excerpt| excerpt.end > from)?;
            from = excerpt.end;
            for message in excerpt.messages {
                if channels.is_some_and(|channels| channels.binary_search(&message.channel).is_err()) {
                    continue;
                }
                let mut links = Vec::new();
                log.find_links(&message, &mut links);
                if links.contains(&link) {
                    messages.push(message);
                }
            }
        }
        Some(messages)
    }

    /// Tells each link its position, so that it stays within the backlog while nothing is published. Call it at each sweep.
    pub(crate) fn report_positions(&mut self, log: &impl Source) {
        let mut advanced = Vec::new();
        for (&link, feed) in &self.feeds {
            if let Some(cursor) = feed.cursor
                && cursor > feed.reported
                && feed.first_round <= self.confirmed.number
                && log.is_ready(link)
            {
                advanced.push((link, cursor));
            }
        }
        for (link, cursor) in advanced {
            self.report(link, Vec::new(), cursor, None);
        }
    }

    fn report(&mut self, link: u64, messages: Vec<LoggedMessage>, end: Offset, barrier: Option<u64>) {
        let feed = self.feeds.get_mut(&link).expect("the caller has found it");
        assert!(end >= feed.reported, "a feed never goes back");
        feed.reported = end;
        let position = LogPosition { offset: end.0, ..self.history.expect("only a primary has feeds") };
        self.replies.push_back((link, Reply::Messages { feed: feed.number, messages, position, barrier }));
    }

    /// The offset from which the log must be kept, even beyond the backlog. A link that takes nothing can't hold memory.
    pub(crate) fn needed_from(&self, log: &impl Source) -> Option<Offset> {
        self.feeds.iter().filter(|(link, _)| log.is_ready(**link)).filter_map(|(_, feed)| feed.cursor).min()
    }

    /// The next reply, with its link.
    pub(crate) fn poll_reply(&mut self) -> Option<(u64, Reply)> {
        self.replies.pop_front()
    }
}
