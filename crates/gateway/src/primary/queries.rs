//! Answers the status queries of gateways that have lost batches, in four steps:
//!
//! 1. Fence the incarnation, so that none of its requests begins.
//! 2. Wait until no thread runs one.
//! 3. Log a record, and search the backlog before it.
//! 4. Answer when that record is committed. All later primaries then have the same past.

use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use quorate_stdx::{Lineage, Offset};

use crate::planted::Planted;
use crate::primary::driver::{Commit, Log, Node, Notice, Owner};
use crate::primary::links::{LinkId, OpenQuery, Primary, QueryStage};
use crate::wire::frame::{Malformed, QUERY_STREAM};
use crate::wire::message::Message;
use crate::wire::query::{BatchOutcome, Finding, StatusQuery};

/// Each query reads the backlog. A proxy with more open ones has to ask again.
const PROXY_QUERIES_MAX: usize = 64;

/// The answer if this node can't tell the outcome now.
fn refusal<W>(log: &mut dyn Log<Wait = W>, query: &StatusQuery) -> Option<Finding> {
    match log.state().end {
        Some(own) if own.shard != query.from.shard => Some(Finding::OtherShard),
        Some(_) if log.takes_writes() => None,
        _ => Some(Finding::NotLeading),
    }
}

impl<N: Node> Owner<'_, N> {
    /// # Errors
    /// A proxy asks about decisions, although only a node coordinates.
    #[cold]
    pub(super) fn on_query(&mut self, link: LinkId, mut query: StatusQuery) -> Result<(), Malformed> {
        let mut finding = self.node.with_log(|_, log| refusal(log, &query));
        let primary = self.node.primary();
        if primary.links[&link].proxy.is_some() {
            if query.is_about_decisions {
                return Err(Malformed);
            }
            if primary.queries.iter().filter(|open| open.link == link).count() >= PROXY_QUERIES_MAX {
                finding = Some(Finding::NotLeading);
            }
            query.incarnation = (primary.incarnation_of)(query.incarnation);
        }
        if let Some(finding) = finding {
            primary.send(link, QUERY_STREAM, &Message::Answer { id: query.id, finding });
            return Ok(());
        }
        let unfinished = Arc::new(());
        let stage = QueryStage::Fencing { aborts: Arc::downgrade(&unfinished) };
        let notice = if query.is_about_decisions {
            Notice::AbortDecisions { process: query.incarnation, serials: query.numbers.clone(), unfinished }
        } else {
            if !primary.bugs.has(Planted::NoFence) {
                primary.incarnations.fence(query.incarnation);
            }
            Notice::Fenced
        };
        primary.queries.push(OpenQuery { link, query, stage });
        self.node.notify(notice);
        Ok(())
    }

    /// Runs in each turn while there are queries.
    #[cold]
    pub(super) fn advance_queries(&mut self) {
        self.node.with_log(|primary, log| {
            for mut open in std::mem::take(&mut primary.queries) {
                if !primary.links.contains_key(&open.link) {
                    continue;
                }
                match primary.advance_query(&mut open, log) {
                    Some(finding) => {
                        primary.send(open.link, QUERY_STREAM, &Message::Answer { id: open.query.id, finding })
                    }
                    None => primary.queries.push(open),
                }
            }
        });
    }
}

impl<W: Copy> Primary<W> {
    /// Returns the answer when it may be sent.
    fn advance_query(&self, open: &mut OpenQuery<W>, log: &mut dyn Log<Wait = W>) -> Option<Finding> {
        match &mut open.stage {
            QueryStage::Fencing { aborts } => {
                if let Some(finding) = refusal(log, &open.query) {
                    return Some(finding);
                }
                let mut has_ended = aborts.strong_count() == 0 && self.incarnations.has_ended(open.query.incarnation);
                has_ended |= self.bugs.has(Planted::NoFence) || self.bugs.has(Planted::SearchesBeforeEnd);
                if has_ended {
                    // The count of `aborts` is a relaxed load, and the fence must follow their records.
                    fence(Ordering::Acquire);
                    open.stage = self.search(&open.query, log);
                }
                None
            }
            QueryStage::Committing { wait, outcomes } => {
                let mut commit = log.poll_wait(*wait);
                if self.bugs.has(Planted::AnswersBeforeCommit) {
                    commit = Commit::Done;
                }
                match commit {
                    Commit::Done => Some(Finding::Outcomes { outcomes: std::mem::take(outcomes) }),
                    Commit::Unknown => Some(Finding::NotLeading),
                    Commit::Pending => None,
                }
            }
        }
    }

    /// Logs the fence, and reads the log before it.
    fn search(&self, query: &StatusQuery, log: &mut dyn Log<Wait = W>) -> QueryStage<W> {
        let (end, wait) = log.append_fence();
        let mut lineage = log.lineage();
        if self.bugs.has(Planted::NoBranchRule) {
            lineage = Lineage::default();
            lineage.begin(query.from.branch, Offset(0));
            lineage.advance(end, Offset(0));
        }
        let mut outcomes = log.search(query, &lineage, end);
        if self.bugs.has(Planted::NoCoverageRule) && outcomes.contains(&BatchOutcome::Unknown) {
            outcomes.fill(BatchOutcome::NotRun);
        }
        QueryStage::Committing { wait, outcomes }
    }
}
