//! The relay runs requests of a former primary's clients at the new one. `data/request/route/relay.rs` decides which.
//!
//! ```text
//!   client ◄──► network thread ── batch ──► relay ◄── one link for each client ──► new primary
//!                      ▲                      │
//!                      └────── replies ───────┘
//! ```
//!
//! It drives the client port's `Flow` and `Drain`. Its links speak RESP, because the new primary may be Redis. So there are no receipts,
//! and the outcome of a lost batch is unknown.
//!
//! The relay resolves no names. It connects to the address from which this server receives its replication stream. So it
//! can't reach a server that has only inherited an address of the new primary.
//!
//! Many libraries close their connections as soon as a Sentinel names the new primary, and repeat there all requests without a reply.
//! So no write is relayed until they have had time to leave.
//!
//! When this server stops, a request must not cross the end of its connection: the client could not know its outcome, and
//! redis-py would repeat it at this address. So a connection ends in the same packet as a reply, when no other one is due.
//! A command that blocks is ended by the new primary, because only that knows whether it has just popped an element.

mod link;
pub mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use mio::{Events, Poll, Token, Waker};
use quorate_gateway::{Drain, DrainPhase, Flow, Sent, Timing, Unanswered};
use quorate_stdx::{Mono, Offset};

use self::link::{Link, Progress};
use self::state::{Handle, Order, WAIT_CHECK_INTERVAL};
use crate::control::server::Server;
use crate::data::clients::client::ClientId;
use crate::data::clients::handoff::{Batch, BatchEnd};
use crate::data::mailbox::ThreadMessage;
use crate::os::dial;
use crate::os::log;

const WAKE: Token = Token(usize::MAX);
/// Time for the new primary to accept a client, and for this server to catch up before a scan.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(2);
/// While this server stops, a client that is silent for this long gets no last reply.
const IDLE_AT_END: Duration = Duration::from_millis(250);

/// Runs a batch at the new primary. The client's thread gets the replies as a message.
pub fn run(server: &Arc<Server>, batch: Batch) {
    let mut thread = server.relay.thread.lock();
    if thread.is_none() {
        match start(server) {
            Ok(handle) => *thread = Some(handle),
            Err(error) => log::warning(&format!("Can't start the relay to the new primary: {error}")),
        }
    }
    match &*thread {
        Some(handle) => handle.send(Order::Run(Box::new(batch))),
        None => reply(server, &batch, Vec::new(), Some(BatchEnd::Refused)),
    }
}

fn reply(server: &Server, batch: &Batch, replies: Vec<u8>, end: Option<BatchEnd>) {
    server.send_to_worker(batch.client.worker, ThreadMessage::Relayed { client: batch.client.id, replies, end });
}

fn start(server: &Arc<Server>) -> io::Result<Handle> {
    let poll = Poll::new()?;
    let waker = Waker::new(poll.registry(), WAKE)?;
    let (orders, ordered) = unbounded();
    let relay = RelayThread {
        server: Arc::clone(server),
        poll,
        ordered,
        clients: BTreeMap::new(),
        timed: BTreeSet::new(),
        drain: None,
    };
    std::thread::Builder::new().name("relay".to_owned()).spawn(move || relay.run())?;
    Ok(Handle { orders, waker })
}

/// A client, as the relay sees it.
struct Relayed {
    /// The connection to the new primary, with the address at its other end.
    link: Option<(SocketAddr, Link)>,
    batch: Option<(Box<Batch>, Stage)>,
    flow: Flow,
    /// When the last batch began or ended.
    active_at: Mono,
}

/// How far a batch has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The requests may write, and wait while Sentinels announce the new primary.
    Held,
    /// The address of the new primary is unknown, because this server has no link to it.
    Unconnected,
    /// The link gets the login and the settings of the client.
    Preparing,
    /// The requests are on their way.
    Sent,
    /// This server has yet to receive the stream up to this offset.
    CatchingUp(Offset),
}

struct RelayThread {
    server: Arc<Server>,
    poll: Poll,
    ordered: Receiver<Order>,
    /// The token of a link is the ID of its client.
    clients: BTreeMap<ClientId, Relayed>,
    /// Clients whose batch is in a stage with a time limit.
    timed: BTreeSet<ClientId>,
    drain: Option<Drain>,
}

impl RelayThread {
    fn run(mut self) {
        let mut events = Events::with_capacity(256);
        while !self.server.stopping.load(Ordering::Acquire) {
            if let Err(error) = self.poll.poll(&mut events, (!self.timed.is_empty()).then_some(WAIT_CHECK_INTERVAL)) {
                assert!(error.kind() == ErrorKind::Interrupted, "epoll fails for no other reason: {error}");
                continue;
            }
            // Events come first, so that a link which the new primary has closed gets no further batch.
            let ready =
                events.iter().filter(|event| event.token() != WAKE).map(|event| ClientId(event.token().0 as u64));
            for client in ready.chain(std::mem::take(&mut self.timed)) {
                self.serve(client);
            }
            while let Ok(order) = self.ordered.try_recv() {
                match order {
                    Order::Run(batch) => self.begin(batch),
                    Order::Forget(client) => drop(self.clients.remove(&client)),
                }
            }
            if self.server.relay.is_stopping.load(Ordering::Relaxed) {
                self.drain_clients();
            }
            self.server.relay.clients.store(self.clients.len(), Ordering::Relaxed);
        }
    }

    /// One round of the drain. Network threads close the clients, together with a reply.
    fn drain_clients(&mut self) {
        let now = self.server.mono();
        let drain = self.drain.get_or_insert_with(|| Drain::new(now));
        self.clients.retain(|_, client| client.may_go_on(now));
        if self.clients.is_empty() {
            return;
        }
        // Each of them has a request on its way, to the new primary or to this server.
        drain.on_client(Unanswered::PassedOn);
        let recalls = drain.end_round(now);
        if recalls {
            for (_, link) in self.clients.values_mut().filter_map(|client| client.link.as_mut()) {
                link.end_writing();
            }
        }
    }

    fn begin(&mut self, batch: Box<Batch>) {
        let id = batch.client.id;
        let now = self.server.mono();
        let client = self.clients.entry(id).or_insert_with(|| {
            self.server.relay.total.fetch_add(1, Ordering::Relaxed);
            Relayed { link: None, batch: None, flow: Flow::default(), active_at: now }
        });
        let stage = if batch.may_write { Stage::Held } else { Stage::Unconnected };
        client.batch = Some((batch, stage));
        client.active_at = now;
        self.serve(id);
    }

    /// Continues a client's batch, and sends the replies to its thread.
    fn serve(&mut self, id: ClientId) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let mut replies = Vec::new();
        let outcome = client.advance(&self.server, &self.poll, &mut replies);
        if outcome.is_err() {
            client.link = None;
        }
        let Some((batch, stage)) = &client.batch else { return };
        let phase = self.drain.as_ref().map_or(DrainPhase::Running, Drain::phase);
        let end = match outcome {
            Ok(is_done) => is_done.then_some(BatchEnd::Answered(phase)),
            Err(error) => {
                let lost = client.flow.on_lost();
                if lost.is_some() || batch.needs_watch {
                    Some(BatchEnd::Broken)
                } else {
                    note_refusal(&self.server, &error);
                    Some(BatchEnd::Refused)
                }
            }
        };
        if end.is_some() || !replies.is_empty() {
            reply(&self.server, batch, replies, end);
        }
        if end.is_some() {
            client.batch = None;
            client.flow = Flow::default();
            client.active_at = self.server.mono();
        } else if *stage != Stage::Sent {
            self.timed.insert(id);
        }
    }
}

impl Relayed {
    /// Whether a further reply can be expected, behind which the client can be closed.
    fn may_go_on(&self, now: Mono) -> bool {
        let watches = self.link.as_ref().is_some_and(|(_, link)| link.watches());
        self.batch.is_some() || watches || now.since(self.active_at) < IDLE_AT_END
    }

    /// Continues as far as possible, and appends the client's replies. Returns whether the batch is done. After an error
    /// the link is useless.
    fn advance(&mut self, server: &Server, poll: &Poll, replies: &mut Vec<u8>) -> io::Result<bool> {
        let Some((batch, stage)) = &mut self.batch else {
            // Only the end of an idle link is of interest.
            return self.link.as_mut().map_or(Ok(false), |(_, link)| link.advance(replies).map(|_| false));
        };
        if *stage == Stage::Held {
            if server.lease.is_being_replaced(server.mono()) {
                return Ok(false);
            }
            *stage = Stage::Unconnected;
        }
        let timing = Timing { now: server.mono(), read_at: self.active_at, wait_limit: ACCEPT_TIMEOUT };
        let next_try = self.flow.back_off(timing);
        let is_late = next_try.is_none();
        if *stage == Stage::Unconnected {
            let address = server.control.relay_address();
            // This server may follow another primary by now, and the link may have ended with its last reply.
            self.link.take_if(|(old, link)| {
                address.is_some_and(|address| address != *old)
                    || !link.settings().can_change_to(&batch.settings)
                    || link.advance(replies).is_err()
            });
            if batch.needs_watch && !self.link.as_ref().is_some_and(|(_, link)| link.watches()) {
                return Err(ErrorKind::ConnectionAborted.into());
            }
            if let (None, Some(address)) = (&self.link, address) {
                self.link = Some((address, connect(server, poll, address, batch)?));
            }
        }
        let Some((_, link)) = &mut self.link else {
            return if is_late { Err(io::Error::other("this server has no link to it")) } else { Ok(false) };
        };
        loop {
            *stage = match *stage {
                Stage::Held | Stage::Unconnected => {
                    link.prepare(&batch.settings);
                    Stage::Preparing
                }
                Stage::Preparing => match link.advance(replies)? {
                    Progress::Waiting if is_late => return Err(ErrorKind::TimedOut.into()),
                    Progress::Waiting => return Ok(false),
                    Progress::Answered { .. } => {
                        // A recall ends the whole link, so a command that blocks gets as much time as any other.
                        let is_blocking = false;
                        self.flow.on_sent(timing.now, Sent::WITHOUT_RECEIPTS, batch.replies.len() as u64, is_blocking);
                        link.send(batch);
                        Stage::Sent
                    }
                },
                Stage::Sent => match link.advance(replies) {
                    Ok(Progress::Waiting) => return Ok(false),
                    Ok(Progress::Answered { offset: Some(offset) }) => Stage::CatchingUp(offset),
                    Ok(Progress::Answered { offset: None }) => return Ok(true),
                    Err(error) => return Err(error),
                },
                Stage::CatchingUp(offset) => return Ok(is_late || server.replog.end() >= offset),
            };
        }
    }
}

/// Begins to connect to the new primary, with the encryption of replication.
fn connect(server: &Server, poll: &Poll, address: SocketAddr, batch: &Batch) -> io::Result<Link> {
    let config = server.config.load_full();
    let stream = dial::begin_to_connect(address, config.network.source_address.as_ref())?;
    let socket = server.outgoing(stream, config.tls.replication)?;
    let wire = crate::os::link::Link::new(socket, false, poll.registry(), Token(batch.client.id.0 as usize))?;
    Ok(Link::new(wire, &config, batch.settings.is_replication_user))
}

fn note_refusal(server: &Server, why: &io::Error) {
    if server.relay.refused.fetch_add(1, Ordering::Relaxed) == 0 {
        log::warning(&format!(
            "Can't relay a client to the new primary: {why}. Such clients get READONLY errors until they connect to it. \
             The relay logs in with masteruser and masterauth, or with requirepass"
        ));
    }
}
