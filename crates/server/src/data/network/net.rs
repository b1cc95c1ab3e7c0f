//! The sockets of a network thread, and how it serves them while a busy script blocks it.
//!
//! A script is *busy* once it has run for `busy-reply-threshold`. Commands on other slots continue as usual. A client
//! whose command needs one of the script's slots, or exclusive access, gets -BUSY.
//!
//! Threads that can't continue at all serve their clients from [`Net::serve_busy`], with -BUSY for nearly every
//! command:
//!
//! - the thread that runs the script, regularly between two of its steps;
//! - threads that wait because the busy script has exclusive access, or because another thread wants it and has to wait
//!   for a busy script.
//!
//! Here a thread may use its clients' sessions although it is quiet; `sessions.rs` explains why that is sound.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read};
use std::sync::Arc;

use mio::{Interest, Poll, Token};
use quorate_commands::{Args, Flags, Group, Origin, Special};
use quorate_keyspace::Scope;
use quorate_resp::Parsed;
use quorate_stdx::Now;
use smallvec::SmallVec;

use crate::data::clients::client::{
    Blocked, Client, ClientId, Closing, Kind, Peer, PeerSide, ReplyMode, Session, Socket,
};
use crate::data::clients::client_table::ClientTable;
use crate::data::clients::handoff::UpstreamHandle;
use crate::data::clients::reserve::Class;
use crate::data::clients::sessions::{Neighbours, Owner, SessionMut};
use crate::data::clients::upstream::Upstream;
use crate::data::mailbox::{Mailbox, ThreadMessage};

use crate::data::clients::client_port::{PortClient, PortSession};
use crate::data::clients::durability::Held;
use crate::data::forward::links::Links;
use crate::data::network::inbox::Inbox;
use crate::data::network::input_order::{self, InputOrder};
use crate::data::network::listen;
use crate::data::published::Role;
use crate::data::push::tracking;
use crate::data::replication::commit_point::Fate;
use crate::data::request::call::{Access, Cx, Local, write_error};
use crate::data::request::dispatch::{refuse, refuse_unresolved, resolve};
use crate::data::request::gates;
use crate::data::request::guard;
use crate::data::request::shutdown::ends_scripts;
use crate::data::request::stream;
use crate::data::state::Data;
use crate::data::stats::Statistics;
use crate::data::table::{Command, Runner};

/// Bytes to read from one client before the others have their turn.
const BUSY_READ_BYTES: usize = 16 << 10;

pub struct Net {
    pub index: usize,
    owner: Owner,
    pub poll: Poll,
    pub clients: ClientTable<ClientId, Client>,
    /// The links of the client port.
    pub links: Box<Links>,
    /// Input that was read and not run yet.
    pub(crate) inbox: Inbox,
    pub(crate) input_order: InputOrder,
    /// Our primary, if bytes of its stream were read and wait to be applied.
    pub unfinished_primary: Option<Arc<Client>>,
    /// Requests of a client are being run.
    pub is_running_requests: bool,
    /// Mark of the replication log behind all writes that were answered; `None` until `serve_busy` has looked it up.
    pub(crate) answered_disk_mark: Option<u64>,
    /// Messages that came while a script was busy.
    postponed_messages: VecDeque<ThreadMessage>,
}

impl Net {
    pub fn new(index: usize, owner: Owner, poll: Poll) -> Net {
        Net {
            index,
            owner,
            poll,
            clients: ClientTable::default(),
            links: Box::default(),
            inbox: Inbox::new(),
            input_order: InputOrder::default(),
            unfinished_primary: None,
            is_running_requests: false,
            answered_disk_mark: None,
            postponed_messages: VecDeque::new(),
        }
    }

    /// Takes the next message, postponed messages first.
    pub fn take_message(&mut self, data: &Data) -> Option<ThreadMessage> {
        if self.has_postponed_messages() { self.postponed_messages.pop_front() } else { self.take_fresh_message(data) }
    }

    /// Whether there are postponed messages. The poll does not report them.
    pub fn has_postponed_messages(&self) -> bool {
        !self.postponed_messages.is_empty()
    }

    fn take_fresh_message(&self, data: &Data) -> Option<ThreadMessage> {
        self.mailbox(data).take()
    }

    pub fn mailbox<'d>(&self, data: &'d Data) -> &'d Mailbox {
        &data.workers.get().expect("all threads are known")[self.index].mailbox
    }

    /// Makes a client of a connection. Returns `None`, after a warning in the log, if the poll refuses its socket.
    pub fn register(&mut self, data: &Data, mut session: Session) -> Option<Arc<Client>> {
        match session.kind {
            Kind::Primary => session.become_superuser(),
            _ => session.become_default_user(&data.published()),
        }
        session.durability.role_changes = data.commit_point.role_changes();
        let is_listed_everywhere = session.client_session().is_some() || session.proxied().is_some();
        let id = if is_listed_everywhere { data.next_plain_id() } else { data.clients.next_id() };
        if session.remote().is_none()
            && let Err(error) = self.listen_to(id, &mut session)
        {
            crate::os::log::warning(&format!("Error registering fd event for the new client: {error}"));
            return None;
        }
        let is_in_reserve = session.is_in_reserve;
        let class = if session.client_session().is_some() { Class::NewAtPlainPort } else { Class::New };
        let client = Client::new(id, self.index, self.owner, session);
        data.clients.add(&client);
        self.clients.insert(client.id, &client);
        if is_in_reserve {
            listen::seat(data, id, class);
        }
        Some(client)
    }

    /// Makes the session of a connection to the client port a client session.
    pub fn make_client_session(&mut self, session: &mut Session, local: &Local) {
        self.links.is_used = true;
        let client =
            PortClient { client_session: self.links.gateway.new_session(rand::random), ..PortClient::default() };
        session.port_session = Some(Box::new(PortSession::Client(client)));
        local.stats.gateway.clients.add(1);
    }

    /// Makes a client of the connection to our primary. `early` is the part of its stream that has been read already.
    /// Returns `None` if the link has ended meanwhile.
    pub fn register_primary(
        &mut self,
        data: &Data,
        socket: Socket,
        peer: Peer,
        early: Vec<u8>,
        upstream: &UpstreamHandle,
        now: Now,
    ) -> Option<Arc<Client>> {
        if upstream.has_ended() {
            return None;
        }
        let mut session = Session::new(socket, peer, now.mono);
        data.pubsub.has_followed.store(true, std::sync::atomic::Ordering::Release);
        session.kind = Kind::Primary;
        session.authenticated = true;
        session.reply_mode = ReplyMode::Off;
        session.db = data.stream.db();
        session.upstream = Some(Upstream::new(upstream.link, now.mono, early));
        let client = self.register(data, session)?;
        // This succeeds: a link's socket is given away only once.
        let _ = upstream.client.set(Arc::clone(&client));
        Some(client)
    }

    /// Registers the client's socket with the poll.
    pub fn listen_to(&self, id: ClientId, session: &mut Session) -> std::io::Result<()> {
        let interest = Interest::READABLE | Interest::WRITABLE;
        session.socket.source().register(self.poll.registry(), Token(id.0 as usize), interest)
    }

    /// Serves every client once while a script is busy; see the module's text.
    #[cold]
    pub fn serve_busy(
        &mut self,
        data: &Arc<Data>,
        mut sessions: Neighbours<'_>,
        local: &mut Local,
        scope: &Scope,
        now: Now,
    ) {
        self.adopt_while_busy(data, local, now);
        // Replies from before the script was busy are sent below. As always, the replicas and the disk get the writes
        // first.
        data.replicas.flush(&data.replog);
        tracking::pass_on(data);
        if data.disk.follows_log() {
            data.drivers().write_log();
        }
        let disk_mark = *self.answered_disk_mark.get_or_insert_with(|| data.disk.end_mark(&data.replog));
        let is_on_disk = data.disk.allows_replies_at(disk_mark);
        let waits_by_default = data.commit_point.is_on();
        let is_committed = data.commit_point.may_show_log(data, data.replog.end());
        self.links.serve_busy(data, now.mono);
        // Input that was read but not run comes before the bytes that are still in the sockets.
        self.inbox.put_back(&mut sessions);
        for client in self.clients.values() {
            let Some(mut session) = sessions.session(client) else { continue };
            session.copy_lent();
            release_if_free(data, &mut session);
            // The stream of our primary must not stay in the connection's buffers.
            if session.kind == Kind::Primary {
                stream::read_ahead(data, &mut session, local, now, &mut vec![0; BUSY_READ_BYTES], PeerSide::Open);
                self.unfinished_primary = Some(Arc::clone(client));
            }
            let has_same_role = session.durability.role_changes == data.commit_point.role_changes();
            let is_current = has_same_role || local.published.role == Role::Primary;
            let awaits_replicas = session.durability.awaits_replicas(waits_by_default) && !(is_committed && is_current);
            let may_flush = is_on_disk && !awaits_replicas;
            if session.kind != Kind::Normal || session.is_set_aside || session.closing == Some(Closing::Now) {
                continue;
            }
            let is_midway = session.claim.is_waiting() || session.claim.skipped.is_some();
            let takes_requests = session.blocked.is_none() && session.closing.is_none() && !is_midway;
            let mut is_open = true;
            if takes_requests {
                is_open = serve(data, client, &mut session, local, scope, now);
            }
            if is_open && may_flush && session.durability.held.is_none() {
                is_open = flush(&local.stats, &mut session);
            }
            if !is_open {
                // The thread closes it after the script.
                client.condemn();
            }
        }
    }

    /// Takes new connections from the mailbox, and postpones all other messages.
    fn adopt_while_busy(&mut self, data: &Data, local: &Local, now: Now) {
        self.input_order.release_all(data);
        while let Some(message) = self.take_fresh_message(data) {
            match message {
                ThreadMessage::Adopt { socket, peer, permit, refusal, is_plain } => {
                    let mut session = Session::new(socket, peer, now.mono);
                    session.is_in_reserve = permit.is_none();
                    session.permit = permit;
                    session.refuse(refusal);
                    if is_plain {
                        self.make_client_session(&mut session, local);
                    }
                    self.register(data, session);
                }
                // Read its stream now: it must not stay in the connection's buffers until the script ends.
                ThreadMessage::Follow { socket, peer, input, upstream } => {
                    self.unfinished_primary = self.register_primary(data, socket, peer, input, &upstream, now);
                }
                ThreadMessage::ReadInput(publishers) => input_order::release(data, publishers),
                other => self.postponed_messages.push_back(other),
            }
        }
    }
}

/// Ends the wait of held replies that may be sent. The thread handles the message about this only after the script.
fn release_if_free(data: &Data, session: &mut Session) {
    // Output that has come since, such as a message, must wait for later writes.
    let is_free =
        |held: Held| held.output_len == session.out.len() && data.commit_point.judge(data, held) == Fate::Send;
    if session.durability.held.is_some_and(is_free) {
        session.durability.held = None;
        session.mark_output_cleared();
        if matches!(session.blocked, Some(Blocked::OnDisk)) {
            session.blocked = None;
        }
    }
}

/// Reads and answers requests. Returns false if the connection has ended.
fn serve(
    data: &Arc<Data>,
    client: &Arc<Client>,
    session: &mut SessionMut<'_>,
    local: &mut Local,
    scope: &Scope,
    now: Now,
) -> bool {
    let len_before = session.input.len();
    session.input.resize(len_before + BUSY_READ_BYTES, 0);
    let Session { socket, input, .. } = &mut **session;
    let result = (&*socket).read(&mut input[len_before..]);
    let count = result.as_ref().copied().unwrap_or(0);
    session.input.truncate(len_before + count);
    match result {
        Ok(0) => return false,
        Ok(_) => session.active_at = now.mono,
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
        Err(_) => return false,
    }
    let input = std::mem::take(&mut session.input);
    let mut used = 0;
    while used < input.len() && session.closing.is_none() && session.blocked.is_none() {
        let limits = session.parser_limits(&local.published);
        let mut parser = std::mem::take(&mut session.parser);
        match parser.parse(&input[used..], &limits) {
            Parsed::Request(len) => {
                let words: SmallVec<&[u8], 8> = parser.arguments(&input[used..]).collect();
                if !words.is_empty() {
                    answer(data, client, session, local, scope, now, Args::new(&words));
                }
                drop(words);
                parser.clear();
                used += len;
            }
            Parsed::Incomplete(_) => {
                session.parser = parser;
                break;
            }
            Parsed::Error(error) => {
                session.reply().error(format!("ERR {error}").as_bytes());
                session.closing = Some(Closing::AfterReplies);
            }
        }
        session.parser = parser;
    }
    session.input = input;
    session.input.drain(..used);
    true
}

/// Writes until the socket is full. Returns false if the connection has ended.
fn flush(stats: &Statistics, session: &mut Session) -> bool {
    // Nothing polls meanwhile, so no event tells that the socket has room again. A remote session has none.
    if session.remote().is_none() {
        session.write_blocked = false;
        if session.socket.advance().is_err() {
            return false;
        }
    }
    let Some(written) = session.write_up_to(usize::MAX) else { return false };
    stats.bytes_out.add(written as i64);
    if session.unsent_len() == 0 {
        session.out.clear();
        session.sent_len = 0;
    }
    session.closing.is_none() || session.unsent_len() > 0
}

/// Runs one of the few commands that need no data, or refuses.
fn answer(
    data: &Arc<Data>,
    client: &Arc<Client>,
    session: &mut SessionMut<'_>,
    local: &mut Local,
    scope: &Scope,
    now: Now,
    args: Args<'_>,
) {
    let command = match resolve(args) {
        Ok(command) => command,
        Err(error) => {
            refuse_unresolved(local, session, args, &error);
            return;
        }
    };
    session.command_count += 1;
    session.last_command = Some(command);
    let needs_no_data = matches!(command.runner, Runner::Server) && runs_without_data(data, session, command, args);
    if !needs_no_data {
        refuse(local, session, Some(command), &data.scripts.busy_error());
        return;
    }
    if !session.unrestricted {
        if let Some(error) = gates::turn_away(&local.published, session, command) {
            refuse(local, session, Some(command), &error);
            return;
        }
        if let Some(refusal) = guard::judge(session, command, args) {
            let context = guard::context_of(session);
            let error = guard::explain(data, client, session, command, args, refusal, context);
            refuse(local, session, Some(command), &error);
            return;
        }
    }
    if command.spec.special == Special::Shutdown {
        data.scripts.end_all();
    }
    let mut out = std::mem::take(&mut session.out);
    let start = out.len();
    let mut cx = Cx {
        data,
        client,
        session: session.reborrow(),
        access: Access::Withheld,
        scope,
        local,
        net: None,
        out: &mut out,
        // These commands have short replies, and each round ends with a write.
        output_limit: usize::MAX,
        now,
        origin: Origin::Client,
        command,
    };
    if let Err(error) = cx.run_function(args) {
        write_error(&mut out, start, &error, &local.stats);
    }
    session.out = out;
}

/// Whether the command needs no data.
fn runs_without_data(data: &Data, session: &Session, command: &Command, args: Args<'_>) -> bool {
    if command.spec.group == Group::Scripting || command.full_name == "slowlog|running" {
        return command.spec.flags.has(Flags::ALLOW_BUSY) && session.transaction.is_none();
    }
    match command.spec.special {
        Special::Shutdown => session.transaction.is_none() && ends_scripts(data, command, args),
        Special::Login | Special::Quit | Special::Multi => true,
        // They end WATCH, which needs the keys' slots, and a script may hold those.
        Special::Discard | Special::Reset | Special::Unwatch => session.watch.is_none(),
        _ => false,
    }
}
