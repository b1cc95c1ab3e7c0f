//! The network thread of a node or a proxy, as the [`Host`] of the real gateway.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_gateway::feed::LoggedMessage;
use quorate_gateway::{
    Action, Address, Audience, BatchOutcome, Client, ClientId, ClientSession, Commit, Connection as _, Decision,
    Gateway, Host, LinkFailure, LinkVersion, Links, OWN, PipelineOrder, Settings, Target, Welcome,
};
use quorate_resp::Requests;
use quorate_sim::End;
use quorate_stdx::{Mono, Now};

use super::commands::{Shared, Store};
use super::log::Wait;
use super::session::{SessionState, WorldSession};
use super::{Forwarded, bugs_of, send_frames};
use crate::client_port::clients::{Command, Fate, Request, TOPICS, slots_of};
use crate::env::{Env, Message, PORT, Purpose, Socket, host_at, ip_of};
use crate::server::Server;

/// The defaults of the directives.
pub(super) const SETTINGS: Settings = Settings {
    is_on: true,
    is_clustered: true,
    wait_limit: Duration::from_secs(4),
    busy_threshold: Duration::from_secs(5),
    order: PipelineOrder::Connection,
};
/// An idle thread has a turn so often.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Thread {
    pub(super) links: Links,
    pub(super) wakes_at: Mono,
    /// The connection of each link.
    conns: BTreeMap<usize, u64>,
    /// The links on which bytes have arrived since the last turn. The start of a frame may stay in an inbox for long.
    readable_links: BTreeSet<usize>,
    /// The connections whose output waits for the commit of requests on the local path.
    held: BTreeMap<usize, Wait>,
    /// By the numbers of their connections.
    clients: BTreeMap<usize, (ClientSession, SessionState)>,
}

struct Turn<'t> {
    thread: &'t mut Thread,
    env: &'t mut Env,
    /// `None` at a proxy, and outside of a whole turn.
    node: Option<(&'t mut Server, &'t mut Shared)>,
}

fn address_of(host: usize) -> Address {
    Address { host: ip_of(host).into(), port: PORT }
}

impl Thread {
    /// A proxy has a `seed`.
    pub(super) fn new(env: &Env, seed: Option<usize>) -> Thread {
        let settings = Settings { is_clustered: seed.is_none(), order: env.clients.order, ..SETTINGS };
        let mut links = Links::new(settings, seed.map(|host| vec![address_of(host)]), Default::default(), Mono(0));
        links.plant(bugs_of(env));
        links.set_welcome(Welcome { has_feed: seed.is_none(), ..Welcome::default() });
        Thread {
            links,
            wakes_at: Mono(0),
            conns: BTreeMap::new(),
            readable_links: BTreeSet::new(),
            held: BTreeMap::new(),
            clients: BTreeMap::new(),
        }
    }

    pub(super) fn has_clients(&self) -> bool {
        !self.clients.is_empty()
    }

    pub(super) fn on_socket(&mut self, env: &mut Env, conn: u64, message: Option<Message>) {
        let Some((&link, _)) = self.conns.iter().find(|(_, known)| **known == conn) else { return };
        self.wakes_at = env.mono();
        match message {
            Some(Message::Forwarded(message)) => match *message {
                Forwarded::LoggedIn => {
                    let is_loop = false;
                    self.links.on_opened(link, env.mono(), env.dice.next_u64(), is_loop);
                }
                Forwarded::Frames(bytes) => {
                    self.links.outgoing_mut()[link].inbox_mut().bytes.extend(bytes);
                    self.readable_links.insert(link);
                }
            },
            None | Some(Message::Refused) => {
                Turn { thread: self, env, node: None }.gateway().fail_link(link, LinkFailure::other("it is closed"))
            }
            Some(_) => {}
        }
    }

    pub(super) fn break_link(&mut self, env: &mut Env, host: usize) {
        let target = Target::At(address_of(host));
        if let Some((_, &conn)) = self.conns.iter().find(|(link, _)| *self.links.outgoing()[**link].target() == target)
        {
            self.on_socket(env, conn, None);
        }
    }

    pub(super) fn turn(&mut self, env: &mut Env, node: Option<(&mut Server, &mut Shared)>) {
        let now = env.mono();
        let has_input =
            env.clients.unread.contains_key(&env.host) || !self.links.outgoing()[OWN].inbox().bytes.is_empty();
        let has_left = self.clients.keys().any(|connection| env.clients.connections[*connection].is_closed);
        let holds_replies = !self.held.is_empty();
        if now >= self.wakes_at || has_input || has_left || holds_replies || self.links.have_keys_moved() {
            Turn { thread: self, env, node }.run();
            self.wakes_at = now + self.links.timeout(now).min(IDLE_INTERVAL);
        }
    }
}

/// A process that has nothing but such a thread.
pub(crate) struct Proxy {
    thread: Thread,
    /// The time of its next timer, by the clock of the world.
    planned: u64,
    /// The packets that hosts have sent it.
    pub(crate) received_count: u64,
}

impl Proxy {
    /// `seed` is the only host that its target names.
    pub(crate) fn new(env: &Env, seed: usize, version: LinkVersion) -> Proxy {
        let mut thread = Thread::new(env, Some(seed));
        thread.links.limit_version(version);
        Proxy { thread, planned: u64::MAX, received_count: 0 }
    }

    pub(crate) fn on_message(&mut self, env: &mut Env, socket: Socket, message: Option<Message>) {
        self.received_count += 1;
        self.thread.on_socket(env, socket.conn, message);
    }

    pub(crate) fn break_link(&mut self, env: &mut Env, host: usize) {
        self.thread.break_link(env, host);
    }

    pub(crate) fn turn(&mut self, env: &mut Env) {
        self.thread.turn(env, None);
        if self.planned <= env.now {
            self.planned = u64::MAX;
        }
        env.wake_at(Some(self.thread.wakes_at), &mut self.planned);
    }
}

impl Turn<'_> {
    fn gateway(&mut self) -> Gateway<'_, Self> {
        Gateway { host: self }
    }

    fn run(&mut self) {
        self.gateway().note_stall();
        self.read_clients();
        for link in 0..self.thread.links.outgoing().len() {
            let has_new_bytes = self.thread.readable_links.remove(&link) || link == OWN;
            if has_new_bytes && !self.thread.links.outgoing()[link].inbox().bytes.is_empty() {
                self.gateway().receive(link, has_new_bytes);
            }
        }
        self.gateway().sweep_if_due();
        self.gateway().run_clients();
        self.write_clients();
        self.write_links();
    }

    fn read_clients(&mut self) {
        let mut readable = BTreeSet::new();
        for request in self.env.clients.unread.remove(&self.env.host).unwrap_or_default() {
            let connection = self.env.clients.calls[request.id].connection;
            let links = &self.thread.links;
            let (client_session, session) = self
                .thread
                .clients
                .entry(connection)
                .or_insert_with(|| (links.new_session(|| connection as u64), SessionState::default()));
            if session.is_blocked {
                client_session.note_earlier_read(session.input_end, session.read_at);
            }
            let len_before = session.input.len();
            self.env.clients.write(request, &mut session.input);
            session.input_end += (session.input.len() - len_before) as u64;
            session.read_at = self.env.mono();
            session.caches = self.env.clients.connections[connection].cache.is_some();
            readable.insert(connection);
        }
        for connection in readable {
            self.run_client(ClientId(connection as u64));
        }
        for (connection, (client_session, session)) in &mut self.thread.clients {
            session.has_input_ended = self.env.clients.connections[*connection].is_closed;
            // Requests that will be answered soon run even if their client has closed its side.
            let is_forwarding = session.is_blocked && !client_session.is_blocked();
            session.is_closing |= session.has_input_ended && !is_forwarding;
        }
    }

    /// A request on the local path runs without a remote session, and its reply waits for the commit.
    fn run_client(&mut self, id: ClientId) {
        while let Some(Some(request)) = self.with_client(id, run_requests) {
            let (server, shared) = self.node.as_mut().expect("only a node runs requests");
            self.env.note(|| format!("runs {request:?} on the local path"));
            let reply = Store { env: self.env, server, shared }.run_on_values(request, None);
            let (_, session) = self.thread.clients.get_mut(&(id.0 as usize)).expect("it has just run");
            session.output.extend(reply.expect("no such request blocks"));
            let end = server.data.end();
            self.thread.held.entry(id.0 as usize).or_insert(Wait::begin(self.env, shared, end)).end = end;
        }
    }

    fn release_replies(&mut self) {
        let Some((server, shared)) = &self.node else { return };
        for (connection, held) in std::mem::take(&mut self.thread.held) {
            match held.poll(self.env, server, shared) {
                Commit::Done => {}
                Commit::Pending => _ = self.thread.held.insert(connection, held),
                Commit::Unknown => {
                    let (_, session) = self.thread.clients.get_mut(&connection).expect("it stays while it is held");
                    session.output.clear();
                    session.has_unknown_outcome = true;
                    session.is_closing = true;
                }
            }
        }
    }

    fn write_clients(&mut self) {
        self.release_replies();
        let Turn { thread, env, .. } = self;
        for (connection, (_, session)) in thread
            .clients
            .iter_mut()
            .filter(|(connection, (_, session))| !session.output.is_empty() && !thread.held.contains_key(connection))
        {
            let output = std::mem::take(&mut session.output);
            env.note(|| format!("answers {connection}: {}", output.escape_ascii()));
            if let Err(why) = env.clients.read(env.now, *connection, &output) {
                env.fail(why);
            }
        }
        for (connection, (client_session, session)) in thread
            .clients
            .extract_if(.., |connection, (_, session)| session.is_closing && !thread.held.contains_key(connection))
        {
            thread.links.on_client_closed(ClientId(connection as u64), &client_session);
            let is_drained = thread.links.is_draining() && !session.has_unknown_outcome;
            let fate = if is_drained { Fate::Drained } else { Fate::Unknown };
            env.note(|| format!("closes {connection}: {fate:?}, has left: {}", session.has_input_ended));
            env.clients.connections[connection].is_dropped = !is_drained && !session.has_input_ended;
            env.clients.close(connection, fate);
        }
    }

    fn write_links(&mut self) {
        let Turn { thread: Thread { links, conns, .. }, env, .. } = self;
        while let Some(action) = links.poll_action() {
            match action {
                Action::Dial { link, address } => {
                    let purpose = match links.outgoing()[link].target() {
                        Target::Detour(node) => Purpose::Proxy { far_host: Some(host_at(&node.host)) },
                        _ if links.is_proxy() => Purpose::Proxy { far_host: None },
                        _ => Purpose::Gateway,
                    };
                    conns.insert(link, env.dial(host_at(&address.host), purpose));
                    links.outgoing_mut()[link].on_connecting(env.mono());
                }
                Action::Close { link, .. } => {
                    if let Some(conn) = conns.remove(&link) {
                        env.close(conn, End::Client);
                    }
                }
                Action::Configure(_) => {}
                Action::Log(_, text) => env.note(|| text),
            }
        }
        for (link, conn) in conns {
            send_frames(env, *conn, End::Client, links.outgoing_mut()[*link].outbox_mut());
        }
    }
}

/// Performs the gateway's decision about each request, until the client is blocked. Returns a request for the local path.
fn run_requests(client: &mut Client<'_, WorldSession<'_>>) -> Option<Request> {
    while !client.driver.state.is_blocked && !client.driver.state.is_closing {
        let input = client.driver.state.input.clone();
        let mut requests = Requests::new(&input);
        let request = requests.read()?;
        let mut local_request = None;
        match client.decide(&request.words) {
            Decision::Postponed => return None,
            Decision::Answered => {}
            Decision::Run if Command::named(request.words[0]).has_local_path() => {
                local_request = Some(Request::decode(&request.words));
                client.driver.count_requests(1);
            }
            Decision::Run | Decision::Queue(_) => client.driver.state.run(&request.words),
            Decision::RunSubscriptions => {
                client.driver.state.run(&request.words);
                client.finish_change();
            }
            Decision::Refuse(command, error) => {
                client.driver.state.refuse(command, &error);
            }
            Decision::Spans(_) => client.driver.state.abort_transaction(),
            Decision::RunAndStartOver | Decision::RunFirst(_) => unreachable!("no client sends such a request"),
        }
        client.driver.state.input.drain(..request.bytes.len());
        client.count_answered(0);
        if local_request.is_some() {
            return local_request;
        }
    }
    None
}

impl Host for Turn<'_> {
    type Session<'s> = WorldSession<'s>;

    fn now(&self) -> Now {
        self.env.clock()
    }

    fn clock(&self) -> Mono {
        self.now().mono
    }

    fn links(&mut self) -> &mut Links {
        &mut self.thread.links
    }

    fn clients(&mut self) -> Vec<ClientId> {
        self.thread.clients.keys().map(|connection| ClientId(*connection as u64)).collect()
    }

    fn with_client<R>(&mut self, id: ClientId, work: impl FnOnce(&mut Client<'_, WorldSession<'_>>) -> R) -> Option<R> {
        let connection = id.0 as usize;
        let (client_session, state) = self.thread.clients.get_mut(&connection)?;
        let now = self.env.clock();
        let has_left = self.env.clients.connections[connection].is_closed;
        let mut own_topics = [false; TOPICS];
        if let Some((server, Shared { shares, .. })) = &mut self.node
            && !state.input.is_empty()
            && server.data.state.leads()
            && server.may_write(self.env)
        {
            // A request that must wait for a share does that in a remote session.
            let is_free = |topic| shares.obstacle(Some(&[slots_of(topic).start]), shares.horizon()).is_none();
            own_topics = std::array::from_fn(|topic| server.serves_topic(topic) && is_free(topic));
        }
        let session = WorldSession { connection, state, now, has_left, own_topics, dice: &mut self.env.dice };
        Some(work(&mut Client::new(id, now.mono, &mut self.thread.links, client_session, session)))
    }

    fn serve_client<R>(
        &mut self,
        id: ClientId,
        work: impl FnOnce(&mut Client<'_, WorldSession<'_>>) -> R,
    ) -> Option<R> {
        self.with_client(id, work)
    }

    fn resume(&mut self, id: ClientId) {
        let Some((client_session, state)) = self.thread.clients.get_mut(&(id.0 as usize)) else { return };
        let may_go_on = client_session.end_wait();
        if may_go_on {
            state.is_blocked = false;
            self.run_client(id);
        }
    }

    fn audiences(&self, message: &LoggedMessage) -> Vec<Audience> {
        let subscribers = self.thread.clients.iter().filter(|(_, (_, session))| {
            session.channels.contains(&message.channel) || session.pending_channels.contains(&message.channel)
        });
        vec![Audience {
            pattern: None,
            clients: subscribers.map(|(connection, _)| ClientId(*connection as u64)).collect(),
        }]
    }

    fn settle_decision(&mut self, _: ClientId, _: &BatchOutcome) -> bool {
        false
    }

    fn on_owner_heard(&mut self, _: usize) {}
}
