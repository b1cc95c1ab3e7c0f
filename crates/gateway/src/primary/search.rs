//! Finds the receipts of lost batches in a primary's backlog.
//!
//! A batch runs only in one branch of its shard's history, and behind an offset that its gateway knows. So a log that is complete from
//! there on has all of the batch's surviving receipts. Only such a log can prove that a request has not run.

use std::collections::BTreeMap;

use quorate_stdx::{Lineage, Offset};

use crate::wire::query::{BatchOutcome, StatusQuery};
use crate::wire::receipt::{Follows, Receipt};
use crate::wire::scanner::Scanner;

/// No PING that carries a receipt has a longer argument, in bytes.
const TEXT_MAX_BYTES: u64 = 2 << 20;

impl StatusQuery {
    /// The outcome for each number. The incarnation must have ended here, and the log must have a fence record since.
    ///
    /// `log_from` returns all bytes of the log behind an offset, or `None` if the backlog lacks some.
    pub fn search<'l, P>(&self, lineage: &Lineage, log_from: impl FnOnce(Offset) -> Option<P>) -> Vec<BatchOutcome>
    where
        P: Iterator<Item = &'l [u8]>,
    {
        let mut found = self.find(lineage, log_from).unwrap_or_default();
        self.numbers.iter().map(|number| found.remove(number).unwrap_or(BatchOutcome::Unknown)).collect()
    }

    /// `None` if the log proves nothing.
    fn find<'l, P>(
        &self,
        lineage: &Lineage,
        log_from: impl FnOnce(Offset) -> Option<P>,
    ) -> Option<BTreeMap<u64, BatchOutcome>>
    where
        P: Iterator<Item = &'l [u8]>,
    {
        let (_, branch_end) = lineage.branch_ends().find(|(id, _)| *id == self.from.branch)?;
        let start = Offset(self.from.offset).min(branch_end);
        let mut log = Scanner::new(log_from(start)?, start);
        let mut found: BTreeMap<u64, BatchOutcome> =
            self.numbers.iter().map(|number| (*number, BatchOutcome::NotRun)).collect();
        // The batch whose receipt is the last request of the branch.
        let mut torn = None;
        while log.has_request()? {
            log.read_request(TEXT_MAX_BYTES)?;
            if let Some(number) = torn.take()
                && !log.may_begin_branch()
            {
                // Redis doesn't tell where its branch begins. So these may be the effects, or a write of the next primary.
                found.insert(number, BatchOutcome::Unknown);
            }
            let Some(receipt) = Receipt::parse(&log.text) else { continue };
            if receipt.tag.incarnation != self.incarnation {
                continue;
            }
            let Some(outcome) = found.get_mut(&receipt.tag.number) else { continue };
            if log.at > branch_end {
                *outcome = BatchOutcome::Unknown;
            } else if log.at == branch_end && receipt.follows == Follows::Effects {
                torn = Some(receipt.tag.number);
            } else {
                outcome.add(receipt.replies);
            }
        }
        Some(found)
    }
}

impl BatchOutcome {
    fn add(&mut self, more: Option<&[u8]>) {
        match (&mut *self, more) {
            (BatchOutcome::NotRun, Some(more)) => *self = BatchOutcome::Ran { replies: more.to_vec() },
            (BatchOutcome::Ran { replies }, Some(more)) => replies.extend_from_slice(more),
            (BatchOutcome::Unknown, _) | (_, None) => *self = BatchOutcome::Unknown,
        }
    }
}

#[cfg(test)]
mod tests;
