//! Drives the coordinator and the participant of transactions over shards (crate `txn`), on a thread of its own.
//!
//! ```text
//!   requests on the client port ──► coordinator ◄──► work.rs, runner.rs: turn commands and scripts into steps
//!                                       │ links.rs
//!   other nodes ── TXN ──────────► participant ──► store.rs: runs the steps on the keys of this shard
//! ```
//!
//! The thread starts with the first event, so a server without such transactions doesn't have it. It takes a batch of events
//! while it is active in the keyspace. So the role and the slot map stay the same during a batch. Like a network thread, it hands
//! the log to the file and the replicas before it sends a response, unless the response waits for the commit of the next group.

mod awaits;
mod backup;
mod behind_shares;
mod blocking;
mod decisions;
mod host;
mod instant;
mod large_jobs;
mod links;
mod query;
mod runner;
mod sequence;
mod store;
mod work;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crossbeam_channel::Receiver;
use mio::{Poll, Token, Waker};
use quorate_cluster::{Map, TransferId};
use quorate_stdx::codec::Wire as _;
use quorate_stdx::{Mono, UnixMs};
use quorate_txn::{Call, Coordinator, Host as _, Participant, Ran, Request, RequestId, Response};

use self::awaits::Awaits;
use self::behind_shares::BehindShares;
use self::blocking::Blocked;
use self::host::{Node, Origin, OwnMessage};
use self::instant::Timing;
use self::large_jobs::LargeJobs;
use self::links::{Purpose, Received};
use self::query::Message;
use self::runner::Results;
use self::work::{Product, Work};
use crate::data::memory::spanning;
use crate::data::txn::{Event, Inbox, Job, Postponed};
use crate::persist::Storage;

/// The interval of the machines' timeouts.
const TIMER_RESOLUTION: Duration = Duration::from_millis(5);
/// The interval at which the waits of clients that are gone are ended.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// Most events of one batch, after which another thread may have exclusive access.
const BATCH: usize = 64;
/// A migration's wait for open records ends after this time, well before the cluster's machine gives up its hold.
const LONGEST_HOLD: Duration = Duration::from_secs(1);

/// How far an attempt on a runner's thread has come.
struct Done {
    request: RequestId,
    ran: Ran,
    /// Set if the attempt is complete.
    product: Option<Product>,
}

/// Counts that stay the same while this node leads without a break.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Term {
    role_changes: u64,
    ledger_replacements: u64,
    interrupted_batches: u64,
}

/// A migration that waits for open records.
struct Hold {
    transfer: TransferId,
    /// When it stops waiting.
    until: Mono,
}

struct Driver {
    node: Node,
    coordinator: Coordinator,
    participant: Participant,
    behind_shares: BehindShares,
    awaits: Awaits,
    blocked: Blocked,
    large_jobs: LargeJobs,
    /// The counts when this node began to lead; `None` if it doesn't.
    term: Option<Term>,
    map: Option<Arc<Map>>,
    holds: Vec<Hold>,
    pinned: Vec<Postponed>,
    ticked_at: Mono,
    swept_at: Mono,
}

/// Starts the driver's thread, and returns its inbox.
pub fn start(server: &Arc<Storage>) -> Inbox {
    const RESERVE: &str = "the limits on open files and threads leave a reserve";
    let poll = Poll::new().expect(RESERVE);
    let (inbox, events) = Inbox::new(Waker::new(poll.registry(), Token(usize::MAX)).expect(RESERVE));
    let server = Arc::clone(server);
    let own = inbox.clone();
    let run = move || {
        let (sender, results) = crossbeam_channel::unbounded();
        let node = Node::new(server, poll, Results { sender, inbox: own });
        let driver = Driver {
            coordinator: Coordinator::new(node.process),
            participant: Participant::new(rand::random()),
            node,
            behind_shares: BehindShares::default(),
            awaits: Awaits::default(),
            blocked: Blocked::default(),
            large_jobs: LargeJobs::default(),
            term: None,
            map: None,
            holds: Vec::new(),
            pinned: Vec::new(),
            ticked_at: Mono(0),
            swept_at: Mono(0),
        };
        driver.run(&events, &results);
    };
    std::thread::Builder::new().name("txn".to_owned()).spawn(run).expect(RESERVE);
    inbox
}

impl Driver {
    fn run(mut self, events: &Receiver<Event>, results: &Receiver<Done>) {
        let server = Arc::clone(&self.node.server);
        while !server.stopping.load(Ordering::Acquire) {
            self.node.inbox.listen();
            let has_work = !events.is_empty() || !results.is_empty() || self.node.has_work();
            let timeout = if has_work { Some(Duration::ZERO) } else { self.timeout() };
            self.node.links.wait(&server, timeout);
            self.node.store.enter();
            self.follow_role();
            self.behind_shares.advance(&mut self.participant, &mut self.node);
            for event in events.try_iter().take(BATCH) {
                self.on_event(event);
                self.participant.grant_slots(&mut self.node);
            }
            for Done { request, ran, product } in results.try_iter() {
                match (self.node.works.get_mut(&request), product) {
                    (Some(work), Some(product)) => work.product = product,
                    (Some(work), None) => work.may_batch &= ran != Ran::Again,
                    (None, _) => {}
                }
                self.node.ran.push((request, ran));
            }
            for (purpose, received) in std::mem::take(&mut self.node.links.received) {
                self.on_received(purpose, received);
            }
            self.run_own_steps();
            self.tick();
            self.publish_counters();
            self.node.flush();
        }
    }

    /// Takes the requests that this node coordinates as far as they get without other nodes and without the log.
    fn run_own_steps(&mut self) {
        while self.node.has_own_steps() {
            while let Some((request, ran)) = self.node.ran.pop() {
                let Some(work) = self.node.works.get_mut(&request) else { continue };
                let mut ran = work.timing.on_ran(ran);
                if ran == Ran::Complete {
                    ran = self.node.complete(&self.coordinator, request);
                }
                self.coordinator.on_ran(&mut self.node, request, ran);
            }
            for OwnMessage { message, purpose } in std::mem::take(&mut self.node.loopback) {
                self.on_message(message, Origin::Here(purpose));
            }
            for (call, answers) in std::mem::take(&mut self.node.own_answers) {
                self.coordinator.on_response(&mut self.node, call, Some(answers));
            }
        }
    }

    /// The time until the next look at the timeouts; `None` if there are none.
    fn timeout(&self) -> Option<Duration> {
        if let Some(delay) = self.node.store.group_delay {
            return Some(delay);
        }
        let txn = &self.node.server.txn;
        let has_records = || txn.with_ledger(|ledger| !ledger.is_empty());
        let is_idle = self.coordinator.is_idle()
            && self.participant.is_idle()
            && self.holds.is_empty()
            && self.pinned.is_empty()
            && self.behind_shares.is_empty()
            && self.node.store.is_idle()
            && !self.awaits.is_waking();
        if !is_idle || has_records() {
            return Some(TIMER_RESOLUTION);
        }
        let sweeps = !self.awaits.is_empty() || txn.is_polling.load(Ordering::SeqCst);
        match self.blocked.time_left(self.node.store.now.unix) {
            Some(time_left) if sweeps => Some(time_left.min(SWEEP_INTERVAL)),
            None if sweeps => Some(SWEEP_INTERVAL),
            time_left => time_left,
        }
    }

    fn follow_role(&mut self) {
        let server = Arc::clone(&self.node.server);
        let store = &self.node.store;
        let term = store.leads().then(|| Term {
            role_changes: server.commit_point.role_changes(),
            ledger_replacements: server.txn.replacements(),
            interrupted_batches: store.interruptions,
        });
        if self.term != term {
            self.term = term;
            self.participant.resign(&mut self.node);
            if term.is_some() {
                let records = server.txn.with_ledger(|ledger| Vec::from_iter(ledger.records().cloned()));
                self.participant.lead(&mut self.node, records.into_iter());
            }
        }
        let map = self.node.store.map().cloned();
        if self.map.as_ref().map(Arc::as_ptr) != map.as_ref().map(Arc::as_ptr) {
            self.participant.revoke_moved(&mut self.node, |slot| map.as_ref().is_some_and(|map| map.is_ours(slot.0)));
            self.map = map;
        }
    }

    fn on_event(&mut self, event: Event) {
        let now = self.node.store.now.mono;
        match event {
            Event::Job(job) if !LargeJobs::is_large(&self.node, &job) => _ = self.admit(*job),
            Event::Job(job) if self.large_jobs.is_free(&self.node) => {
                let request = self.admit(*job);
                self.large_jobs.on_begun(request);
            }
            Event::Job(job) => self.large_jobs.add(job),
            Event::Message(bytes, origin) => match Message::decode(&bytes) {
                Some(message) => self.on_message(message, Origin::Peer(origin)),
                // A node of another release still needs the connection to end its open votes.
                None => self.node.reply(Origin::Peer(origin), Response::Unavailable.encode()),
            },
            Event::Abort { ids, unfinished } => {
                for id in ids {
                    self.on_message(Message::Request { request: Request::Abort { id } }, Origin::Here(None));
                }
                drop(unfinished);
            }
            // The participant doesn't know the locks of shares.
            Event::Postponed(work, slots) if self.node.server.shares.reserve_if_locked(slots.as_ref(), now) => {
                self.pinned.push(work)
            }
            Event::Postponed(work, slots) => {
                let slots = slots.map(|slots| slots.iter().map(query::number_of).collect());
                let ticket = self.node.ticket(work);
                self.participant.on_postponed(&mut self.node, ticket, slots);
            }
            Event::Pinned(work) => self.pinned.push(work),
            Event::Resumed(ticket) => self.participant.on_resumed(ticket),
            Event::Ready(ticket) => self.awaits.on_ready(&mut self.node, ticket),
            Event::Hold(transfer) => self.holds.push(Hold { transfer, until: now + LONGEST_HOLD }),
            Event::Wake => {}
        }
    }

    fn admit(&mut self, mut job: Job) -> RequestId {
        if std::mem::take(&mut job.lacks_room) && !job.is_blocking() {
            let running_count = self.node.works.len().saturating_sub(self.blocked.len());
            job.limit = job.limit.min(spanning::first_reply_bytes(&self.node.server, running_count));
        }
        let request = RequestId(self.node.next_serial());
        self.node.works.insert(request, Work::new(job));
        self.begin(request);
        request
    }

    fn begin(&mut self, request: RequestId) {
        let work = self.node.works.get_mut(&request).expect("a request lasts until its outcome");
        work.timing = Timing::default();
        let job: &Job = &work.job;
        let only_reads = work::only_reads(job);
        let context = job.asker.encode();
        self.coordinator.begin(&mut self.node, request, only_reads, context);
    }

    fn on_message(&mut self, message: Message, origin: Origin) {
        match message {
            Message::Request { request } => {
                let caller = self.node.caller(origin);
                self.behind_shares.on_request(&mut self.participant, &mut self.node, caller, request);
            }
            Message::Instant { id, instant, sent_at } => {
                let store = &mut self.node.store;
                store.instants.add(id, UnixMs(instant), UnixMs(sent_at), store.data.now().unix);
            }
            Message::Await { wait } => self.awaits.add(&mut self.node, wait, origin),
        }
    }

    fn on_received(&mut self, purpose: Purpose, received: Received) {
        match (purpose, received) {
            (Purpose::Call(call), received) => {
                let response = match received {
                    Received::Response(bytes) => Response::decode(&bytes),
                    Received::NotSent => Some(Response::Unavailable),
                    Received::Lost => None,
                };
                match call {
                    Call::Step { .. } | Call::Renew { .. } => {
                        self.coordinator.on_response(&mut self.node, call, response)
                    }
                    _ => self.participant.on_response(&mut self.node, call, response),
                }
            }
            (Purpose::Wait(request, round), Received::Response(bytes)) => {
                if bool::decode(&bytes) == Some(true) && self.blocked.wake(&mut self.node, request, round) {
                    self.begin(request);
                }
            }
            // The next renewal finds the new owner.
            (Purpose::Wait(..), _) => {}
        }
    }

    fn tick(&mut self) {
        let now = self.node.store.now.mono;
        if now.since(self.ticked_at) >= TIMER_RESOLUTION {
            self.ticked_at = now;
            // A popped element would be lost with its client.
            let abandoned = self.node.works.iter().filter(|(_, work)| work.job.is_abandoned());
            for request in Vec::from_iter(abandoned.map(|(request, _)| *request)) {
                self.coordinator.cancel(&mut self.node, request);
            }
            self.coordinator.tick(&mut self.node);
            self.participant.tick(&mut self.node);
            self.awaits.tick(&mut self.node);
            for work in std::mem::take(&mut self.pinned) {
                let ticket = self.node.ticket(work);
                self.node.resume(ticket);
            }
        }
        if now.since(self.swept_at) >= SWEEP_INTERVAL {
            self.swept_at = now;
            // From here on, a new record wakes this thread. `timeout` looks for earlier ones.
            self.node.server.txn.is_polling.store(false, Ordering::SeqCst);
        }
        self.behind_shares.advance(&mut self.participant, &mut self.node);
        self.participant.advance(&mut self.node);
        if let Some(term) = self.term.filter(|_| !self.participant.delays_scans()) {
            self.node.server.txn.allow_scans(term.role_changes);
        }
        for (request, outcome) in std::mem::take(&mut self.node.finished) {
            self.blocked.finish(&mut self.node, request, outcome);
        }
        if let Some(job) = self.large_jobs.take_next(&self.node) {
            let request = self.admit(*job);
            self.large_jobs.on_begun(request);
        }
        for request in self.blocked.tick(&mut self.node) {
            self.begin(request);
        }
        self.node.store.serve_blocked();
        self.holds.retain(|hold| now < hold.until);
        let server = &self.node.server;
        if !self.holds.is_empty() && !server.txn.delays_migration(server) {
            for hold in self.holds.drain(..) {
                server.drivers().on_slots_unpinned(hold.transfer);
            }
        }
    }

    fn publish_counters(&self) {
        let counters = &self.node.server.txn.counters;
        counters.retries.store(self.coordinator.retries, Ordering::Relaxed);
        counters.conflicts.store(self.participant.conflicts, Ordering::Relaxed);
        counters.waiting.store(self.participant.waiting() as u64, Ordering::Relaxed);
    }
}
