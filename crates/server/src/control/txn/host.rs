//! This node as the machines of a transaction see it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;
use mio::Poll;
use quorate_replication::{Input, primary};
use quorate_resp::encode_request;
use quorate_stdx::{Now, Offset};
use quorate_txn::codec::Wire as _;
use quorate_txn::{Call, Caller, Host, Mark, Outcome, Peer, Piece, Record, Request, RequestId, Response, Slot, Ticket};

use super::Done;
use super::links::{Links, Purpose, Received};
use super::query::Message;
use super::runner::{self, Runner, Task, Work};
use super::store::Store;
use crate::data::clients::client::ClientId;
use crate::data::clients::mail::Mail;
use crate::data::forward::topology::address_of;
use crate::data::txn::{self, DRIVER, Event, Inbox, Postponed, Turn, slot_of};
use crate::persist::Storage;

/// Without durable writes, a record waits this long for a replica.
const REPLICA_TIMEOUT: Duration = Duration::from_millis(100);
const HERE: Peer = Peer(u32::MAX);

/// The sender of a message.
pub(super) enum Origin {
    Here(Option<Purpose>),
    Peer(txn::Sender),
}

pub(super) struct Node {
    pub(super) server: Arc<Storage>,
    /// A random number that tells this process from all others.
    pub(super) process: u64,
    pub(super) store: Store,
    pub(super) links: Links,
    /// The messages of this node to itself.
    pub(super) loopback: Vec<(Message, Option<Purpose>)>,
    pub(super) inbox: Inbox,
    /// The queue of the runner, which starts with the first request.
    runner: Option<Sender<Task>>,
    /// Runs brief requests on this thread.
    own_runner: Option<Box<Runner>>,
    results: Sender<Done>,
    /// The spanning requests of our clients, except those that the runner has.
    pub(super) works: BTreeMap<RequestId, Box<Work>>,
    pub(super) finished: Vec<(RequestId, Outcome)>,
    callers: BTreeMap<Caller, Origin>,
    /// The connection over which each other process has last asked for locks.
    gateways: BTreeMap<u64, ClientId>,
    postponed: BTreeMap<Ticket, Postponed>,
    /// Responses that wait for the end of the batch.
    responses: Vec<(Origin, Vec<u8>)>,
    /// The end of the log when the replicas were last asked for acknowledgements, and whether they must be asked again.
    acks: (Offset, bool),
    serial: u64,
}

impl Node {
    pub(super) fn new(server: Arc<Storage>, poll: Poll, inbox: Inbox, results: Sender<Done>) -> Node {
        Node {
            store: Store::new(Arc::clone(&server)),
            server,
            process: rand::random(),
            links: Links::new(poll),
            loopback: Vec::new(),
            inbox,
            runner: None,
            own_runner: None,
            results,
            works: BTreeMap::new(),
            finished: Vec::new(),
            callers: BTreeMap::new(),
            gateways: BTreeMap::new(),
            postponed: BTreeMap::new(),
            responses: Vec::new(),
            acks: (Offset(0), false),
            serial: 0,
        }
    }

    pub(super) fn has_work(&self) -> bool {
        !self.loopback.is_empty() || !self.links.received.is_empty()
    }

    pub(super) fn send(&mut self, to: Peer, message: Message, purpose: Option<Purpose>) {
        match to {
            HERE => self.loopback.push((message, purpose)),
            _ => self.links.send(&self.server, to, &message, purpose),
        }
    }

    pub(super) fn answer(&mut self, origin: Origin, response: Vec<u8>) {
        self.responses.push((origin, response));
    }

    pub(super) fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(super) fn caller(&mut self, origin: Origin, request: &Request) -> Caller {
        if let (Origin::Peer(sender), Request::Lock { id, .. }) = (&origin, request) {
            self.gateways.insert(id.process, sender.client);
        }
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
        if std::mem::take(&mut self.acks.1) {
            self.acks.0 = self.server.replog.end();
            self.server.drivers().submit(Input::Primary(primary::Input::AcksWanted));
        }
        self.store.leave();
        for (origin, response) in self.responses.drain(..) {
            match origin {
                Origin::Here(purpose) => {
                    self.links.received.extend(purpose.map(|purpose| (purpose, Received::Response(response))))
                }
                Origin::Peer(txn::Sender { number: 0, .. }) => {}
                Origin::Peer(txn::Sender { worker, client, number }) => {
                    let mut bytes = Vec::new();
                    encode_request(&mut bytes, &[number.to_string().as_bytes(), &response]);
                    self.server.mail(worker, Mail::Output { client, bytes: bytes.into() });
                }
            }
        }
        self.links.flush(&self.server);
    }

    fn is_committed(&self, mark: Mark) -> bool {
        let server = &self.server;
        if server.commit_point.is_on() {
            return server.commit_point.lets(server, mark.offset);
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
        let owner = map.owner(slot.0)?;
        let address = address_of(owner)?;
        Some(self.links.peer(owner.id, std::net::SocketAddr::new(address.host.parse().ok()?, address.port)))
    }

    fn serves(&self, slot: Slot) -> bool {
        self.store.serves(slot.0)
    }

    fn may_write(&self) -> bool {
        self.store.may_write()
    }

    fn call(&mut self, to: Peer, call: Call, request: Request) {
        self.send(to, Message::Request { request }, (call != Call::Notice).then_some(Purpose::Call(call)));
    }

    fn respond(&mut self, caller: Caller, response: Response) {
        let origin = self.callers.remove(&caller).expect("a request gets one response");
        self.answer(origin, response.encode());
    }

    fn set_intent(&mut self, slot: Slot, is_set: bool) {
        self.store.set_intent(slot_of(slot), is_set);
    }

    fn read(&mut self, queries: Vec<Piece>) -> Result<Vec<Piece>, Vec<u8>> {
        self.store.read(queries, &self.gateways)
    }

    fn admit(&mut self, writes: &[Piece]) -> Result<(), Vec<u8>> {
        self.store.admit(writes)
    }

    fn log(&mut self, writes: &[Piece], record: Option<Record>) {
        self.store.log(writes, record);
    }

    fn log_end(&self) -> Offset {
        self.server.replog.end()
    }

    fn is_replicated(&mut self, mark: Mark) -> bool {
        if self.store.is_outdated {
            return false;
        }
        let server = &self.server;
        let on_disk = mark.offset.0.wrapping_add(server.disk.shift.load(std::sync::atomic::Ordering::Relaxed));
        let awaits_disk = !server.disk.has(on_disk) && server.disk.await_durable(DRIVER, on_disk);
        if self.is_committed(mark) {
            return !awaits_disk;
        }
        self.acks.1 |= !server.commit_point.is_on() && mark.offset > self.acks.0;
        // An acknowledgement may have come before this thread was on the list.
        server.commit_point.wait(DRIVER);
        self.is_committed(mark) && !awaits_disk
    }

    fn resume(&mut self, ticket: Ticket) {
        match self.postponed.remove(&ticket).expect("a request is resumed once") {
            Postponed::Client { worker, client } => {
                self.server.mail(worker, Mail::Turn { client, turn: Turn { ticket, inbox: self.inbox.clone() } });
            }
            Postponed::Key(db, key) => {
                self.store.note_ready(db, key);
                self.inbox.send(Event::Resumed(ticket));
            }
        }
    }

    fn run(&mut self, request: RequestId, answers: Option<Vec<Piece>>) {
        let mut work = self.works.remove(&request).expect("a request runs once at a time");
        if work.is_brief(answers.as_deref()) {
            let runner = self.own_runner.get_or_insert_with(|| Box::new(Runner::new(Arc::clone(&self.server.data))));
            let ran = runner.run(&mut work, answers);
            let _ = self.results.send((request, work, ran));
            return;
        }
        let runner = self
            .runner
            .get_or_insert_with(|| runner::start(&self.server.data, self.results.clone(), self.inbox.clone()));
        let _ = runner.send(Task { request, work, answers });
    }

    fn finish(&mut self, request: RequestId, outcome: Outcome) {
        self.finished.push((request, outcome));
    }
}
