//! The frames of a link, which carries the messages of many streams.
//!
//! A frame is a length (4 bytes), a stream (8 bytes) and at most [`PIECE`] bytes of a message. Numbers are little-endian. The highest
//! bit of the length says that the message goes on. The messages of one stream keep their order. Small messages of other streams
//! overtake a large one, so a large value delays no other client for long.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Most bytes of a message in one frame.
const PIECE: usize = 64 << 10;
/// The stream of the link's feed, and of `Message::Forget`.
pub const FEED_STREAM: u64 = u64::MAX - 1;
/// The stream of status queries and their answers, which may be large.
pub(crate) const QUERY_STREAM: u64 = u64::MAX;
/// The stream of messages about the link itself.
pub const PING_STREAM: u64 = 0;
const HEADER: usize = 12;
const MORE: u32 = 1 << 31;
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
    /// Bytes in `queues` that are not framed yet.
    queued: usize,
    /// Bytes that the messages in `queues` have allocated.
    allocated: usize,
    /// The stream whose piece was taken last.
    last: u64,
}

/// The messages of one stream that wait for their frames.
#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Vec<u8>>,
    /// Bytes of the first message that are framed already.
    framed: usize,
    /// So many of the first messages are marked by [`Outbox::mark`].
    marked_count: usize,
}

impl Outbox {
    /// A link with this many unsent bytes takes no more requests or replies.
    pub const FULL_BYTES: usize = 16 << 20;

    pub fn is_full(&self) -> bool {
        self.len() >= Outbox::FULL_BYTES
    }

    /// The largest message doesn't count, because the messages of other clients overtake it.
    pub fn takes_requests(&self) -> bool {
        !self.is_full() || self.len() - self.largest_len() < Outbox::FULL_BYTES
    }

    /// Whether a message of `len` bytes would overtake all that make the link full.
    pub fn lets_overtake(&self, len: usize) -> bool {
        len <= PIECE && self.ready.len() < Outbox::FULL_BYTES
    }

    /// Whether `bytes` or more are unsent, without the largest message. Nor does the feed count, which takes any room at once.
    pub fn has_replies_of(&self, bytes: usize) -> bool {
        if self.len() < bytes {
            return false;
        }
        let feed = self.queues.get(&FEED_STREAM);
        let queued_of_feed = feed.map_or(0, |queue| queue.messages.iter().map(Vec::len).sum::<usize>() - queue.framed);
        self.len().saturating_sub(self.ready_of_feed + queued_of_feed + self.largest_len()) >= bytes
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
        let start = self.ready.len();
        self.ready.extend_from_slice(&[0; HEADER]);
        encode(&mut self.ready);
        let len = self.ready.len() - start - HEADER;
        if len <= PIECE && !self.queues.contains_key(&stream) {
            self.ready[start..start + HEADER].copy_from_slice(&header(stream, len, false));
            if stream == FEED_STREAM {
                self.ready_of_feed += HEADER + len;
            }
            return;
        }
        let message = self.take_message(start);
        self.allocated += message.capacity();
        self.queued += len;
        self.queues.entry(stream).or_default().messages.push_back(message);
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

    pub fn heap_bytes(&self) -> usize {
        self.ready.capacity() + self.allocated
    }

    /// Bytes that the large messages of these streams have allocated.
    pub fn heap_bytes_of(&self, is_meant: impl Fn(u64) -> bool) -> usize {
        let queues = self.queues.iter().filter(|(stream, _)| is_meant(**stream));
        queues.flat_map(|(_, queue)| &queue.messages).map(Vec::capacity).sum()
    }

    /// Bytes that wait.
    pub fn len(&self) -> usize {
        self.ready.len() + self.queued
    }

    /// The waiting bytes of the largest message that small ones overtake; 0 if there is none.
    pub fn largest_len(&self) -> usize {
        self.queues.values().map(|queue| queue.messages[0].len() - queue.framed).max().unwrap_or(0)
    }

    pub fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.queues.is_empty()
    }

    /// Whether a small message would arrive behind all that wait.
    pub fn keeps_order(&self) -> bool {
        self.queues.is_empty()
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
        let Some(stream) = behind.next().map(|(stream, _)| *stream) else { return };
        let Queue { messages, framed, marked_count } = self.queues.get_mut(&stream).expect("it was just found");
        let rest = &messages[0][*framed..];
        let len = rest.len().min(PIECE);
        let has_more = rest.len() > PIECE;
        self.ready.extend_from_slice(&header(stream, len, has_more));
        self.ready.extend_from_slice(&rest[..len]);
        self.last = stream;
        self.queued -= len;
        *framed += len;
        if !has_more {
            *framed = 0;
            self.allocated -= messages[0].capacity();
            messages.pop_front();
            *marked_count = marked_count.saturating_sub(1);
        }
        if messages.is_empty() {
            self.queues.remove(&stream);
        }
    }
}

fn header(stream: u64, len: usize, has_more: bool) -> [u8; HEADER] {
    let mut header = [0; HEADER];
    header[..4].copy_from_slice(&(len as u32 | if has_more { MORE } else { 0 }).to_le_bytes());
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
}

impl Inbox {
    pub fn heap_bytes(&self) -> usize {
        let begun: usize = self.begun.values().map(|begun| size_of_val(begun) + begun.capacity()).sum();
        self.bytes.capacity() + begun + self.dropped.len() * size_of::<u64>()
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

    pub fn unfinished(&self) -> Vec<Unfinished> {
        self.begun.iter().map(|(stream, begun)| Unfinished { stream: *stream, len: begun.len() }).collect()
    }

    /// Frees the beginning of a stream's message, if there is one, and skips its rest.
    pub fn drop_unfinished(&mut self, stream: u64) {
        let was_begun = self.begun.remove(&stream).is_some();
        if was_begun {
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
        let mut rest = &self.bytes[..];
        while let Some((word, behind)) = rest.split_first_chunk::<4>()
            && let Some((stream, behind)) = behind.split_first_chunk::<8>()
        {
            let word = u32::from_le_bytes(*word);
            let stream = u64::from_le_bytes(*stream);
            let len = (word & !MORE) as usize;
            if len > PIECE {
                return Err(Malformed);
            }
            let Some((piece, behind)) = behind.split_at_checked(len) else { break };
            rest = behind;
            if self.dropped.contains(&stream) {
                if word & MORE == 0 {
                    self.dropped.remove(&stream);
                }
            } else if word & MORE != 0 {
                self.begun.entry(stream).or_default().extend_from_slice(piece);
            } else if let Some(mut message) = self.begun.remove(&stream) {
                message.extend_from_slice(piece);
                on_message(stream, &message)?;
            } else {
                on_message(stream, piece)?;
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
    fn a_full_link_lets_small_messages_pass_and_the_feed_holds_no_reply_back() {
        for len in [PIECE / 2, 2 * PIECE] {
            let mut outbox = Outbox::default();
            while outbox.takes_requests() {
                outbox.send(FEED_STREAM, |out| out.resize(out.len() + len, 0));
            }
            assert_eq!(outbox.lets_overtake(100), len > PIECE);
            assert!(!outbox.lets_overtake(PIECE + 1));
            assert!(!outbox.has_replies_of(PIECE));
            for stream in 0..8 {
                outbox.send(stream, |out| out.resize(out.len() + len, 0));
            }
            assert!(outbox.has_replies_of(PIECE));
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
        let frame = |stream, piece: &[u8], has_more| [&header(stream, piece.len(), has_more), piece].concat();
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
        let mut inbox = Inbox { bytes: header(1, PIECE + 1, false).to_vec(), ..Inbox::default() };
        assert_eq!(inbox.drain(|_, _| Ok(())), Err(Malformed));
    }

    #[test]
    fn one_huge_request_keeps_no_other_client_out() {
        let mut outbox = Outbox::default();
        for (stream, takes_more) in [(1, true), (2, false)] {
            outbox.send(stream, |out| out.extend_from_slice(&vec![0; Outbox::FULL_BYTES]));
            assert_eq!(outbox.takes_requests(), takes_more);
        }
    }
}
