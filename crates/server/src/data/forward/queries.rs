//! Answers the status queries of gateways that have lost batches: fences, searches the backlog, and waits for the commit.

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use quorate_gateway::{Finding, Message, QUERY_STREAM, StatusQuery, fence_record};
use quorate_txn::TxnId;

use crate::data::forward::links::{OpenQuery, QueryStage};
use crate::data::mailbox::ThreadMessage;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::published::Published;
use crate::data::replication::commit_point::Fate;
use crate::data::state::Data;
use crate::data::txn::Event;

/// The answer if this node can't tell the outcome now.
fn refusal(data: &Data, published: &Published, query: &StatusQuery) -> Option<Finding> {
    match data.receipt_position() {
        Some(own) if own.shard != query.from.shard => Some(Finding::OtherShard),
        Some(_) if published.leads() && !published.pauses_writes() => None,
        _ => Some(Finding::NotLeading),
    }
}

impl Worker {
    #[cold]
    pub(super) fn on_query(&mut self, link: u64, query: StatusQuery) {
        let Thread { data, local, net, .. } = &mut self.thread;
        if let Some(finding) = refusal(data, &local.published, &query) {
            self.answer_query(link, &query, finding);
            return;
        }
        let unfinished = Arc::new(());
        let stage = QueryStage::Fencing { aborts: Arc::downgrade(&unfinished) };
        if query.is_about_decisions && data.is_clustered {
            let ids =
                query.numbers.iter().map(|serial| TxnId { process: query.incarnation, serial: *serial }).collect();
            data.txn.send(data, Event::Abort { ids, unfinished });
        } else {
            data.grants.incarnations.lock().fence(query.incarnation);
            data.send_to_all(|| ThreadMessage::Fenced);
        }
        net.links.queries.push(OpenQuery { link, query, stage });
    }

    /// Runs in each turn while there are status queries.
    #[cold]
    pub(super) fn advance_queries(&mut self) {
        for mut open in std::mem::take(&mut self.thread.net.links.queries) {
            if !self.thread.net.links.incoming.contains_key(&open.link) {
                continue;
            }
            match advance(&self.thread, &mut open) {
                Some(finding) => self.answer_query(open.link, &open.query, finding),
                None => self.thread.net.links.queries.push(open),
            }
        }
    }

    pub(super) fn answer_query(&mut self, link: u64, query: &StatusQuery, finding: Finding) {
        if let Some(link) = self.thread.net.links.incoming.get_mut(&link) {
            link.wire.send(QUERY_STREAM, &Message::Answer { id: query.id, finding });
        }
    }
}

/// Returns the answer when it may be sent.
fn advance(thread: &Thread, open: &mut OpenQuery) -> Option<Finding> {
    let data = &thread.data;
    match &mut open.stage {
        QueryStage::Fencing { aborts } => {
            if let Some(finding) = refusal(data, &thread.local.published, &open.query) {
                return Some(finding);
            }
            if aborts.strong_count() == 0 && data.grants.incarnations.lock().has_ended(open.query.incarnation) {
                // The count of `aborts` is a relaxed load, and the fence must follow their records.
                fence(Ordering::Acquire);
                open.stage = search(thread, &open.query);
            }
            None
        }
        QueryStage::Committing { held, outcomes } => match data.commit_point.judge(data, *held) {
            Fate::Send => Some(Finding::Outcomes { outcomes: std::mem::take(outcomes) }),
            Fate::Unknown => Some(Finding::NotLeading),
            Fate::Wait => None,
        },
    }
}

/// Logs the fence, and reads the log before it.
fn search(thread: &Thread, query: &StatusQuery) -> QueryStage {
    let data = &thread.data;
    let fence_end = data.replog.append_raw(&fence_record());
    let disk_mark = data.disk.holds_replies_back().then(|| data.disk.end_mark(&data.replog));
    if let Some(mark) = disk_mark {
        // Each turn checks the mark, so this only asks for the fsync.
        let _ = data.disk.await_durable(thread.net.index, mark);
    }
    let backlog = OnceCell::new();
    let outcomes = query.search(&data.drivers().lineage(), |from| {
        let (_, stretch) = data.replog.after(from)?;
        Some(backlog.get_or_init(|| stretch).slices_between(from..fence_end))
    });
    let output_len = 0;
    QueryStage::Committing {
        held: data.commit_point.hold(data.mono(), disk_mark, Some(fence_end), output_len),
        outcomes,
    }
}
