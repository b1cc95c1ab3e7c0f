//! Connections on their way between a network thread and another thread: the observers' thread, or the thread that has
//! connected to our primary. Also the requests on their way to the relay.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use quorate_gateway::DrainPhase;
use quorate_replication::LinkId;
use quorate_resp::{Protocol, encode_request};
use quorate_scripting::ScriptId;

use crate::data::clients::client::{Client, Session, Socket};
use crate::data::clients::relay_state::ConnectionSettings;
pub use crate::data::clients::relay_state::ReplyUse;

/// Identifies the observers' thread where the number of a network thread is expected.
pub const OBSERVERS: usize = usize::MAX;

/// A Sentinel's connection on its way to the observers' thread.
pub struct ObserverHandoff {
    pub client: Arc<Client>,
    pub socket: Socket,
    pub protocol: Protocol,
    pub is_subscriber: bool,
    /// See [`Peer::other_host`](crate::data::clients::client::Peer::other_host).
    pub host: Option<std::net::IpAddr>,
}

impl ObserverHandoff {
    /// Copies a client's descriptor, and the parts of its session on which the answers depend.
    ///
    /// # Errors
    /// The process has no descriptor left.
    pub fn of(client: &Arc<Client>, session: &Session) -> io::Result<ObserverHandoff> {
        let protocol = session.protocol;
        let is_subscriber = session.is_subscriber();
        let host = session.peer.other_host();
        let socket = session.socket.try_clone()?;
        Ok(ObserverHandoff { client: Arc::clone(client), socket, protocol, is_subscriber, host })
    }
}

/// State of a connection that returns to its network thread.
pub struct ReturnHandoff {
    /// Requests that were not answered.
    pub input: Vec<u8>,
    /// Replies that were not sent.
    pub out: Vec<u8>,
    /// The connection is closed.
    pub has_ended: bool,
}

/// The link to our primary, as the network thread that applies its stream sees it.
pub struct UpstreamHandle {
    pub link: LinkId,
    ended: AtomicBool,
    /// The client that applies the stream; set when a network thread has taken the socket.
    pub client: OnceLock<Arc<Client>>,
}

impl UpstreamHandle {
    pub fn new(link: LinkId) -> UpstreamHandle {
        UpstreamHandle { link, ended: AtomicBool::new(false), client: OnceLock::new() }
    }

    pub fn end(&self) {
        self.ended.store(true, Ordering::Release);
    }

    pub fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }
}

/// Requests of one client on their way from its network thread to the relay.
pub struct Batch {
    pub client: Arc<Client>,
    pub settings: ConnectionSettings,
    /// The sources of this server's scripts that the requests name, by their IDs.
    pub scripts: Vec<(ScriptId, Arc<[u8]>)>,
    pub requests: Vec<u8>,
    /// One entry for each request.
    pub replies: Vec<ReplyUse>,
    /// The client relies on keys that earlier batches have watched.
    pub needs_watch: bool,
    /// Keys are watched after this batch.
    pub leaves_watch: bool,
    /// The requests may select another database.
    pub may_select_db: bool,
    /// It would do harm to run the requests twice.
    pub may_write: bool,
}

impl Batch {
    pub fn new(client: &Arc<Client>, settings: ConnectionSettings, needs_watch: bool) -> Batch {
        Batch {
            client: Arc::clone(client),
            settings,
            scripts: Vec::new(),
            requests: Vec::new(),
            replies: Vec::new(),
            needs_watch,
            leaves_watch: needs_watch,
            may_select_db: false,
            may_write: false,
        }
    }

    pub fn push(&mut self, words: &[&[u8]], reply: ReplyUse) {
        encode_request(&mut self.requests, words);
        self.replies.push(reply);
    }
}

/// The outcome of a [`Batch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchEnd {
    Answered(DrainPhase),
    /// The new primary has got none of the requests.
    Refused,
    /// The connection to the new primary has ended, with requests of unknown outcome or with watched keys.
    Broken,
}
