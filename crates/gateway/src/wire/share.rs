//! A *share* is the part of a pipeline or a transaction for one shard. These are its records in the shard's log, each as
//! the argument of a PING.

use std::sync::Arc;

use quorate_resp::push_bulk;
use quorate_stdx::codec::Wire;
use quorate_stdx::{UnixMs, wire};

use crate::wire::receipt::PING_HEAD;

/// Begins the text of a record. The number is the version of its form.
const PREFIX: &[u8] = b"quorate-share-1 ";
/// Longer replies are left out, so a gateway that loses them closes its client. In bytes.
const REPLIES_MAX_BYTES: usize = 1 << 20;

/// The reply to [`BatchKind::Withdraw`](crate::BatchKind::Withdraw).
pub const WITHDRAWN: &[u8] = b"+withdrawn\r\n";

/// A secret random number, which all shares of a pipeline or a transaction have. That of a transaction is odd.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShareId(pub u64);

wire!(struct ShareId { 0 });

impl ShareId {
    pub fn of_pipeline(random: u64) -> ShareId {
        ShareId(random & !1)
    }

    pub fn of_transaction(random: u64) -> ShareId {
        ShareId(random | 1)
    }

    pub fn is_of_transaction(self) -> bool {
        self.0 & 1 == 1
    }
}

/// Finds one of the shares with an id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareAddress {
    /// One of its slots, which doesn't move while the share has a record.
    pub slot: u16,
    /// The only one in which the share can be prepared.
    pub incarnation: u64,
}

wire!(struct ShareAddress { slot, incarnation });

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Share {
    pub id: ShareId,
    /// That of its own address.
    pub slot: u16,
    /// Those of all shares with its id.
    pub addresses: Vec<ShareAddress>,
    /// A transaction runs at the latest such time of its shares. No shard has lost a key that lived then.
    pub prepared_at: UnixMs,
    pub db: u16,
    pub is_resp3: bool,
    /// The slots of its requests, in ascending order.
    pub slots: Vec<u16>,
    /// In RESP.
    pub requests: Vec<u8>,
}

wire!(struct Share { id, slot, addresses, prepared_at, db, is_resp3, slots, requests });

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShareRecord {
    Prepared(Arc<Share>),
    /// It is in one transaction with the effects. `replies` is an array in RESP; `None` if that was too long.
    Ran {
        id: ShareId,
        replies: Option<Vec<u8>>,
    },
    /// All shares with each of these ids have run, or none ever will.
    Ended(Vec<ShareId>),
}

impl ShareRecord {
    /// The name of the AUX field that carries a record in a snapshot.
    pub const FIELD: &str = "quorate-share";

    pub fn ran(id: ShareId, replies: &[u8]) -> ShareRecord {
        ShareRecord::Ran { id, replies: (replies.len() <= REPLIES_MAX_BYTES).then(|| replies.to_vec()) }
    }

    pub fn to_text(&self) -> Vec<u8> {
        let mut text = PREFIX.to_vec();
        match self {
            ShareRecord::Prepared(share) => {
                text.reserve(2 * share.requests.len());
                text.push(0);
                share.put(&mut text);
            }
            ShareRecord::Ran { id, replies } => {
                text.push(1);
                id.put(&mut text);
                replies.put(&mut text);
            }
            ShareRecord::Ended(ids) => {
                text.push(2);
                ids.put(&mut text);
            }
        }
        text
    }

    /// Appends the PING that carries it.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(PING_HEAD);
        push_bulk(out, &self.to_text());
    }

    pub fn is_text(text: &[u8]) -> bool {
        text.starts_with(PREFIX)
    }

    /// `None` if `text` is no record.
    pub fn parse(text: &[u8]) -> Option<ShareRecord> {
        let (kind, mut rest) = text.strip_prefix(PREFIX)?.split_first()?;
        let rest = &mut rest;
        match kind {
            0 => Some(ShareRecord::Prepared(Arc::new(Wire::take(rest)?))),
            1 => Some(ShareRecord::Ran { id: Wire::take(rest)?, replies: Wire::take(rest)? }),
            2 => Some(ShareRecord::Ended(Wire::take(rest)?)),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareState {
    /// The share has ended, or will never be prepared.
    Absent,
    Prepared,
    Ran,
}

/// The reply to [`BatchKind::Prepare`](crate::BatchKind::Prepare) and [`BatchKind::AskShare`](crate::BatchKind::AskShare).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareReport {
    pub state: ShareState,
    /// 0 if the share is absent.
    pub prepared_at: UnixMs,
}

impl ShareState {
    fn word(self) -> &'static str {
        match self {
            ShareState::Absent => "+absent",
            ShareState::Prepared => "+prepared",
            ShareState::Ran => "+ran",
        }
    }
}

impl ShareReport {
    pub fn reply(self) -> Vec<u8> {
        format!("{} {}\r\n", self.state.word(), self.prepared_at.0).into_bytes()
    }

    pub(crate) fn of_reply(reply: &[u8]) -> Option<ShareReport> {
        let line = reply.strip_prefix(b"+").and(reply.strip_suffix(b"\r\n"))?;
        let (word, time) = std::str::from_utf8(line).ok()?.split_once(' ')?;
        let states = [ShareState::Absent, ShareState::Prepared, ShareState::Ran];
        let state = states.into_iter().find(|state| state.word() == word)?;
        Some(ShareReport { state, prepared_at: UnixMs(time.parse().ok()?) })
    }
}

impl Share {
    /// The reply to the batch that has prepared it.
    pub fn confirmation(&self) -> Vec<u8> {
        ShareReport { state: ShareState::Prepared, prepared_at: self.prepared_at }.reply()
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::{Rng, seeds};

    use super::*;

    #[test]
    fn the_stored_form_of_a_record_stays_the_same() {
        let addresses = vec![ShareAddress { slot: 2, incarnation: 3 }];
        let requests = b"r".to_vec();
        let prepared_at = UnixMs(5);
        let share =
            Share { id: ShareId(1), slot: 2, addresses, prepared_at, db: 4, is_resp3: true, slots: vec![2], requests };
        let text = b"quorate-share-1 \0\x01\0\0\0\0\0\0\0\x02\0\x01\0\0\0\x02\0\x03\0\0\0\0\0\0\0\x05\
            \0\0\0\0\0\0\0\x04\0\x01\x01\0\0\0\x02\0\x01\0\0\0r";
        assert_eq!(ShareRecord::Prepared(Arc::new(share)).to_text(), text);
    }

    #[test]
    fn a_record_is_read_back_and_a_part_of_one_is_none() {
        for seed in seeds(50) {
            let mut dice = Rng::new(seed);
            let id = ShareId(dice.next_u64());
            let bytes = Vec::from_iter((0..dice.below(40)).map(|_| dice.next_u64() as u8));
            let addresses = vec![ShareAddress { slot: 7, incarnation: dice.next_u64() }; 3];
            let requests = bytes.clone();
            let prepared_at = UnixMs(seed as i64);
            let share =
                Share { id, slot: 7, addresses, prepared_at, db: 1, is_resp3: false, slots: vec![7, 9], requests };
            let report = ShareReport::of_reply(&share.confirmation());
            assert_eq!(report, Some(ShareReport { state: ShareState::Prepared, prepared_at }));
            let prepared = ShareRecord::Prepared(Arc::new(share));
            for record in [prepared, ShareRecord::ran(id, &bytes), ShareRecord::Ended(vec![id; 2])] {
                let text = record.to_text();
                assert!((0..text.len()).all(|len| ShareRecord::parse(&text[..len]).is_none()));
                assert_eq!(ShareRecord::parse(&text), Some(record));
            }
        }
    }
}
