//! A *share* is the part of a pipeline for one shard. These are its records in the shard's log, each as the argument of a PING.

use std::sync::Arc;

use quorate_resp::push_bulk;
use quorate_stdx::codec::Wire;
use quorate_stdx::wire;

use crate::wire::receipt::PING_HEAD;

/// Begins the text of a record. The number is the version of its form.
const PREFIX: &[u8] = b"quorate-share-1 ";
/// Longer replies are left out, so a gateway that loses them closes its client. In bytes.
const REPLIES_MAX_BYTES: usize = 1 << 20;

/// A secret random number, which all shares of a pipeline have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PipelineId(pub u64);

wire!(struct PipelineId { 0 });

/// Finds one share of a pipeline.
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
    pub id: PipelineId,
    /// That of its own address.
    pub slot: u16,
    /// Those of all shares of the pipeline.
    pub addresses: Vec<ShareAddress>,
    pub db: u16,
    pub is_resp3: bool,
    /// The slots of its requests, in ascending order.
    pub slots: Vec<u16>,
    /// In RESP.
    pub requests: Vec<u8>,
}

wire!(struct Share { id, slot, addresses, db, is_resp3, slots, requests });

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShareRecord {
    Prepared(Arc<Share>),
    /// It is in one transaction with the effects. `replies` is an array in RESP; `None` if that was too long.
    Ran {
        id: PipelineId,
        replies: Option<Vec<u8>>,
    },
    /// All shares of each of these pipelines have run, or none ever will.
    Ended(Vec<PipelineId>),
}

impl ShareRecord {
    /// The name of the AUX field that carries a record in a snapshot.
    pub const FIELD: &str = "quorate-share";

    pub fn ran(id: PipelineId, replies: &[u8]) -> ShareRecord {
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

/// The answer to [`BatchKind::AskShare`](crate::BatchKind::AskShare).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareState {
    /// The share has ended, or will never be prepared.
    Absent,
    Prepared,
    Ran,
}

impl ShareState {
    pub fn reply(self) -> &'static [u8] {
        match self {
            ShareState::Absent => b"+absent\r\n",
            ShareState::Prepared => b"+prepared\r\n",
            ShareState::Ran => b"+ran\r\n",
        }
    }

    pub(crate) fn of_reply(reply: &[u8]) -> Option<ShareState> {
        [ShareState::Absent, ShareState::Prepared, ShareState::Ran].into_iter().find(|state| state.reply() == reply)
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
        let share = Share { id: PipelineId(1), slot: 2, addresses, db: 4, is_resp3: true, slots: vec![2], requests };
        let text = b"quorate-share-1 \0\x01\0\0\0\0\0\0\0\x02\0\x01\0\0\0\x02\0\x03\0\0\0\0\0\0\0\x04\0\x01\x01\0\0\0\x02\0\x01\0\0\0r";
        assert_eq!(ShareRecord::Prepared(Arc::new(share)).to_text(), text);
    }

    #[test]
    fn a_record_is_read_back_and_a_part_of_one_is_none() {
        for seed in seeds(50) {
            let mut dice = Rng::new(seed);
            let id = PipelineId(dice.next_u64());
            let bytes = Vec::from_iter((0..dice.below(40)).map(|_| dice.next_u64() as u8));
            let addresses = vec![ShareAddress { slot: 7, incarnation: dice.next_u64() }; 3];
            let requests = bytes.clone();
            let share = Share { id, slot: 7, addresses, db: 1, is_resp3: false, slots: vec![7, 9], requests };
            let prepared = ShareRecord::Prepared(Arc::new(share));
            for record in [prepared, ShareRecord::ran(id, &bytes), ShareRecord::Ended(vec![id; 2])] {
                let text = record.to_text();
                assert!((0..text.len()).all(|len| ShareRecord::parse(&text[..len]).is_none()));
                assert_eq!(ShareRecord::parse(&text), Some(record));
            }
        }
    }
}
