//! Clients that are blocked on keys. They wait in the queues of their keys, and are served in order of arrival by the
//! thread that makes a key ready.
//!
//! That thread runs the blocked request again for its client, under the locks of its own command. The request may need
//! other slots too. Then it runs right afterwards under its own locks, and so do the requests behind it. Another client
//! may have been faster by then, and the request waits on. A key that is gone or has the wrong type serves only requests
//! that must report this (`wakes_on_loss`).
//!
//! `Waiter::claim` decides once whether a request is served, times out or is unblocked.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use quorate_acl::{Denied, Reason, User};
use quorate_commands::{Args, Block, CommandError, Flags, Group, Origin, Timeout, TimeoutReply};
use quorate_keyspace::{Db, Exclusive, Holder, KeyView, Scope, SlotSet, Ticket};
use quorate_resp::{Protocol, ReplyWriter};
use quorate_stdx::UnixMs;
use quorate_values::ValueRef;

use crate::data::clients::client::{Blocked, Client, ClientId, Session};
use crate::data::clients::mail::Mail;
use crate::data::clients::output_limit;
use crate::data::published::Role;
use crate::data::request::call::{Access, End, Job, Local, log_effects, log_notices, run_data};
use crate::data::request::guard;
use crate::data::request::table::{Command, Runner};
use crate::data::state::Data;
use crate::data::stats::slot_load::Load;
use crate::data::stats::slowlog;
use crate::data::txn::{self, intents};
use crate::os::ticks::nanos;

pub struct Waiter {
    /// Its place in the queues.
    pub ticket: Ticket,
    pub client: ClientId,
    /// Index of the client's network thread.
    pub worker: usize,
    db: Db,
    protocol: Protocol,
    /// Most bytes of its reply.
    limit: usize,
    command: &'static Command,
    words: Vec<Vec<u8>>,
    slots: SlotSet,
    /// The client uses TLS, so that redirections name TLS ports.
    is_encrypted: bool,
    timeout: Timeout,
    /// The reply when the timeout has passed.
    on_timeout: TimeoutReply,
    /// It replies with an error when one of its keys is removed or changes its type.
    wakes_on_loss: bool,
    /// It may be served without a change of its keys, so the upkeep thread runs it again in each round.
    polls: bool,
    over: AtomicBool,
    /// The client's address and name, for the slow log.
    whose: (String, Vec<u8>),
    /// Set if the client tracks the keys that it reads (CLIENT TRACKING).
    holder: Option<Holder>,
    /// The user whose rules apply when the request runs again; `None` for connections of the server itself.
    user: Mutex<Option<Arc<User>>>,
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

    /// The reply when the timeout has passed.
    pub fn vain_reply(&self) -> Vec<u8> {
        let mut reply = Vec::new();
        let mut writer = ReplyWriter::new(&mut reply, self.protocol);
        match self.on_timeout {
            TimeoutReply::Null => writer.null(),
            TimeoutReply::NullArray => writer.null_array(),
        }
        reply
    }

    /// Whether to run the request again because of `key`.
    fn is_served_by(&self, view: &KeyView<'_>, key: &[u8]) -> bool {
        self.wakes_on_loss
            || matches!(
                (self.command.spec.group, view.peek(self.db, key).map(|entry| entry.value())),
                (Group::List, Some(ValueRef::List(_)))
                    | (Group::SortedSet, Some(ValueRef::ZSet(_)))
                    | (Group::Stream, Some(ValueRef::Stream(_)))
            )
    }
}

/// A request that needs more slots than were locked, and the key that may serve it.
pub struct Late {
    ticket: Ticket,
    /// `None` for a request with `polls`.
    key: Option<(Db, Box<[u8]>)>,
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
        self.polling.load(Ordering::Relaxed) > 0
    }

    /// The requests with `polls` in order of arrival, for [`serve_later`].
    pub fn polling(&self) -> Vec<Late> {
        let late = |waiter: &Arc<Waiter>| waiter.polls.then_some(Late { ticket: waiter.ticket, key: None });
        let mut polling: Vec<Late> = self.all.lock().by_ticket.values().filter_map(late).collect();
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

    pub fn len(&self) -> usize {
        self.all.lock().by_ticket.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Ends the wait of `client` early (CLIENT UNBLOCK): with `error`, a whole reply, or else as if its timeout had
    /// passed. Returns whether it was blocked on keys.
    pub fn unblock(&self, data: &Data, client: ClientId, error: Option<&[u8]>) -> bool {
        loop {
            let waiter = self.all.lock().of_client(client).cloned();
            let Some(waiter) = waiter else { return false };
            if waiter.claim() {
                self.remove(waiter.ticket);
                let reply = error.map_or_else(|| waiter.vain_reply(), <[u8]>::to_vec);
                data.mail(waiter.worker, Mail::Served { client, ticket: waiter.ticket, reply });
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
    let waiter = Arc::new(Waiter {
        ticket,
        client: client.id,
        worker: client.worker,
        db: session.db,
        protocol: session.protocol,
        limit: output_limit::most_pending(&data.published(), session),
        command,
        words: block.again.clone().unwrap_or_else(|| args.words().iter().map(|word| word.to_vec()).collect()),
        slots,
        is_encrypted: session.socket.is_encrypted(),
        timeout: block.timeout,
        on_timeout: block.reply,
        wakes_on_loss: block.wakes_on_loss,
        polls: block.polls,
        over: AtomicBool::new(false),
        whose: (session.peer.remote(), session.name.clone()),
        holder: session.tracking.as_ref().filter(|tracking| tracking.remembers()).map(|_| Holder(client.id.0)),
        user: Mutex::new(session.user.clone()),
    });
    data.waiters.all.lock().insert(waiter);
    if block.wakes_on_loss {
        data.waiters.minding_loss.fetch_add(1, Ordering::Relaxed);
    }
    if block.polls {
        data.waiters.polling.fetch_add(1, Ordering::Relaxed);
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

/// Serves the clients that wait for keys which the current command has made ready. Returns the requests that need other
/// slots too, for [`serve_later`].
#[inline]
pub fn serve(data: &Arc<Data>, local: &mut Local, view: &mut KeyView<'_>) -> Vec<Late> {
    let ready = view.take_ready();
    if ready.is_empty() { Vec::new() } else { serve_ready(data, local, view, ready) }
}

#[cold]
fn serve_ready(
    data: &Arc<Data>,
    local: &mut Local,
    view: &mut KeyView<'_>,
    mut ready: smallvec::SmallVec<[(Db, Box<[u8]>); 1]>,
) -> Vec<Late> {
    let mut later = Vec::new();
    // Serving a request may make another key ready (BLMOVE), so repeat this until there is none.
    while !ready.is_empty() {
        for (db, key) in std::mem::take(&mut ready) {
            // Remove the key now if it has expired meanwhile, and not at the next access.
            view.settle(db, &key);
            if view.has_notices() {
                log_notices(data, view, local);
            }
            later.extend(serve_queue(data, local, view, (db, key), None));
        }
        ready = view.take_ready();
    }
    later
}

/// Serves the requests in the queue of a key, from the one behind `after` on. Stops at the first one that needs other slots
/// too, and returns it.
fn serve_queue(
    data: &Arc<Data>,
    local: &mut Local,
    view: &mut KeyView<'_>,
    (db, key): (Db, Box<[u8]>),
    mut after: Option<Ticket>,
) -> Option<Late> {
    loop {
        let ticket = view.next_waiter(db, &key, after)?;
        after = Some(ticket);
        // The key is gone, so that the clients behind get nothing. But some may have to report the loss.
        if view.peek(db, &key).is_none() && !data.waiters.anybody_minds_loss() {
            return None;
        }
        match data.waiters.get(ticket) {
            None => {
                view.forget(db, &key, ticket);
                if ticket.0 & txn::REMOTE_TICKET != 0 {
                    data.txn.send(data, txn::Event::Ready(ticket));
                }
            }
            Some(waiter) if !waiter.is_served_by(view, &key) => {}
            Some(waiter) if view.covers(&waiter.slots) => try_serve(data, local, view, &waiter, &key),
            Some(_) => return Some(Late { ticket, key: Some((db, key)) }),
        }
    }
}

/// Serves the clients that wait for keys which a transaction, a script or SWAPDB has made ready. Its effects must be in
/// the replication log already.
#[cold]
pub fn serve_noted(data: &Arc<Data>, local: &mut Local, exclusive: &mut Exclusive<'_>, scope: &Scope) {
    // Time stood still during all of it, however long it took. A blocked client must not get a key that has expired
    // since.
    let scope = Scope { now: data.now().unix, rng: scope.rng.clone(), acting: scope.acting.clone(), ..*scope };
    let mut view = exclusive.view(&scope);
    for (db, key) in std::mem::take(&mut local.ready) {
        view.signal(db, &key);
    }
    let later = serve(data, local, &mut view);
    debug_assert!(later.is_empty(), "a view of everything covers every waiter's slots");
    local.effects.clear();
}

/// Serves requests that need other slots than were locked before.
#[cold]
pub fn serve_later(data: &Arc<Data>, local: &mut Local, mut access: Access<'_, '_>, scope: &Scope, later: Vec<Late>) {
    let mut queue: std::collections::VecDeque<Late> = later.into();
    while let Some(Late { ticket, key }) = queue.pop_front() {
        let (waiter, name) = (data.waiters.get(ticket), key.as_ref().map(|(_, name)| &**name));
        // The request may have ended meanwhile, but those behind it still wait for the key.
        let slots = waiter.as_ref().map_or_else(|| SlotSet::of_keys(name.into_iter()), |waiter| waiter.slots.clone());
        let mut view = access.view(slots, scope);
        if let Some(waiter) = waiter {
            // A request with `polls` has `wakes_on_loss`, so any key serves it.
            try_serve(data, local, &mut view, &waiter, name.unwrap_or_default());
        }
        queue.extend(key.and_then(|key| serve_queue(data, local, &mut view, key, Some(ticket))));
        queue.extend(serve(data, local, &mut view));
    }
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
            let (client, ticket, worker) = (waiter.client, waiter.ticket, waiter.worker);
            let mail = match relays {
                true => Mail::Again(waiter),
                false => Mail::Served { client, ticket, reply: UNBLOCKED.to_vec() },
            };
            data.mail(worker, mail);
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
            let (client, ticket) = (waiter.client, waiter.ticket);
            data.mail(waiter.worker, Mail::Served { client, ticket, reply });
        }
    }
}

/// Refuses a blocked request, because its user may no longer run it.
#[cold]
fn turn_away(data: &Data, local: &Local, waiter: &Waiter, user: &Arc<User>, denied: Denied) {
    let (reason, object) = match denied {
        Denied::Command => (Reason::Command, waiter.command.full_name.as_bytes()),
        Denied::Key(index) => (Reason::Key, &*waiter.words[index]),
        Denied::Channel(index) => (Reason::Channel, &*waiter.words[index]),
    };
    // The client's own thread adds the entry to ACL LOG, because it knows the client.
    let (client, object, of) = (waiter.client, object.into(), Arc::clone(user));
    data.mail(waiter.worker, Mail::Denied { client, reason, object, user: of });
    let sentence = guard::sentence(denied, user.name(), &waiter.command.full_name, None);
    let (text, mut reply) = ([b"NOPERM ", &*sentence].concat(), Vec::new());
    local.stats.error(&text);
    ReplyWriter::new(&mut reply, waiter.protocol).error(&text);
    data.waiters.remove(waiter.ticket);
    data.mail(waiter.worker, Mail::Served { client: waiter.client, ticket: waiter.ticket, reply });
}

/// Runs a blocked request again because of `key`. If that serves it, sends the reply to its client.
fn try_serve(data: &Arc<Data>, local: &mut Local, view: &mut KeyView<'_>, waiter: &Arc<Waiter>, key: &[u8]) {
    let Runner::Data(run) = waiter.command.runner else { unreachable!("only data commands wait for keys") };
    if intents::are_locked(data, &local.published, || waiter.slots.clone()) {
        return intents::serve_later(data, waiter.db, key, waiter.slots.clone());
    }
    if !waiter.is_served_by(view, key) || !waiter.claim() {
        return;
    }
    let words: Vec<&[u8]> = waiter.words.iter().map(Vec::as_slice).collect();
    let args = Args::new(&words);
    let user = waiter.user.lock().clone();
    if let Some(user) = user
        && let Err(denied) = guard::check(&user, waiter.command, args)
    {
        return turn_away(data, local, waiter, &user, denied);
    }
    let Waiter { command, db, protocol, limit, .. } = **waiter;
    let job = Job { spec: command.spec, run, args, db, protocol, origin: Origin::Client, limit };
    let (mut reply, began) = (Vec::new(), Instant::now());
    // The changes of this request are not those of the client whose command made the key ready.
    let acting = view.scope().acting.replace(0);
    let by_slot = std::mem::replace(&mut local.by_slot, data.is_clustered);
    let end = run_data(view, local, &job, &mut reply);
    local.by_slot = by_slot;
    view.scope().acting.set(acting);
    if let Some(holder) = waiter.holder.filter(|_| waiter.command.spec.flags.has(Flags::READONLY)) {
        waiter.command.spec.keys_of(args).for_each(|key| view.remember(key, holder));
    }
    // Even a request that waits on may have changed something (a consumer of a group).
    log_effects(data, view, local, waiter.db, args, None);
    if let End::Blocks(_) = end {
        // It could not be served now, and keeps its place in the queue.
        waiter.over.store(false, Ordering::Release);
        return;
    }
    slowlog::note_served(data, local, (waiter.command, args), nanos(began.elapsed()), &waiter.whose);
    if local.published.measures_load {
        // The request has counted when it blocked.
        let load = Load { nanos: nanos(began.elapsed()), bytes_in: 0, bytes_out: reply.len() as u64 };
        local.published.note_load(waiter.command.spec, args, load);
    }
    if let End::Failed = end {
        local.stats.failed_at_last(waiter.command);
    }
    data.waiters.remove(waiter.ticket);
    let (client, ticket) = (waiter.client, waiter.ticket);
    data.mail(
        waiter.worker,
        if reply.len() > limit { Mail::Cut(client) } else { Mail::Served { client, ticket, reply } },
    );
}
