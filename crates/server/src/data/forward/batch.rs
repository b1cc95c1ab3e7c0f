//! Sends the requests at the start of a front's input to their owner, and applies the end of such a batch.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_commands::{Args, Flags, Special};
use quorate_keyspace::{Db, Slot};
use quorate_resp::{Limits, Request, Requests, encode_request};
use quorate_route::{Batch, End, Message, Policy, Stop};
use quorate_scripting::ScriptId;

use crate::data::clients::client::{Closing, ReplyMode, Session};
use crate::data::clients::plain::{GuestHandle, Outcome, SentBatch, Task};
use crate::data::forward::gateway::Gateway;
use crate::data::forward::placement::{self, Placement, is_repeatable, policy};
use crate::data::request::dispatch::resolve;
use crate::data::table::Command;

/// No further request joins a batch of this size, in bytes.
pub(super) const BATCH_MAX: usize = 256 << 10;
/// A request follows this many hints of owners without a delay. Two nodes with different maps could send it to and fro.
const HINTS_AT_ONCE: u32 = 3;

/// The scripts that a request names, or the transaction that it runs.
pub(super) fn scripts_of(session: &Session, command: &Command, args: Args<'_>) -> Vec<ScriptId> {
    let names_one = |command: &Command| command.spec.special == Special::EvalSha;
    let queue = session
        .transaction
        .iter()
        .filter(|_| command.spec.special == Special::Exec)
        .flat_map(|transaction| &transaction.queue);
    let queued = queue.filter(|queued| names_one(queued.command)).map(|queued| queued.words()[1]);
    queued.chain(args.get(1).filter(|_| names_one(command))).filter_map(ScriptId::parse).collect()
}

impl Gateway<'_> {
    /// Sends the batch of a front that is [`Task::Ready`].
    pub(super) fn send_batch(&mut self, link: usize) {
        if !self.links.outgoing[link].is_open() {
            return self.wait();
        }
        if self.scatter() || self.bundle() {
            return;
        }
        let guest = self.guest_at(link);
        let input = std::mem::take(&mut self.session.input);
        let (sent, sources) = self.collect(guest, &input);
        if sent.is_blocking && self.session.has_ended {
            // The client is gone, so a popped element would be lost.
            self.session.closing = Some(Closing::AfterReplies);
            return self.resume();
        }
        let queue = self.session.transaction.as_ref().map(|transaction| {
            let mut queue = Vec::new();
            for queued in &transaction.queue {
                encode_request(&mut queue, &queued.words());
            }
            queue
        });
        let watch = self.session.watch.as_ref().filter(|_| sent.is_exec);
        let watched =
            Vec::from_iter(watch.iter().flat_map(|watch| &watch.keys).map(|watched| (watched.db.0, &*watched.key)));
        // A guest of d44b77b checks only its own watch. It would miss a change from before a slot came to it.
        let is_owner = |key: &[u8]| self.links.topology.owner(Slot::of(key)) == Some(&self.links.outgoing[link].target);
        let has_moved = watched.iter().all(|(_, key)| is_owner(key))
            && self
                .front
                .guests
                .iter()
                .any(|other| (other.watch == self.front.watch) != (other.number == guest.number));
        let batch = Batch {
            is_asking: self.front.attempt.asks.is_some(),
            is_watch_broken: watch.is_some_and(|watch| has_moved || watch.flag.load(Ordering::Acquire)),
            scripts: self.front.attempt.sends_scripts.then(|| sources.iter().map(|source| &**source).collect()),
            queue: queue.as_deref(),
            requests: &input[..sent.len],
            watched,
            ..self.header()
        };
        self.links.outgoing[link].wire.send(guest.number, &Message::Run(batch));
        self.session.input = input;
        self.begin(Task::Batch(sent));
    }

    /// Finds the requests that go to the guest together, and the sources that its owner has asked for.
    fn collect(&mut self, guest: GuestHandle, input: &[u8]) -> (SentBatch, Vec<Arc<[u8]>>) {
        let mut sent = SentBatch {
            guest,
            sent_at: self.now,
            len: 0,
            count: 0,
            is_repeatable: true,
            is_blocking: false,
            has_replied: false,
            is_exec: false,
        };
        let mut requests = Requests::new(input);
        let mut sources = Vec::new();
        let is_alone = self.is_alone();
        while sent.len < BATCH_MAX {
            if sent.count > 0 {
                // The first request has passed the limits already, which may have changed since.
                requests.limits = Limits::authenticated(self.local.published.settings.max_string);
            }
            let Some(Request { words, bytes }) = requests.read() else { break };
            let args = Args::new(&words);
            let Ok(command) = resolve(args) else { break };
            if sent.count > 0 && !self.may_follow(guest, command, args) {
                break;
            }
            sent.len += bytes.len();
            sent.count += 1;
            self.session.last_command = Some(command);
            sent.is_repeatable &= is_repeatable(command);
            sent.is_blocking = command.spec.flags.has(Flags::BLOCKING);
            self.front.note_sent(command.spec.flags, args);
            if self.front.attempt.sends_scripts {
                sources = scripts_of(self.session, command, args)
                    .iter()
                    .filter_map(|id| self.data.scripts.source(id))
                    .collect();
            }
            match command.spec.special {
                // The client may use the script's name for keys of another node.
                Special::Eval if counts_keys(args) => self.data.scripts.remember(args.at(1)),
                Special::Exec => sent.is_exec = true,
                _ => {}
            }
            if is_alone || sent.is_blocking || sent.is_exec {
                break;
            }
        }
        (sent, sources)
    }

    /// Whether a state applies only to the next request.
    pub(super) fn is_alone(&self) -> bool {
        self.session.replies != ReplyMode::On
            || self.session.tracking.as_ref().is_some_and(|tracking| tracking.caching)
            || self.front.attempt.asks.is_some()
            || self.front.attempt.sends_scripts
    }

    /// Whether a request may join the batch for a guest.
    fn may_follow(&self, guest: GuestHandle, command: &Command, args: Args<'_>) -> bool {
        let is_there = || match self
            .place(placement::needs(self.session, command, args), &placement::slots(self.session, command, args))
        {
            Placement::At(target) => target == self.links.outgoing[guest.link].target,
            Placement::Home(_) | Placement::Gateway | Placement::Nowhere => false,
        };
        policy(self.data.is_clustered, command, args) == Policy::Keys
            && !command.spec.flags.has(Flags::BLOCKING)
            && self.is_admitted(command, args)
            && (!self.data.is_clustered || is_there())
    }

    /// The owner has answered all requests of the batch that it has run.
    pub(super) fn end_batch(&mut self, sent: SentBatch, end: End) {
        let is_replaced = !end.again.is_empty();
        let done = if is_replaced { 0 } else { sent.len.saturating_sub(end.rest as usize) };
        if is_replaced {
            self.session.input.splice(..sent.len, end.again);
        }
        if done > 0 {
            self.session.input.drain(..done);
            if let Some(guest) = self.front.guests.iter_mut().find(|guest| guest.number == sent.guest.number) {
                guest.has_written |= !sent.is_repeatable;
            }
            let count = if done == sent.len { sent.count } else { 1 };
            self.local.stats.gateway.forwarded.add(count as i64);
            if sent.is_exec {
                self.session.transaction = None;
                self.session.watch = None;
                self.session.db = Db(end.db);
            }
            if let Some(span) = end.span {
                self.after_span(span);
            }
            self.count_answered(count);
        }
        let attempt = &mut self.front.attempt;
        match end.stop {
            None => return self.resume(),
            Some(Stop::Wait | Stop::Spans) => return self.wait(),
            Some(Stop::Ask(_) | Stop::Follows(_)) if attempt.repeats >= HINTS_AT_ONCE && attempt.repeats % 2 == 1 => {
                return self.wait();
            }
            Some(Stop::Ask(address)) => attempt.asks = Some(address),
            Some(Stop::Follows(primary)) => {
                let links = &mut *self.links;
                links.topology.on_follows(&links.outgoing[sent.guest.link].target, primary);
            }
            Some(Stop::NoScript) => attempt.sends_scripts = true,
            Some(Stop::Refused(error)) => attempt.outcome = Some(Outcome::Refused(error)),
        }
        attempt.repeats += 1;
        self.resume();
    }

    /// The guest of the batch is gone, and has not reported its end.
    pub(super) fn lose_batch(&mut self, sent: &SentBatch) {
        if sent.is_repeatable && !sent.has_replied {
            let attempt = &mut self.front.attempt;
            attempt.since = attempt.since.or(Some(sent.sent_at));
            return self.wait();
        }
        self.local.stats.gateway.unknown.add(1);
        self.session.closing = Some(Closing::AfterReplies);
        self.resume();
    }
}

/// Whether EVAL has a valid number of keys. Otherwise a server would not keep its script.
fn counts_keys(args: Args<'_>) -> bool {
    args.int(2).is_ok_and(|count| (0..=args.len() as i64 - 3).contains(&count))
}
