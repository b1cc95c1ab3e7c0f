//! Finds the receipts of lost batches in a primary's backlog, and before that among the copies of its newest receipts.
//!
//! A batch runs only in one branch of its shard's history, and behind an offset that its gateway knows. So a log that is complete from
//! there on has all of the batch's surviving receipts. Only such a log can prove that a request has not run.

use std::collections::BTreeMap;

use quorate_stdx::{Lineage, Offset};

use crate::wire::query::{BatchOutcome, StatusQuery};
use crate::wire::receipt::{Follows, Receipt};
use crate::wire::receipt_copy::take_copy;
use crate::wire::scanner::Scanner;

/// No PING that carries a receipt has a longer argument, in bytes.
const TEXT_MAX_BYTES: u64 = 2 << 20;

/// The outcomes that the receipts so far give.
struct Search<'q> {
    query: &'q StatusQuery,
    /// All receipts of the batches that are not noted yet are behind this offset.
    start: Offset,
    branch_end: Offset,
    outcomes: BTreeMap<u64, BatchOutcome>,
    /// The batch whose receipt is the last request of the branch, without its effects.
    torn: Option<u64>,
}

impl StatusQuery {
    /// The outcome for each number. The incarnation must have ended here, and the log must have a fence record since.
    ///
    /// `log_from` returns all bytes of the log behind an offset, or `None` if the backlog lacks some. `copies_from` does the same
    /// for the [copies of receipts](crate::copy_receipt).
    pub fn search<'l, P>(
        &self,
        lineage: &Lineage,
        mut log_from: impl FnMut(Offset) -> Option<P>,
        copies_from: impl FnOnce(Offset) -> Option<Vec<u8>>,
    ) -> Vec<BatchOutcome>
    where
        P: Iterator<Item = &'l [u8]>,
    {
        let found = Search::new(self, lineage).and_then(|search| match log_from(search.start) {
            Some(pieces) => search.read_log(pieces),
            None => copies_from(search.start).and_then(|copies| search.read_copies(&copies, lineage, log_from)),
        });
        let mut found = found.unwrap_or_default();
        self.numbers.iter().map(|number| found.remove(number).unwrap_or(BatchOutcome::Unknown)).collect()
    }
}

impl<'q> Search<'q> {
    /// `None` if the batches have run in an unknown branch.
    fn new(query: &'q StatusQuery, lineage: &Lineage) -> Option<Search<'q>> {
        let (_, branch_end) = lineage.branch_ends().find(|(id, _)| *id == query.from.branch)?;
        Some(Search {
            query,
            start: Offset(query.from.offset).min(branch_end),
            branch_end,
            outcomes: query.numbers.iter().map(|number| (*number, BatchOutcome::NotRun)).collect(),
            torn: None,
        })
    }

    /// `None` if the log proves nothing.
    fn read_log<'l>(mut self, pieces: impl Iterator<Item = &'l [u8]>) -> Option<BTreeMap<u64, BatchOutcome>> {
        let mut log = Scanner::new(pieces, self.start);
        while log.has_request()? {
            log.read_request(TEXT_MAX_BYTES)?;
            if let Some(number) = self.torn.take()
                && !log.may_begin_branch()
            {
                // Redis doesn't tell where its branch begins. So these may be the effects, or a write of the next primary.
                self.outcomes.insert(number, BatchOutcome::Unknown);
            }
            if let Some(receipt) = Receipt::parse(&log.text) {
                self.note(receipt, log.at);
            }
        }
        Some(self.outcomes)
    }

    /// Goes on in the backlog as soon as that begins, because copies lack long replies.
    fn read_copies<'l, P: Iterator<Item = &'l [u8]>>(
        mut self,
        mut copies: &[u8],
        lineage: &Lineage,
        mut log_from: impl FnMut(Offset) -> Option<P>,
    ) -> Option<BTreeMap<u64, BatchOutcome>> {
        while let Some((end, receipt)) = take_copy(&mut copies) {
            let Some(receipt) = receipt.filter(|_| end > self.start) else { continue };
            self.note(receipt, end);
            if let Some(pieces) = log_from(end) {
                self.start = end;
                return self.read_log(pieces);
            }
        }
        // Only the last branch is certainly ours. Redis may have begun another one, behind the effects.
        let later_branch_count = lineage.branch_ends().skip_while(|(id, _)| *id != self.query.from.branch).count() - 1;
        if let Some(number) = self.torn
            && later_branch_count != 1
        {
            self.outcomes.insert(number, BatchOutcome::Unknown);
        }
        Some(self.outcomes)
    }

    /// The receipt ends at `end`.
    fn note(&mut self, receipt: Receipt<'_>, end: Offset) {
        if receipt.tag.incarnation != self.query.incarnation {
            return;
        }
        let Some(outcome) = self.outcomes.get_mut(&receipt.tag.number) else { return };
        if end > self.branch_end {
            *outcome = BatchOutcome::Unknown;
        } else if end == self.branch_end && receipt.follows == Follows::Effects {
            self.torn = Some(receipt.tag.number);
        } else {
            outcome.add(receipt.replies);
        }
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
