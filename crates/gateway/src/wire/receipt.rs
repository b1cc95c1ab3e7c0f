//! Receipts: the records in a replication log that tell which forwarded requests have run, and with which replies.
//!
//! A request with effects logs its receipt and these effects in one append:
//!
//! ```text
//!   SELECT 3                      if the stream was in another database
//!   PING "quorate-r1 ..."
//!   INCR n                        or MULTI ... EXEC
//! ```
//!
//! The receipt comes first, because effects without it would run again. Replicas only keep it in their backlog, so those of Redis and
//! of earlier releases need not know it. `search.rs` reads receipts after a failover.

use quorate_resp::{encode_request, push_bulk};

use crate::planted::{Bugs, Planted};
use crate::wire::message::{Reader, Writer};

/// Begins the text of a receipt. It is short, because each forwarded write has one. The number is the version of its form.
pub(crate) const PREFIX: &[u8] = b"quorate-r1 ";
/// The argument of the PING of [`fence_record`].
pub const FENCE_TEXT: &[u8] = b"quorate-seal-1";
/// The bytes of a PING before its argument.
pub(crate) const PING_HEAD: &[u8] = b"*2\r\n$4\r\nPING\r\n";
/// No receipt takes fewer bytes of the log.
pub(crate) const RECEIPT_MIN_BYTES: usize = PING_HEAD.len() + PREFIX.len() + 16;
/// A longer reply of a write is left out, so its outcome is unknown after a failover.
const REPLY_MAX_BYTES: usize = 1 << 20;
/// With more bytes of replies since its last receipt, a batch ends before its next write.
const EARLIER_MAX_BYTES: usize = 16 << 10;

/// A longer receipt carries a value that was only read. The files leave it out, so it is only in the backlogs.
pub const STORED_RECEIPT_MAX_BYTES: usize = 4 << 10;

const HAS_EFFECTS: u8 = 1;
const LACKS_REPLY: u8 = 2;

/// Names a batch that may write, or the decision of a transaction over shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tag {
    /// The id of an `Incarnation`, or of a coordinator's process.
    pub incarnation: u64,
    pub number: u64,
}

/// The requests that follow a receipt in its append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Follows {
    Effects,
    /// The request has only published a message.
    Nothing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Receipt<'a> {
    pub(crate) tag: Tag,
    pub(crate) follows: Follows,
    /// The batch's replies since its last receipt; `None` if they were too long.
    pub(crate) replies: Option<&'a [u8]>,
}

impl<'a> Receipt<'a> {
    /// `None` if the argument of a PING is no receipt.
    pub(crate) fn parse(text: &'a [u8]) -> Option<Receipt<'a>> {
        let (incarnation, rest) = text.strip_prefix(PREFIX)?.split_first_chunk()?;
        let mut reader = Reader(rest);
        let number = reader.number().ok()?;
        let flags: u8 = reader.number().ok()?;
        let Reader(replies) = reader;
        Some(Receipt {
            tag: Tag { incarnation: u64::from_le_bytes(*incarnation), number },
            follows: if flags & HAS_EFFECTS == 0 { Follows::Nothing } else { Follows::Effects },
            replies: (flags & LACKS_REPLY == 0).then_some(replies),
        })
    }
}

/// The text of a receipt whose replies are left out; `None` if it is no receipt.
#[cold]
pub(crate) fn without_replies(text: &[u8]) -> Option<Vec<u8>> {
    let replies = Receipt::parse(text)?.replies.unwrap_or_default();
    let mut head = text[..text.len() - replies.len()].to_vec();
    *head.last_mut()? |= LACKS_REPLY;
    Some(head)
}

/// Tells whether effects follow a request of a replication stream; `None` if it is no receipt.
#[inline]
pub fn follows_record(words: &[&[u8]]) -> Option<Follows> {
    let [b"PING", text] = words else { return None };
    Receipt::parse(text).map(|receipt| receipt.follows)
}

/// The request that a primary logs before it answers a status query. Once it is committed, all later primaries have the same past.
pub fn fence_record() -> Vec<u8> {
    let mut request = Vec::new();
    encode_request(&mut request, &[b"PING", FENCE_TEXT]);
    request
}

/// Makes the receipts of one batch.
///
/// The replies to reads are in the next receipt. So only requests behind the last write run again, and no read sees a later write of
/// its pipeline.
#[derive(Debug, Clone)]
pub struct Recorder {
    /// The beginning of the next receipt's text, with the replies since the last one.
    text: Vec<u8>,
    /// The length of that text without replies. Its last byte has the flags.
    head_len: usize,
    /// A reply since the last receipt is missing in `text`.
    has_gap: bool,
    receipt_count: u64,
    bugs: Bugs,
}

impl Recorder {
    pub fn new(tag: Tag) -> Recorder {
        Recorder::with_bugs(tag, Bugs::default())
    }

    pub(crate) fn with_bugs(tag: Tag, bugs: Bugs) -> Recorder {
        let mut text = Vec::with_capacity(64);
        text.extend_from_slice(PREFIX);
        text.extend_from_slice(&tag.incarnation.to_le_bytes());
        Writer(&mut text).number(tag.number);
        text.push(0);
        Recorder { head_len: text.len(), text, has_gap: false, receipt_count: 0, bugs }
    }

    /// Whether a further write can get a receipt. Otherwise the batch must end before it.
    pub fn takes_write(&self) -> bool {
        !self.has_gap
    }

    pub fn receipt_count(&self) -> u64 {
        self.receipt_count
    }

    /// A request has ended without effects.
    pub fn note_read(&mut self, reply: &[u8]) {
        if self.has_gap || self.text.len() + reply.len() > EARLIER_MAX_BYTES {
            self.has_gap = true;
        } else {
            self.text.extend_from_slice(reply);
        }
    }

    /// A request gets its reply later, from another thread.
    pub fn note_gap(&mut self) {
        self.has_gap = true;
    }

    /// Appends the receipt of a request with this reply to `out`.
    pub fn write(&mut self, reply: &[u8], follows: Follows, out: &mut Vec<u8>) {
        let mut flags = if follows == Follows::Effects { HAS_EFFECTS } else { 0 };
        if self.bugs.has(Planted::ReceiptHidesEffects) {
            flags = 0;
        }
        if self.has_gap || reply.len() > REPLY_MAX_BYTES {
            flags |= LACKS_REPLY;
            self.text.truncate(self.head_len);
        } else {
            self.text.extend_from_slice(reply);
        }
        self.text[self.head_len - 1] = flags;
        self.receipt_count += 1;
        out.extend_from_slice(PING_HEAD);
        push_bulk(out, &self.text);
        self.text.truncate(self.head_len);
    }
}
