//! Passes requests of a former primary's clients to the relay, and takes the replies; see `data/request/route/relay.rs`.
//!
//! A client is blocked while the new primary runs a batch of its requests. So its replies keep their order, whichever
//! server gives them.

mod batch;

use quorate_gateway::Unanswered;
use quorate_resp::RequestParser;

use crate::data::clients::client::{Blocked, Client, ClientId, Closing, ReplyMode, Session};
use crate::data::clients::handoff::BatchEnd;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::request::dispatch;
use crate::data::waiters::Waiter;

impl Worker {
    /// Sends the requests at the start of a client's input to the new primary.
    #[cold]
    pub(super) fn relay(&mut self, id: ClientId) {
        let Some(client) = self.thread.client(id) else { return };
        let Thread { data, presence, local, .. } = &mut self.thread;
        let mut session = presence.session(&client);
        if !matches!(session.blocked, Some(Blocked::OnPause)) || session.closing.is_some() {
            return;
        }
        if let Some(batch) = batch::collect(data, &local.published, &client, &mut session) {
            session.blocked = Some(Blocked::OnAnswer);
            data.drivers().relay(batch);
            return;
        }
        // The role has changed again since the request passed the gates.
        session.blocked = None;
        local.stats.gauges.blocked.add(-1);
        self.resume_requests(&client);
    }

    /// Takes whole replies of the new primary. `end` comes with the last ones of a batch.
    #[cold]
    pub(super) fn take_relayed(&mut self, id: ClientId, replies: &[u8], end: Option<BatchEnd>) {
        let Some(client) = self.thread.client(id) else { return };
        let mut session = self.thread.presence.session(&client);
        // The new primary has held them as long as the client needs. A command that has blocked here has shown nothing.
        if session.unsent_len() == 0 && session.durability.held.is_none() {
            session.mark_output_cleared();
        }
        dispatch::append_committed_reply(&mut session, replies);
        if let Some(end) = end {
            end_batch(&mut session, replies, end);
            session.blocked = None;
            self.thread.local.stats.gauges.blocked.add(-1);
        }
        self.weigh_client(&client);
        self.resume_requests(&client);
    }

    /// Runs the request of a blocked client again.
    #[cold]
    pub(super) fn ask_again(&mut self, waiter: &Waiter) {
        let Some(client) = self.thread.client(waiter.client) else { return };
        if self.take_request_back(&client, waiter) {
            self.resume_requests(&client);
        }
    }

    /// Ends the wait of a claimed waiter, and puts its request into the input again. Returns whether the client still waited.
    pub(crate) fn take_request_back(&mut self, client: &Client, waiter: &Waiter) -> bool {
        let mut session = self.thread.presence.session(client);
        match session.blocked.take() {
            Some(Blocked::OnKeys { ticket, until, slots, keys }) if ticket == waiter.ticket => {
                self.thread.local.stats.gauges.blocked.add(-1);
                self.leave_queues(client, ticket, until, slots, &keys);
                self.put_request_first(client, waiter.request(self.thread.now.unix));
                true
            }
            other => {
                session.blocked = other;
                false
            }
        }
    }

    /// Runs a request in place of the one for whose answer a client waits.
    #[cold]
    pub(super) fn repeat_request(&mut self, id: ClientId, request: Vec<u8>) {
        let Some(client) = self.thread.client(id) else { return };
        let was_blocked = self.thread.presence.session(&client).blocked.take().is_some();
        if was_blocked {
            self.thread.local.stats.gauges.blocked.add(-1);
            self.put_request_first(&client, request);
            self.resume_requests(&client);
        }
    }

    /// Puts a request before those that a client has sent meanwhile.
    pub(crate) fn put_request_first(&mut self, client: &Client, mut request: Vec<u8>) {
        let mut session = self.thread.presence.session(client);
        request.append(&mut session.input);
        session.input = request;
        if let Some(remote) = session.remote_mut() {
            remote.note_new_request();
        }
        // It may have begun to read the next request.
        session.parser = RequestParser::default();
    }
}

/// Applies the end of a batch to its session.
fn end_batch(session: &mut Session, last_replies: &[u8], end: BatchEnd) {
    let Some(state) = &mut session.relay else { return };
    let batch = state.batch_under_way.take().unwrap_or_default();
    let phase = match end {
        BatchEnd::Answered(_) if batch.input_len == 0 => {
            state.local_request_number = Some(session.command_count + 1);
            return;
        }
        BatchEnd::Answered(phase) => phase,
        BatchEnd::Refused => {
            state.is_refused = true;
            return;
        }
        BatchEnd::Broken => {
            session.closing = Some(Closing::AfterReplies);
            return;
        }
    };
    session.input.drain(..batch.input_len);
    if session.reply_mode == ReplyMode::Skip {
        session.reply_mode = ReplyMode::On;
    }
    if batch.is_transaction {
        session.transaction = None;
        session.watch = None;
        let has_run = last_replies.starts_with(b"*") && !last_replies.starts_with(b"*-");
        if has_run && let Some(db) = batch.selected_db {
            session.db = db;
        }
    }
    let unanswered = if session.input.is_empty() { Unanswered::None } else { Unanswered::Here };
    if phase.closes(unanswered) && session.transaction.is_none() && session.watch.is_none() {
        // Without the cork, the end only follows in a packet of its own.
        let _ = session.socket.set_corked(true);
        session.closing = Some(Closing::AfterReplies);
    }
}
