//! The state of a client: its socket, its buffers and everything that its earlier commands have set. `sessions.rs`
//! decides which thread may use it.

use std::io::{self, ErrorKind, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_acl::User;
use quorate_commands::Spec;
use quorate_gateway::{ClientSession, Recorder, RemoteSession, WriteRight};
use quorate_keyspace::{Db, SlotSet, Ticket, WatchFlag};
use quorate_replication::Introduction;
use quorate_resp::{Lent, Limits, Protocol, ReplyWriter, RequestParser};
use quorate_stdx::{Mono, Offset};

use crate::data::clients::claim::Claim;
use crate::data::clients::client_port::{Detour, PortClient, PortRemote, PortSession, ProxiedRemote};
use crate::data::clients::durability::Durability;
pub use crate::data::clients::id::ClientId;
use crate::data::clients::permit::ConnectionPermit;
use crate::data::clients::relay_state::RelayState;
pub use crate::data::clients::routing_state::RoutingState;
use crate::data::clients::sessions::{Owner, SessionCell};
use crate::data::clients::shared_output::SharedOutput;
use crate::data::clients::subscriptions::{self, Subscriptions};
use crate::data::clients::tracking::Tracking;
use crate::data::clients::transaction::{Queued, Transaction};
use crate::data::clients::upstream::Upstream;
use crate::data::published::Published;
use crate::data::table::Command;
use crate::os::allocator::allocated;
pub use crate::os::socket::Socket;

/// Overhead of a subscribed or watched name in the lists of the server and of the client, bytes.
const NAME_OVERHEAD_BYTES: usize = 32;

/// Bytes of a parser's memory that don't count for its client. The parser is outside the session while a command runs,
/// and the client's memory must not change by that.
const UNCOUNTED_PARSER_BYTES: usize = 1 << 10;

/// A client, shared by all threads that refer to it.
pub struct Client {
    pub id: ClientId,
    /// The index of the network thread that owns it.
    pub worker: usize,
    /// The client is to be closed. The owning thread does that at its next check.
    pub is_condemned: AtomicBool,
    /// Its last request that the observers' thread has answered.
    pub last_request_aside: Mutex<Option<LastRequest>>,
    /// The user whose rules the observers' thread applies to it; `None` if that user may do everything.
    pub restricted_user: Mutex<Option<Arc<User>>>,
    pub(super) cell: SessionCell,
}

#[derive(Clone, Copy)]
pub struct LastRequest {
    pub at: Mono,
    pub command: &'static Command,
}

impl Client {
    /// `owner` is the owner of the thread that serves the client.
    pub fn new(id: ClientId, worker: usize, owner: Owner, session: Session) -> Arc<Client> {
        let is_condemned = AtomicBool::new(false);
        let last_request_aside = Mutex::default();
        let restricted_user = Mutex::default();
        Arc::new(Client {
            id,
            worker,
            is_condemned,
            last_request_aside,
            restricted_user,
            cell: SessionCell::new(owner, session),
        })
    }

    /// Makes the owning thread close the client when it next checks it.
    pub fn condemn(&self) {
        self.is_condemned.store(true, Ordering::Release);
    }
}

/// The two ends of a client's connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peer {
    Inet {
        remote: SocketAddr,
        /// Our end of the connection.
        local: SocketAddr,
    },
    /// Path of the Unix socket.
    Unix(String),
}

impl Peer {
    /// Whether the client is on this machine: it uses a loopback address or a Unix socket.
    pub fn is_local(&self) -> bool {
        match self {
            Peer::Inet { remote, .. } => remote.ip().to_canonical().is_loopback(),
            Peer::Unix(_) => true,
        }
    }

    /// The client's host, unless it is that of this server. Each further loopback address counts as a host, as in `quorate up`.
    pub fn other_host(&self) -> Option<IpAddr> {
        let Peer::Inet { remote, local } = self else { return None };
        let remote = remote.ip().to_canonical();
        let local = local.ip().to_canonical();
        let is_sidecar = remote.is_loopback() && !local.is_loopback();
        let is_own = remote == local || remote == Ipv4Addr::LOCALHOST || is_sidecar;
        if is_own { None } else { Some(remote) }
    }

    /// The client's address without its port, or the path of the Unix socket.
    pub fn host(&self) -> String {
        match self {
            Peer::Inet { remote, .. } => remote.ip().to_string(),
            Peer::Unix(path) => path.clone(),
        }
    }

    /// The client's address, as CLIENT LIST shows it.
    pub fn remote(&self) -> String {
        match self {
            Peer::Inet { remote, .. } => remote.to_string(),
            Peer::Unix(path) => format!("{path}:0"),
        }
    }

    /// Our address, in the same form.
    pub fn local(&self) -> String {
        match self {
            Peer::Inet { local, .. } => local.to_string(),
            Peer::Unix(path) => format!("{path}:0"),
        }
    }
}

/// The role of a client's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Normal,
    Replica,
    Primary,
    /// A client that gets every command (MONITOR).
    Monitor,
    /// A node of the cluster that sends us the keys of slots.
    Importer,
}

/// When a connection that ends is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Closing {
    /// When its pending output has been sent.
    AfterReplies,
    /// At once.
    Now,
}

/// Whether the other end of a connection has closed its side, as far as the poll has reported it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerSide {
    Open,
    /// No further event comes, so the socket must be read to its end.
    Closed,
}

/// How a client's pending output compares with its limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Excess {
    None,
    /// It has exceeded the soft limit since then.
    Soft(Mono),
    /// The client is being closed for it.
    Fatal,
}

/// The mode set by CLIENT REPLY.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyMode {
    On,
    Off,
    /// Drops the next reply only.
    Skip,
}

/// The keys that a client watches (WATCH).
#[derive(Default)]
pub struct Watch {
    /// Raised by the thread that changes one of them.
    pub changed_flag: WatchFlag,
    pub keys: Vec<WatchedKey>,
    /// Bytes of the keys' names.
    pub key_bytes: usize,
}

pub struct WatchedKey {
    pub db: Db,
    pub key: Box<[u8]>,
    /// It had already expired at WATCH.
    pub was_expired: bool,
}

/// The part of a client's state that the figures of INFO clients count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Interest {
    /// It has a subscription.
    pub listens: bool,
    /// It watches keys.
    pub watches: bool,
}

/// The reason why a client is blocked.
pub enum Blocked {
    /// It waits for a key (BLPOP and others).
    OnKeys {
        /// Its place in the keys' queues.
        ticket: Ticket,
        /// Unix time in milliseconds at which it times out; `None` waits forever.
        until: Option<i64>,
        /// The slots of `keys`.
        slots: SlotSet,
        keys: Vec<(Db, Box<[u8]>)>,
    },
    /// It waits for replicas or the disk (WAIT, WAITAOF), or for the answer of another thread.
    /// The control plane watches its timeout, and answers.
    OnAnswer,
    /// It waits while CLIENT PAUSE, a failover or the leader lease holds it back. The stream of our primary also waits
    /// so for a busy script. The request is parsed again afterwards.
    OnPause,
    /// Its replies wait for an fsync or for replicas (`worker/durable.rs`).
    OnDisk,
    /// Its next request is at another node, or goes back to one (`forward.rs`).
    OnLink,
    /// Its next request is a PUBLISH, and other threads have unread input (`input_order.rs`).
    OnThreads,
}

impl Blocked {
    /// Whether INFO counts the client as blocked. A client session doesn't count, because its remote session does. Nor does a client
    /// whose command has ended, and whose replies are held.
    pub fn is_counted(&self) -> bool {
        !matches!(self, Blocked::OnDisk | Blocked::OnLink | Blocked::OnThreads)
    }
}

/// Bytes read from a client and written to it since it connected.
#[derive(Default)]
pub struct Traffic {
    pub bytes_in: u64,
    /// A PUBLISH within so many of these needs no further wait for other threads.
    pub ordered_bytes_in: u64,
    pub bytes_out: u64,
    /// `bytes_out` at the last sweep.
    pub swept_bytes_out: u64,
    /// When sweeps last found that the client waited for a reply, or had read one.
    pub served_at: Mono,
}

/// The kind of address that a client wants in MOVING (`moving-endpoint-type`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Endpoint {
    Ip,
    Name,
    /// No address: the client connects again as it did before.
    None,
}

impl Endpoint {
    /// Parses the value of `moving-endpoint-type`. There is no separate address for external clients.
    pub fn named(word: &[u8]) -> Option<Endpoint> {
        match word.to_ascii_lowercase().as_slice() {
            b"internal-ip" | b"external-ip" => Some(Endpoint::Ip),
            b"internal-fqdn" | b"external-fqdn" => Some(Endpoint::Name),
            b"none" => Some(Endpoint::None),
            _ => None,
        }
    }
}

/// Set by CLIENT SETINFO.
#[derive(Default)]
pub struct ClientLibrary {
    pub name: Vec<u8>,
    pub version: Vec<u8>,
}

pub struct Session {
    pub socket: Socket,
    pub peer: Peer,
    /// Its place among `maxclients`; `None` if it needs none.
    pub permit: Option<ConnectionPermit>,
    /// It has come beyond `maxclients`; see `reserve.rs`.
    pub is_in_reserve: bool,
    pub connected_at: Mono,
    /// When the server last read from it.
    pub active_at: Mono,
    /// Input that was not run yet, usually an incomplete request.
    pub input: Vec<u8>,
    /// More input is in the inbox of the owning thread, and none of it was run.
    pub has_input_in_inbox: bool,
    /// It has sent a message, so its requests wait while the cluster bus is behind.
    pub has_published: bool,
    /// The last input ended within a long argument, or was long itself. So the next one is read at once, not in pieces.
    pub sends_long_requests: bool,
    pub parser: RequestParser,
    /// Output; the first `sent_len` bytes have been sent.
    pub out: Vec<u8>,
    pub sent_len: usize,
    /// Messages that come before `out`. [`Session::unsent_len`] lacks them.
    pub shared: SharedOutput,
    /// Long strings that belong into `out`; see `worker/lent.rs`.
    pub lent: Lent,
    /// It is on the owning thread's list of clients to write to.
    pub queued_for_write: bool,
    /// The socket is full; epoll reports when it takes more.
    pub write_blocked: bool,
    /// Requests in its input wait until it has read more replies; see `worker/pace.rs`.
    pub is_paced: bool,
    /// It has used its share of a turn (`worker/share.rs`). No further event tells of its unread input, or of this side.
    pub unfinished: Option<PeerSide>,
    pub output_excess: Excess,
    pub durability: Durability,
    /// The client has closed its side, which no further event will report. Its input and its socket may hold requests to run.
    pub has_input_ended: bool,
    /// Set when the connection is to end.
    pub closing: Option<Closing>,
    pub protocol: Protocol,
    pub db: Db,
    /// It may run all commands, not just those for logging in.
    pub authenticated: bool,
    /// The user it has logged in as; `None` for connections of the server itself, which may do everything.
    pub user: Option<Arc<User>>,
    /// Its user may do everything, so that no ACL rule needs a check.
    pub unrestricted: bool,
    /// Set by CLIENT SETNAME.
    pub name: Vec<u8>,
    pub library: ClientLibrary,
    pub kind: Kind,
    /// It has the name of a Sentinel's connection; see `control/observers.rs`.
    pub is_observer: bool,
    /// The observers' thread serves it now.
    pub is_set_aside: bool,
    pub reply_mode: ReplyMode,
    /// Set between MULTI and EXEC or DISCARD.
    pub transaction: Option<Box<Transaction>>,
    /// Set by WATCH.
    pub watch: Option<Box<Watch>>,
    /// The interest with which it is counted; see `worker/gauges.rs`.
    pub counted_interest: Interest,
    pub blocked: Option<Blocked>,
    /// Set by CLIENT TRACKING.
    pub tracking: Option<Box<Tracking>>,
    /// Bytes by which `out` has grown for invalidation messages that were not sent yet.
    pub invalidation_bytes: usize,
    pub subscriptions: Subscriptions,
    /// The description that a replica gives of itself (REPLCONF).
    pub introduction: Option<Box<Introduction>>,
    /// Set for connections of kind [`Kind::Primary`].
    pub upstream: Option<Box<Upstream>>,
    /// Offset in the replication log behind the client's last write; WAIT waits for it.
    pub last_write_end: Offset,
    pub last_command: Option<&'static Command>,
    /// Set by CLIENT NO-EVICT.
    pub no_evict: bool,
    /// Set by CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// CLIENT IMPORT-SOURCE: with `import-mode`, it reads and changes keys whose time has passed.
    pub is_import_source: bool,
    pub routing: RoutingState,
    /// Set by CLIENT MAINT_NOTIFICATIONS ON.
    pub maintenance_endpoint: Option<Endpoint>,
    /// It was told to connect to another server (MOVING).
    pub is_moving: bool,
    /// Set once a request of it has been relayed to a new primary.
    pub relay: Option<Box<RelayState>>,
    /// Set for a client of the client port, and for its remote sessions.
    pub port_session: Option<Box<PortSession>>,
    /// Set while the driver has a request of it on several shards. A weak reference tells the driver whether the client is there.
    pub spanning: Option<Arc<()>>,
    pub node_login: NodeLogin,
    /// Bytes that it contributes to its thread's sum for `maxmemory-clients`.
    pub weighed_bytes: usize,
    /// The part of them that can't wait for room.
    pub loose_bytes: usize,
    pub claim: Claim,
    /// [`Session::buffer_bytes`] when it was weighed.
    pub weighed_buffer_bytes: usize,
    pub traffic: Traffic,
    /// Commands since it connected.
    pub command_count: u64,
}

/// How far another node has come with its login.
#[derive(Default)]
pub enum NodeLogin {
    #[default]
    None,
    /// With the reply to GATEWAY HELLO, until GATEWAY OPEN.
    Challenged(Box<[u8; 16]>),
    Open,
    /// It is no node, but becomes the link of a proxy.
    Proxy(Box<quorate_gateway::ProxyLogin>),
    /// The same, to another node.
    Detour(Box<Detour>),
}

impl Session {
    /// Whether it is the connection of another node.
    #[inline]
    pub fn is_peer(&self) -> bool {
        matches!(self.node_login, NodeLogin::Open)
    }

    /// Whether a node has logged in with the cluster's secret, or this process itself has made the connection.
    pub fn is_superuser(&self) -> bool {
        self.authenticated && self.user.is_none()
    }

    /// Whether the client must log in first.
    #[inline]
    pub fn is_stranger(&self, published: &Published) -> bool {
        !self.authenticated && published.needs_auth
    }

    pub fn new(socket: Socket, peer: Peer, now: Mono) -> Session {
        Session {
            socket,
            peer,
            permit: None,
            is_in_reserve: false,
            connected_at: now,
            active_at: now,
            input: Vec::new(),
            has_input_in_inbox: false,
            has_published: false,
            sends_long_requests: false,
            parser: RequestParser::default(),
            out: Vec::new(),
            sent_len: 0,
            shared: SharedOutput::default(),
            lent: Lent::default(),
            queued_for_write: false,
            write_blocked: false,
            is_paced: false,
            unfinished: None,
            output_excess: Excess::None,
            durability: Durability::default(),
            has_input_ended: false,
            closing: None,
            protocol: Protocol::Resp2,
            db: Db(0),
            authenticated: false,
            user: None,
            unrestricted: false,
            name: Vec::new(),
            library: ClientLibrary::default(),
            kind: Kind::Normal,
            is_observer: false,
            is_set_aside: false,
            reply_mode: ReplyMode::On,
            transaction: None,
            watch: None,
            counted_interest: Interest::default(),
            blocked: None,
            tracking: None,
            invalidation_bytes: 0,
            subscriptions: Subscriptions::default(),
            introduction: None,
            upstream: None,
            last_write_end: Offset(0),
            last_command: None,
            no_evict: false,
            no_touch: false,
            is_import_source: false,
            routing: RoutingState::default(),
            maintenance_endpoint: None,
            is_moving: false,
            relay: None,
            port_session: None,
            spanning: None,
            node_login: NodeLogin::None,
            weighed_bytes: 0,
            loose_bytes: 0,
            claim: Claim::default(),
            weighed_buffer_bytes: 0,
            traffic: Traffic::default(),
            command_count: 0,
        }
    }

    /// Set for a client of the client port.
    pub fn client_session(&self) -> Option<&ClientSession> {
        if let Some(PortSession::Client(PortClient { client_session, .. })) = self.port_session.as_deref() {
            Some(client_session)
        } else {
            None
        }
    }

    pub fn client_session_mut(&mut self) -> Option<&mut ClientSession> {
        if let Some(PortSession::Client(PortClient { client_session, .. })) = self.port_session.as_deref_mut() {
            Some(client_session)
        } else {
            None
        }
    }

    /// Set if it runs the requests of a client that is connected to a client port.
    pub fn remote(&self) -> Option<&RemoteSession> {
        if let Some(PortSession::Remote(PortRemote { remote, .. })) = self.port_session.as_deref() {
            Some(remote)
        } else {
            None
        }
    }

    pub fn remote_mut(&mut self) -> Option<&mut RemoteSession> {
        if let Some(PortSession::Remote(PortRemote { remote, .. })) = self.port_session.as_deref_mut() {
            Some(remote)
        } else {
            None
        }
    }

    /// Set for the remote session of a proxy.
    #[inline]
    pub fn proxied(&self) -> Option<&ProxiedRemote> {
        if let Some(PortSession::Remote(remote)) = self.port_session.as_deref() {
            remote.proxied.as_ref()
        } else {
            None
        }
    }

    pub fn proxied_mut(&mut self) -> Option<&mut ProxiedRemote> {
        if let Some(PortSession::Remote(remote)) = self.port_session.as_deref_mut() {
            remote.proxied.as_mut()
        } else {
            None
        }
    }

    /// The words of the blocking request with which a client of the client port waits elsewhere; none if it doesn't.
    pub fn awaited_request(&self) -> &[Vec<u8>] {
        match self.client_session() {
            Some(client_session) if client_session.is_blocked() || self.spanning.is_some() => {
                client_session.blocking_request()
            }
            _ => &[],
        }
    }

    pub fn counts_as_blocked(&self) -> bool {
        self.blocked.as_ref().is_some_and(Blocked::is_counted)
    }

    /// Writes a reply behind the pending output.
    pub fn reply(&mut self) -> ReplyWriter<'_> {
        ReplyWriter::new(&mut self.out, self.protocol)
    }

    /// Sends `text` and closes the connection; does nothing for `None`.
    pub fn refuse(&mut self, text: Option<&str>) {
        if let Some(text) = text {
            self.out.extend_from_slice(text.as_bytes());
            self.closing = Some(Closing::AfterReplies);
        }
    }

    /// Makes it a connection of the default user, which may still have to log in.
    pub fn become_default_user(&mut self, published: &Published) {
        self.authenticated = !published.needs_auth;
        self.user = Some(Arc::clone(published.users.default_user()));
        self.update_unrestricted(published.needs_auth);
    }

    /// Logs it in as `user`.
    pub fn log_in_as(&mut self, user: &Arc<User>, published: &Published) {
        self.authenticated = true;
        self.user = Some(Arc::clone(user));
        self.update_unrestricted(published.needs_auth);
    }

    /// Makes it a connection of the server itself, which may do everything.
    pub fn become_superuser(&mut self) {
        self.authenticated = true;
        self.unrestricted = true;
        self.user = None;
    }

    /// Updates `unrestricted` after a change of the user or of its rules.
    pub fn update_unrestricted(&mut self, needs_auth: bool) {
        let may_begin = self.authenticated || !needs_auth;
        self.unrestricted = may_begin && self.user.as_ref().is_none_or(|user| user.is_unrestricted());
    }

    pub fn user_name(&self) -> &[u8] {
        // A proxy has no users.
        if let Some(login) = self.client_session().and_then(ClientSession::login) {
            return &login.user;
        }
        self.user.as_ref().map_or(b"(superuser)", |user| user.name())
    }

    /// Whether it has any subscription.
    #[inline]
    pub fn is_subscriber(&self) -> bool {
        !self.subscriptions.is_empty()
    }

    /// The commands of its open transaction; none if it has no transaction.
    #[inline]
    pub fn queued_commands(&self) -> &[Queued] {
        match &self.transaction {
            Some(transaction) => &transaction.queue,
            None => &[],
        }
    }

    /// Number of keys that it watches.
    #[inline]
    pub fn watched_key_count(&self) -> usize {
        self.watch.as_ref().map_or(0, |watch| watch.keys.len())
    }

    #[inline]
    pub fn interest(&self) -> Interest {
        Interest { listens: self.is_subscriber(), watches: self.watched_key_count() > 0 }
    }

    /// Bytes of memory that it takes (`tot-mem` of CLIENT LIST).
    pub fn heap_bytes(&self) -> usize {
        let entry = size_of::<Box<[u8]>>() + NAME_OVERHEAD_BYTES;
        let watched_entry = entry + size_of::<Db>();
        let watched = self.watch.as_ref().map_or(0, |watch| watch.key_bytes + watch.keys.len() * watched_entry);
        size_of::<Session>()
            + allocated(self.input.capacity())
            + self.upstream.as_ref().map_or(0, |upstream| upstream.unapplied.heap_bytes())
            + allocated(self.parser.heap_bytes().saturating_sub(UNCOUNTED_PARSER_BYTES))
            + allocated(self.out.capacity())
            + self.transaction.as_ref().map_or(0, |transaction| transaction.bytes)
            + watched
            + self.tracking.as_ref().map_or(0, |tracking| tracking.heap_bytes())
            + self.subscriptions.name_bytes()
            + self.subscriptions.len() * entry
    }

    /// The parts of its memory that can grow quickly, in bytes.
    #[inline]
    pub fn buffer_bytes(&self) -> usize {
        let queued = self.transaction.as_ref().map_or(0, |transaction| transaction.bytes);
        self.input.capacity() + self.out.capacity() + queued
    }

    /// The limits for its requests. They are lower before a login. Logged writes have none, because scripts make longer values.
    #[inline]
    pub fn parser_limits(&self, published: &Published) -> Limits {
        if matches!(self.kind, Kind::Primary | Kind::Importer) {
            Limits::authenticated(usize::MAX)
        } else if self.authenticated {
            Limits::authenticated(published.settings.max_string)
        } else {
            Limits::unauthenticated()
        }
    }

    /// Whether its requests may be found without the parser: the parser is not within a request, and the client is not
    /// held to the lower limits before a login.
    #[inline]
    pub fn may_be_foreseen(&self) -> bool {
        self.authenticated && !self.parser.is_midway()
    }

    /// Whether nothing in its state concerns a plain command: see `worker/plain.rs`.
    #[inline]
    pub fn suits_short_path(&self) -> bool {
        self.kind == Kind::Normal
            && self.unrestricted
            && self.transaction.is_none()
            && self.tracking.is_none()
            && self.reply_mode == ReplyMode::On
            && !self.is_subscriber()
            && self.write_right().is_none()
    }

    #[inline]
    pub fn write_right(&self) -> Option<&WriteRight> {
        self.remote()?.write_right()
    }

    /// `None` unless it is a remote session whose batch gets receipts.
    #[inline]
    pub fn recorder(&mut self) -> Option<&mut Recorder> {
        self.remote_mut()?.recorder()
    }

    /// Records that all present output may be sent.
    pub fn mark_output_cleared(&mut self) {
        let cleared_bytes_out = self.traffic.bytes_out + self.unsent_len() as u64;
        self.durability.mark_cleared(cleared_bytes_out);
        self.durability.cleared_commands = self.command_count;
    }

    /// Removes the output that has come since [`Session::mark_output_cleared`], and returns it.
    pub fn take_uncleared(&mut self) -> Vec<u8> {
        let cleared_unsent = self.durability.cleared_bytes_out.saturating_sub(self.traffic.bytes_out) as usize;
        let kept_unsent = cleared_unsent.min(self.unsent_len());
        let cleared_end = self.sent_len + kept_unsent;
        self.out.split_off(cleared_end)
    }

    /// Whether it is a Sentinel's connection that gets no messages but hellos. These show no data.
    pub fn hears_only_hellos(&self) -> bool {
        let hello = (subscriptions::Kind::Channel, quorate_sentinel::hello::CHANNEL.as_bytes());
        self.is_observer && self.subscriptions.iter().all(|subscription| subscription == hello)
    }

    /// Bytes of output that were not sent yet.
    pub fn unsent_len(&self) -> usize {
        self.out.len() + self.lent.len() - self.sent_len
    }

    /// Makes `out` the whole output.
    #[inline]
    pub fn copy_lent(&mut self) {
        self.lent.copy_into(&mut self.out);
    }

    /// Whether the socket may take output. None leaves after a reply was cut, because parts of it are missing.
    #[inline]
    pub fn may_write(&self) -> bool {
        !self.write_blocked && self.output_excess != Excess::Fatal
    }

    /// Writes until the socket is full, or has taken at least `enough_bytes`. Returns their number; `None` if the connection is broken.
    #[inline]
    pub fn write_up_to(&mut self, enough_bytes: usize) -> Option<usize> {
        let mut written = 0;
        while self.unsent_len() > 0 && written < enough_bytes && self.may_write() {
            let result = if self.shared.is_empty() { self.write_own() } else { self.write_shared() };
            match result {
                Ok(0) => return None,
                Ok(count) => written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.write_blocked = true,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return None,
            }
        }
        self.traffic.bytes_out += written as u64;
        Some(written)
    }

    #[inline(always)]
    fn write_own(&mut self) -> io::Result<usize> {
        let count = (&self.socket).write(&self.out[self.sent_len..])?;
        self.sent_len += count;
        Ok(count)
    }

    /// Frees the output of a client that is closed.
    pub fn discard_output(&mut self) {
        self.shared = SharedOutput::default();
        self.out = Vec::new();
        self.sent_len = 0;
        self.lent = Lent::default();
    }

    /// Frees the buffers that only wait for the next request.
    pub fn release_empty_buffers(&mut self) {
        if self.input.is_empty() {
            self.input = Vec::new();
        }
        if self.out.is_empty() {
            self.out = Vec::new();
        }
    }

    /// Specification of the last command, for CLIENT LIST.
    pub fn last_spec(&self) -> Option<&'static Spec> {
        self.last_command.map(|command| command.spec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_whose_replies_are_held_does_not_count_as_blocked() {
        let mut session = Session::new(Socket::absent().unwrap(), Peer::Unix(String::new()), Mono(0));
        for (blocked, counts) in [(Blocked::OnPause, true), (Blocked::OnDisk, false)] {
            session.blocked = Some(blocked);
            assert_eq!(session.counts_as_blocked(), counts);
        }
    }
}
