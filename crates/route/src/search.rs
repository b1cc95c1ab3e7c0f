//! Finds the receipts of lost batches in a primary's backlog.
//!
//! A batch runs only in one branch of its shard's history, and behind an offset that its gateway knows. So a log that is complete from
//! there on has all of the batch's surviving receipts. Only such a log can prove that a request has not run.

use std::collections::BTreeMap;

use quorate_stdx::{Lineage, Offset, ReplId, wire};

use crate::receipt::{Follows, RECEIPT_MIN_BYTES, Receipt};

/// No PING that carries a receipt has a longer argument, in bytes.
const TEXT_MAX_BYTES: u64 = 2 << 20;
/// The names that the search must know have at most this many bytes.
const NAME_MAX_BYTES: u64 = 8;

/// A place in the history of a shard, between two requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogPosition {
    /// The id that the shard has in its sync set.
    pub shard: ReplId,
    /// A replication id.
    pub branch: ReplId,
    pub offset: u64,
}

/// A gateway's question for the outcome of lost batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inquiry {
    /// The answer repeats it.
    pub id: u64,
    pub incarnation: u64,
    pub numbers: Vec<u64>,
    /// The tags are those of a coordinator's decisions. Their seal is the abort of their attempts.
    pub is_about_decisions: bool,
    /// All their receipts are behind this.
    pub from: LogPosition,
}

/// The outcome of a lost batch. It never runs further requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// None of its requests has had an effect.
    NotRun,
    /// Its first requests have run, with these replies in RESP. The others have had no effect.
    Ran {
        replies: Vec<u8>,
    },
    Unknown,
}

/// A node's answer to an [`Inquiry`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// One for each number.
    Verdicts {
        verdicts: Vec<Verdict>,
    },
    /// The node can't commit writes now.
    NotLeading,
    OtherShard,
}

wire!(struct LogPosition { shard, branch, offset });
wire!(struct Inquiry { id, incarnation, numbers, is_about_decisions, from });
wire!(enum Verdict {
    0 => NotRun {},
    1 => Ran { replies },
    2 => Unknown {},
});
wire!(enum Finding {
    0 => Verdicts { verdicts },
    1 => NotLeading {},
    2 => OtherShard {},
});

impl Inquiry {
    /// The verdict for each number. The incarnation must have ended here, and the log must have a seal record since.
    ///
    /// `log_from` returns all bytes of the log behind an offset, or `None` if the backlog lacks some.
    pub fn search<'l, P>(&self, lineage: &Lineage, log_from: impl FnOnce(Offset) -> Option<P>) -> Vec<Verdict>
    where
        P: Iterator<Item = &'l [u8]>,
    {
        let mut found = self.find(lineage, log_from).unwrap_or_default();
        self.numbers.iter().map(|number| found.remove(number).unwrap_or(Verdict::Unknown)).collect()
    }

    /// `None` if the log proves nothing.
    fn find<'l, P>(
        &self,
        lineage: &Lineage,
        log_from: impl FnOnce(Offset) -> Option<P>,
    ) -> Option<BTreeMap<u64, Verdict>>
    where
        P: Iterator<Item = &'l [u8]>,
    {
        let (_, branch_end) = lineage.branch_ends().find(|(id, _)| *id == self.from.branch)?;
        let start = Offset(self.from.offset).min(branch_end);
        let mut log = Scanner { pieces: log_from(start)?, piece: &[], at: start, name: Vec::new(), text: Vec::new() };
        let mut found: BTreeMap<u64, Verdict> = self.numbers.iter().map(|number| (*number, Verdict::NotRun)).collect();
        // The batch whose receipt is the last request of the branch.
        let mut torn = None;
        while log.has_request()? {
            log.read_request()?;
            if let Some(number) = torn.take()
                && !log.may_begin_branch()
            {
                // Redis doesn't tell where its branch begins. So these may be the effects, or a write of the next primary.
                found.insert(number, Verdict::Unknown);
            }
            let Some(receipt) = Receipt::parse(&log.text) else { continue };
            if receipt.tag.incarnation != self.incarnation {
                continue;
            }
            let Some(verdict) = found.get_mut(&receipt.tag.number) else { continue };
            if log.at > branch_end {
                *verdict = Verdict::Unknown;
            } else if log.at == branch_end && receipt.follows == Follows::Effects {
                torn = Some(receipt.tag.number);
            } else {
                verdict.add(receipt.replies);
            }
        }
        Some(found)
    }
}

impl Verdict {
    fn add(&mut self, more: Option<&[u8]>) {
        match (&mut *self, more) {
            (Verdict::NotRun, Some(more)) => *self = Verdict::Ran { replies: more.to_vec() },
            (Verdict::Ran { replies }, Some(more)) => replies.extend_from_slice(more),
            (Verdict::Unknown, _) | (_, None) => *self = Verdict::Unknown,
        }
    }
}

/// Reads the requests of a log without copying their values. Its methods return `None` for malformed bytes.
struct Scanner<'l, P> {
    pieces: P,
    piece: &'l [u8],
    at: Offset,
    /// The command of the last request; empty if its name is long.
    name: Vec<u8>,
    /// Its argument if it is a PING; otherwise empty.
    text: Vec<u8>,
}

impl<'l, P: Iterator<Item = &'l [u8]>> Scanner<'l, P> {
    /// Skips line feeds. After a restart they stand for requests that the files lack, so many of them may hide a receipt.
    fn has_request(&mut self) -> Option<bool> {
        for _ in 0..RECEIPT_MIN_BYTES {
            match self.peek() {
                Some(b'\n') => self.skip(1)?,
                next => return Some(next.is_some()),
            }
        }
        None
    }

    fn read_request(&mut self) -> Option<()> {
        self.name.clear();
        self.text.clear();
        for index in 0..self.read_length(b'*')? {
            let mut left = self.read_length(b'$')?;
            let is_name = index == 0 && left <= NAME_MAX_BYTES;
            let is_text = index == 1 && left <= TEXT_MAX_BYTES && self.name == b"PING";
            while left > 0 {
                let bytes = self.take(left)?;
                left -= bytes.len() as u64;
                if is_name {
                    self.name.extend_from_slice(bytes);
                } else if is_text {
                    self.text.extend_from_slice(bytes);
                }
            }
            self.skip(2)?;
        }
        Some(())
    }

    /// Whether the last request can't be an effect behind its receipt. The first write of a new primary follows a SELECT.
    fn may_begin_branch(&self) -> bool {
        ["select", "ping", "replconf"].iter().any(|name| self.name.eq_ignore_ascii_case(name.as_bytes()))
    }

    fn read_length(&mut self, kind: u8) -> Option<u64> {
        if self.take(1)? != [kind] {
            return None;
        }
        let mut length: u64 = 0;
        while let [digit @ b'0'..=b'9'] = self.take(1)? {
            length = length.checked_mul(10)?.checked_add(u64::from(digit - b'0'))?;
        }
        (self.take(1)? == b"\n").then_some(length)
    }

    fn skip(&mut self, count: usize) -> Option<()> {
        for _ in 0..count {
            self.take(1)?;
        }
        Some(())
    }

    /// Takes at least one byte, and at most `most`.
    fn take(&mut self, most: u64) -> Option<&'l [u8]> {
        self.peek()?;
        let len = most.min(self.piece.len() as u64) as usize;
        self.at = self.at.advance(len);
        self.piece.split_off(..len)
    }

    fn peek(&mut self) -> Option<u8> {
        while self.piece.is_empty() {
            self.piece = self.pieces.next()?;
        }
        self.piece.first().copied()
    }
}

#[cfg(test)]
mod tests;
