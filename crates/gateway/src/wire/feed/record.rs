//! The record in a replication log that holds the messages of one request.
//!
//! ```text
//!   PING "quorate-m1 ..."         the messages
//!   PING "quorate-r1 ..."         the receipt, if the request was forwarded
//!   HSET map field value          the effects, if there are any
//! ```
//!
//! Replicas of Redis and of earlier releases pass over it. A failover can cut the log behind it, and the request then has not run.
//! So the record states how many bytes must follow it in the same branch. A replica takes effects as a whole, so their first byte will do.

use quorate_resp::push_bulk;
use quorate_stdx::Offset;
use quorate_stdx::codec::Wire;

use super::LoggedMessage;
use crate::wire::receipt::{Follows, PING_HEAD, STORED_RECEIPT_MAX_BYTES};
use crate::wire::scanner::Scanner;

/// Begins the text of a record. The number is the version of its form.
const PREFIX: &[u8] = b"quorate-m1 ";
/// The prefix, whether the files keep the record, and the number of bytes that must follow it.
const HEAD_BYTES: usize = PREFIX.len() + size_of::<bool>() + size_of::<u32>();
/// An empty writer keeps at most this much memory, in bytes.
const KEPT_BYTES: usize = 16 << 10;
/// One call of [`read_messages`] begins no request after this many bytes, so that other clients get their turn.
const READ_BYTES: u64 = 4 << 20;

/// Collects the messages of one request.
#[derive(Debug, Default)]
pub struct RecordWriter {
    text: Vec<u8>,
    /// Some message is no keyspace event.
    has_payload: bool,
}

impl RecordWriter {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    pub fn add_message(&mut self, is_sharded: bool, channel: &[u8], payload: &[u8]) {
        self.has_payload = true;
        self.add(is_sharded, channel, payload);
    }

    pub fn add_event(&mut self, channel: &[u8], payload: &[u8]) {
        let is_sharded = false;
        self.add(is_sharded, channel, payload);
    }

    fn add(&mut self, is_sharded: bool, channel: &[u8], payload: &[u8]) {
        if self.text.is_empty() {
            self.text.extend_from_slice(PREFIX);
            self.text.resize(HEAD_BYTES, 0);
        }
        is_sharded.put(&mut self.text);
        for word in [channel, payload] {
            (word.len() as u32).put(&mut self.text);
            self.text.extend_from_slice(word);
        }
    }

    /// Moves the record to `out`. A receipt of `receipt_len` bytes will follow it.
    ///
    /// Returns whether the files keep it. They keep a write's short events, or a restart would leave a gap beside each receipt.
    pub fn finish(&mut self, receipt_len: usize, follows: Follows, out: &mut Vec<u8>) -> bool {
        assert!(!self.is_empty(), "a record has messages");
        let has_effects = follows == Follows::Effects;
        let is_stored = has_effects && !self.has_payload && self.text.len() <= STORED_RECEIPT_MAX_BYTES;
        let following_len = receipt_len as u32 + u32::from(has_effects);
        self.text[PREFIX.len()] = u8::from(is_stored);
        self.text[PREFIX.len() + 1..HEAD_BYTES].copy_from_slice(&following_len.to_le_bytes());
        out.reserve(self.text.len() + receipt_len + 2 * PING_HEAD.len());
        out.extend_from_slice(PING_HEAD);
        push_bulk(out, &self.text);
        self.clear();
        is_stored
    }

    pub fn clear(&mut self) {
        self.text.clear();
        self.text.shrink_to(KEPT_BYTES);
        self.has_payload = false;
    }
}

/// Tells whether the files keep a request of a replication stream; `None` if it is no record of messages.
#[inline]
pub fn is_stored_record(words: &[&[u8]]) -> Option<bool> {
    let [b"PING", text] = words else { return None };
    bool::take(&mut text.strip_prefix(PREFIX)?)
}

/// The messages of a part of a log.
#[derive(Debug, PartialEq, Eq)]
pub struct Excerpt {
    pub messages: Vec<LoggedMessage>,
    pub end: Offset,
}

/// Reads the first messages in `pieces`, which are whole requests from the offset `start` on. Earlier branches end at `cuts`.
///
/// `None` if the bytes are malformed, or if filler may stand for a record.
pub fn read_messages<'l>(pieces: impl Iterator<Item = &'l [u8]>, start: Offset, cuts: &[Offset]) -> Option<Excerpt> {
    let mut log = Scanner::new(pieces, start);
    let mut messages = Vec::new();
    while log.at.0 - start.0 < READ_BYTES && log.has_request()? {
        log.read_request(u64::MAX)?;
        let Some(mut text) = log.text.strip_prefix(PREFIX) else { continue };
        let (_is_stored, following_len) = <(bool, u32)>::take(&mut text)?;
        let following = log.at..log.at.advance(following_len as usize);
        if cuts.iter().any(|cut| following.contains(cut)) {
            continue;
        }
        while !text.is_empty() {
            let is_sharded = Wire::take(&mut text)?;
            let channel = Wire::take(&mut text)?;
            let payload = Wire::take(&mut text)?;
            messages.push(LoggedMessage { offset: log.at, is_sharded, channel, payload });
        }
    }
    Some(Excerpt { messages, end: log.at })
}
