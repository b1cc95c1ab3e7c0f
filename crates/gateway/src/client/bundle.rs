//! Runs the requests of a pipeline as one transaction if they often change the shard. Each change would cost a round trip otherwise.
//!
//! One server may also run them without interruption, so no client can tell. If the transaction is refused, they go one by one.
//! With `plain-pipeline-order causal`, this is only the way of those that `sharing.rs` can't take.
//! A host coordinates the bundles of its own clients. A proxy sends a bundle to one primary, whose remote session does the same.

use quorate_resp::{Limits, Request, Requests};

use crate::client::batch::BATCH_MAX_BYTES;
use crate::client::context::Client;
use crate::client::driver::{Call, Command, Role, SessionDriver};
use crate::client::forwarder::Effect;
use crate::client::pipeline;
use crate::client::pipeline::SessionRequest;
use crate::client::session::Task;
use crate::client::transaction::Transaction;
use crate::counter::Counter;

/// Most requests of one transaction.
const REQUESTS_MAX: usize = 1000;
/// With fewer changes of the shard, batches take no more round trips than a transaction.
const CHANGES_MIN: usize = 5;

/// The requests at the start of an input that can run as one transaction.
pub struct Bundle<C> {
    pub input_len: usize,
    pub(crate) request_count: u64,
    pub calls: Vec<Call<C>>,
    /// That of each command on keys.
    pub slots: Vec<u16>,
}

/// An input, with the state of its connection.
pub struct Pipeline<'p, C> {
    pub input: &'p [u8],
    pub transaction: Option<&'p Transaction<C>>,
    pub watches: bool,
    pub limits: Limits,
    pub database_count: usize,
}

pub enum BundleEnd {
    /// `db` is the database that it has left selected.
    Done {
        replies: Vec<u8>,
        db: u16,
        has_written: bool,
    },
    NotDone,
    Unknown,
}

impl<C: Command> Bundle<C> {
    /// Reads requests for as long as it `accepts` each, with its slot. The first may be the EXEC of the session's transaction.
    pub fn read(pipeline: &Pipeline<'_, C>, accepts: impl Fn(C, &[&[u8]], Option<u16>) -> bool) -> Self {
        let mut bundle = Bundle { input_len: 0, request_count: 0, calls: Vec::new(), slots: Vec::new() };

        let accepts_queued = |command: C, words: &[&[u8]]| {
            let slot = command.only_slot(words);
            (slot.is_some() || command.role() == Role::Exec) && accepts(command, words, slot)
        };
        while bundle.input_len < BATCH_MAX_BYTES && bundle.calls.len() < REQUESTS_MAX {
            let mut requests = Requests::new(&pipeline.input[bundle.input_len..]);
            requests.limits = pipeline.limits;
            let Some(Request { words, bytes }) = requests.read() else { break };
            let mut end = bundle.input_len + bytes.len();
            let words = &*words;
            let Some(command) = C::resolve(words) else { break };
            let slot = command.only_slot(words);
            let open = pipeline.transaction.filter(|_| bundle.request_count == 0);
            match (open, SessionRequest::of(command, words, pipeline.database_count)) {
                _ if !accepts(command, words, slot) => break,
                (Some(open), _) => {
                    let is_simple = open.queue.iter().all(|queued| accepts_queued(queued.command, &queued.words()));
                    if command.role() != Role::Exec || open.is_broken || !is_simple {
                        break;
                    }
                    bundle.add_transaction(open, command, Vec::new());
                }
                (None, Some(SessionRequest::Multi)) if !pipeline.watches => {
                    let mut requests = Requests::new(&pipeline.input[end..]);
                    requests.limits = pipeline.limits;
                    let Some((transaction, exec)) = pipeline::read_transaction(&mut requests, accepts_queued) else {
                        break;
                    };
                    let queued_count = transaction.queue.len();
                    bundle.add_transaction(
                        &transaction,
                        exec,
                        [b"+OK\r\n".to_vec(), b"+QUEUED\r\n".repeat(queued_count)].concat(),
                    );
                    bundle.request_count += queued_count as u64 + 1;
                    end = pipeline.input.len() - requests.rest().len();
                }
                (None, Some(SessionRequest::Select(Some(_)))) => bundle.add(command, words, slot),
                (None, _) if slot.is_some() => bundle.add(command, words, slot),
                (None, _) => break,
            }
            bundle.request_count += 1;
            bundle.input_len = end;
        }
        bundle
    }

    fn add(&mut self, command: C, words: &[&[u8]], slot: Option<u16>) {
        self.calls.push(Call { command, words: words.iter().map(|word| word.to_vec()).collect(), replies: None });
        self.slots.extend(slot);
    }

    /// `replies` are those before EXEC. The replies of the queued commands then form its array.
    fn add_transaction(&mut self, transaction: &Transaction<C>, exec: C, mut replies: Vec<u8>) {
        quorate_resp::push_multibulk(&mut replies, transaction.queue.len());
        self.calls.push(Call { command: exec, words: vec![b"EXEC".to_vec()], replies: Some(replies) });
        for queued in &transaction.queue {
            let words = queued.words();
            self.add(queued.command, &words, queued.command.only_slot(&words));
        }
    }

    pub(crate) fn effect(&self) -> Effect {
        if self.calls.iter().all(|call| call.command.is_repeatable()) { Effect::None } else { Effect::Logged }
    }
}

impl<S: SessionDriver> Client<'_, S> {
    /// The bundle at the start of the input, if it is worth it. `link` leads to the owner of the first request.
    pub(crate) fn find_bundle(&mut self, link: usize) -> Option<Bundle<S::Command>> {
        if !self.may_reorder() || self.state().command_count < self.session.last_unbundled_request {
            return None;
        }
        let depends_on_watch = self.state().watches && self.driver.transaction().is_some();
        if depends_on_watch || (self.links.is_proxy() && self.links.welcome_of(link).is_none()) {
            return None;
        }
        let topology = &self.links.topology;
        let is_served = |slot| {
            topology.owner(slot).and_then(|owner| self.links.find(owner)).is_some_and(|link| self.links.is_usable(link))
        };
        let pipeline = Pipeline {
            input: self.driver.input(),
            transaction: self.driver.transaction(),
            watches: self.state().watches,
            limits: self.driver.limits(),
            database_count: self.driver.database_count(),
        };
        let bundle = Bundle::read(&pipeline, |command, words, slot| {
            self.driver.is_admitted(command, words) && slot.is_none_or(is_served)
        });
        // Unless they run now, they would be parsed again for each of their batches.
        self.session.last_unbundled_request = self.state().command_count + bundle.request_count;
        let changes = bundle
            .slots
            .windows(2)
            .filter(|pair| topology.number_of_owner(pair[0]) != topology.number_of_owner(pair[1]));
        if changes.count() < CHANGES_MIN {
            return None;
        }
        self.driver.note_command(bundle.calls.last()?.command);
        self.session.blocking_request = Box::default();
        Some(bundle)
    }

    pub(crate) fn coordinate(&mut self, bundle: Bundle<S::Command>) {
        self.driver.count(Counter::SpanningRequests, 1);
        self.begin_task(Task::Bundle { len: bundle.input_len, count: bundle.request_count });
        self.driver.coordinate(bundle.calls);
    }

    /// The transaction that this node has coordinated is over.
    pub fn end_bundle(&mut self, end: BundleEnd) {
        let Task::Bundle { len, count } = self.session.task else { unreachable!("only a bundle ends so") };
        match end {
            BundleEnd::Done { replies, has_written, db } => {
                self.driver.select(db);
                *self.driver.transaction_mut() = None;
                self.write_replies(&replies);
                self.driver.input_mut().drain(..len);
                self.session.has_written_anywhere |= has_written;
                self.count_answered(count);
            }
            BundleEnd::NotDone => {}
            BundleEnd::Unknown => {
                self.driver.count(Counter::UnknownOutcomes, 1);
                self.driver.close_after_replies();
            }
        }
        self.resume();
    }
}
