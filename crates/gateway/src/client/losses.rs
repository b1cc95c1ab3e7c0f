//! Performs the decisions of the thread's `Forwarder`: asks for the outcome of lost batches, and lets their clients go on.

use quorate_resp::{Framer, Reply, Requests, encode_request, parse_reply};
use quorate_stdx::Machine;

use crate::client::context::Client;
use crate::client::driver::{ClientId, Command, Role, SessionDriver};
use crate::client::flow::{Next, Settlement};
use crate::client::forwarder::{Effect, Sent};
use crate::client::forwarder::{Input, Output};
use crate::client::host::{Gateway, Host};
use crate::client::pipeline;
use crate::client::session::{BlockedRequest, SentBatch, Task};
use crate::counter::Counter;
use crate::planted::Planted;
use crate::wire::frame::QUERY_STREAM;
use crate::wire::message::{Message, TimeLeft};
use crate::wire::query::BatchOutcome;

impl<H: Host> Gateway<'_, H> {
    /// Runs in each turn, before client sessions go on.
    pub(crate) fn run_forwarder(&mut self) {
        let now = self.host.now();
        let links = self.host.links();
        if links.forwarder.poll_timeout().is_some_and(|(at, ())| at <= now.mono) {
            let known = links.topology.primaries.iter().filter_map(|primary| links.find(primary));
            let primaries = known.filter(|link| links.is_usable(*link)).collect();
            links.forwarder.handle(now, Input::Timeout { primaries });
        }
        while let Some(output) = self.host.links().forwarder.poll_output() {
            match output {
                Output::Ask { .. } if self.host.links().bugs.has(Planted::NeverAsks) => {}
                Output::Ask { link, query } => {
                    self.host.links().outgoing[link].send(QUERY_STREAM, &Message::Ask(query));
                }
                Output::Settle { client, number, outcome } => self.settle(ClientId(client), number, &outcome),
            }
        }
    }

    #[cold]
    fn settle(&mut self, id: ClientId, number: u64, outcome: &BatchOutcome) {
        let is_decision = self.host.settle_decision(id, outcome);
        if is_decision {
            return;
        }
        self.host.serve_client(id, |client| match std::mem::take(&mut client.session.task) {
            Task::Batch(batch) if client.session.flow.batch().is_some_and(|lost| lost.identity.number == number) => {
                client.settle_batch(batch, outcome)
            }
            Task::Scatter(scatter) => client.settle_share(scatter, number, outcome),
            Task::Sharing(sharing) => client.settle_preparation(sharing, number, outcome),
            task => client.session.task = task,
        });
    }
}

/// The replies of the requests that have run; `None` if the outcome is unknown.
pub(crate) fn replies_of(outcome: &BatchOutcome) -> Option<Vec<&[u8]>> {
    let bytes = match outcome {
        BatchOutcome::NotRun => return Some(Vec::new()),
        BatchOutcome::Ran { replies } => replies,
        BatchOutcome::Unknown => return None,
    };
    let mut replies = Vec::new();
    let mut start = 0;
    Framer::of_replies().feed(bytes, |frame| {
        if frame.kind != b'>' {
            replies.push(&bytes[start..frame.end]);
        }
        start = frame.end;
    });
    // An output limit may have cut the last one.
    (start == bytes.len() && !replies.is_empty()).then_some(replies)
}

impl<S: SessionDriver> Client<'_, S> {
    /// Names a batch of requests with this effect.
    pub(crate) fn name_batch(&mut self, link: usize, mut effect: Effect) -> Sent {
        if effect == Effect::Logged && self.state().waits_for_replicas == Some(false) {
            effect = Effect::Unlogged;
        }
        self.links.forwarder.send(link, effect)
    }

    /// The remote session of a batch is gone, and has not reported its end. The client waits for the outcome.
    pub(crate) fn report_loss(&mut self, sent: Sent) {
        let input = Input::Lost { client: self.id.0, sent, wait_limit: self.wait_limit() };
        self.links.forwarder.handle(self.driver.clock(), input);
    }

    /// The request of a remote session waits for keys.
    pub(crate) fn on_blocked(&mut self, remote: u64, request: &[u8], time_left: Option<TimeLeft>) {
        if let Task::Batch(batch) = &mut self.session.task
            && batch.remote.number == remote
        {
            batch.blocked = Some(Box::new(BlockedRequest { request: request.to_vec(), time_left, since: self.now }));
            self.session.flow.on_blocked();
            self.links.wait_count += 1;
            self.session.attempt.wait_number.get_or_insert(self.links.wait_count);
        }
    }

    fn settle_batch(&mut self, batch: SentBatch, outcome: &BatchOutcome) {
        let may_write = self.session.flow.batch().is_some_and(|lost| lost.identity.effect != Effect::None);
        let replies = replies_of(outcome);
        let logged_count = replies.as_ref().map(|replies| replies.len() as u64);
        let has_later_input = self.driver.input().len() > batch.input_len;
        let Settlement { delivered_count, done_count, next } =
            self.session.flow.on_outcome(logged_count, has_later_input);
        let Some(replies) = replies else {
            self.perform(next);
            return;
        };
        for reply in replies.iter().skip(delivered_count as usize) {
            self.write_replies(reply);
        }
        if done_count > 0 {
            let Some(db) = self.database_after(replies.first().copied()) else {
                self.perform(Next::Close);
                return;
            };
            let mut requests = Requests::new(&self.driver.input()[..batch.input_len]);
            let done_len: usize =
                (0..done_count).map(|_| requests.read().map_or(0, |request| request.bytes.len())).sum();
            self.driver.select(db);
            self.apply_answered(&batch, done_count);
            self.driver.input_mut().drain(..done_len);
            self.session.has_lost_writer |= may_write;
            // No node tracks the keys that these requests have read.
            self.invalidate_all();
        } else if let Some(request) = batch.blocked.as_deref().and_then(|blocked| self.shortened(blocked)) {
            self.driver.input_mut().splice(..batch.input_len, request);
        }
        if may_write {
            self.driver.count(Counter::RecoveredOutcomes, 1);
        }
        self.perform(next);
    }

    /// The selected database after a request with this reply. Only EXEC can change it. `None` if the reply is needed and missing.
    fn database_after(&self, reply: Option<&[u8]>) -> Option<u16> {
        let mut db = self.state().db;
        let Some(transaction) = self.driver.transaction() else { return Some(db) };
        if transaction.queue.iter().all(|queued| queued.command.role() != Role::Select) {
            return Some(db);
        }
        let Ok(Some((Reply::Array(results), _))) = parse_reply(reply?) else { return None };
        for (queued, result) in transaction.queue.iter().zip(results) {
            if queued.command.role() == Role::Select && !matches!(result, Reply::Error(_)) {
                db = pipeline::database(queued.words()[1])?;
            }
        }
        Some(db)
    }

    /// A blocked request with the time that it has left; `None` if the owner's report is malformed.
    fn shortened(&self, blocked: &BlockedRequest) -> Option<Vec<u8>> {
        let mut requests = Requests::new(&blocked.request);
        let mut words: Vec<Vec<u8>> = requests.read()?.words.iter().map(|word| word.to_vec()).collect();
        if let Some(TimeLeft { millis, word, is_in_seconds }) = blocked.time_left
            && (word as usize) < words.len()
        {
            // Zero would wait forever.
            let left = millis.saturating_sub(self.now.since(blocked.since).as_millis() as i64).max(1);
            let text = if is_in_seconds { format!("{}.{:03}", left / 1000, left % 1000) } else { left.to_string() };
            words[word as usize] = text.into_bytes();
        }
        let mut request = Vec::new();
        encode_request(&mut request, &words);
        Some(request)
    }
}
