//! The frames of a link, which carries the messages of many streams.
//!
//! A frame is a length (4 bytes), a stream (8 bytes) and at most [`PIECE`] bytes of a message. Numbers are little-endian. The highest
//! bit of the length says that the message goes on. The messages of one stream keep their order. Small messages of other streams
//! overtake a large one, so a large value delays no other client for long.
//!
//! A large request or reply waits at its sender until the receiver has room for it. The sender *offers* it in a frame with its length,
//! and the receiver *takes* it with another one. So the receiver never has to stop reading, which would stop all clients of the link.
//! Only an end that has sent `Message::Room` gets these frames.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Most bytes of a message in one frame.
pub(crate) const PIECE: usize = 64 << 10;
/// The stream of the link's feed, and of `Message::Forget`.
pub const FEED_STREAM: u64 = u64::MAX - 1;
/// The stream of status queries and their answers, which may be large.
pub(crate) const QUERY_STREAM: u64 = u64::MAX;
/// The stream of messages about the link itself.
pub const PING_STREAM: u64 = 0;
const HEADER: usize = 12;
const MORE: u32 = 1 << 31;
/// The frame has the length of the stream's next message, in 8 bytes.
const OFFER: u32 = 1 << 30;
/// The empty frame answers the stream's oldest offer.
const TAKE: u32 = 1 << 29;
/// Offered messages of this many bytes in all may leave before they are taken, which saves them a round trip.
const AHEAD_BYTES: usize = 1 << 20;
/// An offer that outlasts so many sweeps waits for room, and not for its round trip.
const PATIENT_SWEEPS: u32 = 5;
/// Pieces of large messages that one call of [`Outbox::take`] returns.
const PIECES_AT_ONCE: usize = 4;
/// An empty buffer keeps at most this much memory, in bytes.
const KEPT: usize = 1 << 20;

/// The peer has sent bytes that are no frame or no message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Malformed;

/// Messages that wait for the socket.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Whole frames.
    ready: Vec<u8>,
    /// Bytes of these that are whole messages of the feed.
    ready_of_feed: usize,
    /// The streams with a large message.
    queues: BTreeMap<u64, Queue>,
    /// Bytes in `queues` that are not framed yet, without the messages that wait to be taken.
    queued: usize,
    /// Bytes that the messages in `queues` have allocated.
    allocated: usize,
    /// The stream whose piece was taken last.
    last: u64,
    /// The part of `allocated` that is for requests and replies.
    allocated_for_clients: usize,
    /// The longest request or reply that the other end can hold, in bytes. `None` if it takes no offers.
    peer_limit: Option<usize>,
    /// With this many unsent bytes of the feed, further messages stay in the log, which all links share.
    pub(crate) feed_limit: Option<usize>,
    /// The offers whose messages have not waited, the oldest first.
    ahead: VecDeque<Offer>,
    /// So many of `queues` wait until their first message is taken.
    waiting_count: usize,
    /// The bytes of those messages.
    waiting_len: usize,
    /// One of them has waited for [`PATIENT_SWEEPS`].
    is_peer_short: bool,
}

/// A large request or reply that the other end has announced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offer {
    pub stream: u64,
    /// In bytes.
    pub len: usize,
}

/// The contents of a message, as far as they decide whether it may wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contents {
    Requests,
    RepliesToReads,
    Replies,
    /// It is never offered.
    Other,
}

#[derive(Debug)]
struct Queued {
    bytes: Vec<u8>,
    contents: Contents,
}

/// The messages of one stream that wait for their frames.
#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Queued>,
    /// Bytes of the first message that are framed already.
    framed: usize,
    /// So many of the first messages are marked by [`Outbox::mark`].
    marked_count: usize,
    /// The first message is offered, and not taken yet.
    is_waiting: bool,
    /// The sweeps for which that has lasted.
    waited_sweeps: u32,
    /// It began with replies to reads. A stream has one batch at a time, so it has no reply to a write.
    is_of_reads: bool,
}

impl Outbox {
    /// A link with this many unsent bytes takes no more replies or messages.
    pub const FULL_BYTES: usize = 16 << 20;

    pub fn is_full(&self) -> bool {
        self.len() >= Outbox::FULL_BYTES
    }

    /// Whether the feed may go on. The largest reply doesn't count, because messages overtake it.
    pub fn takes_messages(&self) -> bool {
        let has_room = self.feed_limit.is_none_or(|limit| self.feed_len() < limit);
        has_room && (!self.is_full() || self.len() - self.largest_len() < Outbox::FULL_BYTES)
    }

    /// The unsent bytes of the feed.
    fn feed_len(&self) -> usize {
        self.ready_of_feed + self.queues.get(&FEED_STREAM).map_or(0, Queue::unframed_len)
    }

    /// Whether `bytes` or more are unsent, without the largest message. Nor does the feed count, which takes any room at once.
    ///
    /// Offered replies count unless the other end lacks room for them, because short replies must not wait for that.
    pub fn has_replies_of(&self, bytes: usize) -> bool {
        let len = self.len() + if self.is_peer_short { 0 } else { self.waiting_len };
        len >= bytes && len.saturating_sub(self.feed_len() + self.largest_len()) >= bytes
    }

    pub(crate) fn on_sweep(&mut self) {
        self.is_peer_short = false;
        for queue in self.queues.values_mut().filter(|queue| queue.is_waiting) {
            queue.waited_sweeps += 1;
            self.is_peer_short |= queue.waited_sweeps >= PATIENT_SWEEPS;
        }
    }

    /// Passes the frames to the other end of a link in memory.
    pub fn pass_to(&mut self, far_end: &mut Inbox) {
        if far_end.bytes.is_empty() && !self.is_empty() {
            // These are whole frames, so the other end empties its inbox.
            self.take(&mut far_end.bytes);
        }
    }

    /// Adds the message that `encode` appends to its argument.
    pub fn send(&mut self, stream: u64, encode: impl FnOnce(&mut Vec<u8>)) {
        self.send_as(Contents::Other, stream, encode);
    }

    #[inline]
    pub(crate) fn send_as(&mut self, contents: Contents, stream: u64, encode: impl FnOnce(&mut Vec<u8>)) {
        let start = self.ready.len();
        self.ready.extend_from_slice(&[0; HEADER]);
        encode(&mut self.ready);
        let len = self.ready.len() - start - HEADER;
        if len <= PIECE && !self.queues.contains_key(&stream) {
            self.ready[start..start + HEADER].copy_from_slice(&header(stream, len, 0));
            if stream == FEED_STREAM {
                self.ready_of_feed += HEADER + len;
            }
            return;
        }
        let bytes = self.take_message(start);
        self.enqueue(stream, Queued { bytes, contents });
    }

    #[cold]
    fn enqueue(&mut self, stream: u64, message: Queued) {
        self.allocated += message.bytes.capacity();
        self.allocated_for_clients += message.bytes_for_clients();
        self.queued += message.bytes.len();
        let queue = self.queues.entry(stream).or_default();
        let is_first = queue.messages.is_empty();
        if is_first {
            queue.is_of_reads = message.contents == Contents::RepliesToReads;
        }
        queue.messages.push_back(message);
        if is_first {
            self.offer_first(stream);
        }
    }

    /// Follows whenever another message has become the first of its queue.
    fn offer_first(&mut self, stream: u64) {
        let queue = self.queues.get_mut(&stream).expect("it has a message");
        let Queued { bytes, contents } = &queue.messages[0];
        let len = bytes.len();
        if self.peer_limit.is_none() || *contents == Contents::Other || len <= PIECE {
            return;
        }
        self.ready.extend_from_slice(&header(stream, size_of::<u64>(), OFFER));
        self.ready.extend_from_slice(&(len as u64).to_le_bytes());
        let ahead_len: usize = self.ahead.iter().map(|offer| offer.len).sum();
        if ahead_len + len <= AHEAD_BYTES {
            self.ahead.push_back(Offer { stream, len });
        } else {
            queue.is_waiting = true;
            queue.waited_sweeps = 0;
            self.waiting_count += 1;
            self.waiting_len += len;
            self.queued -= len;
        }
    }

    /// Lets the messages go that the other end has taken. It follows [`Inbox::drain`].
    #[inline]
    pub(crate) fn follow_takes(&mut self, inbox: &mut Inbox) {
        while let Some(stream) = inbox.takes.pop_front() {
            self.on_taken(stream);
        }
    }

    #[cold]
    fn on_taken(&mut self, stream: u64) {
        if let Some(at) = self.ahead.iter().position(|offer| offer.stream == stream) {
            self.ahead.remove(at);
        } else if let Some(queue) = self.queues.get_mut(&stream).filter(|queue| queue.is_waiting) {
            queue.is_waiting = false;
            self.waiting_count -= 1;
            self.waiting_len -= queue.messages[0].bytes.len();
            self.queued += queue.messages[0].bytes.len();
        }
    }

    /// The longest request or reply that the other end can hold, in bytes. `None` if it has named no limit.
    pub fn peer_limit(&self) -> Option<usize> {
        self.peer_limit
    }

    /// The other end has sent `Message::Room`.
    pub(crate) fn set_peer_limit(&mut self, limit: u64) {
        self.peer_limit = (limit > 0).then_some(limit as usize);
    }

    /// Bytes that large requests and replies have allocated.
    pub fn large_bytes(&self) -> usize {
        self.allocated_for_clients
    }

    /// Bytes of whole frames that wait, without the feed.
    pub fn small_bytes(&self) -> usize {
        self.ready.len() - self.ready_of_feed
    }

    /// Removes the last message from `ready`, where its header begins at `start`. A huge message is never in memory twice.
    fn take_message(&mut self, start: usize) -> Vec<u8> {
        let len = self.ready.len() - start - HEADER;
        if len > start.max(KEPT) {
            let earlier_frames = self.ready[..start].to_vec();
            let mut message = std::mem::replace(&mut self.ready, earlier_frames);
            message.drain(..start + HEADER);
            return message;
        }
        let message = self.ready.split_off(start + HEADER);
        self.ready.truncate(start);
        self.ready.shrink_to(KEPT);
        message
    }

    /// Frees the memory that no frame uses. The limits of the link stay.
    pub(crate) fn free_buffer(&mut self) {
        self.ready.shrink_to_fit();
    }

    pub fn heap_bytes(&self) -> usize {
        self.ready.capacity() + self.allocated
    }

    /// Bytes that the large messages of these streams have allocated.
    pub fn heap_bytes_of(&self, is_meant: impl Fn(u64) -> bool) -> usize {
        let queues = self.queues.iter().filter(|(stream, _)| is_meant(**stream));
        queues.flat_map(|(_, queue)| &queue.messages).map(|message| message.bytes.capacity()).sum()
    }

    /// Bytes that wait for the socket.
    pub fn len(&self) -> usize {
        self.ready.len() + self.queued
    }

    /// The waiting bytes of the largest message that small ones overtake; 0 if there is none.
    pub fn largest_len(&self) -> usize {
        let sendable = self.queues.values().filter(|queue| !queue.is_waiting);
        sendable.map(|queue| queue.messages[0].bytes.len() - queue.framed).max().unwrap_or(0)
    }

    /// Whether there is nothing for the socket. Messages may wait to be taken.
    pub fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.queues.len() == self.waiting_count
    }

    /// Whether a small message would arrive behind all replies to writes.
    pub fn keeps_order(&self) -> bool {
        self.queues.values().all(|queue| queue.is_of_reads)
    }

    /// Marks the messages of a stream that could still be overtaken.
    pub fn mark(&mut self, stream: u64) {
        if let Some(queue) = self.queues.get_mut(&stream) {
            queue.marked_count = queue.messages.len();
        }
    }

    /// Whether a new message would arrive behind all marked ones.
    pub fn is_past_marks(&self) -> bool {
        self.queues.values().all(|queue| queue.marked_count == 0)
    }

    /// Replaces the contents of `out` by the next frames.
    pub fn take(&mut self, out: &mut Vec<u8>) {
        for _ in 0..PIECES_AT_ONCE {
            self.frame_piece();
        }
        out.clear();
        out.shrink_to(KEPT);
        std::mem::swap(out, &mut self.ready);
        self.ready_of_feed = 0;
    }

    /// Frames one piece of the stream whose turn it is.
    fn frame_piece(&mut self) {
        let mut behind = self.queues.range(self.last.saturating_add(1)..).chain(&self.queues);
        let Some((&stream, _)) = behind.find(|(_, queue)| !queue.is_waiting) else { return };
        let Queue { messages, framed, marked_count, .. } = self.queues.get_mut(&stream).expect("it was just found");
        let rest = &messages[0].bytes[*framed..];
        let len = rest.len().min(PIECE);
        let has_more = rest.len() > PIECE;
        self.ready.extend_from_slice(&header(stream, len, if has_more { MORE } else { 0 }));
        self.ready.extend_from_slice(&rest[..len]);
        self.last = stream;
        self.queued -= len;
        *framed += len;
        if has_more {
            return;
        }
        *framed = 0;
        self.allocated -= messages[0].bytes.capacity();
        self.allocated_for_clients -= messages[0].bytes_for_clients();
        messages.pop_front();
        *marked_count = marked_count.saturating_sub(1);
        if messages.is_empty() {
            self.queues.remove(&stream);
        } else {
            self.offer_first(stream);
        }
    }
}

impl Queued {
    fn bytes_for_clients(&self) -> usize {
        if self.contents == Contents::Other { 0 } else { self.bytes.capacity() }
    }
}

impl Queue {
    fn unframed_len(&self) -> usize {
        self.messages.iter().map(|message| message.bytes.len()).sum::<usize>() - self.framed
    }
}

fn header(stream: u64, len: usize, flags: u32) -> [u8; HEADER] {
    let mut header = [0; HEADER];
    header[..4].copy_from_slice(&(len as u32 | flags).to_le_bytes());
    header[4..].copy_from_slice(&stream.to_le_bytes());
    header
}

/// A large message that has arrived in part.
#[derive(Debug, Clone, Copy)]
pub struct Unfinished {
    pub stream: u64,
    /// Its bytes so far.
    pub len: usize,
}

/// Bytes that have arrived, and are no whole message yet.
#[derive(Debug, Default)]
pub struct Inbox {
    /// Callers append to it.
    pub bytes: Vec<u8>,
    /// The beginning of each stream's large message.
    begun: BTreeMap<u64, Vec<u8>>,
    /// The streams whose current message is skipped.
    dropped: BTreeSet<u64>,
    /// The offers that this end has not taken, the oldest first.
    offers: VecDeque<Offer>,
    /// The streams whose current message is offered, with its length.
    offered: BTreeMap<u64, usize>,
    /// The streams of our offers that the other end has just taken.
    takes: VecDeque<u64>,
}

impl Inbox {
    pub fn heap_bytes(&self) -> usize {
        let begun: usize = self.begun.values().map(|begun| size_of_val(begun) + begun.capacity()).sum();
        let offers = (self.offers.len() + self.offered.len()) * size_of::<Offer>();
        self.bytes.capacity() + begun + offers + self.dropped.len() * size_of::<u64>()
    }

    /// Bytes that are set aside for large requests or replies.
    #[inline]
    pub fn large_bytes(&self) -> usize {
        if self.begun.is_empty() {
            return 0;
        }
        self.begun.range(..FEED_STREAM).map(|(_, begun)| begun.capacity()).sum()
    }

    /// The offers that wait for `Inbox::take`, the oldest first.
    pub fn offers(&self) -> impl ExactSizeIterator<Item = Offer> {
        self.offers.iter().copied()
    }

    /// Answers the oldest offer of a stream. A message of at most `limit` bytes gets all of its memory now.
    pub(crate) fn take(&mut self, stream: u64, limit: usize, outbox: &mut Outbox) {
        let Some(at) = self.offers.iter().position(|offer| offer.stream == stream) else { return };
        self.offers.remove(at);
        outbox.ready.extend_from_slice(&header(stream, 0, TAKE));
        // Otherwise the message has come ahead.
        let is_current = !self.offers.iter().any(|later| later.stream == stream);
        let Some(&len) = self.offered.get(&stream).filter(|_| is_current) else { return };
        if len <= limit {
            let begun = self.begun.entry(stream).or_default();
            begun.reserve_exact(len.saturating_sub(begun.len()));
        } else {
            self.offered.remove(&stream);
        }
    }

    /// Drops the largest of the unfinished messages, until the others have at most `limit` bytes. Returns their streams.
    pub fn drop_above(&mut self, limit: usize) -> Vec<u64> {
        let mut by_size = self.unfinished();
        by_size.sort_by_key(|message| message.len);
        let mut total = 0;
        let mut streams = Vec::new();
        for Unfinished { stream, len } in by_size {
            total += len;
            if total > limit {
                self.drop_unfinished(stream);
                streams.push(stream);
            }
        }
        streams
    }

    /// The messages that come unasked, and have arrived in part.
    pub fn unfinished(&self) -> Vec<Unfinished> {
        let is_unasked = |stream: &u64, len: usize| self.offered.get(stream).is_none_or(|offered| len > *offered);
        let unasked = self.begun.iter().filter(|(stream, begun)| is_unasked(stream, begun.len()));
        unasked.map(|(stream, begun)| Unfinished { stream: *stream, len: begun.len() }).collect()
    }

    /// Frees the beginning of a stream's message, if there is one, and skips its rest.
    pub fn drop_unfinished(&mut self, stream: u64) {
        let was_begun = self.begun.remove(&stream).is_some();
        let was_offered = self.offered.remove(&stream).is_some();
        if was_begun || was_offered {
            self.dropped.insert(stream);
        }
    }

    /// Whether a message has arrived in part.
    pub fn is_midway(&self) -> bool {
        !self.bytes.is_empty() || !self.begun.is_empty() || !self.dropped.is_empty()
    }

    /// Passes each whole message with its stream to `on_message`.
    ///
    /// # Errors
    /// A frame is too long, or `on_message` fails. The link is useless afterwards.
    pub fn drain(&mut self, mut on_message: impl FnMut(u64, &[u8]) -> Result<(), Malformed>) -> Result<(), Malformed> {
        self.drain_owned(|stream, message| on_message(stream, &message))
    }

    /// The same, for a caller that keeps the messages. A large one is not copied.
    pub(crate) fn drain_owned(
        &mut self,
        mut on_message: impl FnMut(u64, Cow<'_, [u8]>) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        let mut rest = &self.bytes[..];
        while let Some((word, behind)) = rest.split_first_chunk::<4>()
            && let Some((stream, behind)) = behind.split_first_chunk::<8>()
        {
            let word = u32::from_le_bytes(*word);
            let stream = u64::from_le_bytes(*stream);
            let len = (word & !(MORE | OFFER | TAKE)) as usize;
            if len > PIECE {
                return Err(Malformed);
            }
            let Some((piece, behind)) = behind.split_at_checked(len) else { break };
            rest = behind;
            if word & (OFFER | TAKE) == TAKE {
                self.takes.push_back(stream);
            } else if word & OFFER != 0 {
                let len = u64::from_le_bytes(piece.try_into().map_err(|_| Malformed)?) as usize;
                self.offers.push_back(Offer { stream, len });
                self.offered.insert(stream, len);
            } else if self.dropped.contains(&stream) {
                if word & MORE == 0 {
                    self.dropped.remove(&stream);
                }
            } else if word & MORE != 0 {
                self.begun.entry(stream).or_default().extend_from_slice(piece);
            } else if let Some(mut message) = self.begun.remove(&stream) {
                message.extend_from_slice(piece);
                self.offered.remove(&stream);
                on_message(stream, Cow::Owned(message))?;
            } else {
                on_message(stream, Cow::Borrowed(piece))?;
            }
        }
        let used = self.bytes.len() - rest.len();
        self.bytes.drain(..used);
        self.bytes.shrink_to(KEPT);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    fn receive(inbox: &mut Inbox, bytes: &[u8], got: &mut Vec<(u64, Vec<u8>)>) {
        inbox.bytes.extend_from_slice(bytes);
        let keep = |stream, message: &[u8]| {
            got.push((stream, message.to_vec()));
            Ok(())
        };
        assert_eq!(inbox.drain(keep), Ok(()));
    }

    #[test]
    fn the_feed_holds_no_reply_back() {
        for len in [PIECE / 2, 2 * PIECE] {
            let mut outbox = Outbox::default();
            while outbox.takes_messages() {
                outbox.send(FEED_STREAM, |out| out.resize(out.len() + len, 0));
            }
            assert!(!outbox.has_replies_of(PIECE));
            for stream in 0..8 {
                outbox.send(stream, |out| out.resize(out.len() + len, 0));
            }
            assert!(outbox.has_replies_of(PIECE));
        }
    }

    #[test]
    fn offered_replies_hold_others_back_only_for_a_moment() {
        let mut outbox = Outbox::default();
        outbox.set_peer_limit(u64::MAX);
        outbox.send_as(Contents::Replies, 1, |out| out.resize(out.len() + 2 * AHEAD_BYTES, 0));
        for _ in 0..PATIENT_SWEEPS {
            assert!(outbox.has_replies_of(AHEAD_BYTES));
            outbox.on_sweep();
        }
        assert!(!outbox.has_replies_of(AHEAD_BYTES));
    }

    #[test]
    fn the_feed_stops_at_its_own_limit() {
        let mut outbox = Outbox { feed_limit: Some(3 * PIECE), ..Outbox::default() };
        outbox.send(1, |out| out.resize(out.len() + 9 * PIECE, 0));
        for takes_more in [true, false] {
            outbox.send(FEED_STREAM, |out| out.resize(out.len() + 2 * PIECE, 0));
            assert_eq!(outbox.takes_messages(), takes_more);
        }
    }

    #[test]
    fn each_stream_keeps_its_order_however_the_bytes_are_cut() {
        for seed in 0..20 {
            let mut rng = Rng::new(seed);
            let mut outbox = Outbox::default();
            let mut inbox = Inbox::default();
            let mut sent = Vec::new();
            let mut got = Vec::new();
            let mut wire = Vec::new();
            while sent.len() < 40 || !outbox.is_empty() {
                if sent.len() < 40 && rng.below(3) > 0 {
                    let len = [0, 1, 300, PIECE, PIECE + 1, 7 * PIECE][rng.below(6) as usize];
                    let stream = rng.below(3);
                    let message = vec![sent.len() as u8; len];
                    outbox.send(stream, |out| out.extend_from_slice(&message));
                    sent.push((stream, message));
                    continue;
                }
                outbox.take(&mut wire);
                for bytes in wire.chunks(1 + rng.below(50_000) as usize) {
                    receive(&mut inbox, bytes, &mut got);
                }
            }
            sent.sort_by_key(|(stream, _)| *stream);
            got.sort_by_key(|(stream, _)| *stream);
            assert!(sent == got && outbox.queued == 0, "seed {seed}");
        }
    }

    #[test]
    fn offered_messages_keep_their_order_and_take_little_memory_before_they_are_taken() {
        for seed in 0..20 {
            let mut rng = Rng::new(seed);
            let mut outbox = Outbox::default();
            outbox.set_peer_limit(u64::MAX);
            let [mut inbox, mut answers] = [(); 2].map(|()| Inbox::default());
            let mut sent = Vec::new();
            let mut got = Vec::new();
            let mut wire = Vec::new();
            let mut taken_len = 0;
            while got.len() < 40 {
                if sent.len() < 40 && rng.below(2) == 0 {
                    let len = [1, PIECE, PIECE + 1, 7 * PIECE, AHEAD_BYTES + 1][rng.below(5) as usize];
                    let stream = rng.below(3);
                    let message = vec![sent.len() as u8; len];
                    outbox.send_as(Contents::Requests, stream, |out| out.extend_from_slice(&message));
                    sent.push((stream, message));
                }
                outbox.take(&mut wire);
                receive(&mut inbox, &wire, &mut got);
                let whole_len: usize = got.iter().map(|(_, message)| message.len()).filter(|len| *len > PIECE).sum();
                let begun_len: usize = inbox.begun.values().map(Vec::len).sum();
                assert!(whole_len + begun_len <= taken_len + AHEAD_BYTES, "seed {seed}");

                let stream = rng.below(30);
                let Some(offer) = inbox.offers().find(|offer| offer.stream == stream) else { continue };
                let mut way_back = Outbox::default();
                inbox.take(stream, usize::MAX, &mut way_back);
                taken_len += offer.len;
                way_back.take(&mut wire);
                receive(&mut answers, &wire, &mut got);
                outbox.follow_takes(&mut answers);
            }
            sent.sort_by_key(|(stream, _)| *stream);
            got.sort_by_key(|(stream, _)| *stream);
            assert!(sent == got, "seed {seed}");
            assert_eq!([outbox.len(), outbox.large_bytes(), inbox.large_bytes()], [0; 3], "seed {seed}");
        }
    }

    #[test]
    fn a_small_message_overtakes_a_large_one_of_another_stream() {
        let mut outbox = Outbox::default();
        let mut wire = Vec::new();
        let mut got = Vec::new();
        outbox.send(1, |out| out.resize(100 * PIECE, 0));
        outbox.send(1, |out| out.push(1));
        outbox.send(2, |out| out.push(2));
        outbox.take(&mut wire);
        receive(&mut Inbox::default(), &wire, &mut got);
        assert_eq!(got, [(2, vec![2])]);
    }

    #[test]
    fn a_dropped_message_harms_no_other() {
        let frame = |stream, piece: &[u8], has_more| {
            [&header(stream, piece.len(), if has_more { MORE } else { 0 }), piece].concat()
        };
        let mut inbox = Inbox::default();
        let mut got = Vec::new();
        receive(&mut inbox, &[frame(1, b"large", true), frame(2, b"sm", true)].concat(), &mut got);
        assert_eq!([inbox.drop_above(7), inbox.drop_above(6)], [vec![], vec![1]]);
        let rest = [frame(1, b"r", true), frame(2, b"all", false), frame(1, b"!", false), frame(1, b"next", false)];
        receive(&mut inbox, &rest.concat(), &mut got);
        assert_eq!(got, [(2, b"small".to_vec()), (1, b"next".to_vec())]);
        assert!(!inbox.is_midway());
    }

    #[test]
    fn a_frame_that_is_too_long_is_refused_before_it_has_arrived() {
        let mut inbox = Inbox { bytes: header(1, PIECE + 1, 0).to_vec(), ..Inbox::default() };
        assert_eq!(inbox.drain(|_, _| Ok(())), Err(Malformed));
    }

    #[test]
    fn one_huge_message_keeps_no_other_out() {
        let mut outbox = Outbox::default();
        for (stream, takes_more) in [(1, true), (2, false)] {
            outbox.send(stream, |out| out.extend_from_slice(&vec![0; Outbox::FULL_BYTES]));
            assert_eq!(outbox.takes_messages(), takes_more);
        }
    }
}
