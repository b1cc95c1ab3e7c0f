//! Sends the requests at the start of a client's input to their owner, and applies the end of such a batch.

use std::sync::Arc;

use quorate_resp::{Request, Requests, encode_request};

use crate::client::context::Client;
use crate::client::driver::{Command, Role, SessionDriver, TrackingMode};
use crate::client::flow::Next;
use crate::client::forwarder::Effect;
use crate::client::lateness::Age;
use crate::client::pipeline;
use crate::client::pipeline::SessionRequest;
use crate::client::placement::Placement;
use crate::client::policy::Policy;
use crate::client::session::{RemoteHandle, RequestOutcome, SentBatch, Task};
use crate::client::transaction::Transaction;
use crate::counter::Counter;
use crate::planted::Planted;
use crate::wire::message::{Batch, BatchKind, End, Message, Stop};

/// No further request joins a batch of this size, in bytes.
pub(crate) const BATCH_MAX_BYTES: usize = 256 << 10;

/// The queued requests of a transaction, in RESP.
fn encode_queue<C>(transaction: &Transaction<C>) -> Vec<u8> {
    let mut queue = Vec::with_capacity(transaction.bytes);
    for queued in &transaction.queue {
        encode_request(&mut queue, &queued.words());
    }
    queue
}

/// The requests at the start of an input that form a batch.
#[derive(Default)]
struct Collected {
    input_len: usize,
    request_count: u64,
    effect: Effect,
    is_blocking: bool,
    is_exec: bool,
    kind: BatchKind,
    /// The scripts that the owner has asked for.
    sources: Vec<Arc<[u8]>>,
}

/// A request or a transaction behind the first request of a batch.
struct Follower<C> {
    command: C,
    request_count: u64,
    effect: Effect,
    is_about_session: bool,
}

impl<S: SessionDriver> Client<'_, S> {
    /// Sends the batch of a client session that is [`Task::Ready`].
    pub(crate) fn send_batch(&mut self, link: usize) {
        if !self.links.outgoing[link].is_ready() {
            self.reroute_later();
            return;
        }
        if self.links.topology.primaries.len() > 1
            && (self.try_scatter() || self.try_read() || self.try_share_pipeline())
        {
            return;
        }
        if self.session.is_watch_lost && self.driver.transaction().is_some() && self.state().watches {
            // A link has failed since EXEC was routed.
            self.resume();
            return;
        }
        let bundle = self.find_bundle(link);
        if !self.links.is_proxy()
            && let Some(bundle) = bundle
        {
            self.coordinate(bundle);
            return;
        }
        if bundle.is_none() && self.session.attempt.spans_shards && self.try_share_transaction() {
            return;
        }
        let remote = self.ensure_remote_at(link);
        let input = std::mem::take(self.driver.input_mut());
        self.session.sent_scripts = None;
        let Collected { input_len, request_count, effect, is_blocking, is_exec, kind, sources } = match bundle {
            // A proxy never coordinates.
            Some(bundle) => Collected {
                input_len: bundle.input_len,
                request_count: bundle.request_count,
                effect: bundle.effect(),
                kind: BatchKind::Bundle,
                ..Collected::default()
            },
            None => self.collect_batch(remote, &input),
        };
        if is_blocking && self.state().has_input_ended {
            // The client is gone, so a popped element would be lost.
            self.driver.close_after_replies();
            self.resume();
            return;
        }
        assert!(self.session.flow.batch().is_none(), "a client has one batch at a time");
        let identity = self.name_batch(link, effect);
        let queue = self.driver.transaction().map(encode_queue);
        let watches = is_exec && self.state().watches;
        let watched = if watches { self.driver.watched_keys() } else { Vec::new() };
        let is_unchecked = || !self.can_restore_watch() && self.has_watch_moved(remote, &watched);
        let is_watch_broken = watches && (is_unchecked() || self.driver.is_watch_broken());
        let scripts = self.session.attempt.sends_scripts.then(|| sources.iter().map(|source| &**source).collect());
        let batch = Batch {
            is_asking: self.session.attempt.ask_address.is_some(),
            is_watch_broken,
            scripts,
            queue: queue.as_deref(),
            requests: &input[..input_len],
            watched,
            is_repeatable: effect == Effect::None,
            tag: identity.tag,
            kind,
            ..self.empty_batch()
        };
        self.links.outgoing[link].send(remote.number, &Message::Run(batch));
        *self.driver.input_mut() = input;
        self.session.flow.on_sent(self.now, identity, request_count, is_blocking);
        self.begin_task(Task::Batch(SentBatch { remote, input_len, blocked: None, is_exec, kind }));
    }

    /// Goes on with a client session that is [`Task::ReadyToDivide`].
    pub(crate) fn divide_or_resume(&mut self) {
        let has_begun = self.try_read() || self.try_share_transaction();
        if !has_begun {
            self.resume();
        }
    }

    /// Whether all watched keys are at the node of `remote` now, although it is not the only remote session that has watched them. A remote
    /// session of 0.1.0 checks only its own watch. It would miss a change from before a slot came to it.
    fn has_watch_moved(&self, remote: RemoteHandle, watched: &[(u16, &[u8])]) -> bool {
        let target = &self.links.outgoing[remote.link].target;
        let owns_all = watched.iter().all(|(_, key)| self.links.topology.owner(S::slot_of(key)) == Some(target));
        let is_unexpected = |known: &RemoteHandle| {
            let has_watched = known.watch_number == self.session.watch_number;
            if known.number == remote.number { !has_watched } else { has_watched }
        };
        owns_all && self.session.remotes.iter().any(is_unexpected)
    }

    /// Finds the requests that go to the remote session together.
    fn collect_batch(&mut self, remote: RemoteHandle, input: &[u8]) -> Collected {
        let mut batch = Collected::default();
        let mut requests = Requests::new(input);
        let Some(Request { words, bytes }) = requests.read() else { return batch };
        let Some(command) = S::Command::resolve(&words) else { return batch };
        batch.input_len = bytes.len();
        batch.request_count = 1;
        batch.effect = self.effect_of(command);
        batch.is_blocking = command.is_blocking();
        batch.is_exec = command.role() == Role::Exec;
        self.driver.note_command(command);
        self.note_scripts(command);
        self.session.note_sent(command, &words);
        if self.session.attempt.sends_scripts {
            batch.sources = self.driver.script_sources(command, &words);
        }
        if batch.input_len < input.len() && !batch.is_blocking && !self.must_go_alone() {
            self.extend_batch(remote, input, &mut batch);
        }
        batch
    }

    /// Adds the requests that may follow the first one.
    fn extend_batch(&mut self, remote: RemoteHandle, input: &[u8], batch: &mut Collected) {
        let tracking = self.state().tracking;
        let caches_by_default =
            tracking.is_some_and(|tracking| matches!(tracking.mode, TrackingMode::Read | TrackingMode::OptOut));
        // Only the reply would tell whether a transaction with SELECT has run.
        let selects = self.queue().iter().any(|queued| queued.command.role() == Role::Select);
        let may_change_session = self.links.welcome_of(remote.link).is_some() && !self.state().watches && !selects;
        let first_changes_session = batch.is_exec || tracking.is_some_and(|tracking| tracking.has_sent_caching);
        if first_changes_session && !may_change_session {
            return;
        }
        let first_transaction = self.driver.transaction_mut().take();
        let mut requests = Requests::new(&input[batch.input_len..]);
        // The first request has passed the limits already, which may have changed since.
        requests.limits = self.driver.limits();
        while batch.input_len < BATCH_MAX_BYTES
            && let Some(follower) = self.read_follower(remote, &mut requests)
        {
            if follower.is_about_session && !may_change_session {
                break;
            }
            if follower.is_about_session || first_changes_session {
                batch.kind = BatchKind::Session { caches_by_default };
            }
            batch.input_len = input.len() - requests.rest().len();
            batch.request_count += follower.request_count;
            batch.effect = batch.effect.max(follower.effect);
            self.driver.note_command(follower.command);
            self.note_scripts(follower.command);
        }
        *self.driver.transaction_mut() = first_transaction;
    }

    /// Reads a request or a whole transaction; `None` unless it may join the batch for a remote session.
    #[inline]
    fn read_follower(&mut self, remote: RemoteHandle, requests: &mut Requests<'_>) -> Option<Follower<S::Command>> {
        let Request { words, .. } = requests.read()?;
        let command = S::Command::resolve(&words).filter(|command| self.driver.is_admitted(*command, &words))?;
        if self.driver.policy(command, &words) == Policy::Keys {
            let mut may_follow = !command.is_blocking() && self.runs_at(remote, command, &words);
            if command.role() == Role::Publish {
                self.limit_starts(command, &words);
                drop(words);
                may_follow &= self.driver.may_publish_now(requests.rest().len(), self.links.has_changing_subscribers());
            }
            let effect = self.effect_of(command);
            return may_follow.then_some(Follower { command, request_count: 1, effect, is_about_session: false });
        }
        let is_valid = match SessionRequest::of(command, &words, self.driver.database_count())? {
            SessionRequest::Multi => {
                drop(words);
                return self.read_transaction(remote, requests);
            }
            SessionRequest::Select(db) => db.is_some(),
            SessionRequest::Caching(mode) => self.state().tracking.is_some_and(|tracking| tracking.mode == mode),
            SessionRequest::Echo => !self.state().is_subscriber,
        };
        is_valid.then_some(Follower { command, request_count: 1, effect: Effect::None, is_about_session: true })
    }

    fn read_transaction(&mut self, remote: RemoteHandle, requests: &mut Requests<'_>) -> Option<Follower<S::Command>> {
        let (transaction, exec) = pipeline::read_transaction(requests, |command, words| {
            matches!(self.driver.policy(command, words), Policy::Keys | Policy::Exec)
                && self.driver.is_admitted(command, words)
        })?;
        let publishes = transaction.queue.iter().any(|queued| queued.command.role() == Role::Publish);
        if publishes && !self.driver.may_publish_now(requests.rest().len(), self.links.has_changing_subscribers()) {
            return None;
        }
        let request_count = transaction.queue.len() as u64 + 2;
        *self.driver.transaction_mut() = Some(Box::new(transaction));
        let may_follow = self.runs_at(remote, exec, &[b"EXEC"]);
        let effect = self.effect_of(exec);
        *self.driver.transaction_mut() = None;
        may_follow.then_some(Follower { command: exec, request_count, effect, is_about_session: true })
    }

    #[inline]
    pub(crate) fn effect_of(&self, command: S::Command) -> Effect {
        if self.links.bugs.has(Planted::ExecCountsAsRead) && command.role() == Role::Exec {
            return Effect::None;
        }
        self.driver.effect(command)
    }

    /// Whether a state applies only to the next request, so that no other one may join its batch.
    pub(crate) fn must_go_alone(&self) -> bool {
        !self.state().wants_replies
            || self.session.attempt.ask_address.is_some()
            || self.session.attempt.sends_scripts
            || self.session.flow.age(self.timing(), &self.links.lateness) == Age::Overdue
    }

    /// Whether a request about data can go to this remote session now.
    fn runs_at(&self, remote: RemoteHandle, command: S::Command, words: &[&[u8]]) -> bool {
        if !self.driver.use_scripts(command, words) {
            return false;
        }
        if !self.links.settings.is_clustered && self.links.topology.primaries.len() <= 1 {
            return true;
        }
        let needs = self.driver.needs(command, words);
        let slots = self.driver.slots(command, words);
        match self.place_request(command, needs, &slots) {
            Placement::At(target) => target == self.links.outgoing[remote.link].target,
            Placement::Home(_) | Placement::Gateway | Placement::Nowhere => false,
        }
    }

    /// The owner has answered all requests of the batch that it has run.
    pub(crate) fn end_batch(&mut self, sent: SentBatch, end: End) {
        let Some(&batch) = self.session.flow.batch() else { return };
        let next = self.session.flow.on_end(end.stop.as_ref());
        // A request that the owner has changed comes back with all that follow it.
        let done_len =
            if end.again.is_empty() { sent.input_len.saturating_sub(end.rest as usize) } else { sent.input_len };
        if batch.reply_count > 0 {
            if let Some(remote) = self.session.remotes.iter_mut().find(|remote| remote.number == sent.remote.number) {
                remote.has_written |= batch.identity.effect != Effect::None;
            }
            self.driver.count(Counter::ForwardedRequests, batch.reply_count);
            if let Some(span) = end.span {
                self.after_span(span);
            }
            self.apply_answered(&sent, batch.reply_count);
            if sent.is_exec || sent.kind != BatchKind::Simple {
                self.driver.select(end.db);
            }
        } else if sent.is_exec && self.can_restore_watch() {
            // The refusal may have ended the remote session's watch.
            self.session.is_watch_lost = true;
        }
        self.driver.input_mut().drain(..done_len);
        if !end.again.is_empty() {
            self.driver.input_mut().splice(..0, end.again);
        }
        if next == Next::Route
            && let Some(stop) = end.stop
        {
            self.follow_hint(sent.remote.link, stop);
        }
        self.perform(next);
    }

    /// The owner at the end of a link has not run the next request, and says what it needs.
    fn follow_hint(&mut self, link: usize, stop: Stop) {
        let attempt = &mut self.session.attempt;
        match stop {
            Stop::Wait | Stop::Spans | Stop::Fenced | Stop::Disturbed => {}
            Stop::Ask(address) => attempt.ask_address = Some(address),
            Stop::Follows(primary) => self.links.topology.on_follows(&self.links.outgoing[link].target, primary),
            Stop::NoScript => attempt.sends_scripts = true,
            Stop::Refused(error) => attempt.outcome = Some(RequestOutcome::Refused(error)),
        }
    }

    /// Applies the first `count` requests of a batch to the session. They are answered, and still in the input.
    pub(crate) fn apply_answered(&mut self, batch: &SentBatch, count: u64) {
        if let Some(sent) = self.session.sent_scripts.take() {
            self.keep_answered_scripts(&sent, count);
        }
        if batch.is_exec && batch.kind == BatchKind::Simple {
            *self.driver.transaction_mut() = None;
            self.driver.end_watch();
        }
        self.advance_session(count);
        if batch.kind != BatchKind::Simple {
            pipeline::repeat_answered(&mut self.driver, count);
        }
    }
}
