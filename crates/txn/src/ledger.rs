//! The records of transactions in a shard's replication log, and the ledger of those that are still open.

use std::collections::BTreeMap;

use quorate_stdx::codec::Wire;
use quorate_stdx::wire;

use crate::message::{Piece, Slot, TxnId};

/// Begins the text of a record. The number is the version of its form.
const PREFIX: &[u8] = b"quorate-txn-1 ";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// This shard has voted for the commit. The slots of `writes` stay locked.
    Prepare { id: TxnId, decider: Slot, writes: Vec<Piece> },
    /// This shard has decided. Participants ask for it at the owner of `slot`.
    Commit { id: TxnId, slot: Slot, participants: Vec<Slot> },
    /// The prepared writes are applied.
    Applied { id: TxnId },
    /// The attempt will never commit.
    Abort { id: TxnId },
    /// All participants have applied their writes.
    Done { id: TxnId },
}

wire!(enum Record {
    1 => Prepare { id, decider, writes },
    2 => Commit { id, slot, participants },
    3 => Applied { id },
    4 => Abort { id },
    5 => Done { id },
});

impl Record {
    /// The argument of the PING that carries the record.
    pub fn to_text(&self) -> Vec<u8> {
        let mut text = PREFIX.to_vec();
        self.put(&mut text);
        text
    }

    pub fn is_text(text: &[u8]) -> bool {
        text.starts_with(PREFIX)
    }

    /// `None` if `text` is no record.
    pub fn parse(text: &[u8]) -> Option<Record> {
        Record::decode(text.strip_prefix(PREFIX)?)
    }

    pub fn id(&self) -> TxnId {
        match *self {
            Record::Prepare { id, .. }
            | Record::Commit { id, .. }
            | Record::Applied { id }
            | Record::Abort { id }
            | Record::Done { id } => id,
        }
    }

    /// The slots that no other request may use while the record is open. A slot may occur several times.
    pub fn locked(&self) -> impl Iterator<Item = Slot> {
        let writes = if let Record::Prepare { writes, .. } = self { &writes[..] } else { &[] };
        writes.iter().map(|write| write.slot)
    }
}

/// The open records. It follows from the log, so a replica has the same ledger as its primary.
#[derive(Debug, Clone, Default)]
pub struct Ledger {
    open: BTreeMap<TxnId, Record>,
}

impl Ledger {
    /// Follows the next record of the log. Returns the record that it closes or replaces.
    pub fn follow(&mut self, record: Record) -> Option<Record> {
        match record {
            Record::Prepare { id, .. } | Record::Commit { id, .. } => self.open.insert(id, record),
            Record::Applied { id } | Record::Abort { id } | Record::Done { id } => self.open.remove(&id),
        }
    }

    pub fn records(&self) -> impl ExactSizeIterator<Item = &Record> {
        self.open.values()
    }

    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// The slots that must not move to another shard now.
    pub fn pins(&self) -> impl Iterator<Item = Slot> {
        self.records().flat_map(|record| {
            let address = if let Record::Commit { slot, .. } = record { Some(*slot) } else { None };
            record.locked().chain(address)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_of_a_record_stays_the_same() {
        let writes = vec![Piece { slot: Slot(258), bytes: b"w".to_vec() }];
        let record = Record::Prepare { id: TxnId { process: 1, serial: 2 }, decider: Slot(3), writes };
        let text = b"quorate-txn-1 \x01\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\x01\0\0\0\x02\x01\x01\0\0\0w";
        assert_eq!(record.to_text(), text);
        assert_eq!(Record::parse(text), Some(record));
        assert_eq!(Record::parse(b"hello"), None);
    }
}
