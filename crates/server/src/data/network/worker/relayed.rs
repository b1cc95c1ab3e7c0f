//! Passes requests of a former primary's clients to the relay, and takes the replies; see `data/request/route/relay.rs`.
//!
//! A client is blocked while the new primary runs a batch of its requests. So its replies keep their order, whichever
//! server gives them.

mod batch;

use quorate_resp::RequestParser;

use crate::data::clients::client::{Blocked, Client, ClientId, Closing, ReplyMode, Session};
use crate::data::clients::handoff::{BatchEnd, RelayPhase};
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
        self.go_on(&client);
    }

    /// Takes whole replies of the new primary. `end` comes with the last ones of a batch.
    #[cold]
    pub(super) fn take_relayed(&mut self, id: ClientId, replies: &[u8], end: Option<BatchEnd>) {
        let Some(client) = self.thread.client(id) else { return };
        let mut session = self.thread.presence.session(&client);
        // The new primary has held them as long as the client needs. A command that has blocked here has shown nothing.
        if session.pending() == 0 && session.durability.held.is_none() {
            session.clear_output();
        }
        dispatch::append_committed_reply(&mut session, replies);
        if let Some(end) = end {
            end_batch(&mut session, replies, end);
            session.blocked = None;
            self.thread.local.stats.gauges.blocked.add(-1);
        }
        self.weigh(&client);
        self.go_on(&client);
    }

    /// Runs the request of a blocked client again.
    #[cold]
    pub(super) fn ask_again(&mut self, waiter: &Waiter) {
        let Some(client) = self.thread.client(waiter.client) else { return };
        let mut session = self.thread.presence.session(&client);
        match session.blocked.take() {
            Some(Blocked::OnKeys { ticket, until, slots, keys }) if ticket == waiter.ticket => {
                self.thread.local.stats.gauges.blocked.add(-1);
                self.leave_queues(&client, ticket, until, slots, &keys);
                self.put_first(&client, waiter.request(self.thread.now.unix));
                self.go_on(&client);
            }
            other => session.blocked = other,
        }
    }

    /// Runs a request in place of the one for whose answer a client waits.
    #[cold]
    pub(super) fn repeat(&mut self, id: ClientId, request: Vec<u8>) {
        let Some(client) = self.thread.client(id) else { return };
        let was_blocked = self.thread.presence.session(&client).blocked.take().is_some();
        if was_blocked {
            self.thread.local.stats.gauges.blocked.add(-1);
            self.put_first(&client, request);
            self.go_on(&client);
        }
    }

    /// Puts a request before those that a client has sent meanwhile.
    fn put_first(&mut self, client: &Client, mut request: Vec<u8>) {
        let mut session = self.thread.presence.session(client);
        request.append(&mut session.input);
        session.input = request;
        if let Some(guest) = session.guest_mut() {
            guest.has_new_request = true;
        }
        // It may have begun to read the next request.
        session.parser = RequestParser::default();
    }
}

/// Applies the end of a batch to its session.
fn end_batch(session: &mut Session, last_replies: &[u8], end: BatchEnd) {
    let Some(state) = &mut session.relay else { return };
    let done = state.under_way.take().unwrap_or_default();
    let phase = match end {
        BatchEnd::Answered(_) if done.len == 0 => {
            state.runs_here = Some(session.commands + 1);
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
    session.input.drain(..done.len);
    if session.replies == ReplyMode::Skip {
        session.replies = ReplyMode::On;
    }
    if done.is_transaction {
        session.transaction = None;
        session.watch = None;
        let has_run = last_replies.starts_with(b"*") && !last_replies.starts_with(b"*-");
        if has_run && let Some(db) = done.selects {
            session.db = db;
        }
    }
    let is_last = match phase {
        RelayPhase::Running => false,
        RelayPhase::Ending => session.input.is_empty(),
        RelayPhase::Draining => true,
    };
    if is_last && session.transaction.is_none() && session.watch.is_none() {
        // Without the cork, the end only follows in a packet of its own.
        let _ = session.socket.set_corked(true);
        session.closing = Some(Closing::AfterReplies);
    }
}
