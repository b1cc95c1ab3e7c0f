//! The requests that are blocked on keys, and the ways in which they end without being served. `request/blocked.rs` serves them.
//!
//! `Waiter::claim` decides once whether a request is served, times out or is unblocked.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use quorate_acl::User;
use quorate_commands::{Args, Block, CommandError, Group, Timeout};
use quorate_gateway::{TimeLeft, WriteRight};
use quorate_keyspace::{Db, Holder, KeyView, SlotSet, Ticket};
use quorate_resp::{Protocol, ReplyWriter};
use quorate_stdx::UnixMs;
use quorate_values::ValueRef;

use crate::data::clients::client::{Blocked, Client, ClientId, Session};
use crate::data::clients::output_limit;
use crate::data::mailbox::ThreadMessage;
use crate::data::published::Role;
use crate::data::state::Data;
use crate::data::stats::slowlog::Sender;
use crate::data::table::Command;

pub struct Waiter {
    /// Its place in the queues.
    pub ticket: Ticket,
    pub client: ClientId,
    /// Index of the client's network thread.
    pub worker: usize,
    pub(super) db: Db,
    pub(super) protocol: Protocol,
    /// Most bytes of its reply.
    pub(super) limit: usize,
    pub(super) command: &'static Command,
    pub(super) words: Vec<Vec<u8>>,
    pub(super) slots: SlotSet,
    /// The client uses TLS, so that redirections name TLS ports.
    is_encrypted: bool,
    timeout: Timeout,
    /// It replies with an error when one of its keys is removed or changes its type.
    wakes_on_loss: bool,
    /// It may be served without a change of its keys, so the upkeep thread runs it again in each round.
    polls: bool,
    pub(super) over: AtomicBool,
    /// For the slow log.
    pub(super) sender: Sender,
    /// Set if the client tracks the keys that it reads (CLIENT TRACKING).
    pub(super) holder: Option<Holder>,
    /// The user whose rules apply when the request runs again; `None` for connections of the server itself.
    pub(super) user: Mutex<Option<Arc<User>>>,
    pub(super) write_right: Option<WriteRight>,
}

impl Waiter {
    /// Takes the right to answer. Only the first caller gets true.
    pub fn claim(&self) -> bool {
        !self.over.swap(true, Ordering::AcqRel)
    }

    /// The request in RESP, with the time that is left until its timeout.
    pub fn request(&self, now: UnixMs) -> Vec<u8> {
        let mut words = self.words.clone();
        self.timeout.shorten(&mut words, now);
        let mut request = Vec::new();
        quorate_resp::encode_request(&mut request, &words);
        request
    }

    /// `None` if it waits forever.
    pub fn time_left(&self, now: UnixMs) -> Option<TimeLeft> {
        let Timeout { until, index, is_in_seconds } = self.timeout;
        Some(TimeLeft { millis: until?.0 - now.0, word: index as u32, is_in_seconds })
    }

    /// The reply when the timeout has passed.
    pub fn timeout_reply(&self) -> Vec<u8> {
        let mut reply = Vec::new();
        ReplyWriter::new(&mut reply, self.protocol).null_array();
        reply
    }

    /// Whether to run the request again because of `key`.
    pub(super) fn is_served_by(&self, view: &KeyView<'_>, key: &[u8]) -> bool {
        if self.wakes_on_loss {
            return true;
        }
        let Some(entry) = view.peek(self.db, key) else { return false };
        match entry.value() {
            ValueRef::List(_) => self.command.spec.group == Group::List,
            ValueRef::ZSet(_) => self.command.spec.group == Group::SortedSet,
            ValueRef::Stream(_) => self.command.spec.group == Group::Stream,
            _ => false,
        }
    }
}

/// A request that needs more slots than were locked, and the key that may serve it.
pub struct Late {
    pub(super) ticket: Ticket,
    /// `None` for a request with `polls`.
    pub(super) key: Option<(Db, Box<[u8]>)>,
}

/// The blocked requests.
#[derive(Default)]
struct Table {
    by_ticket: HashMap<Ticket, Arc<Waiter>>,
    /// The latest request of each client. Its earlier ones have been answered.
    latest: HashMap<ClientId, Ticket>,
}

impl Table {
    fn insert(&mut self, waiter: Arc<Waiter>) {
        self.latest.insert(waiter.client, waiter.ticket);
        self.by_ticket.insert(waiter.ticket, waiter);
    }

    fn remove(&mut self, ticket: Ticket) -> Option<Arc<Waiter>> {
        let removed = self.by_ticket.remove(&ticket)?;
        if self.latest.get(&removed.client) == Some(&ticket) {
            self.latest.remove(&removed.client);
        }
        Some(removed)
    }

    fn of_client(&self, client: ClientId) -> Option<&Arc<Waiter>> {
        self.by_ticket.get(self.latest.get(&client)?)
    }
}

#[derive(Default)]
pub struct Waiters {
    next: AtomicU64,
    all: Mutex<Table>,
    /// Number of requests with `wakes_on_loss`.
    minding_loss: AtomicUsize,
    /// Requests on several shards wait for keys of this node. They may have `wakes_on_loss`.
    pub has_remote: AtomicBool,
    /// Number of requests with `polls`.
    polling: AtomicUsize,
}

impl Waiters {
    pub fn get(&self, ticket: Ticket) -> Option<Arc<Waiter>> {
        self.all.lock().by_ticket.get(&ticket).cloned()
    }

    /// Whether the request is being run again or has been answered. Its client's own thread may still take it for a
    /// waiting one.
    pub fn is_being_served(&self, ticket: Ticket) -> bool {
        self.all.lock().by_ticket.get(&ticket).is_none_or(|waiter| waiter.over.load(Ordering::Acquire))
    }

    pub fn remove(&self, ticket: Ticket) {
        let Some(removed) = self.all.lock().remove(ticket) else { return };
        if removed.wakes_on_loss {
            self.minding_loss.fetch_sub(1, Ordering::Relaxed);
        }
        if removed.polls {
            self.polling.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Whether any request has `polls`.
    pub fn anybody_polls(&self) -> bool {
        self.polling.load(Ordering::SeqCst) > 0
    }

    /// The requests with `polls` in order of arrival, for `request/blocked.rs`.
    pub fn polling(&self) -> Vec<Late> {
        let mut polling = Vec::new();
        for waiter in self.all.lock().by_ticket.values() {
            if waiter.polls {
                polling.push(Late { ticket: waiter.ticket, key: None });
            }
        }
        polling.sort_unstable_by_key(|late| late.ticket.0);
        polling
    }

    /// Whether any request may have `wakes_on_loss`.
    pub fn anybody_minds_loss(&self) -> bool {
        self.minding_loss.load(Ordering::Relaxed) > 0 || self.has_remote.load(Ordering::Relaxed)
    }

    /// Number of keys whose loss ends a request (`total_blocking_keys_on_nokey`).
    pub fn keys_not_to_lose(&self) -> usize {
        if !self.anybody_minds_loss() {
            return 0;
        }
        let mut keys = BTreeSet::new();
        for waiter in self.all.lock().by_ticket.values().filter(|waiter| waiter.wakes_on_loss) {
            let words: Vec<&[u8]> = waiter.words.iter().map(Vec::as_slice).collect();
            keys.extend(waiter.command.spec.keys_of(Args::new(&words)).map(|key| (waiter.db, key.to_vec())));
        }
        keys.len()
    }

    /// Changes the user whose rules apply when the requests of `client` run again.
    pub fn set_user(&self, client: ClientId, user: Option<&Arc<User>>) {
        if let Some(waiter) = self.all.lock().of_client(client) {
            *waiter.user.lock() = user.cloned();
        }
    }

    /// Ends the wait of `client` early (CLIENT UNBLOCK): with `error`, a whole reply, or else as if its timeout had
    /// passed. Returns whether it was blocked on keys.
    pub fn unblock(&self, data: &Data, client: ClientId, error: Option<&[u8]>) -> bool {
        loop {
            let waiter = self.all.lock().of_client(client).cloned();
            let Some(waiter) = waiter else { return false };
            if waiter.claim() {
                self.remove(waiter.ticket);
                let reply = match error {
                    Some(error) => error.to_vec(),
                    None => waiter.timeout_reply(),
                };
                data.send_to_worker(waiter.worker, ThreadMessage::Served { client, ticket: waiter.ticket, reply });
                return true;
            }
            // Another thread is serving the request, or about to find that it can't. That thread needs nothing that
            // this one holds.
            std::thread::yield_now();
        }
    }
}

/// Blocks a client on the keys of `block`. The locks under which its command found nothing are still held.
#[cold]
pub fn begin(
    data: &Data,
    client: &Client,
    session: &mut Session,
    command: &'static Command,
    args: Args<'_>,
    block: &Block,
    view: &mut KeyView<'_>,
) {
    let ticket = Ticket(data.waiters.next.fetch_add(1, Ordering::Relaxed));
    let slots = SlotSet::of_keys(command.spec.keys_of(args));
    let words = match &block.again {
        Some(words) => words.clone(),
        None => args.words().iter().map(|word| word.to_vec()).collect(),
    };
    let tracks_reads = session.tracking.as_ref().is_some_and(|tracking| tracking.remembers_reads());
    let waiter = Arc::new(Waiter {
        ticket,
        client: client.id,
        worker: client.worker,
        db: session.db,
        protocol: session.protocol,
        limit: output_limit::most_pending(&data.published(), session),
        command,
        words,
        slots,
        is_encrypted: session.socket.is_encrypted(),
        timeout: block.timeout,
        wakes_on_loss: block.wakes_on_loss,
        polls: block.polls,
        over: AtomicBool::new(false),
        sender: Sender { address: session.peer.remote(), name: session.name.clone() },
        holder: tracks_reads.then_some(Holder(client.id.0)),
        user: Mutex::new(session.user.clone()),
        write_right: session.write_right().cloned(),
    });
    data.waiters.all.lock().insert(waiter);
    if block.wakes_on_loss {
        data.waiters.minding_loss.fetch_add(1, Ordering::Relaxed);
    }
    if block.polls {
        // With SeqCst on both sides, the upkeep thread sees this request, or this thread sees that it is idle.
        data.waiters.polling.fetch_add(1, Ordering::SeqCst);
        if data.idle.is_idle() {
            data.wake_upkeep();
        }
    }
    for key in &block.keys {
        view.wait(session.db, key, ticket);
    }
    session.blocked = Some(Blocked::OnKeys {
        ticket,
        until: block.timeout.until.map(|at| at.0),
        slots: SlotSet::of_keys(block.keys.iter().map(|key| &**key)),
        keys: block.keys.iter().map(|key| (session.db, key.clone())).collect(),
    });
}

/// The reply to blocked clients when the server's role changes.
pub const UNBLOCKED: &[u8] =
    b"-UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)\r\n";

/// Unblocks all clients, because the role has changed. After a handover, their requests go on at the new primary.
pub fn release_all(data: &Data) {
    let relays = matches!(&data.published().role, Role::Replica(replica) if replica.relays_until.is_some());
    let waiters: Vec<_> = data.waiters.all.lock().by_ticket.values().cloned().collect();
    for waiter in waiters {
        if waiter.claim() {
            let client = waiter.client;
            let ticket = waiter.ticket;
            let worker = waiter.worker;
            let message = if relays {
                ThreadMessage::Again(waiter)
            } else {
                ThreadMessage::Served { client, ticket, reply: UNBLOCKED.to_vec() }
            };
            data.send_to_worker(worker, message);
        }
    }
}

/// Unblocks the clients that wait for keys which another node serves now. `elsewhere` makes the error for a set of
/// slots; its second argument is true for clients that use TLS.
pub fn redirect(data: &Data, elsewhere: impl Fn(&SlotSet, bool) -> Option<CommandError>) {
    let waiters: Vec<_> = data.waiters.all.lock().by_ticket.values().cloned().collect();
    for waiter in waiters {
        let Some(error) = elsewhere(&waiter.slots, waiter.is_encrypted) else { continue };
        if waiter.claim() {
            let mut reply = Vec::new();
            ReplyWriter::new(&mut reply, waiter.protocol).error(&error.wire());
            let client = waiter.client;
            let ticket = waiter.ticket;
            data.send_to_worker(waiter.worker, ThreadMessage::Served { client, ticket, reply });
        }
    }
}
