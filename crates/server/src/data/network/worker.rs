//! A network thread: an epoll loop that owns its connections and runs their commands.
//!
//! Each turn of the loop has three parts, always in this order:
//!
//! 1. read from the clients, run their commands, collect the replies;
//! 2. hand the replication log to the append-only file, if there is one, and to the replicas' sockets;
//! 3. write the replies to the clients.
//!
//! So a write is on its way to the replicas before its client gets the reply. It also survives a `kill -9`, unless an fsync has delayed
//! the write to the append-only file (`persist/aof.rs`). The file comes first, so that after a crash no replica needs a snapshot.
//! If replies wait for both the disk and the replicas, step 2 may be left to a later turn (`replication/group_commit.rs`).

mod aside;
mod deadline;
mod denied;
mod durable;
mod follow;
mod gauges;
pub(crate) mod inbox;
mod intake;
mod lent;
mod line;
mod listeners;
mod notices;
mod output;
mod pace;
mod plain;
mod publishers;
mod relayed;
mod requests;
mod reserved;
mod ring;
mod share;
mod spanned;
mod sparing;
mod sweep;
mod tracked;
mod weigh;
mod woken;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mio::{Events as MioEvents, Poll, Token, Waker};
use quorate_keyspace::{SlotSet, Ticket};
use quorate_stdx::Mono;

use crate::data::clients::client::{Blocked, Client, ClientId, Kind, Peer, PeerSide, Session, Socket};
use crate::data::clients::output_limit;
use crate::data::clients::permit::ConnectionPermit;
use crate::data::mailbox::{Mailbox, ThreadMessage};
use crate::data::network::listen::FIRST_LISTENER;
use crate::data::network::thread::Thread;
use crate::data::push::tracking;
use crate::data::replication::appender::BUFFERED;
use crate::data::request::ahead::{Ahead, GROUP_REQUESTS};
use crate::data::request::dispatch;
use crate::data::request::route;
use crate::data::state::Data;
use crate::data::stats::Rate;
use crate::data::waiters;
use crate::os::log;

use deadline::Timeout;
use inbox::Readable;
use ring::Ring;

/// Token of the mailbox's waker. The token of a client is its ID.
const MESSAGE: Token = Token(usize::MAX);
/// Bytes to read from a socket at once.
const READ_BYTES: usize = 64 << 10;
/// The same for a client that sends long requests. One that fits needs no second read, and no buffer of its own.
const LONG_READ_BYTES: usize = 4 * READ_BYTES;
/// Interval between two sweeps over the thread's clients.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// The same on a thread that is almost idle.
const QUIET_SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// A thread with at most this many commands since the last sweep is almost idle: each replica reports once a second.
const QUIET_COMMANDS: i64 = 2;

/// Milliseconds after which to look again at a client that has timed out while another thread was serving it.
const TIMEOUT_RETRY_MS: i64 = 5;

/// A network thread with the state of its loop.
pub struct Worker {
    pub(crate) thread: Thread,
    ring: Option<Ring>,
    /// Clients whose sockets the ring will read together. No command runs while there are any, so their sessions stay as
    /// they were.
    read_batch: Vec<Readable>,
    /// Clients with output to write at the end of the turn.
    clients_to_write: Vec<Arc<Client>>,
    /// Clients whose replies wait for an fsync or for replicas.
    held_clients: Vec<Arc<Client>>,
    share: share::Share,
    unfinished: share::Unfinished,
    woken: woken::Woken,
    line: line::Line,
    /// Unsent replies above which a client's requests wait, in bytes.
    pause_bytes: usize,
    /// Messages for other nodes of the cluster that wait for replicas, turn by turn.
    held_messages: durable::HeldMessages,
    /// The last turn has left writes for the next group, which is due after this time.
    group_delay: Option<Duration>,
    /// Clients whose invalidation messages have come before the reply of their blocked request.
    clients_with_early_notes: Vec<ClientId>,
    /// When blocked clients time out, the earliest first.
    deadlines: BTreeSet<Timeout>,
    scratch_buffer: Box<[u8]>,
    /// Requests found ahead in the input of one client. It is taken out for each client, and a box is cheap to move.
    client_ahead: Option<Box<Ahead>>,
    /// The same for a group of clients.
    group_ahead: Option<Box<Ahead>>,
    swept_at: Mono,
    gauged_at: Mono,
    /// The last sweep found something to check again soon.
    needs_early_sweep: bool,
    /// Number of commands at the last sweep.
    commands_at_sweep: i64,
    /// Number of changes to keys at the last turn.
    changes_at_last_turn: i64,
    /// Commands, bytes read and bytes written per second.
    rates: [Rate; 3],
    /// Bytes to reserve for an incomplete request; 0 if none.
    bytes_to_reserve: usize,
    /// Bytes by which the thread's clients have grown since it last compared the sum of all with `maxmemory-clients`.
    grown_bytes: usize,
    /// The sweep after which evicting clients did not make enough room. The thread tries again after the next sweep.
    evicted_in_vain_at: Option<Mono>,
    buffers: weigh::Buffers,
}

impl Worker {
    /// Makes the poll and the mailbox of a thread. All threads must know the mailbox before the thread starts.
    pub fn prepare() -> std::io::Result<(Poll, Mailbox)> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), MESSAGE)?;
        Ok((poll, Mailbox::new(waker)))
    }

    /// `index` is the thread's place in `Data::workers`. `seed` is for its random numbers.
    pub fn new(data: Arc<Data>, index: usize, poll: Poll, seed: u64) -> Worker {
        let ring = if data.config.load().network.io_uring { open_ring(index) } else { None };
        let mut thread = Thread::new(data, index, poll, seed);
        thread.net.links.configure(&thread.data, index, thread.now.mono);
        Worker {
            ring,
            read_batch: Vec::with_capacity(GROUP_REQUESTS),
            clients_to_write: Vec::new(),
            held_clients: Vec::new(),
            share: share::Share::default(),
            unfinished: share::Unfinished::default(),
            woken: woken::Woken::default(),
            line: line::Line::default(),
            pause_bytes: pace::PAUSE_BYTES,
            held_messages: durable::HeldMessages::new(),
            group_delay: None,
            clients_with_early_notes: Vec::new(),
            deadlines: BTreeSet::new(),
            scratch_buffer: vec![0; LONG_READ_BYTES].into_boxed_slice(),
            client_ahead: None,
            group_ahead: None,
            swept_at: thread.now.mono,
            gauged_at: thread.now.mono,
            needs_early_sweep: false,
            commands_at_sweep: 0,
            changes_at_last_turn: 0,
            rates: Default::default(),
            bytes_to_reserve: 0,
            grown_bytes: 0,
            evicted_in_vain_at: None,
            buffers: weigh::Buffers::default(),
            thread,
        }
    }

    pub fn run(mut self) {
        let mut events = MioEvents::with_capacity(1024);
        while !self.thread.data.stopping.load(Ordering::Acquire) {
            let timeout = self.poll_timeout();
            self.thread.local.stats.idles.set(1);
            let Thread { data, net, .. } = &mut self.thread;
            let timeout = net.input_order.sleep_visibly(data, net.index, timeout);
            let polled = self.thread.net.poll.poll(&mut events, Some(timeout));
            self.thread.local.stats.idles.set(0);
            if let Err(error) = polled {
                assert!(error.kind() == ErrorKind::Interrupted, "epoll fails for no other reason: {error}");
                continue;
            }
            // The acceptor has not been woken for these, so they must not wait until this thread may become active.
            for event in &events {
                let is_listener = (FIRST_LISTENER..MESSAGE).contains(&event.token());
                if is_listener {
                    self.thread.data.drivers().accept(event.token());
                }
            }
            self.turn(&events);
        }
    }

    /// How long to wait for events: until the next deadline, but no longer than the interval between two sweeps.
    fn poll_timeout(&mut self) -> Duration {
        let has_unsent_log = self.thread.data.replicas.take_unsent();
        let has_input = self.unfinished.is_any_ready || self.thread.net.unfinished_primary.is_some();
        let is_awaited = self.thread.net.has_postponed_messages() || self.thread.net.input_order.needs_turn();
        if has_unsent_log || has_input || is_awaited {
            return Duration::ZERO;
        }
        let commands_since_sweep = self.thread.local.stats.processed.get() - self.commands_at_sweep;
        let is_quiet = !self.needs_early_sweep && commands_since_sweep <= QUIET_COMMANDS;
        let mut longest_wait = if is_quiet { QUIET_SWEEP_INTERVAL } else { SWEEP_INTERVAL };
        if let Some(delay) = self.group_delay.take() {
            longest_wait = delay;
        }
        if self.line.is_used {
            longest_wait = longest_wait.min(self.line.timeout());
        }
        if let Some(timeout) = self.woken.timeout() {
            longest_wait = longest_wait.min(timeout);
        }
        if self.thread.net.links.is_used {
            longest_wait = longest_wait.min(self.timeout_of_links());
        }
        let Some(first) = self.deadlines.first() else { return longest_wait };
        let millis_left = first.at - self.thread.data.now().unix.0;
        let until_deadline = Duration::from_millis(u64::try_from(millis_left).unwrap_or(0));
        longest_wait.min(until_deadline)
    }

    fn turn(&mut self, events: &MioEvents) {
        self.thread.enter();
        self.thread.local.stats.steps.add(1);
        self.thread.refresh();
        let began_at = self.thread.now.mono;
        if self.thread.net.links.is_used {
            self.note_stall();
        }
        let role_changes = self.thread.data.commit_point.role_changes();
        let unfinished_count = self.unfinished.clients.len();
        self.unfinished.grown_bytes = 0;
        self.woken.begin_turn();
        self.deliver_all_messages();
        // An acknowledgement on one of these sockets then releases its replies in this turn, and without a system call.
        let expects_commit = !self.held_clients.is_empty();
        if expects_commit {
            self.thread.net.mailbox(&self.thread.data).promise_to_look();
        }
        self.serve_sockets(events);
        if expects_commit {
            self.deliver_all_messages();
        }
        self.serve_deferred(unfinished_count);
        if let Some(client) = self.thread.net.unfinished_primary.take() {
            self.follow_primary(&client, PeerSide::Open);
        }
        if self.thread.net.links.is_used {
            self.run_links();
        }
        if self.line.is_used || self.thread.data.memory.room.is_short() {
            self.serve_line();
        }
        // A change of role here would make the outcome of all durable requests of this turn unknown.
        if !self.thread.data.commit_point.is_on() {
            self.thread.yield_and_refresh();
        }
        self.answer_timed_out();
        self.sweep();
        self.hand_log_on();
        let data = &self.thread.data;
        tracking::pass_on(data);
        let may_hold = data.disk.holds_replies_back() || self.may_await_replicas();
        self.put_off_early_notes();
        if may_hold {
            self.hold_replies(role_changes);
            let data = &self.thread.data;
            data.commit_point.on_turn(data.mono().since(began_at));
        }
        self.report_memory();
        self.write_all_replies();
        if self.thread.net.links.is_used {
            self.flush_links();
        }
        if self.grown_bytes > 0 {
            self.evict_clients();
        }
        self.report_memory();
        self.lower_allowance();
        if !self.unfinished.clients.is_empty() {
            self.note_ready_clients();
        }
        self.end_turn();
    }

    /// Goes on with the clients that earlier turns have left.
    #[inline(always)]
    fn serve_deferred(&mut self, unfinished_count: usize) {
        if unfinished_count > 0 {
            self.serve_unfinished(unfinished_count);
        }
        if !self.woken.is_empty() {
            self.give_waiting_replies();
        }
    }

    #[inline(always)]
    fn end_turn(&mut self) {
        let Thread { data, net, presence, .. } = &mut self.thread;
        net.input_order.end_turn(data, net.index, &net.links.gateway);
        presence.leave();
        let changes = self.thread.local.stats.dirty.get();
        if changes != self.changes_at_last_turn {
            self.changes_at_last_turn = changes;
            self.thread.data.on_change();
        }
    }

    /// Reads the sockets that the poll has reported, and runs their requests.
    #[inline(always)]
    fn serve_sockets(&mut self, events: &MioEvents) {
        for event in events {
            if event.token() >= FIRST_LISTENER {
                continue;
            }
            let id = ClientId(event.token().0 as u64);
            let Some(client) = self.thread.client(id) else {
                self.thread.net.links.on_event(event);
                continue;
            };
            if event.is_readable() || event.is_error() {
                let side = if event.is_read_closed() { PeerSide::Closed } else { PeerSide::Open };
                let may_join = self.prepare_to_join_batch(&client);
                if may_join {
                    self.join_batch(client, side);
                    continue;
                }
                self.receive_batch();
                self.receive(&client, side);
            }
            if event.is_writable() {
                self.on_writable(&client);
            }
        }
        self.receive_batch();
        self.run_arrivals();
    }

    /// Gives the log to the append-only file and the replicas, with all writes that the replies of this turn may show.
    #[inline]
    fn hand_log_on(&mut self) {
        let data = &self.thread.data;
        let end = if data.disk.follows_log() { self.store_and_send_log() } else { data.replicas.flush(&data.replog) };
        let Thread { presence, local, .. } = &mut self.thread;
        if local.appender.take_buffered() {
            for client in &self.clients_to_write {
                let mut session = presence.session(client);
                if session.last_write_end == BUFFERED {
                    session.last_write_end = end;
                }
            }
        }
    }

    /// Reports the memory of this turn. A client that has its reply must find it in INFO, whichever thread answers that.
    /// Also, the next sample would find it, and it would count twice if reported later.
    #[inline(always)]
    fn report_memory(&mut self) {
        self.weigh_links();
        self.thread.local.meter.tell_if_large(&self.thread.data.memory);
    }

    #[inline]
    fn deliver_all_messages(&mut self) {
        while let Some(message) = self.thread.net.take_message(&self.thread.data) {
            self.deliver_message(message);
        }
    }

    fn deliver_message(&mut self, message: ThreadMessage) {
        match message {
            ThreadMessage::Adopt { socket, peer, permit, refusal, is_plain } => {
                self.adopt_connection(socket, peer, permit, refusal, is_plain)
            }
            ThreadMessage::Link(client) => self.adopt_link(client),
            ThreadMessage::Resolved { link, found } => self.on_resolved(link, found),
            ThreadMessage::Drain(unfinished) => self.begin_drain(unfinished),
            ThreadMessage::AdoptOwn(socket) => self.adopt_own_connection(socket),
            ThreadMessage::Message { clients, message } => self.pass_message(&clients, &message),
            ThreadMessage::Maintenance(notice) => self.pass_notice(&notice),
            ThreadMessage::Stale(client) => self.on_stale(client),
            ThreadMessage::Redirected { client, keys } => {
                let data = Arc::clone(&self.thread.data);
                self.write_to(client, |session| {
                    session.durability.shows_data = true;
                    tracking::tell_redirected(&data, session, keys.as_deref());
                });
            }
            ThreadMessage::ShardChannelMoved { client, name } => self.end_shard_channel(client, &name),
            ThreadMessage::Monitored { client, line } => self.pass_monitor_line(client, &line),
            ThreadMessage::Output { client, bytes } => {
                self.write_to(client, |session| session.out.extend_from_slice(&bytes))
            }
            ThreadMessage::Follow { socket, peer, input, upstream } => {
                let Thread { data, net, now, .. } = &mut self.thread;
                let primary = net.register_primary(data, socket, peer, input, &upstream, *now);
                if let Some(client) = primary {
                    self.follow_primary(&client, PeerSide::Open);
                }
            }
            ThreadMessage::NoReplica { client, line } => self.refuse_replica(client, &line),
            ThreadMessage::Served { client, ticket, reply } => self.on_served(client, ticket, &reply),
            ThreadMessage::ServedLarge { client, ticket, reply } => self.on_large_reply(client, ticket, reply),
            ThreadMessage::Cut(client) => {
                let kept_len = 0;
                self.write_to(client, |session| output_limit::on_cut(session, kept_len));
            }
            ThreadMessage::Denied { client, reason, object, user } => self.note_denied(client, reason, &object, &user),
            ThreadMessage::Answer { client, reply } => self.take_answer(client, &reply),
            ThreadMessage::ShareEnded(client) => {
                if let Some(client) = self.thread.client(client) {
                    self.end_pause(&client);
                }
            }
            ThreadMessage::Look(client) => self.close_or_resume(client),
            ThreadMessage::Back { client, back } => self.take_back_from_observers(client, back),
            ThreadMessage::Relay(client) => self.relay(client),
            ThreadMessage::Relayed { client, replies, end } => self.take_relayed(client, &replies, end),
            ThreadMessage::Repeat { client, request } => self.repeat_request(client, request),
            ThreadMessage::Again(waiter) => self.ask_again(&waiter),
            ThreadMessage::Observe(_)
            | ThreadMessage::ResetStatistics
            | ThreadMessage::Fenced
            | ThreadMessage::Logged
            | ThreadMessage::Room => {}
            ThreadMessage::ReadInput(publishers) => self.thread.net.input_order.on_asked(publishers),
            ThreadMessage::InputRead(clients) => self.resume_publishers(clients),
            ThreadMessage::ForgetLink(key) => self.thread.net.links.primary.forget_link(key),
            ThreadMessage::Durable => self.release_held_replies(),
            ThreadMessage::Turn { client, turn } => self.retry_postponed(client, turn),
            ThreadMessage::Spanned { client, spanned } => self.on_spanned(client, spanned),
            ThreadMessage::Resume => self.resume_paused_clients(),
        }
    }

    fn close_or_resume(&mut self, client: ClientId) {
        let Some(client) = self.thread.client(client) else { return };
        if client.is_condemned.load(Ordering::Acquire) {
            self.close(&client);
        } else {
            self.resume_requests(&client);
        }
    }

    /// Makes a client that has asked to be a replica a normal one again. `line` is the refusal.
    fn refuse_replica(&mut self, client: ClientId, line: &[u8]) {
        let Some(client) = self.thread.client(client) else { return };
        let mut session = self.thread.presence.session(&client);
        session.kind = Kind::Normal;
        session.out.extend_from_slice(line);
        self.resume_requests(&client);
    }

    /// Gives a client the reply for which it has waited.
    fn take_answer(&mut self, client: ClientId, reply: &[u8]) {
        let Some(client) = self.thread.client(client) else { return };
        let mut session = self.thread.presence.session(&client);
        if session.blocked.is_some() {
            session.blocked = None;
            self.thread.local.stats.gauges.blocked.add(-1);
            dispatch::append_reply(&mut session, reply);
        }
        self.resume_requests(&client);
    }

    /// Sends the requests that wait for the end of a pause through the gates again.
    fn resume_paused_clients(&mut self) {
        let clients: Vec<_> = self.thread.net.clients.values().cloned().collect();
        for client in &clients {
            self.end_pause(client);
        }
    }

    /// Tries the postponed request of a client again, if it has one.
    fn end_pause(&mut self, client: &Arc<Client>) {
        let mut session = self.thread.presence.session(client);
        if matches!(session.blocked, Some(Blocked::OnPause)) {
            session.blocked = None;
            self.thread.local.stats.gauges.blocked.add(-1);
            self.resume_requests(client);
        }
    }

    /// Lets `change` add to the output of a client. Does nothing if the client is gone or set aside.
    fn write_to(&mut self, client: ClientId, change: impl FnOnce(&mut Session)) {
        let Some(client) = self.thread.client(client) else { return };
        let mut session = self.thread.presence.session(&client);
        if session.is_set_aside {
            // Another thread writes to the socket.
            return;
        }
        change(&mut session);
        self.on_output(&client);
    }

    fn adopt_connection(
        &mut self,
        socket: Socket,
        peer: Peer,
        permit: Option<ConnectionPermit>,
        refusal: Option<&'static str>,
        is_plain: bool,
    ) {
        let mut session = Session::new(socket, peer, self.thread.now.mono);
        session.authenticated = !self.thread.local.published.needs_auth;
        session.is_in_reserve = permit.is_none();
        session.permit = permit;
        session.refuse(refusal);
        if is_plain {
            self.thread.net.make_client_session(&mut session, &self.thread.local);
        }
        if let Some(client) = self.thread.net.register(&self.thread.data, session) {
            self.queue_write(&client);
            self.read(&client, PeerSide::Open);
        }
    }

    fn adopt_own_connection(&mut self, socket: Socket) {
        let session = Session::new(socket, Peer::Unix(String::new()), self.thread.now.mono);
        if let Some(client) = self.thread.net.register(&self.thread.data, session) {
            self.thread.presence.session(&client).become_superuser();
            self.read(&client, PeerSide::Open);
        }
    }

    fn on_served(&mut self, client: ClientId, ticket: Ticket, reply: &[u8]) {
        let Some(client) = self.thread.client(client) else { return };
        let is_remote = self.thread.presence.session(&client).remote().is_some();
        if is_remote
            && tells_of_new_primary(reply)
            && let Some(waiter) = self.thread.data.waiters.get(ticket)
        {
            // Its keys have another primary now, so the request goes back to its gateway.
            self.ask_again(&waiter);
            return;
        }
        let mut session = self.thread.presence.session(&client);
        match session.blocked.take() {
            Some(Blocked::OnKeys { ticket: awaited, until, slots, keys }) if awaited == ticket => {
                self.thread.local.stats.gauges.blocked.add(-1);
                self.leave_queues(&client, ticket, until, slots, &keys);
            }
            other => {
                session.blocked = other;
                return;
            }
        }
        let mut session = self.thread.presence.session(&client);
        session.durability.shows_data = true;
        let is_redirected = session.routing.redirect && reply == waiters::UNBLOCKED;
        let redirection = if is_redirected { route::to_primary(&self.thread.data) } else { None };
        let redirection = redirection.map(|error| [b"-", &*error.wire(), b"\r\n"].concat());
        let reply = redirection.as_deref().unwrap_or(reply);
        let stats = &self.thread.local.stats;
        let is_released = redirection.is_some() || reply.starts_with(b"-UNBLOCKED");
        if is_released {
            // The thread that ran the command has counted other errors.
            stats.error(&reply[1..]);
        }
        match session.last_command {
            Some(command) if is_released => stats.failed_at_last(command),
            Some(command) if reply.starts_with(b"-NOPERM") => stats.rejected_at_last(command),
            _ => {}
        }
        dispatch::append_reply(&mut session, reply);
        self.resume_requests(&client);
    }

    fn leave_queues(
        &mut self,
        client: &Client,
        ticket: Ticket,
        until: Option<i64>,
        slots: SlotSet,
        keys: &[(quorate_keyspace::Db, Box<[u8]>)],
    ) {
        if let Some(at) = until {
            self.deadlines.remove(&Timeout { at, client: client.id });
        }
        let mut locked = self.thread.presence.locker().view(slots, &self.thread.scope);
        for (db, key) in keys {
            locked.forget(*db, key, ticket);
        }
        drop(locked);
        self.thread.data.waiters.remove(ticket);
    }

    /// Answers blocked clients that have timed out.
    fn answer_timed_out(&mut self) {
        while let Some(&timeout) = self.deadlines.first() {
            let now = self.thread.now.unix.0;
            if timeout.at > now {
                return;
            }
            self.deadlines.remove(&timeout);
            let Some(client) = self.thread.client(timeout.client) else { continue };
            let mut session = self.thread.presence.session(&client);
            let Some(Blocked::OnKeys { ticket, .. }) = session.blocked else { continue };
            let Some(waiter) = self.thread.data.waiters.get(ticket) else { continue };
            let is_ours = waiter.claim();
            if !is_ours {
                // Another thread is serving it, or is about to find that it can't.
                self.deadlines.insert(Timeout { at: now + TIMEOUT_RETRY_MS, client: client.id });
                continue;
            }
            let reply = waiter.timeout_reply();
            drop(waiter);
            if let Some(Blocked::OnKeys { slots, keys, .. }) = session.blocked.take() {
                // Its deadline has left the list above.
                let until = None;
                self.thread.local.stats.gauges.blocked.add(-1);
                self.leave_queues(&client, ticket, until, slots, &keys);
            }
            dispatch::append_reply(&mut self.thread.presence.session(&client), &reply);
            self.resume_requests(&client);
        }
    }
}

/// `None` if io_uring can't be used. Only the first thread logs that.
fn open_ring(thread: usize) -> Option<Ring> {
    let ring = Ring::open();
    if thread == 0
        && let Err(error) = &ring
    {
        log::verbose(&format!("Can't use io_uring: {error}. Each read and write is a system call of its own"));
    }
    ring.ok()
}

/// Whether the reply to a blocked request means that this node no longer serves its keys.
fn tells_of_new_primary(reply: &[u8]) -> bool {
    reply.starts_with(b"-MOVED ") || reply.starts_with(b"-CLUSTERDOWN ") || reply.starts_with(waiters::UNBLOCKED)
}
