//! This node as the machines of a transaction see it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use mio::Poll;
use quorate_replication::{Input, primary};
use quorate_resp::encode_request;
use quorate_stdx::codec::Wire as _;
use quorate_stdx::{Now, Offset};
use quorate_txn::{
    Answers, Call, Caller, Host, Mark, Outcome, Peer, Piece, Query, Ran, Record, Request, RequestId, Response, Slot,
    Terms, Ticket, TxnId, Usage,
};

use super::links::{Links, Purpose, Received};
use super::query::{Message, error_reply, only_changes_keys, only_locks};
use super::runner::{Results, Runners};
use super::sequence::Sequence;
use super::store::Store;
use super::work::{Attempt, Product, Work};
use super::{behind_shares, decisions};
use crate::data::mailbox::ThreadMessage;
use crate::data::txn::{self, DRIVER, Event, GIVEN_UP, Inbox, JobKind, Postponed, Turn, slot_of};
use crate::persist::Storage;

/// Without durable writes, a record waits this long for a replica.
const REPLICA_TIMEOUT: Duration = Duration::from_millis(100);
/// A request whose votes fail sooner than this has not waited, so it runs although its client has left.
const FALLBACK_MAX: Duration = Duration::from_millis(100);
pub(super) const HERE: Peer = Peer(u32::MAX);

/// The sender of a message.
pub(super) enum Origin {
    Here(Option<Purpose>),
    Peer(txn::Sender),
}

/// A message of this node to itself.
pub(super) struct OwnMessage {
    pub(super) message: Message,
    /// `None` if it wants no response.
    pub(super) purpose: Option<Purpose>,
}

pub(super) struct Node {
    pub(super) server: Arc<Storage>,
    /// A random number that tells this process from all others.
    pub(super) process: u64,
    pub(super) store: Store,
    pub(super) links: Links,
    pub(super) loopback: Vec<OwnMessage>,
    /// The answers of this shard to this coordinator. No client sees them before a later response, so they need not wait for the log.
    pub(super) own_answers: Vec<(Call, Response)>,
    pub(super) inbox: Inbox,
    runners: Runners,
    /// The requests that this node coordinates.
    pub(super) works: BTreeMap<RequestId, Work>,
    /// How far the attempts that run on this thread have come.
    pub(super) ran: Vec<(RequestId, Ran)>,
    pub(super) finished: Vec<(RequestId, Outcome)>,
    callers: HashMap<Caller, Origin>,
    postponed: HashMap<Ticket, Postponed>,
    /// Responses that wait for the end of the batch.
    responses: Vec<(Origin, Vec<u8>)>,
    /// The end of the log when the replicas were last asked for acknowledgements.
    acks_asked_at: Offset,
    /// They must be asked again.
    wants_acks: bool,
    serial: u64,
}

impl Node {
    pub(super) fn new(server: Arc<Storage>, poll: Poll, results: Results) -> Node {
        Node {
            store: Store::new(Arc::clone(&server)),
            server,
            process: rand::random(),
            links: Links::new(poll),
            loopback: Vec::new(),
            own_answers: Vec::new(),
            inbox: results.inbox.clone(),
            runners: Runners::new(results),
            ran: Vec::new(),
            works: BTreeMap::new(),
            finished: Vec::new(),
            callers: HashMap::new(),
            postponed: HashMap::new(),
            responses: Vec::new(),
            acks_asked_at: Offset(0),
            wants_acks: false,
            serial: 0,
        }
    }

    pub(super) fn has_work(&self) -> bool {
        self.has_own_steps() || !self.links.received.is_empty() || !self.finished.is_empty()
    }

    pub(super) fn has_own_steps(&self) -> bool {
        !self.loopback.is_empty() || !self.own_answers.is_empty() || !self.ran.is_empty()
    }

    pub(super) fn send(&mut self, to: Peer, message: Message, purpose: Option<Purpose>) {
        match to {
            HERE => self.loopback.push(OwnMessage { message, purpose }),
            _ => self.links.send(&self.server, to, &message, purpose),
        }
    }

    pub(super) fn reply(&mut self, origin: Origin, response: Vec<u8>) {
        self.responses.push((origin, response));
    }

    pub(super) fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(super) fn caller(&mut self, origin: Origin) -> Caller {
        let caller = Caller(self.next_serial());
        self.callers.insert(caller, origin);
        caller
    }

    pub(super) fn ticket(&mut self, work: Postponed) -> Ticket {
        let ticket = Ticket(self.next_serial());
        self.postponed.insert(ticket, work);
        ticket
    }

    /// Ends a batch: hands the log on, and then sends the responses.
    pub(super) fn flush(&mut self) {
        if self.wants_acks {
            self.wants_acks = false;
            self.acks_asked_at = self.server.replog.end();
            self.server.drivers().submit(Input::Primary(primary::Input::AcksWanted));
        }
        self.store.leave();
        for (origin, response) in self.responses.drain(..) {
            match origin {
                Origin::Here(Some(purpose)) => self.links.received.push((purpose, Received::Response(response))),
                Origin::Here(None) => {}
                Origin::Peer(txn::Sender { number: 0, .. }) => {}
                Origin::Peer(txn::Sender { worker, client, number }) => {
                    let mut bytes = Vec::new();
                    encode_request(&mut bytes, &[number.to_string().as_bytes(), &response]);
                    self.server.send_to_worker(worker, ThreadMessage::Output { client, bytes: bytes.into() });
                }
            }
        }
        self.links.flush(&self.server);
    }

    fn is_committed(&self, mark: Mark) -> bool {
        let server = &self.server;
        if server.commit_point.is_on() {
            return server.commit_point.may_show_log(server, mark.offset);
        }
        !mark.binds_others
            || server.replicas.count_acked(Offset(0)) == 0
            || server.replicas.count_acked(mark.offset) > 0
            || self.store.now.mono.since(mark.since) >= REPLICA_TIMEOUT
    }
}

impl Host for Node {
    fn now(&self) -> Now {
        self.store.now
    }

    fn owner(&mut self, slot: Slot) -> Option<Peer> {
        let map = self.store.map()?;
        if map.is_ours(slot.0) {
            return Some(HERE);
        }
        self.links.peer(map.owner(slot.0)?)
    }

    fn serves(&self, slot: Slot) -> bool {
        self.store.serves(slot.0)
    }

    fn may_write(&self) -> bool {
        self.store.may_write()
    }

    fn is_paused(&self) -> bool {
        self.store.is_paused()
    }

    fn call(&mut self, to: Peer, call: Call, request: Request) {
        if let (Call::Step { request, id, .. }, Request::Commit { .. }) = (call, &request) {
            self.note_decider(request, id, to);
        }
        if let (Call::Step { request, .. }, Request::Vote { .. }) = (call, &request)
            && let Some(work) = self.works.get_mut(&request)
        {
            work.votes_asked_at = Some(self.store.now.mono);
        }
        if let (Call::Step { request, id, .. }, Request::Run { queries, .. } | Request::Vote { queries, .. }) =
            (call, &request)
            && !queries.iter().all(only_locks)
            && let Some(work) = self.works.get_mut(&request)
            && let Some(notice) = work.timing.notice_for(to, id, self.server.now().unix)
        {
            self.send(to, notice, None);
        }
        self.send(to, Message::Request { request }, (call != Call::Notice).then_some(Purpose::Call(call)));
    }

    fn respond(&mut self, caller: Caller, response: Response) {
        let origin = self.callers.remove(&caller).expect("a request gets one response");
        match (origin, response) {
            (Origin::Here(Some(Purpose::Call(call))), answers @ Response::Answered { .. }) => {
                self.own_answers.push((call, answers))
            }
            (origin, response) => self.reply(origin, response.encode()),
        }
    }

    fn set_intent(&mut self, slot: Slot, is_set: bool) {
        self.store.set_intent(slot_of(slot), is_set);
    }

    fn answer(&mut self, id: TxnId, terms: &Terms, queries: Vec<Query>) -> Result<Answers, Vec<u8>> {
        self.store.answer(id, terms, queries)
    }

    fn is_unchanged(&mut self, id: TxnId) -> bool {
        self.store.is_unchanged(id)
    }

    fn meets_pipeline(&mut self, id: TxnId, usage: &Usage<'_>) -> bool {
        behind_shares::meets_pipeline(self, id, usage)
    }

    fn seal(&mut self, id: TxnId, is_vote: bool) -> Result<Vec<Piece>, Vec<u8>> {
        self.store.seal(id, is_vote)
    }

    fn forget(&mut self, id: TxnId, is_confirmed: bool) {
        self.store.forget(id, is_confirmed);
    }

    fn commit(&mut self, id: TxnId, writes: &[Piece], record: Option<Record>) {
        let decides = !matches!(record, Some(Record::Applied { .. }));
        let receipt = (decides && self.server.commit_point.is_on()).then(|| decisions::receipt(&self.works, id));
        self.store.commit(id, writes, record, receipt);
    }

    fn only_changes_keys(&self, writes: &[Piece]) -> bool {
        writes.iter().all(only_changes_keys)
    }

    fn log(&mut self, record: Record) {
        self.store.log(record);
    }

    fn log_end(&self) -> Offset {
        self.server.replog.end()
    }

    fn is_replicated(&mut self, mark: Mark) -> bool {
        if self.store.is_outdated {
            return false;
        }
        let server = &self.server;
        let on_disk = mark.offset.0.wrapping_add(server.disk.mark_shift.load(std::sync::atomic::Ordering::Relaxed));
        let awaits_disk = !server.disk.allows_replies_at(on_disk) && server.disk.await_durable(DRIVER, on_disk);
        if self.is_committed(mark) {
            return !awaits_disk;
        }
        if !server.commit_point.is_on() && mark.offset > self.acks_asked_at {
            self.wants_acks = true;
        }
        // An acknowledgement may have come before this thread was on the list.
        server.commit_point.add_waiting_worker(DRIVER);
        self.is_committed(mark) && !awaits_disk
    }

    fn resume(&mut self, ticket: Ticket) {
        match self.postponed.remove(&ticket).expect("a request is resumed once") {
            Postponed::Client { worker, client } => {
                self.server.send_to_worker(
                    worker,
                    ThreadMessage::Turn { client, turn: Turn { ticket, inbox: self.inbox.clone() } },
                );
            }
            Postponed::Key(db, key) => {
                self.store.note_ready(db, key);
                self.inbox.send(Event::Resumed(ticket));
            }
        }
    }

    fn run(&mut self, request: RequestId, mut answers: Option<Vec<Vec<u8>>>) {
        let work = self.works.get_mut(&request).expect("a request lasts until its outcome");
        match &mut answers {
            Some(_) if matches!(work.attempt, Attempt::Locking) => answers = None,
            Some(answers) => work.timing.on_answers(answers),
            None => {
                let locks = work.timing.begin();
                if !locks.is_empty() {
                    work.attempt = Attempt::Locking;
                    self.ran.push((request, Ran::Needs(locks)));
                    return;
                }
            }
        }
        let is_retry = answers.is_none() && !matches!(work.attempt, Attempt::None);
        let is_fallback =
            is_retry && work.votes_asked_at.take().is_some_and(|at| self.store.now.mono.since(at) < FALLBACK_MAX);
        if is_retry && !is_fallback && work.job.is_client_gone() {
            // The client may have written a newer value through another connection.
            self.ran.push((request, Ran::Failed(error_reply(GIVEN_UP))));
            return;
        }
        if answers.is_none() {
            // Time may pass between the requests of a pipeline, but not within one of its transactions.
            let has_transaction =
                || work.job.calls.iter().any(|call| call.command.spec.special == quorate_commands::Special::Exec);
            if work.job.kind != JobKind::Pipeline || has_transaction() {
                work.timing.start();
            }
            let map = Arc::clone(self.store.map().expect("only a node of a cluster coordinates"));
            work.product = Product::of(&work.job);
            work.attempt = match work.needs_thread(&map) {
                true => Attempt::Thread(self.runners.begin(&self.server.data, request, work, map)),
                false => Attempt::Here(Sequence::default(), map),
            };
        }
        match (&work.attempt, answers) {
            (Attempt::Thread(thread), answers) => {
                if let Some(answers) = answers {
                    let _ = thread.send(answers);
                }
            }
            (Attempt::Complete, _) => self.ran.push((request, Ran::Complete)),
            (_, answers) => self.ran.push((request, work.run_here(answers))),
        }
    }

    fn finish(&mut self, request: RequestId, outcome: Outcome) {
        self.finished.push((request, outcome));
    }
}
