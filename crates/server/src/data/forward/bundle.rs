//! Runs the requests of a pipeline as one transaction if they often change the shard. Each change would cost a round trip otherwise.
//!
//! One server may also run them without interruption, so no client can tell. If the transaction is refused, they go one by one.

use quorate_commands::Args;
use quorate_resp::{Limits, Request, Requests};

use crate::data::clients::client::Closing;
use crate::data::clients::plain::Task;
use crate::data::forward::batch::BATCH_MAX_BYTES;
use crate::data::forward::gateway::Gateway;
use crate::data::forward::spanning;
use crate::data::txn::{Call, JobKind, Spanned};

/// Most requests of one transaction.
const REQUESTS_MAX: usize = 1000;
/// With fewer changes of the shard, batches take no more round trips than a transaction.
const CHANGES_MIN: usize = 5;

impl Gateway<'_> {
    /// Begins with the requests at the start of the input. Returns false, with nothing done, unless that is worth it.
    pub(super) fn try_bundle(&mut self) -> bool {
        if !self.may_reorder()
            || self.links.is_of_proxy
            || self.session.command_count < self.front.last_unbundled_request
        {
            return false;
        }
        let mut input = Requests::new(&self.session.input);
        let mut calls = Vec::new();
        input.limits = Limits::authenticated(self.local.published.settings.max_string);
        let mut len = 0;
        let mut shard_changes = 0;
        let mut last_link = None;
        while len < BATCH_MAX_BYTES
            && calls.len() < REQUESTS_MAX
            && let Some(Request { words, bytes }) = input.read()
            && let Some((command, slot)) = self.simple_request(Args::new(&words))
            && let Some(link) = self.links.topology.owner(slot).and_then(|owner| self.links.find(owner))
            && self.links.is_usable(link)
        {
            if last_link.is_some_and(|last| last != link) {
                shard_changes += 1;
            }
            last_link = Some(link);
            len += bytes.len();
            calls.push(Call::new(command, Args::new(&words)));
        }
        if shard_changes < CHANGES_MIN {
            // They would be parsed again for each of their batches.
            self.front.last_unbundled_request = self.session.command_count + calls.len() as u64;
            return false;
        }
        self.session.last_command = calls.last().map(|call| call.command);
        self.local.stats.gateway.spanning.add(1);
        self.front.blocking_request = Box::default();
        self.begin_task(Task::Bundle { len, count: calls.len() as u64 });
        let watched = None;
        spanning::submit(self.data, self.client, self.session, JobKind::Pipeline, calls, watched);
        true
    }

    /// The transaction of the first `count` requests, which have `len` bytes, is over.
    pub(super) fn end_bundle(&mut self, len: usize, count: u64, spanned: Spanned) {
        match spanned {
            Spanned::Done { reply, has_written, .. } => {
                self.write_replies(&reply);
                self.session.input.drain(..len);
                self.front.has_written_anywhere |= has_written;
                self.count_answered(count);
            }
            Spanned::NotDone { .. } | Spanned::HandedBack { .. } | Spanned::StillBlocked { .. } => {
                self.front.last_unbundled_request = self.session.command_count + count
            }
            Spanned::Unknown | Spanned::InDoubt(_) => {
                self.local.stats.gateway.unknown.add(1);
                self.session.closing = Some(Closing::AfterReplies);
            }
        }
        self.resume();
    }
}
