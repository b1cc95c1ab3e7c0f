//! The record of the term in which a durable log was written.
//!
//! Files keep it beside the text of the lineage, because earlier releases refuse unknown words there.

use std::fmt;

use super::{Lineage, Written};
use crate::{ReplId, Term};

/// States that the leader of `term` writes `branch`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TermRecord {
    pub term: Term,
    pub branch: ReplId,
}

impl TermRecord {
    /// `shard:number:branch`
    pub fn parse(text: &[u8]) -> Option<TermRecord> {
        let (shard, rest) = std::str::from_utf8(text).ok()?.split_once(':')?;
        let (number, branch) = rest.split_once(':')?;
        let term = Term { shard: ReplId::parse(shard.as_bytes())?, number: number.parse().ok()? };
        Some(TermRecord { term, branch: ReplId::parse(branch.as_bytes())? })
    }
}

impl fmt::Display for TermRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.term.shard, self.term.number, self.branch)
    }
}

impl Lineage {
    pub fn record_term(&mut self, record: TermRecord) {
        self.term_record = Some(Box::new(record));
    }

    /// The last record, unless the copy has writes of a later branch, or was cut before the recorded one.
    pub fn term_record(&self) -> Option<TermRecord> {
        self.term_record.as_deref().copied().filter(|record| self.ends_in(record.branch))
    }

    /// Whether the copy has reached this branch, and has no write of a later one.
    pub fn ends_in(&self, branch: ReplId) -> bool {
        let Some(index) = self.branches.iter().position(|known| known.id == branch) else { return false };
        !matches!(self.written, Written::At(written, _) if written > index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Offset;

    #[test]
    fn a_term_outlasts_a_restart_but_no_write_of_another_branch() {
        let [shard, branch, restarted] = b"abc".map(|digit| ReplId::parse(&[digit; 40]).unwrap());
        let record = TermRecord { term: Term { shard, number: 7 }, branch };
        assert_eq!(TermRecord::parse(record.to_string().as_bytes()), Some(record));
        let mut lineage = Lineage::inferred(branch, None, Offset(10));
        lineage.record_term(record);
        lineage.begin(restarted, Offset(10));
        assert_eq!(lineage.term_record(), Some(record));
        lineage.advance(Offset(11), Offset(11));
        assert_eq!(lineage.term_record(), None);
    }
}
