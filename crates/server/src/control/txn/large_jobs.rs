//! Lets large requests on several shards take turns at their coordinator.
//!
//! The room of such a request covers two copies. While it runs, it is also in messages, drafts, votes and the log.

use std::collections::VecDeque;

use quorate_txn::RequestId;

use super::host::Node;
use super::query::error_reply;
use crate::data::mailbox::ThreadMessage;
use crate::data::txn::{GIVEN_UP, Job, Spanned};

/// A request is large above this part of the clients' room.
const ROOM_DIVISOR: usize = 32;

#[derive(Default)]
pub(super) struct LargeJobs {
    waiting: VecDeque<Box<Job>>,
    running: Option<RequestId>,
}

impl LargeJobs {
    pub(super) fn is_large(node: &Node, job: &Job) -> bool {
        let room = node.server.memory.room.limit();
        room > 0 && !job.is_blocking() && job.request_bytes() > room / ROOM_DIVISOR
    }

    pub(super) fn is_free(&self, node: &Node) -> bool {
        self.waiting.is_empty() && !self.is_running(node)
    }

    fn is_running(&self, node: &Node) -> bool {
        self.running.is_some_and(|request| node.works.contains_key(&request))
    }

    pub(super) fn on_begun(&mut self, request: RequestId) {
        self.running = Some(request);
    }

    pub(super) fn add(&mut self, job: Box<Job>) {
        self.waiting.push_back(job);
    }

    /// The waiting request whose turn it is.
    pub(super) fn take_next(&mut self, node: &Node) -> Option<Box<Job>> {
        if self.is_running(node) {
            return None;
        }
        while let Some(job) = self.waiting.pop_front() {
            if !job.is_client_gone() {
                return Some(job);
            }
            // The client may have written a newer value through another connection.
            let spanned = Spanned::NotDone { reply: error_reply(GIVEN_UP) };
            node.server.send_to_worker(job.worker, ThreadMessage::Spanned { client: job.client, spanned });
        }
        None
    }
}
